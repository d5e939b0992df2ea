//! The Rust client as a reader. It scans keys with their entries, and then reads each collection by its type.

use super::Differences;
use crate::combinations::{
    connections::text_of,
    model::{Detail, Entry, Kind, MISSING, Model},
    site::{NAMESPACE, Site},
};
use crate::support::wait::{LIMIT, run, wait_for};
use meshwork_client::{Error, Mesh, StreamId};
use meshwork_core::value::Kind as StoredKind;
use std::collections::BTreeMap;

pub(super) fn compare(site: &mut Site, model: &Model) -> Differences {
    let (client, mut found) = (&site.rust_client, BTreeMap::new());
    let mut scan = client.namespace(NAMESPACE).scan("");
    while let Some(page) = until_answered(async || scan.next_entries().await) {
        for (key, stored) in page {
            let (key, expires_at) = (text_of(&key), stored.expires_at.map(|time| time.0));
            let entry = Entry { expires_at, ..until_answered(async || read(client, &key, &stored.value).await) };
            found.insert(key, if entry.len() == 0 { Err(MISSING.to_owned()) } else { Ok(entry) });
        }
    }
    model.differences(&found, &[Detail::FieldExpiries, Detail::Groups, Detail::Cardinality])
}

fn until_answered<T>(mut call: impl AsyncFnMut() -> Result<T, Error>) -> T {
    wait_for(LIMIT, "a call of the Rust client", || run("a call", call()).map_err(|error| error.to_string()))
}

async fn read(client: &Mesh, key: &str, value: &[u8]) -> Result<Entry, Error> {
    let with_items = |kind, items| Entry { items, ..Entry::new(kind) };
    let with_elements = |kind, elements| Entry { elements, ..Entry::new(kind) };
    Ok(match StoredKind::of_value(value) {
        None | Some(StoredKind::Counter | StoredKind::String) => with_items(Kind::String, vec![text_of(value)]),
        Some(StoredKind::HyperLogLog) => with_items(Kind::HyperLogLog, vec![String::new()]),
        Some(StoredKind::List) => {
            let items = client.lists(NAMESPACE).range(key, 0, -1).await?;
            with_items(Kind::List, items.iter().map(|item| text_of(item)).collect())
        }
        Some(StoredKind::Hash) => {
            let fields = client.maps(NAMESPACE).all(key).await?;
            with_elements(Kind::Hash, fields.iter().map(|(name, value)| (text_of(name), text_of(value))).collect())
        }
        Some(StoredKind::Set) => {
            let members = client.sets(NAMESPACE).members(key).await?;
            with_elements(Kind::Set, members.iter().map(|member| (text_of(member), String::new())).collect())
        }
        Some(StoredKind::SortedSet) => {
            let members = client.sorted_sets(NAMESPACE).top(key, u64::MAX).await?;
            let members = members.iter().map(|(member, score)| (text_of(member), score.to_string()));
            with_elements(Kind::SortedSet, members.collect())
        }
        Some(StoredKind::Stream) => {
            let entries = client.streams(NAMESPACE).after(key, StreamId::ZERO, u64::MAX).await?;
            with_elements(
                Kind::Stream,
                entries.iter().map(|it| (it.id.to_string(), text_of(&it.fields[0].1))).collect(),
            )
        }
    })
}
