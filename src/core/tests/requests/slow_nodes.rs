//! The next owner decides in place of one that is passed over, and a conditional write still has one winner.

use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::tests::schedules::{MILLI, assert_written};
use crate::wire::client::{Condition, Status};
use std::time::Duration;

fn claim(value: &str) -> Call {
    Call::put("k", value).when(Condition::IfAbsent)
}

fn settled() -> Rig {
    let mut rig = Rig::new(RigConfig { nodes: 4, ..RigConfig::default() });
    rig.run_for(Duration::from_secs(6));
    rig
}

fn pass_over(rig: &mut Rig, observers: impl IntoIterator<Item = usize>, node: usize) {
    rig.passed_over.extend(observers.into_iter().map(|observer| (observer, node)));
    rig.publish();
}

#[test]
fn no_conditional_write_waits_for_an_owner_that_is_passed_over() {
    for asked in 0..4 {
        let mut rig = settled();
        let slow = rig.owners(&claim("v"))[0];
        pass_over(&mut rig, 0..4, slow);
        rig.run_for(Duration::from_secs(6));
        if asked != slow {
            rig.set_fate(move |from, to, _| if from == slow || to == slow { Fate::Hold } else { Fate::Deliver });
        }
        let before = rig.now();
        let written = rig.call(asked, &claim("v"));
        assert_written(&written);
        assert!(rig.now().since(before) < 5 * MILLI);
        assert_ne!(written.version.unwrap().actor.0 / 100, slow as u64 + 1, "the slow node has decided");
    }
}

#[test]
fn a_slow_owner_leaves_a_decision_that_it_has_begun_to_the_next_one() {
    let mut rig = settled().without_commit();
    let [slow, next, _] = rig.owners(&claim("v"))[..] else { panic!("three owners") };
    rig.set_fate(move |_, to, _| if to == slow { Fate::Hold } else { Fate::Deliver });
    let first = rig.ask(slow, &claim("slow"));
    rig.run_for(10 * MILLI);
    pass_over(&mut rig, 0..4, slow);
    assert_written(&rig.call(next, &claim("next")));
    rig.clear_fate();
    rig.release();
    assert_eq!(rig.wait(first).status, Status::Conflict);
}

#[test]
fn a_node_that_lacks_the_news_still_reaches_the_one_decider() {
    let mut rig = settled();
    let ([slow, next, _], other) =
        (<[usize; 3]>::try_from(rig.owners(&claim("v"))).unwrap(), rig.fallbacks(&claim("v"))[0]);
    pass_over(&mut rig, (0..4).filter(|node| *node != other), slow);
    rig.run_for(Duration::from_secs(6));
    let tickets = [rig.ask(other, &claim("other")), rig.ask(next, &claim("next"))];
    let statuses = tickets.map(|ticket| rig.wait(ticket).status);
    assert_eq!(statuses, [Status::Conflict, Status::Ok]);
}
