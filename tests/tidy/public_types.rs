//! Checks that a public type of the library crates can grow without breaking programs.
//!
//! A type is public if programs can name it through `pub mod` and `pub use`, and no step is `#[doc(hidden)]`. It must
//! be `#[non_exhaustive]`, have a private field, or be in `CLOSED`.

use super::{
    Complaint, Source, complaint,
    layers::{Import, imports},
    planted, rust,
    tokens::product_tokens,
};

/// The crates that programs depend on, as folders of `src`.
const LIBRARIES: [&str; 3] = ["client", "node", "transport"];
/// Types that programs build or match by their parts: values whose shape is complete, and settings with `..`.
const CLOSED: &str = "ActorId BadName Caller Consistency Deadline HeldHint Hlc MemoryLimit Mode Namespace NamespaceId \
    NoStreamId Node NodeId PemPair Quorum Raw Right Role StreamId TlsFiles TlsRefusal TraceContext Version Wall";

/// An item with the visibility `pub`.
struct Item<'a> {
    file: &'a Source,
    /// `struct`, `mod`, `use` and so on.
    keyword: &'a str,
    /// The tokens after the keyword, to the end of the item.
    tokens: Vec<&'a str>,
    is_hidden: bool,
    is_non_exhaustive: bool,
}

impl<'a> Item<'a> {
    fn name(&self) -> &'a str {
        self.tokens.first().copied().unwrap_or_default()
    }

    fn is_exhaustive(&self) -> bool {
        let can_be_matched = self.keyword == "enum" || (self.keyword == "struct" && !self.has_private_field());
        can_be_matched && !self.is_non_exhaustive && !self.is_hidden
    }

    fn has_private_field(&self) -> bool {
        let (mut depth, mut angles, mut starts_field) = (0, 0, false);
        for (at, token) in self.tokens.iter().enumerate() {
            let is_attribute = *token == "#" || self.tokens[..at].ends_with(&["#"]);
            if starts_field && depth == 1 && !is_attribute && !["}", ")"].contains(token) {
                if *token != "pub" || matches!(self.tokens[at + 1..], ["(", "crate" | "super" | "in", ..]) {
                    return true;
                }
                starts_field = false;
            }
            match *token {
                "{" | "(" | "[" => {
                    starts_field |= depth == 0 && angles == 0;
                    depth += 1;
                }
                "}" | ")" | "]" => depth -= 1,
                "<" => angles += 1,
                ">" if self.tokens[at - 1] != "-" => angles -= 1,
                "," if depth == 1 && angles == 0 => starts_field = true,
                _ => {}
            }
        }
        false
    }
}

pub(super) fn public_types(tree: &[Source]) -> Vec<Complaint> {
    let is_read = |file: &&Source| LIBRARIES.iter().chain(&["core"]).any(|name| is_in_crate(file, name));
    let items: Vec<Item> = rust(tree).filter(is_read).flat_map(public_items).collect();
    let (mut complaints, mut named) = (Vec::new(), Vec::new());
    for library in LIBRARIES {
        visit(&items, &[library], &mut named, &mut complaints);
    }
    let is_closed = |item: &Item| CLOSED.split(' ').any(|name| name == item.name());
    for (path, item) in named.iter().filter(|(_, item)| item.is_exhaustive() && !is_closed(item)) {
        let what = format!("`meshwork_{path}` could never grow: make it `#[non_exhaustive]`, or its fields private");
        complaints.push(complaint("public_types", item.file, what));
    }
    complaints
}

/// Collects the items that programs can name in `module`, whose first segment is a crate, with their paths.
fn visit<'a, 'b>(
    items: &'b [Item<'a>],
    module: &[&'a str],
    named: &mut Vec<(String, &'b Item<'a>)>,
    complaints: &mut Vec<Complaint>,
) {
    let files = ["/lib.rs", "/mod.rs", ".rs"].map(|end| format!("src/{}{end}", module.join("/")));
    let path_of = |name: &str| format!("{}::{name}", module.join("::"));
    for item in items.iter().filter(|item| files.contains(&item.file.path) && !item.is_hidden) {
        match item.keyword {
            "mod" => visit(items, &[module, &[item.name()]].concat(), named, complaints),
            "use" => {
                for Import { path, name } in imports(&mut item.tokens.as_slice(), Vec::new()) {
                    match definition(items, module[0], &path) {
                        Some(found) => named.push((path_of(name), found)),
                        None if name == "*" => {
                            let what = "re-exports `*`: name each item, so that this rule sees it".to_owned();
                            complaints.push(complaint("public_types", item.file, what));
                        }
                        // A function, a constant, or an item of a dependency.
                        None => {}
                    }
                }
            }
            _ => named.push((path_of(item.name()), item)),
        }
    }
}

/// The type that `path` names in the crate `library`. If several have its name, the folders of the path decide.
fn definition<'a, 'b>(items: &'b [Item<'a>], library: &str, path: &[&str]) -> Option<&'b Item<'a>> {
    let (name, modules) = path.split_last()?;
    let library = modules.first().and_then(|first| first.strip_prefix("meshwork_")).unwrap_or(library);
    let is_type = |item: &&Item| ["struct", "enum"].contains(&item.keyword);
    let same_name = items.iter().filter(is_type).filter(|item| item.name() == *name && is_in_crate(item.file, library));
    same_name.max_by_key(|item| item.file.path.split(['/', '.']).filter(|part| modules.contains(part)).count())
}

fn is_in_crate(file: &Source, library: &str) -> bool {
    file.path.split('/').take(2).eq(["src", library])
}

fn public_items(file: &Source) -> Vec<Item<'_>> {
    let tokens = product_tokens(&file.text);
    let (mut items, mut start, mut depth) = (Vec::new(), 0, 0);
    for (at, token) in tokens.iter().enumerate() {
        depth += i32::from(["{", "(", "["].contains(token)) - i32::from(["}", ")", "]"].contains(token));
        if depth != 0 || !["}", ";"].contains(token) {
            continue;
        }
        let whole = &tokens[start..=at];
        start = at + 1;
        let Some(visibility) = whole.iter().position(|token| *token == "pub") else { continue };
        let (attributes, item) = whole.split_at(visibility);
        if let ["pub", keyword @ ("struct" | "enum" | "mod" | "use"), rest @ ..] = item {
            let is_hidden = attributes.windows(3).any(|words| words == ["doc", "(", "hidden"]);
            let is_non_exhaustive = attributes.contains(&"non_exhaustive");
            items.push(Item { file, keyword, tokens: rest.to_vec(), is_hidden, is_non_exhaustive });
        }
    }
    items
}

#[test]
fn a_new_type_that_cannot_grow_is_found() {
    let count = |text: &str| public_types(&planted("src/client/lib.rs", text)).len();
    assert_eq!(count("pub enum A { B }"), 1);
    assert_eq!(count("#[derive(Debug)] pub struct A<T> { #[serde(default)] pub b: Map<T, u8>, pub c: fn() -> u8 }"), 1);
    assert_eq!(count("pub struct A; pub struct B(pub u8, pub (u8, u8));"), 2);
    assert_eq!(count("pub use other::*;"), 1);
    assert_eq!(count("#[non_exhaustive] pub enum A { B } #[doc(hidden)] pub enum C { D } pub(crate) enum E { F }"), 0);
    assert_eq!(count("pub struct A { pub b: u8, c: u8 } pub struct D([u8; 4]); pub struct E { pub(crate) f: u8 }"), 0);
}

#[test]
fn types_are_followed_through_modules_and_crates() {
    let count = |root: &str| {
        let files = [
            ("src/node/lib.rs", root),
            ("src/node/config/mod.rs", "pub use layers::Origin;"),
            ("src/node/config/layers.rs", "pub enum Origin { File }"),
            ("src/core/id.rs", "pub struct Id(pub u8);"),
            ("src/core/ring/mod.rs", "pub struct Id(u8);"),
        ];
        public_types(&files.into_iter().flat_map(|(path, text)| planted(path, text)).collect::<Vec<_>>()).len()
    };
    assert_eq!(count("mod config;"), 0);
    assert_eq!(count("#[doc(hidden)] pub mod config;"), 0);
    assert_eq!(count("pub mod config;"), 1);
    assert_eq!(count("pub use meshwork_core::{id::Id as NodeId};"), 1);
    assert_eq!(count("pub use meshwork_core::ring::Id;"), 0);
}
