//! Checks that comments cite only pages and headings of this repository. Issue numbers, seeds and reviews belong in
//! tests and commits.
//!
//! A page is named by its file, and a heading follows it in quotes: `coordinator/README.md, "Votes"`.

use super::{Complaint, Source, anchors, complaint, markdown, rust};
use std::collections::BTreeSet;

/// Notes that readers of the repository do not have.
const ABSENT: [&str; 6] = ["ARCHITECTURE", "INTERFACES", "PERFORMANCE", "PROTOCOL", "SIMULATION", "STYLE"];

/// A page's path, and the anchors of its headings.
type Page<'a> = (&'a str, BTreeSet<String>);

pub(super) fn comments(tree: &[Source]) -> Vec<Complaint> {
    let pages: Vec<Page<'_>> = markdown(tree).map(|page| (page.path.as_str(), anchors(&page.text))).collect();
    let mut said = Vec::new();
    for file in rust(tree) {
        for comment in comments_in(&file.text, "//") {
            let wrong = missing_page(&comment, &pages).or_else(|| absent_source(&comment));
            said.extend(wrong.map(|what| complaint("comments", file, format!("a comment names {what}"))));
        }
    }
    said
}

/// Comments without their marks, each as one line.
pub(super) fn comments_in(text: &str, mark: &str) -> Vec<String> {
    let mut comments = Vec::new();
    let mut comment = String::new();
    for line in text.lines().chain([""]) {
        if let Some(words) = line.trim_start().strip_prefix(mark) {
            comment.push_str(words.trim_start_matches(['/', '!']).trim());
            comment.push(' ');
        } else if !comment.is_empty() {
            comments.push(std::mem::take(&mut comment));
        }
    }
    comments
}

/// The first page or heading that is not there.
fn missing_page(comment: &str, pages: &[Page<'_>]) -> Option<String> {
    comment.match_indices(".md").find_map(|(at, end)| {
        let rest = &comment[at + end.len()..];
        let is_path = |c: char| c.is_ascii_alphanumeric() || "_-./".contains(c);
        let name = comment[..at].rsplit(|c| !is_path(c)).next().unwrap_or_default().trim_start_matches("../");
        if name.is_empty() || name.starts_with("//") || rest.starts_with(|c: char| c.is_ascii_alphanumeric()) {
            return None;
        }
        let file = format!("{name}.md");
        let known: Vec<&Page<'_>> =
            pages.iter().filter(|(path, _)| *path == file || path.ends_with(&format!("/{file}"))).collect();
        if known.is_empty() {
            return Some(format!("the page {file}, which is not there"));
        }
        let heading = rest.strip_prefix(", \"")?.split('"').next()?;
        let anchor = anchors(&format!("# {heading}"));
        let is_there = known.iter().any(|(_, headings)| anchor.is_subset(headings));
        (!is_there).then(|| format!("the heading \"{heading}\", which {file} does not have"))
    })
}

/// Notes, numbers of issues, seeds and reviews.
fn absent_source(comment: &str) -> Option<String> {
    let prose = comment.split('`').step_by(2).collect::<Vec<_>>().join(" ");
    let words: Vec<&str> = prose.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect();
    if let Some(note) = words.iter().find(|word| ABSENT.contains(word)) {
        return Some(format!("{note}: name a heading of a page in the repository, or leave it out"));
    }
    let is_absent = |pair: &&[&str]| {
        let has_digit = pair[1].contains(|c: char| c.is_ascii_digit());
        match pair[0].to_lowercase().as_str() {
            "issue" | "issues" => has_digit,
            "seed" | "seeds" => has_digit && pair[1].chars().all(|c| c.is_ascii_hexdigit()),
            "a" => pair[1] == "review",
            _ => false,
        }
    };
    let pair = words.windows(2).find(is_absent)?;
    Some(format!("\"{} {}\": say what holds, and why", pair[0], pair[1]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(comment: &str) -> Vec<String> {
        let file = |path: &str, text: &str| Source { path: path.to_owned(), text: text.to_owned() };
        let tree = [
            file("src/core/protocol.md", "# The protocol\n## Who votes, and when\n"),
            file("src/core/a.rs", &format!("{comment}\nfn a() {{}}\n")),
        ];
        comments(&tree).into_iter().map(|complaint| complaint.what).collect()
    }

    #[test]
    fn headings_that_exist_are_fine_also_over_two_lines() {
        for comment in [
            "//! One vote a node (protocol.md, \"Who votes, and when\"; RFC 9000 §10.3).",
            "/// One vote a node (src/core/protocol.md,\n/// \"Who votes, and when\").",
            "// `PROTOCOL` is the version. Each seed gives one run.",
        ] {
            assert_eq!(found(comment), [""; 0], "{comment}");
        }
    }

    #[test]
    fn absent_pages_and_sources_are_found() {
        for comment in [
            "//! One vote a node (protocol.md, \"Votes\").",
            "//! One vote a node (votes.md).",
            "/// One vote a node (PROTOCOL §4).",
            "/// One vote a node (simulator, seed 12ab).",
            "// Issue 4: one vote a node.",
            "// By a review: one vote a node.",
        ] {
            assert_eq!(found(comment).len(), 1, "{comment}: {:?}", found(comment));
        }
    }
}
