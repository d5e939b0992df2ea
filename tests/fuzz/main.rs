//! Coverage-guided fuzz targets for the parsers of meshwork. `run` builds and starts them.
//!
//! Each target is a module. Its `check` takes any bytes and panics for a fault. Its `seeds` are valid inputs from the
//! product's own encoders.
//!
//! | variable | effect |
//! |---|---|
//! | `MESHWORK_FUZZ_TARGET` | names the target |
//! | `MESHWORK_FUZZ_CORPUS` | writes the target's seeds into this folder first |
#![no_main]

mod backups;
mod disk_records;
mod parts;
mod peer_frames;
mod region_frames;
mod resp;
mod samples;
mod typed_values;

// These files are compiled from their sources. Their crates would add Luau and TLS to the build.
#[path = "../../src/transport/backup/format.rs"]
#[expect(dead_code, reason = "a backup also reads pages from a mesh")]
mod backup_format;
#[path = "../../src/gateway/resp/glob.rs"]
#[allow(dead_code, reason = "the gateway uses more of it")]
mod glob;
#[path = "../../src/gateway/resp/parser.rs"]
mod resp_parser;
#[path = "../../src/gateway/spare.rs"]
mod spare;

use std::{path::Path, sync::LazyLock};

struct Target {
    name: &'static str,
    check: fn(&[u8]),
    seeds: fn() -> Vec<Vec<u8>>,
}

const TARGETS: [Target; 6] = [
    Target { name: "resp", check: resp::check, seeds: resp::seeds },
    Target { name: "peer-frames", check: peer_frames::check, seeds: peer_frames::seeds },
    Target { name: "region-frames", check: region_frames::check, seeds: region_frames::seeds },
    Target { name: "typed-values", check: typed_values::check, seeds: typed_values::seeds },
    Target { name: "disk-records", check: disk_records::check, seeds: disk_records::seeds },
    Target { name: "backups", check: backups::check, seeds: backups::seeds },
];

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("MESHWORK_FUZZ_TARGET").unwrap_or_default();
    let names = TARGETS.each_ref().map(|target| target.name).join(", ");
    let target = TARGETS.iter().find(|target| target.name == name);
    target.unwrap_or_else(|| panic!("there is no target {name:?}: set MESHWORK_FUZZ_TARGET to one of {names}"))
});

fn write_seeds() {
    let Some(corpus) = std::env::var_os("MESHWORK_FUZZ_CORPUS") else { return };
    for seed in (TARGET.seeds)() {
        let name = format!("seed-{}", &blake3::hash(&seed).to_hex()[..16]);
        std::fs::write(Path::new(&corpus).join(name), seed).expect("the corpus is a writable folder");
    }
}

libfuzzer_sys::fuzz_target!(init: write_seeds(), |input: &[u8]| (TARGET.check)(input));
