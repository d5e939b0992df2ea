//! Selects the connections of `CLIENT LIST` and `CLIENT KILL`, by the command's filter and the caller's rights.
//!
//! A client with the right `operate` may act on all connections. Any other sees only those of its own token or
//! certificate. Clients without a login count as one user.

use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use crate::server::clients::Client;
use bytes::Bytes;

/// The client that has sent the command. It may be connected to another gateway.
#[derive(Clone)]
pub(crate) struct Viewer {
    pub(crate) id: i64,
    pub(crate) may_operate: bool,
    /// The name of its token or certificate; `None` without a login.
    pub(crate) user: Option<String>,
}

impl Viewer {
    pub(crate) fn may_act_on(&self, client: &Client) -> bool {
        self.may_operate || client.state().user == self.user
    }
}

/// The conditions of `CLIENT LIST` and `CLIENT KILL`. A client must meet all of them.
#[derive(Default)]
pub(crate) struct Filter<'a> {
    ids: Vec<i64>,
    kind: Option<Vec<u8>>,
    user: Option<&'a [u8]>,
    peer: Option<&'a [u8]>,
    local: Option<&'a [u8]>,
    older_than_seconds: Option<u64>,
    skips_caller: bool,
}

impl<'a> Filter<'a> {
    /// The filter of `CLIENT KILL ip:port`.
    pub(crate) fn of_peer(peer: &'a [u8]) -> Self {
        Self { peer: Some(peer), ..Self::default() }
    }

    pub(crate) fn parse(mut words: &'a [Bytes], skips_caller: bool) -> Result<Self, Reply> {
        let mut filter = Self { skips_caller, ..Self::default() };
        while !words.is_empty() {
            let [option, value, rest @ ..] = words else { return Err(errors::syntax()) };
            words = rest;
            match (option.to_ascii_uppercase().as_slice(), value.to_ascii_lowercase().as_slice()) {
                (b"ID", _) => {
                    let id = number(value).filter(|id| *id > 0);
                    filter.ids.push(id.ok_or_else(|| Reply::err("client-id should be greater than 0"))?);
                    while let Some(id) = words.first().and_then(|word| number(word)) {
                        filter.ids.push(id);
                        words = &words[1..];
                    }
                }
                (b"TYPE", kind @ (b"normal" | b"pubsub" | b"master" | b"primary" | b"replica" | b"slave")) => {
                    filter.kind = Some(kind.to_vec());
                }
                (b"TYPE", _) => {
                    return Err(Reply::err(format_args!("Unknown client type '{}'", errors::quoted(value))));
                }
                (b"USER", _) => filter.user = Some(value),
                (b"ADDR", _) => filter.peer = Some(value),
                (b"LADDR", _) => filter.local = Some(value),
                (b"SKIPME", answer @ (b"yes" | b"no")) => filter.skips_caller = answer == b"yes",
                (b"MAXAGE", _) => match number(value) {
                    Some(seconds @ 1..) => filter.older_than_seconds = Some(seconds.unsigned_abs()),
                    Some(_) => return Err(Reply::err("maxage should be greater than 0")),
                    None => return Err(Reply::err("maxage is not an integer or out of range")),
                },
                _ => return Err(errors::syntax()),
            }
        }
        filter.ids.sort_unstable();
        Ok(filter)
    }

    pub(crate) fn ids(&self) -> &[i64] {
        &self.ids
    }

    /// Rejects a filter on another user, unless `viewer` has the right `operate`.
    pub(crate) fn check_user(&self, viewer: &Viewer) -> Result<(), Reply> {
        let own = viewer.user.as_deref().unwrap_or("default").as_bytes();
        let is_allowed = viewer.may_operate || self.user.is_none_or(|user| user == own);
        if is_allowed { Ok(()) } else { Err(errors::needs_operate("act on other users")) }
    }

    /// Whether a client meets the conditions, and `viewer` may act on it.
    pub(crate) fn matches(&self, client: &Client, viewer: &Viewer) -> bool {
        let kind: &[u8] = if client.is_subscribed() { b"pubsub" } else { b"normal" };
        viewer.may_act_on(client)
            && (self.ids.is_empty() || self.ids.binary_search(&client.id).is_ok())
            && self.kind.as_ref().is_none_or(|wanted| wanted == kind)
            && self.user.is_none_or(|user| user == client.state().user.as_deref().unwrap_or("default").as_bytes())
            && self.peer.is_none_or(|peer| peer == client.peer.to_string().as_bytes())
            && self.local.is_none_or(|local| local == client.local.to_string().as_bytes())
            && self.older_than_seconds.is_none_or(|seconds| client.connected.elapsed().as_secs() >= seconds)
            && !(self.skips_caller && client.id == viewer.id)
    }
}
