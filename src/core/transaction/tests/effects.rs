//! The effects that drafts give. `drafts` compares them with edits at the owners.

use crate::id::{ActorId, NamespaceId};
use crate::time::Wall;
use crate::transaction::draft::Setting;
use crate::transaction::step::{KeyState, Revision, Rules};
use crate::transaction::{Access, Draft, Stored, Transaction};
use crate::value::{Hlc, Version};

const NOW: Wall = Wall(1_767_225_600_000);
const RULES: Rules = Rules {
    value_max: 1 << 20,
    has_merge_rules: false,
    has_sessions: false,
    part_copies: 0,
    is_layout_changing: false,
    ttl_default: None,
    ttl_max: None,
    write_quorum: 2,
    is_durable: false,
    flushed: Hlc(0),
    large_from: u32::MAX,
};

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
            grant: None,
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
