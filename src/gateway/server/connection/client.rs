//! `CLIENT`: describes this connection, and lists, unblocks and closes other connections of this node.
//!
//! A client with the right `operate` may act on all connections. Any other sees only those of its own token or
//! certificate. Clients without a login count as one user.

use super::Connection;
use crate::commands::connection::SubscriptionKind;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use crate::server::clients::{Activity, Client, Unblock, foreign_owner};
use bytes::Bytes;
use std::{sync::Arc, time::Instant};

/// The subcommands, for `CLIENT HELP` and the field `cmd` of `CLIENT LIST`.
const SUBCOMMANDS: [&str; 16] = [
    "CACHING",
    "GETNAME",
    "GETREDIR",
    "HELP",
    "ID",
    "INFO",
    "KILL",
    "LIST",
    "NO-EVICT",
    "NO-TOUCH",
    "REPLY",
    "SETINFO",
    "SETNAME",
    "TRACKING",
    "TRACKINGINFO",
    "UNBLOCK",
];

/// The state of `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ReplyMode {
    #[default]
    On,
    Off,
    /// The next replies are dropped, this many.
    Skip(u8),
}

impl ReplyMode {
    /// Drops the replies that the client does not want. The confirmations of subscriptions are messages, and stay.
    #[inline]
    pub(super) fn filter(&mut self, replies: &mut Vec<Reply>) {
        if *self != Self::On {
            replies.retain(|reply| self.wants_next() || matches!(reply, Reply::Push(_) | Reply::Several(_)));
        }
    }

    fn wants_next(&mut self) -> bool {
        let is_on = *self == Self::On;
        if let Self::Skip(count) = *self {
            *self = if count > 1 { Self::Skip(count - 1) } else { Self::On };
        }
        is_on
    }
}

/// The conditions of `CLIENT LIST` and `CLIENT KILL`. A client must meet all of them.
#[derive(Default)]
struct Filter<'a> {
    ids: Vec<i64>,
    kind: Option<Vec<u8>>,
    user: Option<&'a [u8]>,
    peer: Option<&'a [u8]>,
    local: Option<&'a [u8]>,
    older_than_seconds: Option<u64>,
    skips_caller: bool,
}

impl<'a> Filter<'a> {
    fn parse(mut words: &'a [Bytes], skips_caller: bool) -> Result<Self, Reply> {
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

    fn matches(&self, client: &Client, caller: i64) -> bool {
        let kind: &[u8] = if client.is_subscribed() { b"pubsub" } else { b"normal" };
        (self.ids.is_empty() || self.ids.binary_search(&client.id).is_ok())
            && self.kind.as_ref().is_none_or(|wanted| wanted == kind)
            && self.user.is_none_or(|user| user == client.state().user.as_deref().unwrap_or("default").as_bytes())
            && self.peer.is_none_or(|peer| peer == client.peer.to_string().as_bytes())
            && self.local.is_none_or(|local| local == client.local.to_string().as_bytes())
            && self.older_than_seconds.is_none_or(|seconds| client.connected.elapsed().as_secs() >= seconds)
            && !(self.skips_caller && client.id == caller)
    }
}

/// Copies a name that `CLIENT LIST` can show as one word.
fn label(text: &[u8], subject: &str) -> Result<Bytes, Reply> {
    if text.iter().any(|byte| !byte.is_ascii_graphic()) {
        return Err(Reply::err(format_args!("{subject} cannot contain spaces, newlines or special characters.")));
    }
    Ok(Bytes::copy_from_slice(text))
}

impl Connection {
    /// Updates the state that other connections see.
    pub(super) fn publish_activity(&self, unparsed: usize) {
        let kinds = [SubscriptionKind::Channel, SubscriptionKind::Pattern, SubscriptionKind::Sharded];
        let command = self.last.get().map(|command| command.name);
        let activity = Activity {
            at: Some(Instant::now()),
            command,
            subcommand: self.subcommand.filter(|_| command == Some("CLIENT")),
            database: self.database,
            protocol: self.protocol,
            subscriptions: kinds.map(|kind| self.subscriber.name_count(kind)),
            queued: self.queue.as_ref().map(|queue| queue.requests.len()),
            watched: self.watches.count(),
            redirect: self.redirect_id(),
            is_broadcast: self.tracking_mode.as_ref().is_some_and(|mode| mode.is_broadcast()),
            unparsed,
        };
        self.client.state().activity = activity;
    }

    pub(super) fn set_name(&self, name: &[u8]) -> Result<(), Reply> {
        self.client.state().name = label(name, "Client names")?;
        Ok(())
    }

    /// `CLIENT`.
    pub(super) fn client(&mut self, arguments: &[Bytes]) -> Result<Reply, Reply> {
        self.subcommand = SUBCOMMANDS.into_iter().find(|name| arguments[0].eq_ignore_ascii_case(name.as_bytes()));
        self.publish_activity(0);
        let Some(subcommand) = self.subcommand else {
            return Err(match arguments[0].to_ascii_uppercase().as_slice() {
                b"PAUSE" | b"UNPAUSE" => Reply::err("clients cannot be paused: other nodes would still take writes"),
                _ => errors::subcommand("CLIENT", &arguments[0]),
            });
        };
        Ok(match (subcommand, &arguments[1..]) {
            ("HELP", []) => {
                let lines = ["CLIENT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"].into_iter();
                Reply::Array(lines.chain(SUBCOMMANDS).map(Reply::Simple).collect())
            }
            ("ID", []) => Reply::Integer(self.client.id),
            ("GETNAME", []) => {
                Some(self.client.state().name.clone()).filter(|it| !it.is_empty()).map_or(Reply::Nil, Reply::Bulk)
            }
            ("SETNAME", [name]) => self.set_name(name).map(|()| Reply::OK)?,
            ("SETINFO", [field, value]) => self.set_info(field, value).map(|()| Reply::OK)?,
            ("INFO", []) => Reply::Text(self.client.describe()),
            ("LIST", filter) => {
                Reply::Text(self.matching(&Filter::parse(filter, false)?)?.iter().map(|it| it.describe()).collect())
            }
            ("KILL", [peer]) => match self.kill(&Filter { peer: Some(peer), ..Filter::default() })? {
                0 => Reply::err("No such client"),
                _ => Reply::OK,
            },
            ("KILL", filter @ [_, ..]) => Reply::count(self.kill(&Filter::parse(filter, true)?)?),
            ("UNBLOCK", [id, how @ ..]) if how.len() <= 1 => self.unblock(id, how.first())?,
            ("REPLY", [mode]) => {
                self.reply_mode = match mode.to_ascii_uppercase().as_slice() {
                    b"ON" => ReplyMode::On,
                    b"OFF" => ReplyMode::Off,
                    b"SKIP" if self.reply_mode == ReplyMode::Off => ReplyMode::Off,
                    // This command gets no reply either.
                    b"SKIP" => ReplyMode::Skip(2),
                    _ => return Err(errors::syntax()),
                };
                Reply::OK
            }
            ("TRACKING", options) => self.track(options),
            ("CACHING", [answer]) => self.client_caching(answer),
            ("TRACKINGINFO", []) => self.describe_tracking(),
            ("GETREDIR", []) => self.client_getredir(),
            ("NO-EVICT" | "NO-TOUCH", [switch]) => match switch.to_ascii_uppercase().as_slice() {
                b"ON" | b"OFF" => Reply::OK,
                _ => errors::syntax(),
            },
            _ => errors::arity(&format!("client|{subcommand}")),
        })
    }

    fn set_info(&self, field: &[u8], value: &[u8]) -> Result<(), Reply> {
        match field.to_ascii_lowercase().as_slice() {
            b"lib-name" => self.client.state().library_name = label(value, "lib-name")?,
            b"lib-ver" => self.client.state().library_version = label(value, "lib-ver")?,
            _ => return Err(Reply::err(format_args!("Unrecognized option '{}'", errors::quoted(field)))),
        }
        Ok(())
    }

    fn may_act_on(&self, client: &Client) -> bool {
        self.auth_state.may_operate() || client.state().user.as_deref() == self.auth_state.user()
    }

    /// The connection with this id; `None` if it has closed. The id of another node or another user is an error.
    pub(super) fn find_client(&self, id: i64) -> Result<Option<Arc<Client>>, Reply> {
        if let Some(client) = self.shared.clients.get(id) {
            let is_allowed = self.may_act_on(&client);
            return if is_allowed { Ok(Some(client)) } else { Err(errors::needs_operate("act on other users")) };
        }
        let status = self.shared.mesh.local_node().and_then(|node| node.status());
        match status.as_ref().and_then(|status| foreign_owner(id, status)) {
            Some(node) => Err(Reply::err(format_args!(
                "client {id} belongs to the node {node}, and CLIENT acts within one node: connect to {node}"
            ))),
            None => Ok(None),
        }
    }

    /// The connections that match, among those on which this client may act.
    fn matching(&self, filter: &Filter<'_>) -> Result<Vec<Arc<Client>>, Reply> {
        for id in &filter.ids {
            self.find_client(*id)?;
        }
        let own = self.auth_state.user().unwrap_or("default").as_bytes();
        if !self.auth_state.may_operate() && filter.user.is_some_and(|user| user != own) {
            return Err(errors::needs_operate("act on other users"));
        }
        let all = self.shared.clients.all().into_iter();
        Ok(all.filter(|client| self.may_act_on(client) && filter.matches(client, self.client.id)).collect())
    }

    fn kill(&self, filter: &Filter<'_>) -> Result<usize, Reply> {
        let clients = self.matching(filter).inspect_err(|_| self.audit("CLIENT KILL", false))?;
        clients.iter().for_each(|client| self.shared.clients.kill(client));
        self.audit(&format!("CLIENT KILL of {} connections", clients.len()), true);
        Ok(clients.len())
    }

    fn unblock(&self, id: &[u8], how: Option<&Bytes>) -> Result<Reply, Reply> {
        let how = match how.map(|how| how.to_ascii_uppercase()).as_deref() {
            None | Some(b"TIMEOUT") => Unblock::AsTimeout,
            Some(b"ERROR") => Unblock::WithError,
            Some(_) => return Err(Reply::err("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        };
        let client = self.find_client(number(id).ok_or_else(errors::not_an_integer)?)?;
        Ok(Reply::Integer(client.is_some_and(|client| client.unblock(how)).into()))
    }
}
