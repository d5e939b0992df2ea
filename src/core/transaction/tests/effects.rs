//! The laws of effects: an effect counts once, at any owner and in any order, and undoes no later write.

use super::edits::{Edit, KINDS, pick, visible};
use crate::id::{ActorId, NamespaceId};
use crate::rng::Rng;
use crate::time::Wall;
use crate::transaction::draft::Setting;
use crate::transaction::effect::{Effect, Resolution, with_new_run};
use crate::transaction::step::{KeyState, Reservation, Revision, Rules, Step, Urgency};
use crate::transaction::{Access, Draft, Stored, Transaction};
use crate::value::crdt::{counted, latest_run};
use crate::value::join::{merged, newer_first};
use crate::value::merge_rules::string;
use crate::value::mutation::{Base, run};
use crate::value::patch::Patch;
use crate::value::{Hlc, Kind, Mutation, MutationOp, OwnedEntry, Version, join};

const NOW: Wall = Wall(1_767_225_600_000);
const RULES: Rules = Rules {
    value_max: 1 << 20,
    has_merge_rules: false,
    has_sessions: false,
    part_copies: 0,
    ttl_default: None,
    ttl_max: None,
    write_quorum: 2,
    is_durable: false,
    flushed: Hlc(0),
    large_from: u32::MAX,
};

/// An effect, with the entry that its grant found and the entry that it gives there.
struct Case<'a> {
    /// The seed and the edits, for messages.
    name: String,
    edits: &'a [Edit],
    base: Option<&'a OwnedEntry>,
    reservation: Reservation,
    effect: Effect<'a>,
    written: &'a OwnedEntry,
    patch: Option<Vec<u8>>,
}

impl Case<'_> {
    fn resolve(&self, held: &OwnedEntry) -> Resolution {
        self.effect.resolve(&self.reservation, Some(&held.as_entry()), held.version, None).unwrap()
    }

    /// The entry of an owner that held `held` and has received the effect.
    fn deliver(&self, held: &OwnedEntry) -> OwnedEntry {
        match self.resolve(held) {
            Resolution::Write { entry, .. } => entry,
            Resolution::Rebased(entry) => OwnedEntry { version: above(entry.version), ..entry },
            Resolution::Join(entry) => joined(held, &entry),
            Resolution::Included | Resolution::Superseded => held.clone(),
        }
    }
}

fn above(version: Version) -> Version {
    Version { hlc: version.hlc.next(), actor: ActorId(9) }
}

fn joined(held: &OwnedEntry, arriving: &OwnedEntry) -> OwnedEntry {
    let (held, arriving) = (held.as_entry(), arriving.as_entry());
    match merged(&held, &arriving, join(&held, &arriving)) {
        Some(entry) => OwnedEntry { version: above(entry.version), ..entry },
        None => OwnedEntry::from(newer_first(&held, &arriving, |entry| entry.version).0),
    }
}

fn live(entry: &OwnedEntry) -> Option<Stored> {
    let value = string::text(entry.value.as_ref().filter(|_| entry.as_entry().is_live(NOW))?).to_vec().into();
    Some(Stored { value, version: entry.version, expires_at: entry.expires_at })
}

fn content(stored: Option<Stored>) -> Option<(String, Option<Wall>)> {
    stored.map(|stored| (visible(&stored.value), stored.expires_at))
}

/// The entry after one mutation by the owner `actor`, which continues its latest run; `None` if nothing changed.
fn edited(held: &OwnedEntry, mutation: &Mutation<'_>, actor: ActorId, above: Version) -> Option<OwnedEntry> {
    let at = Version { hlc: above.hlc.next(), actor };
    let resumes = held.value.as_ref().and_then(|value| latest_run(value, actor)).map(|(_, last)| last);
    let entry = Some(held.as_entry());
    let base = Base { resumes, ..Base::new(entry, NOW) };
    let typed = run(mutation, &base, at).ok()?.1?;
    let value = Some(typed.encode()?.into());
    Some(OwnedEntry { version: at, expires_at: typed.expires_at(), hold_until: None, value })
}

/// Calls `check` for the effects of random transactions that follow each other, granted by two owners.
fn for_random_effects(mut check: impl FnMut(&Case<'_>)) {
    for (seed, kind) in (0..126).zip(KINDS.into_iter().cycle()) {
        let (mut rng, mut held) = (Rng::new(seed), None::<OwnedEntry>);
        for round in 1..=6 {
            let (edits, stored) = (Edit::several(&mut rng, kind), held.as_ref().and_then(live));
            let base = held.as_ref().map_or(Version::ZERO, |held| held.version);
            let setting = Setting {
                rules: Rules { has_merge_rules: seed >= 42, ..RULES },
                now: NOW,
                actor: ActorId(50 + round),
                clock: Hlc::at(NOW),
            };
            let mut draft = Draft::new(setting, Some(Revision { version: base, is_live: stored.is_some() }), stored);
            edits.iter().for_each(|edit| drop(edit.run(&mut draft)));
            if !draft.has_effect() {
                continue;
            }
            let actor = ActorId(pick(&mut rng, &[1, 1, 2]));
            let at = Version { hlc: Hlc(Hlc::at(NOW).0 + 1_000 * round), actor };
            let run = held.as_ref().and_then(|held| latest_run(held.value.as_ref()?, actor));
            let reservation = Reservation { base, at, run, forgotten: base, is_refill: false };
            let name = format!("seed {seed}, round {round}: {edits:?}");
            let written = draft.with_effect(|effect| {
                let entry = held.as_ref().map(OwnedEntry::as_entry);
                let resolution = effect.resolve(&reservation, entry.as_ref(), base, None);
                let Some(Resolution::Write { entry, patch }) = resolution else { panic!("{name}: {resolution:?}") };
                assert_eq!((entry.version, content(live(&entry))), (at, content(draft.get())), "{name}");
                let (edits, base) = (&edits[..], held.as_ref());
                check(&Case { name, edits, base, reservation, effect, written: &entry, patch });
                entry
            });
            held = Some(written);
        }
    }
}

#[test]
fn every_owner_makes_the_same_bytes_of_an_effect_and_of_its_patch() {
    let mut patches = 0;
    for_random_effects(|case| {
        let Some(base) = case.base else { return };
        let step = Step::Write {
            id: super::born(1),
            reservation: case.reservation,
            effect: case.effect,
            urgency: Urgency::Normal,
        }
        .encode();
        let Some(Step::Write { reservation, effect, .. }) = Step::decode(&step) else { panic!("{}", case.name) };
        // An owner that holds the lock reads no quorum, and so knows no other version.
        let resolution = effect.resolve(&reservation, Some(&base.as_entry()), Version::ZERO, None);
        let expected = Resolution::Write { entry: case.written.clone(), patch: case.patch.clone() };
        assert_eq!(resolution, Some(expected), "{}", case.name);
        if let Some(patch) = &case.patch {
            let patched = Patch::decode(patch).unwrap().apply(&base.as_entry(), reservation.at);
            assert_eq!(patched.as_deref(), case.written.value.as_deref(), "{}", case.name);
            patches += 1;
        }
    });
    assert!(patches > 0);
}

#[test]
fn an_effect_counts_once_in_any_order_of_joins() {
    let mut rebased = 0;
    for_random_effects(|case| {
        assert_eq!(case.resolve(case.written), Resolution::Included, "{}", case.name);
        let Some(base) = case.base else { return };
        assert_eq!(&joined(base, case.written), case.written, "{}", case.name);
        // The lease has ended at the deciding owner, while another owner has written the effect.
        let Some(lapsed) = with_new_run(&base.as_entry(), case.reservation.at.actor) else { return };
        assert_eq!(content(live(&lapsed)), content(live(base)), "{}", case.name);
        rebased += u32::from(matches!(case.resolve(&lapsed), Resolution::Rebased(_)));
        let late = case.deliver(&lapsed);
        let copies = [
            case.deliver(&late),
            joined(&late, case.written),
            joined(case.written, &late),
            joined(&joined(&lapsed, case.written), &late),
            case.deliver(&joined(case.written, &lapsed)),
            late,
        ];
        for (order, copy) in copies.iter().enumerate() {
            assert_eq!(content(live(copy)), content(live(case.written)), "order {order}, {}", case.name);
        }
    });
    assert!(rebased > 0);
}

#[test]
fn a_late_increment_adds_to_those_after_its_lease() {
    let mut checked = 0;
    let add = Mutation { kind: Kind::Counter, change: MutationOp::Add(1_000) };
    let number = |entry: &OwnedEntry| counted(entry.value.as_ref()?).filter(|it| it.abs_diff(0) < 99);
    for_random_effects(|case| {
        let only_adds = case.edits.iter().all(|edit| matches!(edit, Edit::Mutate(..) | Edit::Touch(_)));
        let base = case.base.filter(|base| only_adds && number(base).is_some());
        let (Some(base), Some(total)) = (base, number(case.written)) else { return };
        let at = case.reservation.at;
        let lapsed = with_new_run(&base.as_entry(), at.actor).unwrap();
        let later = edited(&lapsed, &add, at.actor, at).unwrap();
        let late = case.deliver(&later);
        for copy in [joined(&later, case.written), joined(&late, case.written), case.deliver(&late)] {
            assert_eq!(visible(copy.value.as_ref().unwrap()), (total + 1_000).to_string(), "{}", case.name);
        }
        // Edits in the new run can reach the reserved version itself.
        let same = edited(&lapsed, &add, at.actor, Version { hlc: Hlc(at.hlc.0 - 1), ..at }).unwrap();
        assert_eq!(visible(&case.deliver(&same).value.unwrap()), (total + 1_000).to_string(), "{}", case.name);
        checked += 1;
    });
    assert!(checked > 0);
}

#[test]
fn a_replay_undoes_no_later_write() {
    for_random_effects(|case| {
        let version = above(case.reservation.at);
        let deleted = OwnedEntry { version, expires_at: None, hold_until: None, value: None };
        let overwritten = OwnedEntry { value: Some(b"7"[..].into()), ..deleted.clone() };
        assert_eq!(case.resolve(&deleted), Resolution::Superseded, "{}", case.name);
        assert_eq!(case.resolve(&overwritten), Resolution::Superseded, "{}", case.name);
        let after_collection = case.effect.resolve(&case.reservation, None, version, None);
        assert_eq!(after_collection, Some(Resolution::Superseded), "{}", case.name);
        for edit in case.edits {
            let Edit::Mutate(mutation, _) = edit else { continue };
            for held in [&deleted, &overwritten, case.written] {
                let Some(later) = edited(held, mutation, case.reservation.at.actor, version) else { continue };
                assert_eq!(content(live(&case.deliver(&later))), content(live(&later)), "{edit:?}, {}", case.name);
            }
        }
    });
}

#[test]
fn a_delta_is_dropped_if_its_base_was_evicted() {
    let mut dropped = 0;
    for_random_effects(|case| match case.effect.resolve(&case.reservation, None, case.reservation.base, None) {
        Some(Resolution::Write { entry, .. } | Resolution::Rebased(entry)) => {
            assert_eq!(content(live(&entry)), content(live(case.written)), "no part of a value: {}", case.name);
        }
        other => {
            assert_eq!(other, Some(Resolution::Superseded), "{}", case.name);
            assert!(case.base.and_then(live).is_some(), "{}", case.name);
            dropped += 1;
        }
    });
    assert!(dropped > 0);
}

#[test]
fn an_owner_without_the_base_gives_no_other_value_the_reserved_version() {
    let mut rebased = 0;
    for_random_effects(|case| {
        for known in [Version::ZERO, case.reservation.base] {
            match case.effect.resolve(&case.reservation, None, known, None) {
                Some(Resolution::Write { entry, .. }) => assert_eq!(&entry, case.written, "{}", case.name),
                Some(Resolution::Rebased(_)) => rebased += 1,
                other => assert_eq!(other, Some(Resolution::Superseded), "{}", case.name),
            }
        }
    });
    assert!(rebased > 0);
}

#[test]
fn a_delete_without_effect_is_repeated_when_the_quorum_reports_an_eviction() {
    let (now, key) = (NOW, (NamespaceId(1), bytes::Bytes::from_static(b"k")));
    let mut transaction = Transaction::new(now, 1, 1);
    for may_be_evicted in [false, true] {
        let (revision, script_time) = (Some(Revision::default()), None);
        let state = KeyState {
            now,
            rules: RULES,
            revision,
            reservation: None,
            expires_at: None,
            value: None,
            may_be_evicted,
            script_time,
        };
        transaction.slot(&key);
        transaction.learn(&key, &state, true);
        assert_eq!(transaction.slot(&key).is_stale(), may_be_evicted);
        transaction.slot(&key).draft = None;
        let draft = transaction.draft(&key, Access::Read, || now).unwrap();
        draft.delete();
        assert_eq!(draft.has_effect(), may_be_evicted);
        assert!(!transaction.slot(&key).is_stale());
    }
}

#[test]
fn the_read_of_another_program_makes_no_write_a_derived_one() {
    for (deletes, writer) in [(true, 1), (true, 2), (false, 1), (false, 2)] {
        let version = Version { hlc: Hlc(5), actor: ActorId(1) };
        let setting =
            Setting { rules: Rules { has_merge_rules: true, ..RULES }, now: NOW, actor: ActorId(2), clock: Hlc(9) };
        let stored = Stored { value: "old".into(), version, expires_at: None };
        let mut draft = Draft::new(setting, Some(Revision { version, is_live: true }), Some(stored));
        draft.note_use(1, Access::Read).note_use(writer, Access::Overwrite);
        if deletes {
            draft.delete()
        } else {
            draft.put("new".into(), crate::wire::Ttl::Never).unwrap()
        }
        assert_eq!(draft.note_use(3, Access::Read).floor() == Hlc::at(NOW), writer == 2);
    }
}
