//! `CLIENT TRACKING` and `CLIENT CACHING`: the tracking mode of one connection, and the registration of the keys it
//! reads.
//!
//! `pubsub::tracking` sends the invalidations.

use super::Connection;
use crate::commands::connection::SubscriptionKind;
use crate::commands::row::{Handler, KeyCommand, Request};
use crate::exec::scheduler;
use crate::pubsub::subscriptions::Redirect;
use crate::pubsub::tracking::name_of;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::{Protocol, Reply};
use bytes::Bytes;
use std::{collections::HashSet, sync::Arc};

/// The most prefixes of one client. Each change is compared with all of them.
const PREFIXES_MAX: usize = 100;

/// The reads that a client caches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Scope {
    #[default]
    All,
    /// `OPTIN`: only reads after `CLIENT CACHING YES`.
    OptIn,
    /// `OPTOUT`: all reads except those after `CLIENT CACHING NO`.
    OptOut,
    /// `BCAST`: the client gets invalidations for all keys with its prefixes, whether or not it has read them.
    Broadcast,
}

/// The options of `CLIENT TRACKING ON`.
pub(super) struct TrackingMode {
    scope: Scope,
    /// `CLIENT CACHING` applies to the next command or transaction.
    caching_given: bool,
    in_transaction: bool,
    prefixes: Vec<Bytes>,
    /// The client is subscribed to its prefixes, if it has any.
    follows: bool,
    /// `NOLOOP` is only reported. The client still gets invalidations for its own writes, which costs an extra read.
    no_loop: bool,
    /// The keys that the scripts of the current commands have read, with their databases.
    pub(super) script_reads: Vec<(usize, Bytes)>,
    /// Counts this client in `Tracking`.
    _client: Arc<()>,
}

impl TrackingMode {
    pub(super) fn is_broadcast(&self) -> bool {
        self.scope == Scope::Broadcast
    }

    /// Whether the client caches the result of the next command.
    fn next(&mut self) -> bool {
        let caching_given = self.caching_given;
        self.caching_given &= self.in_transaction;
        match self.scope {
            Scope::All | Scope::Broadcast => true,
            Scope::OptIn => caching_given,
            Scope::OptOut => !caching_given,
        }
    }

    /// `CLIENT CACHING` applies to the whole transaction.
    pub(super) fn begin_transaction(&mut self) {
        self.in_transaction = true;
    }

    pub(super) fn end_transaction(&mut self) {
        self.in_transaction = false;
        self.reset_caching();
    }

    /// Ends the effect of `CLIENT CACHING`.
    pub(super) fn reset_caching(&mut self) {
        self.caching_given = false;
    }
}

/// A key that was registered for a read.
pub(super) struct TrackedRead {
    /// The index of the command in its group. `nth` is the index of the key among the command's keys.
    at: usize,
    nth: usize,
    key: Bytes,
    /// The key was already registered.
    again: bool,
    /// A script has declared the key, and may not read it.
    is_declared: bool,
}

impl Connection {
    /// Registers the keys that these commands will read, if the client has tracking on.
    pub(super) fn track_reads(&mut self, group: &[Request]) -> Vec<TrackedRead> {
        if self.tracking_mode.as_ref().is_some_and(|tracking_mode| !tracking_mode.follows) {
            self.follow_prefixes();
        }
        let Some(tracking_mode) = &mut self.tracking_mode else { return Vec::new() };
        let mut reads = Vec::new();
        for (at, (command, arguments)) in group.iter().enumerate() {
            let is_declared = matches!(command.handler, Handler::Key(KeyCommand::Script(_)));
            if tracking_mode.next() && (is_declared || !command.writes) {
                let is_kept = |key: &Bytes| {
                    tracking_mode.scope != Scope::Broadcast
                        || tracking_mode.prefixes.iter().any(|prefix| key.starts_with(prefix))
                };
                for (nth, key) in command.keys_of(arguments).enumerate().filter(|(_, key)| is_kept(key)) {
                    let name = name_of(self.database, key);
                    let again = self.subscriber.listens(SubscriptionKind::Key, &name);
                    if !again && !self.subscriber.join(SubscriptionKind::Key, &name) {
                        // There is no memory to track the key, so the client must not cache it.
                        self.subscriber.invalidate(name);
                    }
                    reads.push(TrackedRead { at, nth, key: key.clone(), again, is_declared });
                }
            }
        }
        reads
    }

    /// Schedules invalidations for the expiry of the keys that were read. `replies` belong to the commands that have
    /// run, which may be fewer than were registered.
    pub(super) fn track_expiries(&mut self, mut reads: Vec<TrackedRead>, replies: &[Reply]) {
        self.track_script_reads(&mut reads);
        if reads.is_empty() {
            return;
        }
        // The remaining commands run later, and are registered again then.
        for unread in reads.split_off(reads.partition_point(|reads| reads.at < replies.len())) {
            if !unread.again {
                self.subscriber.leave(SubscriptionKind::Key, &name_of(self.database, &unread.key));
            }
        }
        let follows = self.tracking_mode.as_ref().is_some_and(|tracking_mode| tracking_mode.follows);
        if !self.shared.broker.tracking.ensure_following(&self.shared.broker, self.database) || !follows {
            reads.iter().for_each(|reads| self.subscriber.invalidate(name_of(self.database, &reads.key)));
            return;
        }
        let had_value = |reads: &TrackedRead| match &replies[reads.at] {
            Reply::Nil | Reply::NullArray | Reply::Integer(0) => false,
            // A command on several keys has one element for each.
            Reply::Array(parts) => parts.get(reads.nth).is_some_and(|part| *part != Reply::Nil),
            Reply::Set(parts) => !parts.is_empty(),
            Reply::Map(parts) | Reply::Pairs(parts) => !parts.is_empty(),
            _ => true,
        };
        let new = reads.into_iter().filter(|reads| !reads.again).map(|reads| (reads.key.clone(), had_value(&reads)));
        let new: Vec<_> = new.collect();
        if !new.is_empty() {
            let (shared, database, namespace) = (self.shared.clone(), self.database, self.namespace.clone());
            scheduler::spawn(
                async move { shared.broker.tracking.expire(&shared.broker, database, namespace, new).await },
            );
        }
    }

    /// Corrects the registered keys by what the scripts have read.
    fn track_script_reads(&mut self, reads: &mut Vec<TrackedRead>) {
        let Some(tracking_mode) = &mut self.tracking_mode else { return };
        let mut read = HashSet::new();
        for (database, key) in std::mem::take(&mut tracking_mode.script_reads) {
            let name = name_of(database, &key);
            // A change of an undeclared key may have passed already, so the client must not cache it.
            if tracking_mode.scope != Scope::Broadcast && !self.subscriber.listens(SubscriptionKind::Key, &name) {
                self.subscriber.invalidate(name);
            }
            read.insert(key);
        }
        if reads.iter().any(|it| it.is_declared) {
            read.extend(reads.iter().filter(|it| !it.is_declared).map(|it| it.key.clone()));
            for unread in reads.extract_if(.., |it| !read.contains(&it.key)).filter(|it| !it.again) {
                self.subscriber.leave(SubscriptionKind::Key, &name_of(self.database, &unread.key));
            }
        }
    }

    /// Subscribes to the client's prefixes in its current database.
    pub(super) fn follow_prefixes(&mut self) {
        let Some(TrackingMode { scope: Scope::Broadcast, prefixes, .. }) = &self.tracking_mode else { return };
        let names: Vec<_> = prefixes.iter().map(|prefix| name_of(self.database, prefix)).collect();
        self.subscriber.leave_kind(SubscriptionKind::Prefix);
        let follows = self.rights().may_read_database(self.database)
            && names.iter().all(|name| self.subscriber.join(SubscriptionKind::Prefix, name));
        self.tracking_mode.iter_mut().for_each(|tracking_mode| tracking_mode.follows = follows);
    }

    /// Moves the prefix subscriptions after `SELECT`. Invalidates all keys, because the old database is no longer
    /// tracked.
    pub(super) fn follow_new_database(&mut self) {
        if self.tracking_mode.as_ref().is_some_and(|tracking_mode| tracking_mode.scope == Scope::Broadcast) {
            self.subscriber.invalidate(Bytes::new());
            self.follow_prefixes();
        }
    }

    /// Turns tracking off.
    pub(super) fn stop_tracking(&mut self) {
        if self.tracking_mode.take().is_some() {
            self.subscriber.redirect = None;
            self.subscriber.leave_kind(SubscriptionKind::Key);
            self.subscriber.leave_kind(SubscriptionKind::Prefix);
        }
    }

    /// `CLIENT TRACKING ON|OFF …`.
    pub(super) fn track(&mut self, arguments: &[Bytes]) -> Reply {
        let Some((switch, options)) = arguments.split_first() else { return errors::arity("client|tracking") };
        let (mut scope, mut broadcasts, mut no_loop, mut prefixes) = (Scope::All, false, false, Vec::new());
        let (mut options, mut redirect) = (options.iter(), None);
        while let Some(option) = options.next() {
            match (option.to_ascii_uppercase().as_slice(), scope) {
                (b"BCAST", _) => broadcasts = true,
                (b"NOLOOP", _) => no_loop = true,
                (b"OPTIN", Scope::All | Scope::OptIn) => scope = Scope::OptIn,
                (b"OPTOUT", Scope::All | Scope::OptOut) => scope = Scope::OptOut,
                (b"OPTIN" | b"OPTOUT", _) => {
                    return Reply::err("You can't specify both OPTIN mode and OPTOUT mode");
                }
                (b"PREFIX", _) => match options.next() {
                    Some(prefix) => prefixes.push(Bytes::copy_from_slice(prefix)),
                    None => return errors::syntax(),
                },
                (b"REDIRECT", _) => match options.next().map(|id| number(id)) {
                    // ID 0 means no redirect.
                    Some(Some(0)) => {}
                    Some(Some(_)) if redirect.is_some() => {
                        return Reply::err("A client can only redirect to a single other client");
                    }
                    Some(Some(id)) => match self.find_client(id) {
                        Ok(Some(client)) => redirect = Some(Redirect { id, inbox: client.state().inbox.clone() }),
                        Ok(None) => return Reply::err("The client ID you want redirect to does not exist"),
                        Err(refused) => return refused,
                    },
                    Some(None) => return errors::not_an_integer(),
                    None => return errors::syntax(),
                },
                _ => return errors::syntax(),
            }
        }
        match switch.to_ascii_uppercase().as_slice() {
            b"ON" => {}
            b"OFF" => {
                self.stop_tracking();
                return Reply::OK;
            }
            _ => return errors::syntax(),
        }
        if !broadcasts && !prefixes.is_empty() {
            return Reply::err("PREFIX option requires BCAST mode to be enabled");
        }
        if broadcasts && scope != Scope::All {
            return Reply::err("OPTIN and OPTOUT are not compatible with BCAST");
        }
        if self.protocol == Protocol::Resp2 && redirect.is_none() {
            return Reply::err(
                "a RESP2 connection cannot receive its invalidations: send HELLO 3 first, or use REDIRECT",
            );
        }
        if broadcasts {
            scope = Scope::Broadcast;
        }
        if let Some(tracking_mode) = &self.tracking_mode {
            if (tracking_mode.scope == Scope::Broadcast) != broadcasts {
                return Reply::err(
                    "You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a \
                     different mode.",
                );
            }
            if matches!((tracking_mode.scope, scope), (Scope::OptIn, Scope::OptOut) | (Scope::OptOut, Scope::OptIn)) {
                return Reply::err(
                    "You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a \
                     different mode.",
                );
            }
            if !prefixes.is_empty() {
                prefixes.splice(..0, tracking_mode.prefixes.iter().cloned());
            }
        }
        if broadcasts && prefixes.is_empty() {
            // The empty prefix matches all keys, and replaces any earlier prefixes.
            prefixes.push(Bytes::new());
        }
        if prefixes.len() > PREFIXES_MAX {
            return Reply::err(format_args!("a client may have {PREFIXES_MAX} prefixes: take shorter ones"));
        }
        for (at, prefix) in prefixes.iter().enumerate() {
            let overlaps = |other: &&Bytes| prefix.starts_with(other) || other.starts_with(prefix);
            if let Some(other) = prefixes[..at].iter().find(overlaps) {
                let [prefix, other] = [prefix, other].map(|text| String::from_utf8_lossy(text));
                return Reply::err(format_args!(
                    "Prefix '{prefix}' overlaps with an existing prefix '{other}'. Prefixes for a single client must not overlap."
                ));
            }
        }
        self.subscriber.redirect = redirect;
        let (follows, _client) = (!broadcasts, self.shared.broker.tracking.client());
        self.tracking_mode = Some(TrackingMode {
            scope,
            caching_given: false,
            in_transaction: false,
            prefixes,
            follows,
            no_loop,
            script_reads: Vec::new(),
            _client,
        });
        self.follow_prefixes();
        // Start the change feed now, so that it is probably complete by the first read.
        self.shared.broker.tracking.ensure_following(&self.shared.broker, self.database);
        Reply::OK
    }

    /// `CLIENT CACHING YES|NO`.
    pub(super) fn client_caching(&mut self, answer: &Bytes) -> Reply {
        let Some(tracking_mode) = self
            .tracking_mode
            .as_mut()
            .filter(|tracking_mode| matches!(tracking_mode.scope, Scope::OptIn | Scope::OptOut))
        else {
            return Reply::err(
                "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
            );
        };
        match (answer.to_ascii_uppercase().as_slice(), tracking_mode.scope) {
            (b"YES", Scope::OptIn) | (b"NO", Scope::OptOut) => {
                tracking_mode.caching_given = true;
                Reply::OK
            }
            (b"YES", _) => Reply::err("CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."),
            (b"NO", _) => Reply::err("CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."),
            _ => errors::syntax(),
        }
    }

    /// `CLIENT TRACKINGINFO`.
    pub(super) fn describe_tracking(&self) -> Reply {
        let (mut flags, mut prefixes) = (vec!["off"], &[][..]);
        if let Some(tracking_mode) = &self.tracking_mode {
            flags = vec!["on"];
            flags.extend(match tracking_mode.scope {
                Scope::All => &[][..],
                Scope::Broadcast => &["bcast"],
                Scope::OptIn => &["optin", "caching-yes"][..1 + usize::from(tracking_mode.caching_given)],
                Scope::OptOut => &["optout", "caching-no"][..1 + usize::from(tracking_mode.caching_given)],
            });
            flags.extend(tracking_mode.no_loop.then_some("noloop"));
            let is_broken = self.subscriber.redirect.as_ref().is_some_and(|redirect| redirect.inbox.is_closed());
            flags.extend(is_broken.then_some("broken_redirect"));
            prefixes = &tracking_mode.prefixes;
        }
        Reply::Map(vec![
            (Reply::bulk("flags"), Reply::Set(flags.into_iter().map(Reply::bulk).collect())),
            (Reply::bulk("redirect"), self.client_getredir()),
            (Reply::bulk("prefixes"), Reply::Array(prefixes.iter().cloned().map(Reply::Bulk).collect())),
        ])
    }

    /// `CLIENT GETREDIR`.
    pub(super) fn client_getredir(&self) -> Reply {
        Reply::Integer(self.redirect_id().unwrap_or(-1))
    }

    /// The id of the connection that receives the invalidations, or 0 for this one; `None` while tracking is off.
    pub(super) fn redirect_id(&self) -> Option<i64> {
        self.tracking_mode.as_ref().map(|_| self.subscriber.redirect.as_ref().map_or(0, |redirect| redirect.id))
    }
}
