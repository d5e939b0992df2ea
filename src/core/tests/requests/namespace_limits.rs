//! Limits of a namespace, for values that are gone.

use crate::testing::{Call, CallResult, Rig, RigConfig};
use crate::tests::schedules::assert_written;
use crate::{namespace::Namespace, wire::client::Ttl};
use std::time::Duration;

fn rig(users: Namespace) -> Rig {
    let mut rig = Rig::new(RigConfig { namespaces: vec![users], ..RigConfig::default() });
    rig.run_for(Duration::from_secs(6));
    rig
}

fn call(rig: &mut Rig, call: Call) -> CallResult {
    rig.call(0, &call.within("users"))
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
