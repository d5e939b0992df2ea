//! Checks the direction of imports: a file may use its own layer and the layers below it in `CRATES`.
//!
//! - Every path that starts with `crate::` or `super::` counts, in a `use` tree or inline.
//! - A name that the crate root imports, such as `crate::Mesh`, belongs to the layer that defines it.
//! - Comments and test code may name anything.

use super::tokens::{is_identifier, product_tokens};
use super::{Complaint, Source, complaint, rust};
use std::collections::{BTreeMap, BTreeSet};

struct Crate {
    folder: &'static str,
    root: &'static str,
    /// Folders and top-level files, highest layer first. `*.rs` matches the top-level files that are not listed.
    layers: &'static [&'static [&'static str]],
}

const CORE: &str = "src/core/";

const CRATES: &[Crate] = &[
    Crate {
        folder: CORE,
        root: "lib.rs",
        layers: &[
            &["testing/"],
            &["shard/", "node/"],
            &[
                "coordinator/",
                "acceptor/",
                "handoff/",
                "anti_entropy/",
                "transfer/",
                "pull/",
                "region_links/",
                "restore.rs",
                "control/",
            ],
            &["commit/"],
            &["context/", "membership/", "retry.rs", "input.rs"],
            &["replica/", "intent.rs"],
            &["storage/", "hints/", "transaction/", "outbox.rs", "owners.rs", "config.rs"],
            &["tier/", "prediction/", "pipeline/", "view.rs"],
            &["wire/", "clock.rs"],
            &["ring/", "region/", "merkle.rs"],
            &["namespace/"],
            &["value/", "mesh_settings/"],
            &["features.rs", "timers.rs"],
            &["version.rs", "origin.rs"],
            &["id.rs"],
            &["*.rs"],
        ],
    },
    Crate {
        folder: "src/gateway/",
        root: "lib.rs",
        layers: &[&["server/"], &["pubsub/"], &["scripting/"], &["commands/"], &["exec/"], &["resp/"], &["*.rs"]],
    },
    Crate {
        folder: "src/client/",
        root: "lib.rs",
        layers: &[&["testing/"], &["collections/"], &["api/"], &["engine/"], &["net/"], &["*.rs"]],
    },
    Crate {
        folder: "src/node/",
        root: "lib.rs",
        layers: &[
            &["start.rs", "handle.rs"],
            &["http/", "local/"],
            &["worker/"],
            &["tier/"],
            &["storage/"],
            &["shared/"],
            &["telemetry/", "config/", "*.rs"],
        ],
    },
    Crate {
        folder: "src/admin/",
        root: "lib.rs",
        layers: &[&["http/"], &["monitor/", "backup/"], &["manage/"], &["*.rs"]],
    },
    Crate { folder: "src/cli/", root: "lib.rs", layers: &[&["lib.rs"], &["commands/"], &["issuer/"], &["*.rs"]] },
    Crate {
        folder: "sim/",
        root: "lib.rs",
        layers: &[
            &["cli/"],
            &["search/", "scale/"],
            &["world/"],
            &["checkers/"],
            &["record/"],
            &["scenario/"],
            &["*.rs"],
        ],
    },
];

/// A crate of its own: `crate::` means the binary there, and the library cannot import it.
const SIMULATOR_BINARY: &str = "sim/cli/";

/// Folders that share a layer and must not import each other. In the core that holds for all, so it has no cycle.
const INDEPENDENT: &[[&str; 2]] = &[["src/node/http/", "src/node/local/"]];

/// File, the higher layer that it may import, reason.
const UPWARD_IMPORTS: &[(&str, &str, &str)] = &[
    ("src/node/shared/mod.rs", "storage/", "all threads reach the store through the node's shared state"),
    ("src/node/shared/mod.rs", "tier/", "all threads reach the tier through the node's shared state"),
    ("src/client/engine/shared.rs", "testing/", "in test builds, the client's shared state owns the in-memory mesh"),
];

/// A dependency, and the only folder whose product code may use it.
const CONFINED: &[(&str, &str)] = &[("fjall", "src/node/storage/")];

pub(super) fn layers(tree: &[Source]) -> Vec<Complaint> {
    let mut complaints = Vec::new();
    for krate in CRATES {
        let names = krate.root_names(tree);
        for file in product(tree) {
            let Some(path) = file.path.strip_prefix(krate.folder) else { continue };
            complaints.extend(krate.check(path, file, &names).into_iter().map(|what| complaint("layers", file, what)));
        }
    }
    let extends_shard = |file: &&Source| product_tokens(&file.text).windows(3).any(|it| it == ["impl", "Shard", "{"]);
    for file in product(tree)
        .filter(|file| file.path.starts_with(CORE) && !file.path.starts_with("src/core/shard/"))
        .filter(extends_shard)
    {
        complaints.push(complaint(
            "layers",
            file,
            "has methods of `Shard`: give them to a part, or to `Context`".to_owned(),
        ));
    }
    complaints
}

pub(super) fn confined_dependencies(tree: &[Source]) -> Vec<Complaint> {
    let mut complaints = Vec::new();
    for (name, folder) in CONFINED {
        for file in product(tree).filter(|file| file.path.starts_with("src/") && !file.path.starts_with(folder)) {
            if file.text.contains(name) && product_tokens(&file.text).contains(name) {
                complaints.push(complaint("layers", file, format!("uses `{name}`, which only {folder} may use")));
            }
        }
    }
    complaints
}

fn product(tree: &[Source]) -> impl Iterator<Item = &Source> {
    rust(tree).filter(|file| !file.path.ends_with("tests.rs") && !file.path.contains("/tests/"))
}

/// The folder or top-level file that contains `path`: `api/` for `api/mesh.rs`.
fn part_of(path: &str) -> &str {
    path.split_inclusive('/').next().unwrap_or(path)
}

impl Crate {
    /// The position of a folder or top-level file in `layers`.
    fn layer(&self, part: &str) -> Option<usize> {
        let find = |part: &str| self.layers.iter().position(|layer| layer.contains(&part));
        find(part).or_else(|| if part.ends_with(".rs") { find("*.rs") } else { None })
    }

    /// Maps each name that can follow `crate::` to the folder or top-level file that defines it.
    fn root_names<'a>(&self, tree: &'a [Source]) -> BTreeMap<&'a str, &'a str> {
        let parts = product(tree).filter_map(|file| file.path.strip_prefix(self.folder)).map(part_of);
        let modules: BTreeMap<&str, &str> =
            parts.map(|part| (part.trim_end_matches('/').trim_end_matches(".rs"), part)).collect();
        let mut names = modules.clone();
        for root in tree.iter().filter(|file| file.path.strip_prefix(self.folder) == Some(self.root)) {
            let tokens = product_tokens(&root.text);
            for at in (0..tokens.len()).filter(|at| tokens[*at] == "use") {
                for Import { path, name } in imports(&mut &tokens[at + 1..], Vec::new()) {
                    let module = path.iter().find(|segment| !["crate", "self"].contains(segment));
                    // A name from another crate belongs to no layer.
                    let part = module.and_then(|module| modules.get(module)).copied().unwrap_or("*.rs");
                    names.entry(name).or_insert(part);
                }
            }
        }
        names
    }

    /// Describes the forbidden imports of `file`, which is at `path` inside the crate.
    fn check(&self, path: &str, file: &Source, names: &BTreeMap<&str, &str>) -> Vec<String> {
        let own = part_of(path);
        let Some(own_layer) = self.layer(own) else {
            return vec![format!("{own} has no layer: add the folder to the table in tests/tidy/layers.rs")];
        };
        if path == self.root || file.path.starts_with(SIMULATOR_BINARY) {
            return Vec::new();
        }
        let is_independent = |part: &str| {
            let pair = [own, part].map(|it| format!("{}{it}", self.folder));
            let is_named = INDEPENDENT.iter().any(|both| pair.iter().all(|it| both.contains(&it.as_str())));
            part != own && (is_named || self.folder == CORE && self.layer(part) == Some(own_layer))
        };
        let mut forbidden: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for import in paths_from_root(path, &file.text) {
            let Some(first) = import.first() else { continue };
            let part = names.get(first).copied().unwrap_or(self.root);
            if self.layer(part).is_some_and(|layer| layer < own_layer) || is_independent(part) {
                forbidden.entry(part).or_default().insert(format!("`crate::{}`", import.join("::")));
            }
        }
        let mut said = Vec::new();
        for (_, part, _) in UPWARD_IMPORTS.iter().filter(|(path, ..)| *path == file.path) {
            if forbidden.remove(part).is_none() {
                said.push(format!("does not import {part}: remove its exception in tests/tidy/layers.rs"));
            }
        }
        said.extend(forbidden.into_iter().map(|(part, paths)| {
            format!("{own} must not import {part}: {}", paths.into_iter().collect::<Vec<_>>().join(", "))
        }));
        said
    }
}

/// The paths in a file that start with `crate::` or `super::`, as segments from the crate root.
fn paths_from_root<'a>(path: &'a str, text: &'a str) -> Vec<Vec<&'a str>> {
    let module: Vec<&str> = path.trim_end_matches(".rs").split('/').filter(|segment| *segment != "mod").collect();
    let tokens = product_tokens(text);
    let mut rest = tokens.as_slice();
    // One entry for each open brace, with the name of the inline module that it opens.
    let mut blocks: Vec<Option<&str>> = Vec::new();
    let mut paths = Vec::new();
    while !rest.is_empty() {
        let consumed = match rest {
            ["crate" | "super", "::", ..] => {
                let current = module.iter().chain(blocks.iter().flatten()).copied().collect::<Vec<_>>();
                paths.extend(imports(&mut rest, Vec::new()).iter().map(|import| resolve(&current, &import.path)));
                0
            }
            // `pub(in crate::x)` is not an import.
            ["pub", "(", "in", ..] => rest.iter().position(|token| *token == ")").unwrap_or(rest.len()),
            ["mod", name, "{", ..] => {
                blocks.push(Some(name));
                3
            }
            ["{", ..] => {
                blocks.push(None);
                1
            }
            ["}", ..] => {
                blocks.pop();
                1
            }
            _ => 1,
        };
        rest = &rest[consumed..];
    }
    paths
}

fn resolve<'a>(module: &[&'a str], path: &[&'a str]) -> Vec<&'a str> {
    let mut resolved = module.to_vec();
    for segment in path {
        match *segment {
            "crate" => resolved.clear(),
            "super" => resolved.truncate(resolved.len().saturating_sub(1)),
            "self" => {}
            name => resolved.push(name),
        }
    }
    resolved
}

/// One leaf of a `use` tree.
pub(super) struct Import<'a> {
    pub(super) path: Vec<&'a str>,
    /// The name that it brings into scope.
    pub(super) name: &'a str,
}

/// Consumes a path or a `use` tree from the start of `tokens`, and returns its leaves behind the prefix `path`.
pub(super) fn imports<'a>(tokens: &mut &[&'a str], mut path: Vec<&'a str>) -> Vec<Import<'a>> {
    let (name, rest) = match *tokens {
        ["{", ..] => {
            let mut leaves = Vec::new();
            while let [separator, rest @ ..] = *tokens {
                *tokens = rest;
                match (*separator, rest.first()) {
                    ("}", _) => break,
                    (_, Some(&"}")) => {}
                    _ => leaves.extend(imports(tokens, path.clone())),
                }
            }
            return leaves;
        }
        [segment, "::", rest @ ..] => {
            path.push(segment);
            *tokens = rest;
            return imports(tokens, path);
        }
        [segment, "as", name, rest @ ..] if is_identifier(name) => {
            path.push(segment);
            (*name, rest)
        }
        [segment, rest @ ..] if is_identifier(segment) || *segment == "*" => {
            path.extend((*segment != "self").then_some(segment));
            (path.last().copied().unwrap_or_default(), rest)
        }
        rest => ("", rest),
    };
    *tokens = rest;
    vec![Import { path, name }]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planted;

    fn found(path: &str, text: &str) -> Vec<String> {
        let tree: Vec<Source> = [
            ("src/node/lib.rs", "pub use {config::Config, worker::{Inner as Worker}};\npub use bytes::Bytes;"),
            ("src/node/start.rs", ""),
            ("src/node/http/mod.rs", ""),
            ("src/node/local/mod.rs", ""),
            ("src/node/worker/mod.rs", ""),
            ("src/node/config/mod.rs", ""),
            (path, text),
        ]
        .into_iter()
        .flat_map(|(path, text)| planted(path, text))
        .collect();
        layers(&tree).into_iter().map(|complaint| complaint.what).collect()
    }

    #[test]
    fn an_upward_import_is_found_in_every_form() {
        for text in [
            "use crate::worker::Inner;",
            "use crate::{config::{Config, Key}, worker::{self, links::*},};",
            "use super::super::worker;",
            "mod inner { use super::super::super::start::Node; }",
            "fn a() { crate::worker::run::<u8>(); }",
            "use crate::Worker;",
            "#[cfg(test)]\nuse crate::start;\nuse crate::worker;",
        ] {
            assert_eq!(found("src/node/storage/a.rs", text).len(), 1, "{text}");
        }
        assert_eq!(found("src/node/storage/mod.rs", "use super::worker;").len(), 1);
        assert_eq!(found("src/node/clock.rs", "use crate::worker;").len(), 1);
    }

    #[test]
    fn downward_imports_comments_and_tests_are_fine() {
        for text in [
            "use crate::{Bytes, Config, config::Key, storage::b};",
            "use super::worker;",
            "/// See [`crate::worker`].\nconst A: &str = \"crate::worker\";",
            "#[cfg(test)]\nmod tests { use crate::worker; }",
        ] {
            assert_eq!(found("src/node/storage/a.rs", text), [""; 0], "{text}");
        }
        assert_eq!(found("src/node/storage/tests.rs", "use crate::worker;"), [""; 0]);
        assert_eq!(found("src/node/handle.rs", "use crate::{start, http, worker};"), [""; 0]);
    }

    #[test]
    fn an_import_between_independent_folders_is_found() {
        assert_eq!(found("src/node/http/a.rs", "use crate::{http, local};").len(), 1);
        assert_eq!(found("src/node/local/a.rs", "use crate::{http, local};").len(), 1);
    }

    #[test]
    fn a_part_of_the_shard_imports_no_other_part_and_has_no_methods_of_the_shard() {
        let found = |text: &str| {
            let others =
                ["src/core/context/mod.rs", "src/core/handoff/mod.rs", "src/core/shard/mod.rs"].map(|it| (it, ""));
            let files = others.into_iter().chain([("src/core/coordinator/a.rs", text)]);
            layers(&files.flat_map(|(path, text)| planted(path, text)).collect::<Vec<_>>()).len()
        };
        let texts = ["use crate::context;", "use crate::handoff;", "use crate::shard;", "impl Shard {}"];
        assert_eq!(texts.map(found), [0, 1, 1, 1]);
    }

    #[test]
    fn a_folder_without_a_layer_is_found() {
        assert_eq!(found("src/node/extra/mod.rs", "").len(), 1);
    }

    #[test]
    fn an_unneeded_exception_is_found() {
        let file = UPWARD_IMPORTS[0].0;
        assert_eq!(found(file, "").len(), UPWARD_IMPORTS.iter().filter(|import| import.0 == file).count());
    }

    #[test]
    fn a_dependency_outside_its_folder_is_found() {
        assert_eq!(confined_dependencies(&planted("src/node/worker/a.rs", "use fjall::Database;")).len(), 1);
        assert!(confined_dependencies(&planted("src/node/storage/a.rs", "use fjall::Database;")).is_empty());
        assert!(confined_dependencies(&planted("src/cli/log.rs", "filter(\"fjall=warn\");")).is_empty());
    }
}
