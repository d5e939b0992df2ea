//! Hash fields that expire: against a model, across a network partition, and in plain reads.

#![allow(clippy::cast_possible_truncation, reason = "numbers are drawn below 256")]

use super::mutations::{answered, edit, members};
use crate::rng::Rng;
use crate::testing::{Call, Rig, RigConfig};
use crate::tests::schedules::{A, B, C, MILLI, assert_written};
use crate::tests::transactions::sender::{Sender, assert_committed};
use crate::time::Wall;
use crate::value::field_expiry::{ExpireCondition, fields_of, visible_until};
use crate::value::{Field, FieldChange, Kind, MutationOp, MutationResult, Pairs, PutCondition, Query, Typed};
use crate::wire::client::{Condition, Status, Ttl};
use crate::wire::inspect::Inspection;
use std::{collections::BTreeMap, time::Duration};

const KEY: &str = "hash";
const SECOND: Duration = Duration::from_secs(1);
const NAMES: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];
/// The long value makes the hash large enough for patches.
const VALUES: [&[u8]; 3] = [b"1", b"-7", &[b'x'; 600]];

fn rig(nodes: usize) -> Rig {
    let mut rig = Rig::new(RigConfig { nodes, ..RigConfig::default() });
    rig.run_for(SECOND * 6);
    rig
}

fn hash(change: MutationOp<'_>) -> Call {
    edit(KEY, Kind::Hash, change)
}

fn set(name: &str, expires_at: Option<Wall>) -> Call {
    hash(MutationOp::Fields(FieldChange::fill(vec![Field { name: name.as_bytes(), value: b"1", expires_at }])))
}

fn expire(name: &str, at: Option<Wall>) -> Call {
    hash(MutationOp::Fields(FieldChange::Expire { names: vec![name.as_bytes()], at, only: ExpireCondition::default() }))
}

/// The names that a plain read returns, with spaces between them.
fn names(rig: &mut Rig, node: usize) -> String {
    members(&rig.call(node, &Call::get(KEY))).into_iter().collect::<Vec<_>>().join(" ")
}

fn copy_at(rig: &mut Rig, node: usize) -> Inspection {
    Inspection::decode(&rig.call(node, &Call::inspect(KEY)).value.unwrap()).unwrap()
}

/// The fields of one hash, as Redis keeps them.
#[derive(Default)]
struct Model(BTreeMap<&'static [u8], (Vec<u8>, Option<Wall>)>);

impl Model {
    fn value(&self, name: &[u8]) -> Option<Vec<u8>> {
        self.0.get(name).map(|(value, _)| value.clone())
    }

    /// Draws an operation on one field, applies it, and returns it with its result.
    fn step(&mut self, rng: &mut Rng, now: Wall) -> (MutationOp<'static>, MutationResult) {
        let (name, value) = (NAMES[rng.below(4) as usize], VALUES[rng.below(3) as usize]);
        // Operations run early in a second, and fields expire in the middle of one.
        let at = (rng.below(4) > 0).then(|| Wall(now.0 - 500 + 1_000 * rng.below(5)));
        let (before, is_past) = (self.0.get(name).map(|(_, at)| *at), at.is_some_and(|at| at <= now));
        let set_expiry = |model: &mut Self| model.0.get_mut(name).into_iter().for_each(|field| field.1 = at);
        let step = match rng.below(7) {
            0 => {
                let changed = u64::from(self.value(name).is_some_and(|old| old != value));
                self.0.insert(name, (value.to_vec(), None));
                let put = MutationOp::Put { pairs: Pairs::one(name, value), only: PutCondition::default() };
                (put, MutationResult::Names { added: u64::from(before.is_none()), changed })
            }
            1 => {
                let old = self.value(name).map_or(Ok(0), |old| String::from_utf8(old).unwrap().parse::<i64>());
                let sum = old.ok().map(|old| old + 1);
                self.0.extend(sum.map(|sum| (name, (sum.to_string().into_bytes(), before.flatten()))));
                (MutationOp::AddTo { name, amount: 1 }, sum.map_or(MutationResult::NoNumber, MutationResult::Number))
            }
            2 => {
                let later = at.is_some() && rng.below(2) == 0;
                let code = match before {
                    None => -2,
                    Some(None) if at.is_none() => -1,
                    Some(before) if later && (before.is_none() || at <= before) => 0,
                    Some(_) => {
                        set_expiry(self);
                        1 + i64::from(is_past)
                    }
                };
                let only = ExpireCondition { later, ..ExpireCondition::default() };
                let expire = FieldChange::Expire { names: vec![name], at, only };
                (MutationOp::Fields(expire), MutationResult::Numbers(vec![code]))
            }
            3 => {
                let found = MutationResult::Values(vec![self.value(name), None]);
                set_expiry(self);
                (MutationOp::Fields(FieldChange::Get { names: vec![name, name], at }), found)
            }
            4 => {
                let number = before.map_or(-2, |at| at.map_or(-1, |at| at.0.cast_signed()));
                (MutationOp::Query(Query::Expiries(vec![name])), MutationResult::Numbers(vec![number]))
            }
            _ => {
                let (keeps_expiry, fields_exist) =
                    (at.is_none(), [None, Some(true), Some(false)][rng.below(3) as usize]);
                let is_allowed = fields_exist.is_none_or(|exists| exists == before.is_some());
                self.0.extend(is_allowed.then(|| (name, (value.to_vec(), at.or(before.flatten())))));
                let fields = vec![Field { name, value, expires_at: at }];
                let set = FieldChange::Set { fields, keeps_expiry, key_exists: None, fields_exist };
                (MutationOp::Fields(set), MutationResult::Number(i64::from(is_allowed)))
            }
        };
        self.drop_expired(now);
        step
    }

    fn drop_expired(&mut self, now: Wall) {
        self.0.retain(|_, (_, at)| at.is_none_or(|at| at > now));
    }

    /// Compares a query, a count and a plain read at `node` with the model.
    fn check(&self, rig: &mut Rig, node: usize, case: &str) {
        let fields: Vec<_> = self.0.iter().map(|(name, (value, at))| Field { name, value, expires_at: *at }).collect();
        let all = answered(&rig.call(node, &hash(MutationOp::Query(Query::Fields))));
        assert_eq!(fields_of(&all).unwrap(), fields, "{case}");
        let count = answered(&rig.call(node, &hash(MutationOp::Query(Query::Count))));
        assert_eq!(count, MutationResult::Count(Some(fields.len() as u64)), "{case}");
        let read = rig.call(node, &Call::get(KEY));
        let typed = read.value.as_deref().and_then(Typed::decode);
        let pairs: Vec<_> = typed.iter().flat_map(|typed| typed.iter()).collect();
        assert_eq!(pairs, fields.iter().map(|field| (field.name, field.value)).collect::<Vec<_>>(), "{case}");
        assert_eq!((read.status == Status::NotFound, read.expires_at), (fields.is_empty(), None), "{case}");
    }
}

#[test]
fn mutations_transactions_and_reads_agree_with_a_model() {
    for (seed, nodes) in (0..12).zip([1, 3].into_iter().cycle()) {
        let (mut rng, mut rig, mut model) = (Rng::new(seed), rig(nodes), Model::default());
        for round in 0..80 {
            let case = format!("seed {seed}, round {round}");
            rig.run_for(MILLI * u32::try_from(1_000 - rig.wall(A).0 % 1_000).unwrap());
            let (now, node) = (rig.wall(A), rng.below(nodes as u64) as usize);
            model.drop_expired(now);
            model.check(&mut rig, node, &case);
            let mut sender = (rng.below(2) == 0).then(|| Sender::new(&mut rig, node));
            for _ in 0..rng.below(4) {
                let (change, expected) = model.step(&mut rng, now);
                let result = match &mut sender {
                    Some(sender) => sender.mutate(&mut rig, KEY, Kind::Hash, change.clone()),
                    None => answered(&rig.call(node, &hash(change.clone()))),
                };
                assert_eq!(result, expected, "{case}: {change:?}");
            }
            if let Some(mut sender) = sender {
                // A second key makes the commit take locks.
                if rng.below(2) == 0 {
                    sender.put(&mut rig, "other", "1");
                }
                assert_committed(sender.commit(&mut rig));
            }
            rig.run_for(MILLI * 5);
            model.check(&mut rig, node, &case);
            let copies: Vec<_> = (0..nodes).map(|node| copy_at(&mut rig, node)).collect();
            let content = |copy: &Inspection| (copy.version, copy.value_bytes, copy.expires_at);
            assert!(model.0.is_empty() || copies.iter().all(|it| content(it) == content(&copies[0])), "{case}");
        }
    }
}

#[test]
fn the_next_mutation_frees_expired_fields() {
    let mut rig = rig(3);
    assert_written(&rig.call(A, &set("a", None).w(3)));
    let (small, end) = (copy_at(&mut rig, C).value_bytes, rig.wall(A) + SECOND);
    (0..50).for_each(|number| assert_written(&rig.call(A, &set(&format!("field {number}"), Some(end)).w(3))));
    rig.run_for(SECOND * 2);
    assert!(copy_at(&mut rig, C).value_bytes > 10 * small);
    assert_written(&rig.call(A, &set("a", None).w(3)));
    assert_eq!(copy_at(&mut rig, C).value_bytes, small);
}

#[test]
fn the_expiry_of_the_key_is_independent_of_its_fields() {
    let mut rig = rig(3);
    let start = rig.wall(A);
    assert_written(&rig.call(A, &set("a", Some(start + SECOND * 2))));
    assert_written(&rig.call(A, &set("b", Some(start + SECOND * 20))));
    let read = rig.call(B, &Call::get(KEY));
    assert_eq!((read.expires_at, visible_until(read.value.as_ref().unwrap())), (None, Some(start + SECOND * 2)));
    rig.run_for(SECOND * 4);

    // A client writes back what it has read, with another expiry.
    let write_back = Call::put(KEY, read.value.unwrap()).when(Condition::IfVersion(read.version.unwrap()));
    assert_written(&rig.call(B, &write_back.ttl(Ttl::Millis(100_000))));
    assert!(rig.call(C, &Call::get(KEY)).expires_at > Some(start + SECOND * 100));
    assert_written(&rig.call(B, &Call::touch(KEY, Ttl::Never)));
    assert_eq!(names(&mut rig, C), "b");
    rig.run_for(SECOND * 17);
    assert_eq!(rig.call(C, &Call::get(KEY)).status, Status::NotFound);

    assert_written(&rig.call(A, &set("a", Some(start + SECOND * 30))));
    assert_written(&rig.call(A, &Call::put(KEY, "text").ttl(Ttl::Keep)));
    assert_eq!(rig.call(C, &Call::get(KEY)).expires_at, None);
}

#[test]
fn expiries_of_both_sides_of_a_network_partition_are_merged() {
    let mut rig = rig(3);
    let end = Some(rig.wall(A) + SECOND * 100);
    for (name, at) in [("expires", None), ("persists", end), ("rewritten", None), ("stays", None)] {
        assert_written(&rig.call(A, &set(name, at).w(3)));
    }
    for node in [A, B] {
        rig.cut(node, C);
        rig.believe_down(node, C, true);
        rig.believe_down(C, node, true);
    }
    rig.run_for(SECOND * 6);
    for call in [expire("expires", end), expire("persists", None), expire("rewritten", end)] {
        assert_written(&rig.call(A, &call));
    }
    rig.run_for(SECOND);
    for call in [set("rewritten", None), set("new", end)] {
        assert_written(&rig.call(C, &call.w(1)));
    }
    assert_eq!(rig.call(C, &expire("stays", end).w(1)).status, Status::Unavailable { need: 2, have: 1 });
    rig.heal();
    [A, B, C].into_iter().for_each(|node| rig.all_believe_down(node, false));
    rig.run_for(SECOND * 60);
    assert_eq!(names(&mut rig, A), "expires new persists rewritten stays");
    rig.run_for(SECOND * 40);
    for node in [A, B, C] {
        assert_eq!(members(&rig.call(node, &Call::get(KEY).r(1))).len(), 3);
        assert_eq!(names(&mut rig, node), "persists rewritten stays");
    }
}
