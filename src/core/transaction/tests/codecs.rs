//! Steps, replies, logs and deltas survive their encoding, and truncated ones are rejected.

use super::born;
use crate::id::{ActorId, NamespaceId, TransactionId};
use crate::time::Wall;
use crate::transaction::effect::Effect;
use crate::transaction::step::{
    self, KeyState, LockRequest, LoggedWrite, Reservation, Revision, Rules, ScriptTimes, Step, Urgency,
};
use crate::value::{Delta, Hlc, Kind, Mutation, MutationOp, Start, Version};

const ID: TransactionId = TransactionId { born: Wall(1), nonce: u64::MAX, round: 3 };
const REVISION: Revision = Revision { version: version(4), is_live: true };
const RESERVATION: Reservation = Reservation {
    base: version(5),
    at: version(6),
    run: Some((version(7), version(8))),
    forgotten: version(9),
    is_refill: false,
};

const fn version(number: u64) -> Version {
    Version { hlc: Hlc(number << 20), actor: ActorId(number) }
}

/// Each step, with the length of the payload at its end. The frame delimits that payload, not the step.
fn steps() -> Vec<(Step<'static>, usize)> {
    let lock = LockRequest {
        id: ID,
        lease_ms: 2,
        known: Some(REVISION),
        may_wait: true,
        floor: Hlc(3),
        bytes: 4,
        growth: 5,
        times: None,
    };
    let mut steps = vec![
        (Step::Peek { wants_value: true }, 0),
        (Step::Peek { wants_value: false }, 0),
        (Step::Read { known: REVISION, times: None }, 0),
        (Step::Read { known: Revision::default(), times: None }, 0),
        (Step::Lock(lock), 0),
        (Step::Lock(LockRequest { known: None, may_wait: false, ..lock }), 0),
        (Step::Unlock(ID), 0),
        (Step::Log { id: ID, part: 1, parts: 2, replay_after_ms: 3, writes: b"writes" }, 6),
        (Step::Forget(born(8)), 0),
    ];
    let effects = [
        Effect::Put { value: b"value", expires_at: Some(Wall(7)) },
        Effect::Put { value: b"", expires_at: None },
        Effect::Delete,
        Effect::Delta(b"delta"),
    ];
    for effect in effects {
        let with_effect = [
            Step::Apply { base: Some(REVISION), floor: Hlc(2), times: None, effect },
            Step::Apply { base: None, floor: Hlc(0), times: None, effect },
            Step::Write { id: ID, reservation: RESERVATION, effect, urgency: Urgency::Normal },
            Step::Write {
                id: ID,
                reservation: Reservation { run: None, is_refill: true, ..RESERVATION },
                effect,
                urgency: Urgency::LastChance,
            },
        ];
        steps.extend(with_effect.map(|step| (step, effect.bytes())));
    }
    steps
}

#[test]
fn steps_round_trip_and_truncated_ones_are_rejected() {
    for (step, payload) in steps() {
        let bytes = step.encode();
        assert_eq!(Step::decode(&bytes), Some(step));
        for length in 0..bytes.len() - payload {
            assert_eq!(Step::decode(&bytes[..length]), None, "{length} bytes of {step:?}");
        }
    }
    assert_eq!(Step::decode(&[200; 200]), None);
}

#[test]
fn the_steps_of_long_effects_round_trip() {
    let (times, touch) = (Some(ScriptTimes { first: 1, last: 2 }), Effect::Touch { expires_at: Some(Wall(7)) });
    let lock =
        LockRequest { id: ID, lease_ms: 2, known: None, may_wait: true, floor: Hlc(3), bytes: 4, growth: 5, times };
    let write = |effect| Step::Write { id: ID, reservation: RESERVATION, effect, urgency: Urgency::Normal };
    let (apply, part) = (
        |base, effect| Step::Apply { base, floor: Hlc(0), times, effect },
        Effect::Part { index: 3, is_last: true, delta: b"delta" },
    );
    let (read, applies) =
        (Step::Read { known: REVISION, times }, [apply(None, Effect::Delete), apply(Some(REVISION), touch)]);
    for step in [read, Step::Lock(lock), write(touch), write(part)].into_iter().chain(applies) {
        assert_eq!(Step::decode(&step.encode()), Some(step));
        assert_eq!(step::is_repeatable(&step.encode()), !applies.contains(&step));
    }
    assert_eq!(
        [apply(None, touch), apply(Some(REVISION), part)].map(|step| Step::decode(&step.encode()).is_none()),
        [true; 2]
    );
}

#[test]
fn only_an_apply_that_depends_on_the_value_is_not_repeatable() {
    for (step, _) in steps() {
        let is_edit = matches!(step, Step::Apply { base: Some(_), .. } | Step::Apply { effect: Effect::Delta(_), .. });
        let bytes = step.encode();
        assert_eq!(step::is_repeatable(&bytes), !is_edit, "{step:?}");
        assert_eq!(step::writes(&bytes), matches!(step, Step::Apply { .. } | Step::Write { .. }), "{step:?}");
    }
}

#[test]
fn an_edit_with_the_tag_of_an_overwrite_is_rejected() {
    let apply = |base| Step::Apply { base, floor: Hlc(0), times: None, effect: Effect::Delete }.encode();
    let mut edit = apply(Some(REVISION));
    edit[0] = apply(None)[0];
    assert_eq!(Step::decode(&edit), None);
}

#[test]
fn key_states_round_trip_and_truncated_ones_are_rejected() {
    let rules = Rules {
        value_max: 1,
        has_merge_rules: false,
        has_sessions: true,
        ttl_default: Some(2),
        ttl_max: None,
        write_quorum: 3,
        is_durable: true,
        flushed: Hlc(4),
        large_from: 5,
        part_copies: 7,
    };
    let bare = KeyState {
        now: Wall(5),
        rules,
        revision: None,
        reservation: None,
        expires_at: None,
        value: None,
        may_be_evicted: false,
        script_time: None,
    };
    let full = KeyState {
        revision: Some(REVISION),
        reservation: Some(RESERVATION),
        expires_at: Some(Wall(6)),
        value: Some(b"value"),
        ..bare
    };
    for state in [
        bare,
        KeyState { may_be_evicted: true, ..bare },
        full,
        KeyState { script_time: Some(8), ..full },
        KeyState { value: Some(b""), ..full },
    ] {
        let bytes = state.encode();
        assert_eq!(KeyState::decode(&bytes), Some(state));
        for length in 0..bytes.len() - state.value.map_or(0, <[u8]>::len) {
            assert_eq!(KeyState::decode(&bytes[..length]), None, "{length} bytes");
        }
    }
}

#[test]
fn a_truncated_log_gives_only_its_whole_writes() {
    let writes = [
        LoggedWrite { namespace: NamespaceId(1), key: b"key", step: b"step" },
        LoggedWrite { namespace: NamespaceId(2), key: b"", step: b"another" },
    ];
    let mut part = Vec::new();
    writes.iter().for_each(|write| write.encode(&mut part));
    assert_eq!(part.len(), writes[0].encoded_len() + writes[1].encoded_len());
    for length in 0..=part.len() {
        let whole = usize::from(length >= writes[0].encoded_len()) + usize::from(length == part.len());
        assert_eq!(LoggedWrite::all(&part[..length]).collect::<Vec<_>>(), writes[..whole]);
    }
}

fn delta(start: Start, changes: &[(&'static [u8], Option<&'static [u8]>)]) -> Mutation<'static> {
    let (expires_at, changes) = ((start != Start::Create).then_some(Wall(1)), changes.to_vec());
    let written = changes.iter().filter(|(_, value)| value.is_some() && start == Start::Replace);
    let field_expiries = written.map(|(name, _)| (*name, Wall(7))).collect();
    let delta = Delta {
        derived: None,
        start,
        expires_at,
        sets_expiry: true,
        sum: -2,
        drafter: ActorId(3),
        changes,
        field_expiries,
    };
    Mutation { kind: Kind::Hash, change: MutationOp::Delta(delta) }
}

#[test]
fn deltas_round_trip_and_a_cut_inside_a_field_is_rejected() {
    let changes: [(&[u8], Option<&[u8]>); 3] = [(b"", Some(b"")), (b"a", None), (b"b", Some(b"value"))];
    for start in [Start::Continue, Start::Create, Start::Replace] {
        let prefixes = [0, 1, 2, 3].map(|count| delta(start, &changes[..count]));
        let bytes = prefixes[3].encode();
        for length in 0..=bytes.len() {
            let expected = prefixes.iter().find(|prefix| prefix.encode().len() == length);
            assert_eq!(Mutation::decode(&bytes[..length]).as_ref(), expected, "{length} bytes");
        }
    }
}

#[test]
fn an_effect_with_unsorted_names_or_another_operation_is_malformed() {
    let malformed = [
        delta(Start::Create, &[(b"b", None), (b"a", None)]),
        delta(Start::Create, &[(b"a", None), (b"a", None)]),
        Mutation { kind: Kind::Counter, change: MutationOp::Add(1) },
    ];
    for mutation in malformed {
        assert_eq!(
            Effect::Delta(&mutation.encode()).resolve(&RESERVATION, None, Version::ZERO, None),
            None,
            "{mutation:?}"
        );
    }
}
