//! Runs a connection's commands on keys. Checks the rights first, and sends invalidations and keyspace events
//! afterwards.

use super::Connection;
use crate::commands::row::{Command, Request};
use crate::exec::context::Context;
use crate::exec::no_ops::NoOps;
use crate::exec::one_moment::needs_transaction;
use crate::pubsub::new_keys::NewKeys;
use crate::resp::errors;
use crate::resp::reply::{REPLY_BYTES_MAX, Reply};
use crate::server::pipeline;
use crate::server::transaction::JobKind;
use bytes::Bytes;
use std::pin::pin;

impl Connection {
    /// Runs the first of these commands on keys, one or more, and returns their replies.
    pub(super) async fn run(&mut self, group: &[Request]) -> Vec<Reply> {
        if group[0].0.is_transaction(&group[0].1) {
            return match self.splits(&group[0]) && self.rights().check(self.namespace_id, true).is_ok() {
                true => Box::pin(self.run_allowed(&group[..1], false)).await,
                false => Box::pin(self.run_transactions(group)).await,
            };
        }
        // A writer may also read.
        if self.rights().check(self.namespace_id, true).is_ok() {
            // Events depend on whether a key still exists after each command.
            let has_events = self.shared.broker.events.are_wanted();
            let same_key = if has_events { 0 } else { pipeline::same_key_prefix(group) };
            let has_sole_owners = || self.port.as_ref().is_some_and(|port| port.has_sole_owners(self.namespace_id));
            // Without copies, a group would save no round trip.
            let is_grouped = same_key == 0 && group.len() > 1 && self.orders_writes() && !has_sole_owners();
            let is_sequential = same_key > 0 && has_sole_owners();
            let writes = if is_grouped { self.write_groups.prefix(group, has_events) } else { 0 };
            if same_key + writes == 0 || is_sequential {
                let replies = self.run_allowed(group, is_sequential).await;
                if !replies.is_empty() {
                    return replies;
                }
            }
            let kind = if writes > 0 { JobKind::WriteGroup } else { JobKind::SameKey };
            let replies = Box::pin(self.run_as_one(kind, &group[..same_key + writes])).await;
            if writes > 0 {
                self.write_groups.record(writes, replies.is_some());
            }
            return match replies {
                Some(replies) => replies,
                None => Box::pin(self.run_allowed(group, false)).await,
            };
        }
        let mut replies = Vec::new();
        for request in group.iter().take_while(|(command, arguments)| !command.is_transaction(arguments)) {
            // The group waits for a starting node once.
            let (rights, writes) = (self.rights(), request.0.writes);
            let admitted = match replies.is_empty() {
                true => Box::pin(rights.admit(self.namespace_id, writes)).await,
                false => rights.check(self.namespace_id, writes),
            };
            match admitted {
                Ok(()) if replies.is_empty() => {
                    let alike = group.iter().take_while(|(command, _)| command.writes == writes).count();
                    return self.run_allowed(&group[..alike], false).await;
                }
                Ok(()) => break,
                Err(refusal) => replies.push(self.for_client(refusal)),
            }
        }
        replies
    }

    /// Whether a transaction runs as plain writes. During a rolling upgrade it could not commit.
    pub(super) fn splits(&self, (command, _): &Request) -> bool {
        command.may_split() && self.port.as_ref().is_some_and(|port| port.is_upgrading())
    }

    /// Whether other clients must see the writes of this connection in their order.
    fn orders_writes(&self) -> bool {
        self.shared.options.orders_writes && self.port.as_ref().is_none_or(|port| port.is_exact(self.namespace_id))
    }

    /// Gives an error the code on which this client retries.
    pub(super) fn for_client(&self, mut refusal: Reply) -> Reply {
        if self.shared.cluster.is_some() {
            errors::for_clusters(&mut refusal);
        }
        refusal
    }

    /// As `run`, for commands that the client may send. `only_sequential` is as for `pipeline::run`.
    pub(super) async fn run_allowed(&mut self, group: &[Request], only_sequential: bool) -> Vec<Reply> {
        let group = if self.shared.options.orders_all_commands { &group[..1] } else { group };
        let (orders_writes, read) = (group.len() > 1 && self.orders_writes(), self.track_reads(group));
        let is_reported = self.shared.broker.tracking.has_clients() || self.shared.broker.events.are_wanted();
        let no_ops = is_reported.then(NoOps::default);
        let ctx = Context { no_ops: no_ops.as_ref(), ..self.ctx() };
        // Events depend on whether a key still exists after a command, so no later command on that key may run before
        // them.
        let group = if self.shared.broker.events.are_wanted() {
            &group[..pipeline::independent_prefix(group, orders_writes)]
        } else {
            group
        };
        let writes = group.iter().any(|(command, _)| command.writes);
        let new_keys = match writes && self.shared.broker.events.wants_new_keys() {
            true => {
                Box::pin(NewKeys::before(&ctx, group.iter().map(|(command, words)| (*command, &words[..])).collect()))
                    .await
            }
            false => NewKeys::default(),
        };
        let guarded = {
            // Pinned here, so that the large future is not moved.
            let running = pin!(pipeline::run(&ctx, group, only_sequential, orders_writes));
            self.rights().guard(self.namespace_id, writes, running).await
        };
        let created = new_keys.after(&ctx).await;
        let mut replies = guarded.unwrap_or_else(|refusal| vec![refusal; group.len()]);
        if replies.iter().any(needs_transaction) {
            Box::pin(self.read_in_transactions(group, &mut replies)).await;
        }
        let (most, mut memory, mut longest) = (self.account.reply_max().min(REPLY_BYTES_MAX), 0, 0);
        for (reply, (command, _)) in replies.iter_mut().zip(group) {
            let mut bytes = reply.memory();
            if bytes > most && reply.bytes() > most {
                *reply = errors::reply_too_large(most);
                bytes = reply.memory();
            }
            memory += bytes;
            // The reply to a command on one key shows how large values are.
            if command.keys.last == 1 {
                longest = longest.max(bytes);
            }
        }
        self.account.set_unsent(memory);
        self.account.record_value(longest.min(self.shared.options.value_max));
        if self.shared.cluster.is_some() {
            replies.iter_mut().for_each(errors::for_clusters);
        }
        self.track_expiries(read, &replies);
        let is_changed = |key: &Bytes| no_ops.as_ref().is_none_or(|no_ops| !no_ops.is_unchanged(key));
        if self.shared.broker.tracking.has_clients() {
            // As in Redis, the writer receives its own invalidation right after the reply.
            let written = group.iter().take(replies.len()).filter(|(command, _)| command.writes);
            for key in written.flat_map(|(command, arguments)| command.keys_of(arguments)).filter(|key| is_changed(key))
            {
                self.shared.broker.tracking.changed(&self.shared.broker, self.database, key);
            }
        }
        if self.shared.broker.events.are_wanted() {
            self.shared.broker.events.publish_new(&self.shared.broker, self.database, &created);
            for ((command, arguments), reply) in group.iter().zip(&replies) {
                self.shared
                    .broker
                    .events
                    .publish_events(&self.shared.broker, self.database, command, arguments, reply, is_changed)
                    .await;
            }
        }
        replies
    }

    /// Publishes the keyspace events of a connection command.
    pub(super) async fn publish_events(&self, command: &Command, arguments: &[Bytes], reply: &Reply) {
        if self.shared.broker.events.are_wanted() {
            self.shared
                .broker
                .events
                .publish_events(&self.shared.broker, self.database, command, arguments, reply, |_| true)
                .await;
        }
    }
}
