//! A mesh in memory: it answers like real nodes, and fails when a test says so.

use crate::testing::mock_server::until;
use crate::{Error, ErrorKind, Mesh, MeshState};
use std::{future::IntoFuture, time::Duration};

const TTL: Duration = Duration::from_secs(100);

#[tokio::test]
async fn calls_own_what_they_need() {
    let mesh = Mesh::fake();
    tokio::spawn(mesh.set("k", "v").into_future()).await.unwrap().unwrap();
    let call = {
        let key = String::from("k");
        mesh.clone().get(key).into_future()
    };
    drop(mesh);
    assert_eq!(tokio::spawn(call).await.unwrap().unwrap().as_deref(), Some(&b"v"[..]));
}

#[tokio::test]
async fn a_test_can_make_calls_fail() {
    let mesh = Mesh::fake();
    let faults = mesh.faults();
    faults.fail_next(Error::new(ErrorKind::Denied, "not today"));
    assert_eq!(*mesh.get("k").await.unwrap_err().kind(), ErrorKind::Denied);
    mesh.set("k", "v").await.unwrap();
    faults.lose_next_reply();
    assert!(mesh.set("k", "w").await.unwrap().applied, "a plain write is repeated");
    faults.lose_next_reply();
    let error = mesh.set("other", "w").if_absent().await.unwrap_err();
    assert!(*error.kind() == ErrorKind::Unknown && error.maybe_applied(), "{error}");
    assert!(mesh.get("other").await.unwrap().is_some(), "it was applied");
    faults.evict("default", "k");
    assert_eq!(mesh.get("k").await.unwrap(), None);
}

#[tokio::test]
async fn a_repeated_touch_does_not_deny_the_value_that_it_let_expire() {
    let mesh = Mesh::fake();
    mesh.set("k", "v").await.unwrap();
    mesh.faults().lose_next_reply();
    assert!(mesh.touch("k", TTL).await.unwrap());
    mesh.faults().lose_next_reply();
    let error = mesh.touch("k", Duration::from_millis(1)).await.unwrap_err();
    assert!(*error.kind() == ErrorKind::Unknown && error.maybe_applied(), "{error}");
    mesh.faults().lose_next_reply();
    assert!(!mesh.touch("k", TTL).await.unwrap(), "this TTL cannot have ended during the call");
}

#[tokio::test]
async fn a_test_can_take_all_nodes_away() {
    let mesh = Mesh::fake();
    let (faults, mut state) = (mesh.faults(), mesh.state());
    faults.disconnect();
    assert_eq!(*mesh.get("k").await.unwrap_err().kind(), ErrorKind::Unavailable { need: 0, have: 0 });
    state.wait_for(|state| *state == MeshState::Disconnected).await.unwrap();
    faults.reconnect();
    assert_eq!(mesh.get("k").await.unwrap(), None);
    until("the state says so", || matches!(*state.borrow(), MeshState::Connected { .. })).await;
}

#[tokio::test]
async fn a_test_moves_the_time() {
    let mesh = Mesh::fake();
    mesh.set("k", "v").ttl(TTL).await.unwrap();
    mesh.faults().advance(TTL / 2);
    let entry = mesh.get_entry("k").await.unwrap().unwrap();
    assert!(entry.age() >= TTL / 2 && entry.ttl_left() <= Some(TTL / 2), "{entry:?}");
    mesh.faults().advance(TTL / 2);
    assert_eq!(mesh.get("k").await.unwrap(), None);
}

#[tokio::test]
async fn two_clients_can_share_a_mesh_in_memory() {
    let mesh = Mesh::fake();
    let other = mesh.faults().connect();
    mesh.namespace("users").set("k", "v").await.unwrap();
    assert!(other.namespace("users").get("k").await.unwrap().is_some());
    assert_eq!((other.get("k").await.unwrap(), mesh.faults().requests()), (None, 3));
}

#[test]
fn a_mesh_in_memory_needs_no_runtime_around_it() {
    let mesh = Mesh::fake();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        mesh.set("k", "v").await.unwrap();
        assert!(mesh.get("k").await.unwrap().is_some());
    });
}
