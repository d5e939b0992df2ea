//! Limits of a namespace, for values that were there before the limit, or that are gone.

use super::mutations::{edit, include, members, push};
use crate::features::Feature;
use crate::testing::{Call, CallResult, Rig, RigConfig};
use crate::tests::schedules::assert_written;
use crate::{
    id::ActorId,
    namespace::Namespace,
    time::Wall,
    value::{End, Hlc, Kind, ListChange, MutationOp, Version},
    wire::client::{Status, Ttl},
};
use std::time::Duration;

fn rig(users: Namespace) -> Rig {
    // Without that feature, `value_max` limits whole collections.
    let features = Feature::ALL.into_iter().filter(|it| *it != Feature::LargeCollections).collect();
    let mut rig = Rig::new(RigConfig { namespaces: vec![users], features, ..RigConfig::default() });
    rig.run_for(Duration::from_secs(6));
    rig
}

fn call(rig: &mut Rig, call: Call) -> CallResult {
    rig.call(0, &call.within("users"))
}

#[test]
fn a_collection_above_a_new_limit_can_be_made_smaller_and_not_larger() {
    let before = Namespace::new("users");
    let mut rig = rig(before.clone());
    for number in 0..20 {
        assert_written(&call(&mut rig, include("tags", &format!("tag {number}"))));
        assert_written(&call(&mut rig, push("jobs", &format!("job {number}"))));
    }
    let after = Namespace { value_max: 200, ..before.clone() };
    let now = Version { hlc: Hlc::at(Wall(rig.wall(0).0)), actor: ActorId(1) };
    rig.empty(&[0, 1, 2], |table, _| {
        assert_eq!(table.change(&before, after, 3, now), Ok(true));
    });
    assert_eq!(call(&mut rig, include("tags", "one more")).status, Status::TooLarge);
    assert_eq!(call(&mut rig, push("jobs", "one more")).status, Status::TooLarge);
    for number in 0..19 {
        let remove = edit("tags", Kind::Set, MutationOp::Remove(vec![format!("tag {number}").as_bytes()]));
        assert_eq!(call(&mut rig, remove).status, Status::Ok, "tag {number}");
        let pop = edit("jobs", Kind::List, MutationOp::List(ListChange::Pop { end: End::First, count: 1 }));
        assert_eq!(call(&mut rig, pop).status, Status::Ok, "job {number}");
    }
    assert_eq!(members(&call(&mut rig, Call::get("tags"))), ["tag 19".to_owned()].into());
    assert_written(&call(&mut rig, include("tags", "one more")));
}

#[test]
fn a_write_that_keeps_the_expiry_of_an_expired_value_gets_that_of_a_new_one() {
    for (ttl_default, ttl_max) in [(Some(5_000), None), (None, Some(5_000)), (Some(5_000), Some(9_000))] {
        let mut rig = rig(Namespace { ttl_default, ttl_max, ..Namespace::new("users") });
        assert_written(&call(&mut rig, Call::put("k", "old").ttl(Ttl::Millis(1_000))));
        rig.run_for(Duration::from_secs(2));
        for key in ["k", "never there"] {
            let written = call(&mut rig, Call::put(key, "new").ttl(Ttl::Keep));
            assert_written(&written);
            let ends = written.version.map(|version| version.hlc.wall() + Duration::from_secs(5));
            assert_eq!(call(&mut rig, Call::get(key)).expires_at, ends, "{key}, {ttl_default:?}, {ttl_max:?}");
        }
    }
}
