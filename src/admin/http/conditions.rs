//! The headers `If-Match` and `If-None-Match` (RFC 9110). The entity tag of a value is its version in quotes.

use super::problem::Problem;
use axum::http::{HeaderMap, HeaderName, header};
use meshwork_core::{
    id::ActorId,
    value::{Hlc, Version},
};

/// The entity tags in one of the headers.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Tags {
    /// `*`
    Any,
    Versions(Vec<Version>),
}

impl Tags {
    /// `If-Match`. A tag that is no version is an error, because the condition could never be met.
    pub(super) fn if_match(headers: &HeaderMap) -> Result<Option<Self>, Problem> {
        let Some(tags) = split(headers, header::IF_MATCH) else { return Ok(None) };
        if tags == ["*"] {
            return Ok(Some(Self::Any));
        }
        let parse = |tag: &&str| {
            let next = "send * or the header Meshwork-Version of an answer, in quotes";
            version(tag).ok_or_else(|| Problem::invalid(format!("If-Match: {tag:?} is no version"), next))
        };
        Ok(Some(Self::Versions(tags.iter().map(parse).collect::<Result<_, _>>()?)))
    }

    /// `If-None-Match`. It also accepts weak tags, which a proxy creates when it compresses a response. A tag that is
    /// no version matches nothing.
    pub(super) fn if_none_match(headers: &HeaderMap) -> Option<Self> {
        let tags = split(headers, header::IF_NONE_MATCH)?;
        let versions = tags.iter().filter_map(|tag| version(tag.trim_start_matches("W/")));
        Some(if tags == ["*"] { Self::Any } else { Self::Versions(versions.collect()) })
    }

    /// Whether the key has a value, and the tags name its version.
    pub(super) fn matches(&self, current: Option<Version>) -> bool {
        match self {
            Self::Any => current.is_some(),
            Self::Versions(versions) => current.is_some_and(|current| versions.contains(&current)),
        }
    }
}

/// The elements of all headers of this name; `None` if there is no such header.
fn split(headers: &HeaderMap, name: HeaderName) -> Option<Vec<&str>> {
    let lines = headers.get_all(name).into_iter().map(|line| line.to_str().unwrap_or_default());
    Some(lines.flat_map(|line| line.split(',')).map(str::trim).collect::<Vec<_>>()).filter(|tags| !tags.is_empty())
}

/// Parses a version as `Display` prints it, with or without quotes.
fn version(tag: &str) -> Option<Version> {
    let (hlc, actor) = tag.trim_matches('"').split_once('.')?;
    let number = |text: &str| u64::from_str_radix(text, 16).ok();
    Some(Version { hlc: Hlc(number(hlc)?), actor: ActorId(number(actor)?) })
}

/// The precondition of a write.
pub(super) enum Condition {
    None,
    /// `If-None-Match: *`
    Absent,
    /// `If-Match`
    Matches(Tags),
}

impl Condition {
    pub(super) fn of(headers: &HeaderMap) -> Result<Self, Problem> {
        match (Tags::if_none_match(headers), Tags::if_match(headers)?) {
            (None, None) => Ok(Self::None),
            (Some(Tags::Any), None) => Ok(Self::Absent),
            (None, Some(tags)) => Ok(Self::Matches(tags)),
            (Some(_), _) => Err(Problem::invalid(
                "these conditions are not supported",
                "send one of If-None-Match: *, If-Match: * and If-Match: \"VERSION\"",
            )),
        }
    }

    pub(super) fn is_met(&self, current: Option<Version>) -> bool {
        match self {
            Self::None => true,
            Self::Absent => current.is_none(),
            Self::Matches(tags) => tags.matches(current),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_read_as_it_is_shown() {
        let shown = Version { hlc: Hlc(0x1234_5678_9abc), actor: ActorId(0xff) };
        assert_eq!(version(&shown.to_string()), Some(shown));
        assert_eq!(version("x.1"), None);
        assert_eq!(version("12"), None);
    }
}
