//! Calls finish on any runtime, even if the runtime that built the mesh has stalled or was dropped.

use super::patient;
use crate::testing::mock_server::{FakeMesh, Fault, until};
use crate::{Change, ClientControl, ErrorKind, Mesh};
use futures_core::Stream;
use meshwork_core::wire::Status;
use std::{
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    thread::Thread,
    time::Duration,
};
use tokio::runtime::{Builder, Runtime};

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// A fake mesh on a thread of its own, for as long as the test lasts.
fn fake_elsewhere(count: usize) -> FakeMesh {
    let (tell, told) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        runtime().block_on(async {
            tell.send(FakeMesh::start(count).await).unwrap();
            std::future::pending::<()>().await;
        });
    });
    told.recv().unwrap()
}

/// Writes and reads from a runtime of its own, on a thread of its own.
fn use_elsewhere(mesh: &Mesh, key: &'static str) {
    let mesh = mesh.clone();
    let elsewhere = std::thread::spawn(move || {
        runtime().block_on(async {
            mesh.set(key, "v").await.unwrap();
            assert_eq!(mesh.get(key).await.unwrap().unwrap(), "v");
        });
    });
    elsewhere.join().unwrap();
}

#[test]
fn a_mesh_outlives_the_runtime_that_built_it() {
    let fake = fake_elsewhere(3);
    let home = runtime();
    let mesh = home.block_on(fake.connect(patient()));
    drop(home);
    use_elsewhere(&mesh, "a");
    use_elsewhere(&mesh, "b");
    runtime().block_on(mesh.close());
}

#[test]
fn calls_do_not_wait_for_a_runtime_that_stands_still() {
    let fake = fake_elsewhere(1);
    let home = runtime();
    let mesh = home.block_on(fake.connect(patient()));
    use_elsewhere(&mesh, "a");
    // Nor does this one drive the mesh's tasks, although it is the same runtime.
    let (handle, other) = (home.handle().clone(), mesh.clone());
    std::thread::spawn(move || handle.block_on(async { other.get("a").await.unwrap() })).join().unwrap();
    assert!(home.block_on(async { mesh.get("a").await.unwrap() }).is_some());
    assert_eq!(mesh.stats().in_flight, 0);
}

#[tokio::test]
async fn calls_under_way_keep_their_links_when_another_runtime_joins() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(patient()).await;
    fake.set_all(&Fault::Hold);
    let waiting = {
        let mesh = mesh.clone();
        tokio::spawn(async move { mesh.set("k", "v").if_absent().await })
    };
    until("the write is under way", || fake.requests() == 1).await;
    let elsewhere = {
        let mesh = mesh.clone();
        tokio::task::spawn_blocking(move || runtime().block_on(async { mesh.get("other").await.map(drop) }))
    };
    until("the other runtime asks, too", || fake.requests() == 2).await;
    fake.set_all(&Fault::None);
    assert!(waiting.await.unwrap().unwrap().applied, "it was asked once, and its answer was heard");
    elsewhere.await.unwrap().unwrap();
    until("the links that were left are closed", || fake.nodes[0].clients().len() == 1).await;
    assert_eq!((fake.requests(), mesh.stats().retries), (2, 0));
}

#[test]
fn a_watch_and_a_stream_may_be_the_first_use_from_another_runtime() {
    let home = runtime();
    let mesh = home.block_on(async { Mesh::fake() });
    drop(home);
    runtime().block_on(async {
        let mut watch = mesh.default_namespace().watch("");
        assert_eq!(watch.next().await.unwrap(), Some(Change::Reload));
        mesh.set("k", "v").await.unwrap();
        assert!(matches!(watch.next().await.unwrap(), Some(Change::Set { .. })));
    });
    let home = runtime();
    let mesh = home.block_on(async { Mesh::fake() });
    drop(home);
    let mut scan = mesh.default_namespace().scan("");
    assert!(runtime().block_on(std::future::poll_fn(|context| Pin::new(&mut scan).poll_next(context))).is_none());
}

/// Mock nodes refuse to report their status, so the flush waits for its timer. Then they refuse the flush.
#[test]
fn a_flush_may_be_the_first_use_from_another_runtime() {
    let fake = fake_elsewhere(1);
    let home = runtime();
    let mesh = home.block_on(fake.connect(patient()));
    drop(home);
    let refusal = runtime().block_on(mesh.control(ClientControl::NamespaceFlush("default".to_owned()))).unwrap_err();
    assert_eq!(*refusal.kind(), ErrorKind::Denied);
}

/// Wakes a thread.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

#[test]
fn a_call_needs_no_tokio_around_it() {
    let fake = fake_elsewhere(1);
    let mesh = runtime().block_on(fake.connect(patient()));
    // A retry has a pause: its timer needs a runtime, too.
    fake.set_all(&Fault::First(2, Status::NotReady, false));
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut call = pin!(async { mesh.set("k", "v").await });
    let written = loop {
        match call.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(written) => break written,
            Poll::Pending => std::thread::park_timeout(Duration::from_secs(30)),
        }
    };
    assert!(written.unwrap().applied);
    assert_eq!(mesh.stats().retries, 2);
}
