//! `meshwork backup` as a reader. The file is decoded by docs/reference/backup-format.md, not by the code of `restore`.

use super::Differences;
use crate::combinations::{
    connections::text_of,
    edits::IDLE_GROUP,
    model::{Entry, Kind, Model, Read},
    site::{NAMESPACE, Site},
};
use crate::support::wait::{LIMIT, wait_for};
use std::collections::BTreeMap;

/// The file of a reader, in the directory of its mesh.
pub(super) const FILE: &str = "read.backup";

pub(super) fn compare(site: &mut Site, model: &Model) -> Differences {
    wait_for(LIMIT, "a backup", || {
        let ran = site.admin(&format!("backup {NAMESPACE} {FILE} --plain"));
        if ran.code() == 0 { Ok(()) } else { Err(ran.err) }
    });
    model.differences(&decode(site), &[])
}

/// The rest of some bytes.
struct Rest<'a>(&'a [u8]);

impl<'a> Rest<'a> {
    fn take(&mut self, count: usize) -> &'a [u8] {
        self.0.split_off(..count).expect("the file has all bytes that it announces")
    }

    fn number(&mut self, bytes: usize) -> u64 {
        self.take(bytes).iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    }

    fn bytes(&mut self) -> &'a [u8] {
        let length = self.number(4);
        self.take(length as usize)
    }

    fn time(&mut self) -> Option<u64> {
        Some(self.number(8)).filter(|time| *time != u64::MAX)
    }

    fn id(&mut self) -> String {
        format!("{}-{}", self.number(8), self.number(8))
    }

    /// The content of a part, without its checksum.
    fn part(&mut self) -> Self {
        let content = Self(self.bytes());
        self.take(32);
        content
    }
}

/// The entries in `FILE`.
pub(super) fn decode(site: &Site) -> BTreeMap<String, Read> {
    let file = std::fs::read(site.mesh.home().join(FILE)).expect("the backup has written its file");
    let (mut file, mut entries) = (Rest(&file), BTreeMap::<String, Entry>::new());
    assert_eq!(file.take(12), b"mwbackup\0\0\0\x01");
    file.part();
    for mut block in std::iter::from_fn(|| Some(file.part()).filter(|block| !block.0.is_empty())) {
        while !block.0.is_empty() {
            let (code, expires_at, key) = (block.number(1) % 128, block.time(), text_of(block.bytes()));
            let entry = entries.entry(key.clone()).or_insert_with(|| Entry { expires_at, ..Entry::default() });
            match code {
                1 => entry.items.push(text_of(block.bytes())),
                9 => drop(entries.remove(&key)),
                _ => (0..block.number(4)).for_each(|_| add_element(entry, code, &mut block)),
            }
        }
    }
    entries.into_iter().map(|(key, entry)| (key, Ok(entry))).collect()
}

fn add_element(entry: &mut Entry, code: u64, block: &mut Rest) {
    let (name, value) = (block.bytes(), block.bytes());
    match code {
        2 | 3 | 8 => {
            entry.kind = if code == 2 { Kind::Set } else { Kind::Hash };
            entry.elements.insert(text_of(name), text_of(value));
            let expiry = if code == 8 { block.time() } else { None };
            entry.field_expiries.extend(expiry.map(|time| (text_of(name), time)));
        }
        4 => {
            entry.kind = Kind::SortedSet;
            entry.elements.insert(text_of(name), f64::from_bits(Rest(value).number(8)).to_string());
        }
        5 => {
            entry.kind = Kind::List;
            entry.items.push(text_of(value));
        }
        // Each of the few elements has set a register of its own.
        6 => {
            entry.kind = Kind::HyperLogLog;
            entry.items.push(value.iter().filter(|register| **register != 0).count().to_string());
        }
        7 => {
            entry.kind = Kind::Stream;
            add_to_stream(entry, Rest(name), Rest(value));
        }
        _ => panic!("the backup has the unknown type {code}"),
    }
}

fn add_to_stream(entry: &mut Entry, mut name: Rest, mut value: Rest) {
    match name.number(1) {
        0 => entry.last_id = value.id(),
        1 => {
            value.bytes();
            entry.elements.insert(name.id(), text_of(value.bytes()));
        }
        2 => entry.groups.entry(text_of(name.0)).or_default().last_delivered = value.id(),
        5 => {
            let group = entry.groups.entry(text_of(name.bytes())).or_default();
            value.take(16);
            group.pending.insert(name.id(), text_of(value.0));
        }
        6 if name.0 == IDLE_GROUP.as_bytes() => {
            value.id();
            entry.groups.entry(text_of(name.0)).or_default().has_needless_count = value.number(8) != u64::MAX;
        }
        _ => {}
    }
}
