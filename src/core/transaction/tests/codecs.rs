//! Steps, replies and deltas survive their encoding, and truncated ones are rejected.

use crate::id::{ActorId, NamespaceId, TransactionId};
use crate::time::Wall;
use crate::transaction::effect::Effect;
use crate::transaction::step::{
    self, Grant, KeyState, LockRequest, PartKey, PartRequest, PartStep, Revision, Rules, ScriptTimes, Step,
};
use crate::value::{Delta, Hlc, Kind, Mutation, MutationOp, Start, Version};
use crate::wire::commit::{PrimaryPart, RequestId, Role};

const ID: TransactionId = TransactionId { born: Wall(1), nonce: u64::MAX };
const REVISION: Revision = Revision { version: Version { hlc: Hlc(4 << 20), actor: ActorId(4) }, is_live: true };
const TIMES: Option<ScriptTimes> = Some(ScriptTimes { first: 1, last: 2 });
const TOUCH: Effect<'_> = Effect::Touch { expires_at: Some(Wall(7)) };
const CHUNK: Effect<'_> = Effect::Chunk { index: 3, is_last: true, delta: b"delta" };
const EFFECTS: [Effect<'_>; 4] = [
    Effect::Put { value: b"value", expires_at: Some(Wall(7)) },
    Effect::Put { value: b"", expires_at: None },
    Effect::Delete,
    Effect::Delta(b"delta"),
];

/// Each step, with the length of the payload at its end. The frame delimits that payload, not the step.
fn steps() -> Vec<(Step<'static>, usize)> {
    let (lock, id) = (
        LockRequest { id: ID, lease_ms: 2, known: Some(REVISION) },
        RequestId { sender: 9, number: 1, open_before: 0, began: Wall(2), is_retry: false },
    );
    let (role, flushed, keys) = (Role::Primary, Hlc(3), b"keys");
    let primary =
        PartRequest { id, role, is_whole: true, flushed, holder: None, lowered: 0, times: None, fences: b"", keys };
    let role = Role::Secondary(PrimaryPart { namespace: NamespaceId(4), key: &b"key"[..], lowered: 1, delay_ms: 5 });
    let secondary = PartRequest { role, holder: Some((ID, 6)), lowered: 2, times: TIMES, fences: b"fences", ..primary };
    let mut steps = vec![
        (Step::Peek { wants_value: true }, 0),
        (Step::Peek { wants_value: false }, 0),
        (Step::Read { known: REVISION, times: None }, 0),
        (Step::Read { known: Revision::default(), times: None }, 0),
        (Step::Lock(lock), 0),
        (Step::Lock(LockRequest { known: None, ..lock }), 0),
        (Step::Unlock(ID), 0),
        (Step::Part(PartStep::Prepare(primary)), keys.len()),
        (Step::Part(PartStep::Prepare(secondary)), keys.len()),
        (Step::Part(PartStep::Stage(secondary)), keys.len()),
        (Step::Part(PartStep::Finish { id, commits: true }), 0),
        (Step::Part(PartStep::Resolve { id, lowered: 1 }), 0),
    ];
    for effect in EFFECTS {
        let apply = |base| (Step::Apply { base, floor: Hlc(2), times: None, effect }, effect.bytes());
        steps.extend([Some(REVISION), None].map(apply));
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
fn steps_with_the_times_of_scripts_round_trip() {
    let apply = |base, effect| Step::Apply { base, floor: Hlc(0), times: TIMES, effect };
    let applies = [apply(None, Effect::Delete), apply(Some(REVISION), TOUCH)];
    for step in applies.into_iter().chain([Step::Read { known: REVISION, times: TIMES }]) {
        assert_eq!(Step::decode(&step.encode()), Some(step));
        assert_eq!(step::is_repeatable(&step.encode()), !applies.contains(&step));
    }
    for step in [apply(None, TOUCH), apply(Some(REVISION), CHUNK)] {
        assert_eq!(Step::decode(&step.encode()), None);
    }
}

#[test]
fn the_keys_of_a_part_round_trip_and_a_cut_one_is_malformed() {
    let read = PartKey { key: b"key", base: Some(REVISION), is_confirmed: true, floor: Hlc(2), effect: None };
    let written = EFFECTS.into_iter().chain([TOUCH, CHUNK]).map(|effect| PartKey { effect: Some(effect), ..read });
    let (keys, mut bytes) = (Vec::from_iter(written.chain([read])), Vec::new());
    keys.iter().for_each(|key| key.encode(&mut bytes));
    assert_eq!(PartKey::all(&bytes).collect::<Option<Vec<_>>>(), Some(keys));
    assert_eq!(PartKey::all(&bytes[..bytes.len() - 1]).last(), Some(None));
}

#[test]
fn only_a_step_that_depends_on_a_value_is_not_repeatable() {
    for (step, _) in steps() {
        let is_edit = matches!(step, Step::Apply { base: Some(_), .. } | Step::Apply { effect: Effect::Delta(_), .. });
        let (bytes, is_part) = (step.encode(), matches!(step, Step::Part(PartStep::Prepare(_))));
        assert_eq!(step::is_repeatable(&bytes), !is_edit && !is_part, "{step:?}");
        assert_eq!(step::writes(&bytes), matches!(step, Step::Apply { .. }) || is_part, "{step:?}");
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
        is_layout_changing: true,
    };
    let bare = KeyState {
        now: Wall(5),
        rules,
        revision: None,
        grant: None,
        expires_at: None,
        value: None,
        may_be_evicted: false,
        script_time: None,
    };
    let full = KeyState {
        revision: Some(REVISION),
        grant: Some(Grant { lowered: 1, is_divergent: true }),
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
