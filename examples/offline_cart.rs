//! A shopping cart on two devices: both edit it offline, and they agree after they connect.
//!
//! `meshwork dev -- cargo run --example offline_cart`

use meshwork_client::crdts::Orswot;
use meshwork_client::{ActorId, Error, Mesh, Replica};
use std::collections::BTreeSet;

type Cart = Replica<Orswot<String, ActorId>>;

/// Starts the program on a device. `saved` is empty at the first start. `connect_lazy` does not wait for the mesh.
fn start(saved: &[u8]) -> Result<(Mesh, Cart), Error> {
    let mesh = Mesh::builder().from_env().connect_lazy()?;
    let cart = mesh.namespace("default").replica("cart:42");
    cart.resume(saved)?;
    Ok((mesh, cart))
}

fn items(cart: &Cart) -> BTreeSet<String> {
    cart.members().into_iter().collect()
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let ((phone_mesh, phone), (laptop_mesh, laptop)) = (start(&[])?, start(&[])?);
    phone.add("milk");
    phone.synced().await?;
    laptop.synced().await?;

    // Closing the clients takes both devices offline. The replicas still take edits.
    phone_mesh.close().await;
    laptop_mesh.close().await;
    phone.add("bread");
    laptop.remove("milk");
    laptop.add("tea");
    println!("offline: the phone has {:?}, the laptop has {:?}", items(&phone), items(&laptop));

    // A real program writes these bytes to a file, and reads them at its next start.
    let (phone_file, laptop_file) = (phone.save()?, laptop.save()?);
    let ((phone_mesh, mut phone), (laptop_mesh, mut laptop)) = (start(&phone_file)?, start(&laptop_file)?);

    let expected = BTreeSet::from(["bread".to_owned(), "tea".to_owned()]);
    for cart in [&mut phone, &mut laptop] {
        while items(cart) != expected {
            cart.changed().await?;
        }
    }
    println!("online: both have {:?}", items(&phone));
    phone_mesh.close().await;
    laptop_mesh.close().await;
    Ok(())
}
