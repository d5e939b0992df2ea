//! Each fault of a link has its own message with the fix, and a bad region is refused before it is added.

use crate::support::{
    mesh::{CLUSTER, Mesh, Plan},
    regions::{self, adding, control, region},
    wait::run_steps,
};
use meshwork_core::region::Region;
use meshwork_transport::{Authority, Endpoint, Identity, TlsFiles, TransportOptions};
use std::net::{SocketAddr, UdpSocket};
use tokio::sync::oneshot;

/// Starts a listener that treats all dialers alike, as versions without regions do. It ends with the sender.
fn older_node(mesh: &Mesh) -> (SocketAddr, oneshot::Sender<()>) {
    let identity = Identity::load(&TlsFiles::new(&mesh.node.ca, &mesh.node.cert, &mesh.node.key)).unwrap();
    let ((bound, address), (stop, mut stopped)) = (std::sync::mpsc::channel(), oneshot::channel());
    std::thread::spawn(move || {
        run_steps(async move {
            let endpoint =
                Endpoint::server(([127, 0, 0, 1], 0).into(), &identity, TransportOptions::default()).unwrap();
            bound.send(endpoint.local_address()).unwrap();
            loop {
                tokio::select! {
                    Some(incoming) = endpoint.accept() => drop(incoming.establish().await),
                    _ = &mut stopped => return,
                }
            }
        });
    });
    (address.recv().unwrap(), stop)
}

#[test]
fn each_fault_of_a_link_is_named_with_its_fix() {
    let [mut eu, mut us, old] = [(); 3].map(|()| Mesh::planned(Plan { nodes: 1, ..Plan::default() }));
    eu.launch(0);
    us.launch(0);
    eu.settle();
    us.settle();
    let (older, _stop) = older_node(&old);
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let stranger = |name: &str, seed: String| Region {
        seeds: vec![seed],
        ca: Authority::new(CLUSTER).unwrap().pem().to_owned(),
        ..region(name, &us)
    };
    let faults = [
        (region("us", &us), ["has not added this mesh", "--cluster e2e"]),
        (stranger("authority", us.seeds()), ["wrong authority", "ca.pem of that mesh"]),
        (Region { cluster: "other".to_owned(), ..region("cluster", &us) }, ["wrong cluster name", "--cluster"]),
        (stranger("itself", eu.seeds()), ["is a node of this mesh", "seeds of the other mesh"]),
        (
            Region { seeds: vec![older.to_string()], ..region("old", &old) },
            ["lacks the features of 0.1.4", "first upgrade"],
        ),
        (stranger("silent", silent.local_addr().unwrap().to_string()), ["no answer from", "firewalls"]),
        // The resolver rejects an empty label without asking a server.
        (stranger("unresolved", "no..name:7400".to_owned()), ["no..name:7400 does not resolve", "DNS"]),
    ];
    faults.iter().for_each(|(region, _)| regions::add(&eu, region.clone()));
    let wait_for_error = |name: &str, words: &[&str]| {
        let has_words = |error: &String| words.iter().all(|word| error.contains(word));
        regions::wait_for_status(&eu.nodes[0], name, |link| link.link_error.as_ref().is_some_and(has_words));
    };
    for (region, words) in &faults {
        wait_for_error(&region.name, words);
        eu.nodes[0].says(&["cannot reach a region", words[0]]);
    }
    us.nodes[0].says(&["refused a node of another region", "meshwork region add"]);
    eu.cli(&["set", "local", "works"]).done();

    regions::add(&us, stranger("eu", eu.seeds()));
    wait_for_error("us", &["only with another authority", "ca.pem of this mesh"]);
    regions::link_all(&[("eu", &eu), ("us", &us)], "default");

    let read = |path| std::fs::read_to_string(path).unwrap();
    for (bad, words) in [
        (region("new", &us), "cannot link to itself"),
        (Region { ca: format!("# again\n{}", read(&eu.node.ca)), ..region("new", &eu) }, "linked already"),
        (Region { ca: "text".to_owned(), ..region("new", &old) }, "has no certificate"),
        (Region { ca: read(&old.node.cert), ..region("new", &old) }, "is no authority"),
        (Region { ca: read(&old.node.key), ..region("new", &old) }, "contains a private key"),
        (Region { seeds: vec!["host".to_owned()], ..region("new", &old) }, "is no host:port"),
    ] {
        let reason = control(&us, &adding(bad)).unwrap_err();
        assert!(reason.contains(words), "{reason}");
    }
}
