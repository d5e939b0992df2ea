//! Local-first replicas on the in-memory mesh: no edit is lost under faults, and bad input gets a clear error.

use crate::crdts::{CmRDT, Orswot};
use crate::{ActorId, Codec, Error, ErrorKind, Mesh, MsgPack, Replica, SiblingValues};
use proptest::prelude::*;
use std::{collections::BTreeSet, time::Duration};

type Cart = Replica<Orswot<String, ActorId>>;

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

fn run<T>(test: impl Future<Output = T>) -> T {
    runtime().block_on(async { tokio::time::timeout(Duration::from_secs(120), test).await.expect("the test ends") })
}

fn open(mesh: &Mesh) -> Cart {
    mesh.namespace("carts").replica("42")
}

fn items(cart: &Cart) -> BTreeSet<String> {
    cart.members().into_iter().collect()
}

/// The items that a new replica gets from the mesh.
async fn stored(mesh: &Mesh) -> BTreeSet<String> {
    let cart = open(mesh);
    cart.synced().await.unwrap();
    items(&cart)
}

#[derive(Clone, Debug)]
enum Step {
    Add,
    Remove,
    Cut,
    Heal,
    LoseReply,
    FailCall,
    /// The device saves, restarts and resumes.
    Restart,
    /// The device syncs, and then loses its memory.
    Replace,
    Evict,
}

fn steps() -> impl Strategy<Value = Vec<(Step, usize, u8)>> {
    use Step::*;
    let kinds = vec![Add, Add, Add, Add, Remove, Cut, Heal, LoseReply, FailCall, Restart, Replace, Evict];
    prop::collection::vec((prop::sample::select(kinds), 0..3_usize, 0..6_u8), 1..40)
}

/// Runs steps of a kind, a device, and a number of turns for the background tasks.
async fn check(steps: Vec<(Step, usize, u8)>) {
    let mesh = Mesh::fake();
    let faults = mesh.faults();
    let clients = [faults.connect(), faults.connect(), faults.connect()];
    let mut carts = clients.each_ref().map(open);
    let mut expected = BTreeSet::new();
    for (number, (step, device, turns)) in steps.into_iter().enumerate() {
        let cart = &mut carts[device];
        match step {
            Step::Add => {
                cart.add(number.to_string());
                expected.insert(number.to_string());
            }
            Step::Remove => {
                if let Some(item) = items(cart).pop_first() {
                    expected.remove(&item);
                    cart.remove(item);
                }
            }
            Step::Cut => faults.disconnect(),
            Step::Heal => faults.reconnect(),
            Step::LoseReply => faults.lose_next_reply(),
            Step::FailCall => faults.fail_next(Error::new(ErrorKind::Timeout, "no reply")),
            Step::Restart => {
                let saved = cart.save().unwrap();
                *cart = open(&clients[device]);
                cart.resume(&saved).unwrap();
            }
            Step::Replace => {
                faults.reconnect();
                cart.synced().await.unwrap();
                *cart = open(&clients[device]);
            }
            Step::Evict => {
                // An eviction loses the edits that no replica holds, so one replica first reads all of them.
                faults.reconnect();
                for other in carts.iter().chain([&carts[device]]) {
                    other.synced().await.unwrap();
                }
                faults.evict("carts", "42");
            }
        }
        for _ in 0..turns {
            tokio::task::yield_now().await;
        }
    }
    faults.reconnect();
    for cart in &carts {
        cart.synced().await.unwrap();
    }
    assert_eq!(stored(&mesh).await, expected);
    for cart in &carts {
        cart.synced().await.unwrap();
        assert_eq!(items(cart), expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        max_shrink_iters: 20,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_edit_is_lost_with_cuts_lost_replies_restarts_and_evictions(steps in steps()) {
        run(check(steps));
    }
}

#[test]
fn an_edit_reaches_another_replica_in_the_background_until_the_mesh_is_closed() {
    run(async {
        let mesh = Mesh::fake();
        let (phone, mut laptop) = (open(&mesh.faults().connect()), open(&mesh));
        laptop.synced().await.unwrap();
        phone.add("milk");
        laptop.changed().await.unwrap();
        assert!(items(&laptop).contains("milk"));
        mesh.close().await;
        assert_eq!(*laptop.changed().await.unwrap_err().kind(), ErrorKind::Closed);
        assert_eq!(*laptop.synced().await.unwrap_err().kind(), ErrorKind::Closed);
    });
}

#[test]
fn a_replica_writes_an_evicted_value_again_after_its_first_runtime_has_ended() {
    let (mesh, cart) = run(async {
        let mesh = Mesh::fake();
        let cart = open(&mesh);
        cart.add("milk");
        cart.synced().await.unwrap();
        (mesh, cart)
    });
    mesh.faults().evict("carts", "42");
    run(async {
        cart.synced().await.unwrap();
        assert!(stored(&mesh).await.contains("milk"));
    });
}

#[test]
fn a_foreign_or_oversized_value_fails_the_sync_and_no_edit_is_lost() {
    run(async {
        let mesh = Mesh::fake();
        let carts = mesh.namespace("carts");
        carts.set("42", "text").await.unwrap();
        let cart = open(&mesh);
        cart.add("milk");
        let fails = async |kind: ErrorKind, words: &str| {
            let error = cart.synced().await.unwrap_err();
            assert!(*error.kind() == kind && error.to_string().contains(words), "{error}");
        };
        fails(ErrorKind::WrongKind, "a key of its own").await;
        carts.delete("42").await.unwrap();
        mesh.siblings("carts").put("42", "text", &SiblingValues::default()).await.unwrap();
        fails(ErrorKind::Codec, "the type that wrote").await;
        carts.delete("42").await.unwrap();
        let large = "x".repeat(2 << 20);
        cart.add(&large);
        fails(ErrorKind::TooLarge, "value_max").await;
        cart.update(|set, _| set.apply(set.rm(large.clone(), set.contains(&large).derive_rm_ctx())));
        cart.synced().await.unwrap();
        assert_eq!(stored(&mesh).await, ["milk".to_owned()].into());
    });
}

#[test]
fn an_edit_merges_many_siblings_that_together_exceed_the_largest_value() {
    run(async {
        let mesh = Mesh::fake();
        let siblings = mesh.siblings("carts");
        let mut set = Orswot::new();
        set.apply(set.add("x".repeat(16 << 10), set.read_ctx().derive_add_ctx(ActorId(0))));
        for number in 1..=100 {
            let mut own = set.clone();
            own.apply(own.add(number.to_string(), own.read_ctx().derive_add_ctx(ActorId(number))));
            siblings.put("42", MsgPack::encode(&own).unwrap(), &SiblingValues::default()).await.unwrap();
        }
        let cart = open(&mesh);
        cart.add("milk");
        cart.synced().await.unwrap();
        assert_eq!((siblings.get("42").await.unwrap().len(), stored(&mesh).await.len()), (1, 102));
    });
}

#[test]
fn a_first_start_resumes_from_empty_bytes_and_its_addition_beats_a_concurrent_removal() {
    run(async {
        let mesh = Mesh::fake();
        let phone = open(&mesh);
        phone.add("milk");
        phone.add("tea");
        phone.synced().await.unwrap();
        let laptop = open(&mesh);
        laptop.resume(&[]).unwrap();
        laptop.add("milk");
        ["milk", "tea", "absent"].into_iter().for_each(|item| phone.remove(item));
        phone.synced().await.unwrap();
        laptop.synced().await.unwrap();
        assert_eq!(stored(&mesh).await, ["milk".to_owned()].into());
    });
}

#[test]
fn a_damaged_or_foreign_saved_replica_is_rejected() {
    run(async {
        let mesh = Mesh::fake();
        let cart = open(&mesh);
        cart.add("milk");
        let saved = cart.save().unwrap();
        for at in 0..saved.len() {
            let mut damaged = saved.clone();
            damaged[at] ^= 1;
            assert!(cart.resume(&damaged).is_err() && cart.resume(&saved[..at.max(1)]).is_err(), "byte {at}");
        }
        let other_key: Cart = mesh.namespace("carts").replica("43");
        assert!(other_key.resume(&saved).unwrap_err().to_string().contains("another namespace or key"));
        let other_type = mesh.namespace("carts").replica::<Orswot<u64, ActorId>>("42");
        assert!(other_type.resume(&saved).unwrap_err().to_string().contains("the type that saved it"));
        assert_eq!(items(&cart).len(), 1);
    });
}
