//! The records of a store. A shard starts from them, and then serves their keys.
//!
//! The input is a mutation, and then the key and the value of each record.

use crate::parts;
use crate::samples::{self, DURABLE};
use meshwork_core::{
    durable::{space_effect, stored_shard},
    testing::{Call, disk::Disk},
    value::Mutation,
};
use std::time::Duration;

/// The bytes of an entry's record key before the user's key: its kind, the hash and the namespace.
const KEY_PREFIX: usize = 1 + 8 + 4;

pub(crate) fn check(input: &[u8]) {
    let parts = parts::split(input);
    let (records, _) = parts[1..].as_chunks::<2>();
    let mut rig = samples::rig(1, 1);
    rig.kill(0);
    *rig.disk(0) = Disk::of(records.iter().map(|[key, value]| (key.to_vec(), value.to_vec())).collect());
    rig.restart_from_disk(0);
    rig.run_for(Duration::from_millis(10));
    let mutation = Mutation::decode(parts[0]);
    for [key, value] in records {
        let _ = (space_effect(key, Some(value)), stored_shard(key, 2, 16));
        let key = key.get(KEY_PREFIX..).unwrap_or_default();
        for call in mutation.iter().map(|mutation| Call::mutate(key, mutation)).chain([Call::get(key)]) {
            rig.call(0, &call.within(DURABLE));
        }
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut rig = samples::rig(1, 1);
    for call in samples::calls() {
        rig.call(0, &call);
    }
    let content = rig.disk(0).content();
    let all: Vec<&[u8]> = content.iter().flat_map(|(key, value)| [&key[..], &value[..]]).collect();
    let mut seeds = vec![parts::join(&[&[&b""[..]], &all[..]].concat())];
    for mutation in samples::mutations().concat() {
        let name = format!("{:?}", mutation.kind);
        let (key, value) = content.iter().find(|(key, _)| key.ends_with(name.as_bytes())).expect("it was stored");
        seeds.push(parts::join(&[&mutation.encode(), key, value]));
    }
    seeds
}
