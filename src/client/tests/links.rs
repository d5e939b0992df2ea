//! Links as a whole: their sockets, the state while no node answers, and finding a mesh that has moved.

use super::{kind, ms, patient};
use crate::testing::mock_server::{FakeLocal, FakeMesh, Fault, until};
use crate::{Error, ErrorKind, Mesh, MeshState, Profile};
use std::{
    collections::BTreeSet,
    net::UdpSocket,
    pin::Pin,
    sync::atomic::Ordering,
    task::{Context, Waker},
};

/// The ports that a client uses, over all nodes.
fn ports(fake: &FakeMesh) -> BTreeSet<u16> {
    fake.nodes.iter().flat_map(|node| node.clients()).map(|client| client.port()).collect()
}

fn links(fake: &FakeMesh) -> usize {
    fake.nodes.iter().map(|node| node.clients().len()).sum()
}

#[tokio::test]
async fn links_share_a_socket_until_one_is_lost() {
    let fake = FakeMesh::start(4).await;
    let mesh = fake.connect(patient()).await;
    until("all links are up", || links(&fake) == 4).await;
    let first = ports(&fake);
    assert_eq!(first.len(), 1, "{first:?}");
    fake.nodes[0].drop_links();
    until("the link is made again", || links(&fake) == 4).await;
    let both = ports(&fake);
    assert!(both.len() == 2 && both.is_superset(&first), "{first:?}, then {both:?}");
    fake.nodes[1].drop_links();
    until("the next one, too", || links(&fake) == 4).await;
    // Two links on the first socket; one or two more sockets, as the second loss found the newer one in use or not.
    assert!(ports(&fake).is_superset(&first));
    for node in &fake.nodes[1..] {
        node.drop_links();
    }
    let port = *first.first().unwrap();
    until("a socket without links closes", || UdpSocket::bind(("0.0.0.0", port)).is_ok()).await;
    until("all links are up again", || links(&fake) == 4).await;
    let last = ports(&fake);
    mesh.close().await;
    for port in last {
        until("a closed mesh has no socket", || UdpSocket::bind(("0.0.0.0", port)).is_ok()).await;
    }
}

#[tokio::test]
async fn failed_dials_share_a_socket() {
    let fake = FakeMesh::start(1).await;
    let silent = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let builder = fake.builder_at([silent.local_addr().unwrap()]).profile(patient().dial(ms(20)));
    let _mesh = builder.connect_lazy().unwrap();
    let (mut dials, mut ports, mut packet) = (BTreeSet::new(), BTreeSet::new(), [0; 2_048]);
    while dials.len() < 5 {
        let (_, from) = silent.recv_from(&mut packet).await.unwrap();
        // The first bytes of the connection id, which each dial draws at random.
        dials.insert(packet[6..14].to_vec());
        ports.insert(from.port());
    }
    assert!(ports.len() <= 3, "{ports:?}");
}

#[tokio::test]
async fn a_mesh_that_falls_silent_is_noticed_without_calls_and_fails_the_impatient_at_once() {
    let fake = FakeMesh::start(3).await;
    let mesh = fake.connect(patient()).await;
    let mut state = mesh.state();
    fake.set_all(&Fault::Mute);
    state.wait_for(|state| *state == MeshState::Disconnected).await.unwrap();
    // Before any deadline: this call would last 20 s.
    let hasty = patient().fail_fast(true);
    let error = mesh.get("k").profile(&hasty).await.unwrap_err();
    assert_eq!((error.kind(), error.attempts()), (&ErrorKind::Unavailable { need: 0, have: 0 }, 0));
    assert!(error.is_retryable() && error.hint().contains("source"), "{error}");
    fake.set_all(&Fault::None);
    state.wait_for(|state| *state == MeshState::Connected { epoch: 1, nodes: 3 }).await.unwrap();
    assert_eq!(mesh.get("k").profile(&hasty).await.unwrap(), None);
}

#[tokio::test]
async fn a_client_that_never_met_a_node_fails_the_impatient_at_once_too() {
    let fake = FakeMesh::start(1).await;
    fake.nodes[0].stop();
    let mesh = fake.builder().profile(Profile::cache().deadline(ms(20_000)).dial(ms(10_000))).connect_lazy().unwrap();
    until("the client gave up hope", || mesh.shared.is_disconnected()).await;
    assert_eq!(kind(mesh.get("k").await), ErrorKind::Unavailable { need: 0, have: 0 });
    assert_eq!(*mesh.state().borrow(), MeshState::Connecting);
}

#[tokio::test]
async fn a_mesh_whose_nodes_all_moved_is_found_again_through_the_seeds() {
    // The seed is a door: it knows the members and is none.
    let fake = FakeMesh::start_at(meshwork_transport::Authority::new("test").unwrap(), &[0, 0, 0], 1).await;
    let door = fake.nodes[0].address;
    let mesh = fake.builder_at([door]).profile(patient()).connect().await.unwrap();
    mesh.set("k", "v").await.unwrap();
    let FakeMesh { nodes, authority, .. } = fake;
    nodes.into_iter().for_each(|node| node.stop());
    let mut state = mesh.state();
    state.wait_for(|state| *state == MeshState::Disconnected).await.unwrap();
    let waits = {
        let (mesh, patient) = (mesh.clone(), Profile::default().deadline(ms(60_000)));
        tokio::spawn(async move { mesh.get("k").profile(&patient).await })
    };
    // Longer than all attempts and retries of this profile.
    tokio::time::sleep(ms(2_500)).await;
    until("its port is free", || UdpSocket::bind(door).is_ok()).await;
    let moved = FakeMesh::start_at(authority, &[door.port(), 0, 0, 0], 1).await;
    state.wait_for(|state| *state == MeshState::Connected { epoch: 1, nodes: 3 }).await.unwrap();
    assert_eq!(waits.await.unwrap().unwrap(), None, "it waited for the mesh");
    mesh.set("k", "w").await.unwrap();
    assert_eq!(moved.store.writes(), 1);
    let places: BTreeSet<_> = moved.nodes.iter().map(|node| node.address).collect();
    until("the old places are forgotten", || {
        mesh.shared.connections().iter().all(|link| places.contains(&link.address))
    })
    .await;
}

#[tokio::test]
async fn a_batch_grows_while_callers_have_answers_to_take_and_leaves_when_none_asks() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(patient()).await;
    mesh.get("warm").await.unwrap();
    let begin = || {
        let mut call = mesh.get("k").into_future();
        assert!(Pin::new(&mut call).poll(&mut Context::from_waker(Waker::noop())).is_pending());
        call
    };
    let mut calls: Vec<_> = (0..100).map(|_| begin()).collect();
    // The first call returns behind the hundred. Their answers are not taken, and the second call leaves all the same.
    mesh.get("k").await.unwrap();
    mesh.get("k").await.unwrap();

    let flushes = || mesh.shared.connections().iter().map(|link| link.batches.load(Ordering::Relaxed)).sum::<u64>();
    let before = flushes();
    for _ in 0..6 {
        calls.push(begin());
        tokio::task::yield_now().await;
    }
    for call in calls {
        call.await.unwrap();
    }
    assert!(flushes() - before <= 3, "six requests of six turns left in {} batches", flushes() - before);
}

#[tokio::test]
async fn a_write_that_left_before_its_flush_may_be_applied_when_the_link_is_lost() {
    let here = FakeLocal::new(false);
    let mesh = Mesh::builder().local(here.clone()).profile(patient()).connect().await.unwrap();
    mesh.get("warm").await.unwrap();
    // A node in this process gets a long request at once.
    let before = here.batches();
    let mut write = mesh.set("k", vec![b'v'; 4096]).if_absent().into_future();
    assert!(Pin::new(&mut write).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    assert_eq!(here.batches(), before + 1);
    mesh.shared.connections().iter().for_each(|link| link.lose(Error::new(ErrorKind::Connect, "the test says so")));
    let error = write.await.unwrap_err();
    assert!(error.maybe_applied() && error.attempts() == 1, "{error:?}");
}

#[tokio::test]
async fn the_routing_of_an_embedded_node_is_followed_without_a_timer() {
    let local = FakeLocal::new(false);
    let mesh = Mesh::builder().local(local.clone()).connect().await.unwrap();
    for up in [false, true, false] {
        local.routing.send_modify(|routing| routing.members.values_mut().for_each(|member| member.up = up));
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        assert_eq!(mesh.shared.table.load().as_ref().as_ref().unwrap().routing, *local.routing.borrow());
    }
}

#[tokio::test]
async fn an_edit_does_not_wait_for_the_reply_of_a_silent_node() {
    let (fake, hour) = (FakeMesh::start(1).await, ms(3_600_000));
    let mesh = fake.connect(patient().deadline(hour).attempt(ms(10_000), ms(100)).edit_reply_timeout(hour)).await;
    mesh.get("warm").await.unwrap();
    fake.set_all(&Fault::Mute);
    let outcome = tokio::time::timeout(ms(60_000), mesh.set("k", "v").if_absent()).await;
    assert_eq!(kind(outcome.expect("the node counts as silent")), ErrorKind::Unknown);
}
