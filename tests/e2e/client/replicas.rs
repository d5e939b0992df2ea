//! Local-first replicas against real nodes: edits before the mesh starts, rejected syncs, and the loss of a node.

use crate::support::{
    mesh::{Mesh, Plan},
    wait::{run_steps, soon, wait_until},
};
use meshwork_client::crdts::{CmRDT, Orswot};
use meshwork_client::{ActorId, ErrorKind, Mesh as Client, Replica, Tls};

type Cart = Replica<Orswot<String, ActorId>>;

fn add(cart: &Cart, item: &str) {
    cart.update(|set, actor| set.apply(set.add(item.into(), set.read_ctx().derive_add_ctx(actor))));
}

async fn wait_for_items(cart: &mut Cart, count: usize) {
    while cart.read(|set| set.read().val.len()) < count {
        soon("a change of the replica", cart.changed()).await.unwrap();
    }
}

#[test]
fn replicas_edited_before_the_mesh_starts_agree_and_survive_the_loss_of_a_node() {
    let mut mesh = Mesh::planned(Plan::default());
    let files = mesh.client.clone();
    let seeds: Vec<String> = mesh.nodes.iter().map(|node| node.address.to_string()).collect();
    let open = |namespace: &str| -> Cart {
        let tls = Tls::files(&files.ca, &files.cert, &files.key);
        Client::builder().seeds(&seeds).tls(tls).connect_lazy().unwrap().namespace(namespace).replica("42")
    };
    run_steps(async {
        let (before_restart, mut laptop) = (open("default"), open("default"));
        add(&before_restart, "milk");
        add(&laptop, "tea");
        let saved = before_restart.save().unwrap();
        drop(before_restart);
        let mut phone = open("default");
        phone.resume(&saved).unwrap();
        add(&phone, "bread");

        (0..3).for_each(|number| mesh.launch(number));
        mesh.settle();
        wait_for_items(&mut phone, 3).await;
        wait_for_items(&mut laptop, 3).await;

        let error = soon("an error", open("nowhere").synced()).await.unwrap_err();
        assert_eq!(*error.kind(), ErrorKind::NoSuchNamespace, "{error}");

        let create = ["namespace", "create", "guarded", "--readers", "app", "--writers", "other"];
        wait_until("the namespace", || mesh.admin(&create).code() == 0);
        let guarded = open("guarded");
        add(&guarded, "salt");
        let denied = async {
            // A node may not know the new namespace yet.
            while *guarded.synced().await.unwrap_err().kind() != ErrorKind::Denied {}
        };
        soon("a denied write", denied).await;
        assert_eq!(guarded.read(|set| set.read().val.len()), 1);

        mesh.kill(0);
        add(&laptop, "rice");
        soon("the sync", laptop.synced()).await.unwrap();
        wait_for_items(&mut phone, 4).await;
        assert_eq!(phone.read(Clone::clone), laptop.read(Clone::clone));
    });
}
