//! Checks the fast path of a put (`Memtable::overwrite_alike`) against a record that is written from the start.

use super::{audit::audit, *};
use crate::storage::PutOptions;
use crate::storage::record::{Header, RecordDraft};

#[test]
fn a_copy_takes_the_short_way_only_if_a_put_would_give_the_same_entry() {
    let ([mut fast, mut plain], mut rng, mut replaced) = ([(); 2].map(|()| memtable(4 << 20)), Rng::new(5), 0);
    for now in 1_000_000..1_004_000u64 {
        let (slot, key) = (if rng.below(2) == 0 { EVICTABLE } else { KEPT }, rng.below(20).to_be_bytes());
        let (hash, bytes) = (hash_of(slot, &key), vec![7; 9 + usize::from(rng.below(9) == 0)]);
        let expires_at = (key[7] % 2 == 0 && rng.below(20) > 0).then_some(Wall(now + 5_000_000 + rng.below(99)));
        let entry = Entry { expires_at, ..value(now - rng.below(40), &bytes) };
        if now % 500 == 0 {
            let up_to = Hlc::at(Wall(now - 20));
            assert_eq!(fast.flush(slot, up_to), plain.flush(slot, up_to));
        }
        let expected = plain.put(Wall(now), slot, hash, &key, &entry, PutOptions::default());
        if fast.replace_older(Wall(now), slot, (hash, &key), &entry) {
            assert_eq!(expected, Put::Applied { pin: None });
            replaced += 1;
        } else {
            assert_eq!(fast.put(Wall(now), slot, hash, &key, &entry, PutOptions::default()), expected);
        }
        assert_eq!(peek(&fast, slot, &key), peek(&plain, slot, &key));
    }
    audit(&fast);
    assert!((800..3_000).contains(&replaced), "{replaced}");
}

#[test]
fn an_overwritten_record_has_the_bytes_of_a_new_one_and_all_gauges_hold() {
    let (mut table, mut rng, mut fast) = (memtable(4 << 20), Rng::new(4), 0);
    for now in 1_000_000..1_004_000u64 {
        let (slot, key) = (if rng.below(2) == 0 { EVICTABLE } else { KEPT }, rng.below(20).to_be_bytes());
        let (hash, bytes, pin) =
            (hash_of(slot, &key), vec![now as u8; 9 + usize::from(rng.below(9) == 0)], rng.below(2) == 0);
        let version = Version { actor: ActorId(rng.below(3)), ..version(now) };
        let expires_at = (key[7] % 2 == 0).then_some(Wall(now + 5_000_000));
        let entry = Entry { version, expires_at, ..value(now, &bytes) };
        let held = table
            .entries
            .find(slot, hash.0, &key)
            .map(|handle| (handle, Header::read(table.entries.log.record(handle))));
        let Some((handle, old)) = held.filter(|(handle, _)| table.overwrite_alike(*handle, &entry, pin).is_some())
        else {
            assert!(matches!(
                table.put(Wall(now), slot, hash, &key, &entry, PutOptions::pinned(pin)),
                Put::Applied { .. }
            ));
            continue;
        };
        let record = table.entries.log.record(handle);
        let draft = RecordDraft {
            hash: hash.0,
            hlc: version.hlc,
            actor: Header::read(record).actor(),
            namespace: slot.0,
            expires_at,
            hold_until: None,
            since: None,
            tombstone: false,
            pinned: pin,
            frequency: old.frequency() + 1,
            key: &key,
            value: &bytes,
            stub: None,
            position: None,
        };
        let mut expected = vec![0; old.capacity() as usize];
        draft.write(&mut expected).set_slack(&mut expected, old.slack());
        let length = 32 + key.len() + bytes.len();
        assert_eq!(record[..length], expected[..length]);
        assert_eq!(peek(&table, slot, &key), Lookup::Found(entry));
        fast += 1;
        if fast % 50 == 0 {
            audit(&table);
        }
    }
    assert!(fast > 2_000, "{fast}");
}
