//! The mesh's time changes by minutes: what expires, and which write wins (control/README.md, "The time of the mesh").

use crate::testing::{Call, Rig};
use crate::wire::client::{Status, Ttl};
use std::time::Duration;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

fn is_served(rig: &mut Rig, key: &str) -> bool {
    let found: Vec<bool> = [A, B, C].map(|node| rig.call(node, &Call::get(key)).status == Status::Ok).to_vec();
    assert!(found.iter().all(|it| *it == found[0]), "{key} at {found:?}");
    found[0]
}

#[test]
fn a_ttl_lasts_as_long_as_asked_whatever_the_step() {
    for step in [-600_000, -1_000, 600_000] {
        let mut rig = Rig::three();
        rig.call(A, &Call::put("before", "v").w(3).ttl(Ttl::Millis(60_000)));
        rig.run_for(Duration::from_secs(1));
        rig.step_time(step);
        rig.call(B, &Call::put("after", "v").w(3).ttl(Ttl::Millis(60_000)));
        // An expired entry is not served.
        assert_eq!(is_served(&mut rig, "before"), step < 0, "{step}");
        rig.run_for(Duration::from_millis(58_500));
        assert_eq!((is_served(&mut rig, "before"), is_served(&mut rig, "after")), (step < 0, true), "{step}");
        rig.run_for(Duration::from_millis(2_500));
        assert_eq!((is_served(&mut rig, "before"), is_served(&mut rig, "after")), (false, false), "{step}");
    }
}

#[test]
fn what_expired_stays_so_when_time_has_to_go_back() {
    let mut rig = Rig::three();
    rig.call(A, &Call::put("k", "old").w(3));
    rig.call(A, &Call::put("k", "short").w(3).ttl(Ttl::Millis(5_000)));
    rig.run_for(Duration::from_secs(6));
    assert!(!is_served(&mut rig, "k"));
    rig.step_time(-600_000);
    for _ in 0..60 {
        rig.run_for(Duration::from_secs(10));
        assert!(!is_served(&mut rig, "k"));
    }
}

#[test]
fn later_writes_win_before_and_after_each_step() {
    let mut rig = Rig::three();
    for (nth, step) in [600_000, -600_000, -1_000, 600_000, -600_000].into_iter().enumerate() {
        for node in [A, B, C] {
            let value = format!("{nth} {node}");
            assert_eq!(rig.call(node, &Call::put("k", &value)).status, Status::Ok);
            let found = rig.call((node + 1) % 3, &Call::get("k").r(3));
            assert_eq!(found.value.as_deref(), Some(value.as_bytes()));
        }
        rig.step_time(step);
    }
}
