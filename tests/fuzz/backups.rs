//! Backup files. A file that is read to its end must give the same entries after it is written again.
//!
//! The input is read as a file. Its parts are also sealed with valid checksums, which a fuzzer cannot guess.

use crate::backup_format::{Content, Entry, Header, Reader, Writer};
use crate::{parts, samples};
use meshwork_core::namespace::Namespace;

/// The magic number and the format.
const START: &[u8] = b"mwbackup\0\0\0\x01";

fn seal(parts: &[&[u8]]) -> Vec<u8> {
    let (mut file, mut sum) = (START.to_vec(), blake3::Hasher::new());
    sum.update(START);
    for part in parts {
        let length = u32::try_from(part.len()).expect("inputs are short").to_be_bytes();
        file.extend([&length, *part, sum.update(&length).update(part).finalize().as_bytes()].concat());
    }
    file
}

/// The parts of a valid file, without lengths and checksums.
fn unseal(file: &[u8]) -> Vec<&[u8]> {
    let (mut parts, mut rest) = (Vec::new(), &file[START.len()..]);
    while let Some((length, after)) = rest.split_first_chunk() {
        let (part, after) = after.split_at(u32::from_be_bytes(*length) as usize);
        parts.push(part);
        rest = &after[blake3::OUT_LEN..];
    }
    parts
}

fn read(file: &[u8]) -> Option<(Header, Vec<Entry>)> {
    let (mut reader, mut entries) = (Reader::new(file).ok()?, Vec::new());
    while let Some(block) = reader.block().ok()? {
        entries.extend(block);
    }
    Some((reader.header, entries))
}

fn write(header: &Header, entries: &[Entry]) -> Vec<u8> {
    let mut writer = Writer::new(Vec::new(), header).expect("a vector takes all bytes");
    entries.iter().try_for_each(|entry| writer.add(entry)).and_then(|()| writer.end()).expect("as above")
}

pub(crate) fn check(input: &[u8]) {
    for (header, entries) in [input, &seal(&parts::split(input))].into_iter().filter_map(read) {
        let (again, same) = read(&write(&header, &entries)).expect("a written file can be read");
        // Not the whole header: serde_json may round the last digit of a float in an unknown setting.
        assert_eq!((again.namespace.name, again.created, same), (header.namespace.name, header.created, entries));
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let header = Header::new(Namespace::new("users"), "c".into(), 5);
    let (mut rig, mut seeds) = (samples::rig(1, 1), Vec::new());
    for call in samples::calls() {
        rig.call(0, &call);
        let key = call.place().1.to_vec();
        let value = rig.call(0, &meshwork_core::testing::Call::get(&key).within(samples::DURABLE)).value;
        let content = value.as_deref().map_or(Content::Deleted, Content::of);
        let file = write(&header, &[Entry { key, expires_at: Some(9), content, continues: false }]);
        assert_eq!(seal(&unseal(&file)), file, "this target knows the framing of a backup");
        seeds.extend([parts::join(&unseal(&file)), file]);
    }
    seeds
}
