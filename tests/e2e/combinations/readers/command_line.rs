//! The command line of a released version as a reader: its `backup`, its `scan`, and its `get` of some keys.

use super::{Differences, backup};
use crate::combinations::{
    model::{Detail, Entry, Kind, MISSING, Model, Read},
    site::{NAMESPACE, Site},
};
use crate::support::{
    command::{CommandOutput, finish},
    releases::{Release, with_binary},
    wait::{LIMIT, wait_for},
};
use serde_json::Value;
use std::collections::BTreeSet;

/// `get` starts a process for each key, so it reads all large collections and only so many other keys.
const GETS: usize = 12;

pub(super) fn compare(site: &mut Site, model: &Model, release: Release) -> Differences {
    let binary = release.binary("combinations").expect("the reader is available");
    let run = |line: &str| finish(with_binary(&site.command(line), &binary, site.mesh.home()), 3 * LIMIT);
    let until_done = |line: &str, is_final: &dyn Fn(&CommandOutput) -> bool| {
        wait_for(LIMIT, &format!("{line} of {}", release.version), || {
            let ran = run(line);
            if ran.code() == 0 || is_final(&ran) { Ok(ran) } else { Err(ran.err) }
        })
    };

    until_done(&format!("backup {NAMESPACE} {}", backup::FILE), &|_| false);
    let mut differences = model.differences(&backup::decode(site), &[]);

    let listed = until_done(&format!("scan -n {NAMESPACE}"), &|_| false).out;
    let listed: BTreeSet<&str> = listed.lines().collect();
    let unlisted = model.entries().filter(|(key, _)| !listed.contains(key.as_str()));
    differences.extend(unlisted.map(|(key, _)| (key.clone(), MISSING.to_owned())));
    let extra = listed.iter().filter(|key| model.is_sure(key) && model.get(key).is_none());
    differences.extend(extra.map(|key| ((*key).to_owned(), "should not exist, and is listed".to_owned())));

    let of_role = |role: &'static str| model.entries().filter(move |(key, _)| key.starts_with(role));
    for (key, expected) in of_role("large").chain(of_role("small").take(GETS - 2)).chain(of_role("bulk").take(2)) {
        let is_missing = |ran: &CommandOutput| ran.out.contains("\"found\"");
        let ran = until_done(&format!("get -n {NAMESPACE} {key} -o json"), &is_missing);
        let found = if ran.code() == 0 { entry_in(&ran.json(), expected.expires_at) } else { Err(MISSING.to_owned()) };
        let unseen = [Detail::FieldExpiries, Detail::Groups, Detail::Cardinality];
        differences.extend(model.difference(key, Some(&found), &unseen).map(|what| (key.clone(), what)));
    }
    differences
}

/// Reads the output of `get`. It has no exact expiry, so an entry with a TTL gets the expected one.
fn entry_in(object: &Value, expected_expiry: Option<u64>) -> Read {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let all = || object["elements"].as_array().into_iter().flatten();
    let expires_at = object["ttl_left"].as_f64().map(|_| expected_expiry.unwrap_or_default());
    let mut entry = Entry { expires_at, ..Entry::default() };
    match object["kind"].as_str() {
        None => entry.items.push(text(&object["value"])),
        Some("hyperloglog") => entry.kind = Kind::HyperLogLog,
        Some("list") => (entry.kind, entry.items) = (Kind::List, all().map(text).collect()),
        Some("set") => (entry.kind, entry.elements) = (Kind::Set, all().map(|it| (text(it), String::new())).collect()),
        Some("hash") => {
            let fields = object["elements"].as_object().into_iter().flatten();
            (entry.kind, entry.elements) =
                (Kind::Hash, fields.map(|(name, value)| (name.clone(), text(value))).collect());
        }
        Some("sorted_set") => {
            let members = all().map(|pair| (text(&pair[0]), pair[1].as_f64().unwrap_or(f64::NAN).to_string()));
            (entry.kind, entry.elements) = (Kind::SortedSet, members.collect());
        }
        Some("stream") => {
            (entry.kind, entry.elements) =
                (Kind::Stream, all().map(|it| (text(&it[0]), text(&it[1]["field"]))).collect());
        }
        Some(other) => return Err(format!("has the type {other}")),
    }
    Ok(entry)
}
