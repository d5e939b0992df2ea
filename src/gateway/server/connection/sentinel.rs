//! `SENTINEL` and `ROLE`, and the rights of a client that takes this port for a Sentinel without a password.
//!
//! Such a client learns the addresses of the nodes, and nothing else. Its subscriptions are in a registry of their own,
//! so it gets no message of other clients.

use super::Connection;
use super::client::{ReplyMode, SUBCOMMANDS};
use crate::commands::connection::{ConnectionCommand, SubscriptionKind};
use crate::commands::row::{Command, Handler};
use crate::resp::reply::Reply;
use crate::server::auth::AuthState;
use crate::server::sentinel::{self, Group};
use bytes::Bytes;

/// The most subscriptions of a client without a login, and the longest name of one.
const SUBSCRIPTIONS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 64;

fn no_master() -> Reply {
    Reply::Error("MASTERDOWN this node knows no master that a majority has elected: use another node".to_owned())
}

impl Connection {
    pub(super) fn sentinel(&mut self, arguments: &[Bytes]) -> Reply {
        self.admit_to_sentinel();
        let Some(sentinel) = &self.shared.sentinel else {
            return Reply::err("this node is no Sentinel: set resp.sentinel_masters to your master name on every node");
        };
        sentinel.run(&self.shared.broker, arguments).unwrap_or_else(|| {
            (self.over, self.reply_mode) = (true, ReplyMode::Off);
            no_master()
        })
    }

    /// Refuses `HELLO` at a node that knows no master. Lettuce asks its next Sentinel only if the handshake fails.
    pub(super) fn denial_of_hello(&self) -> Option<Reply> {
        let is_admitted = self.auth_state != AuthState::Unauthenticated;
        self.shared.sentinel.as_ref()?.is_useless_to(&self.shared.broker, is_admitted).then(no_master)
    }

    fn group(&self) -> Option<Group> {
        self.shared.sentinel.as_ref()?.group(&self.shared.broker)
    }

    /// `ROLE`. Clients check with it that a Sentinel's master is a master, and its replica a replica.
    pub(super) fn role(&self) -> Reply {
        sentinel::role(self.group().as_ref())
    }

    /// ioredis makes that check with `INFO`. Other clients take a replica in `INFO` for read-only, which no node is.
    pub(super) fn role_for_info(&self) -> &'static str {
        if self.client.is_ioredis() && self.group().is_some_and(|it| it.is_replica()) { "slave" } else { "master" }
    }

    /// Whether a client may send this request without a login, because clients send it to a Sentinel.
    pub(super) fn is_for_sentinel(&self, command: &Command, arguments: &[Bytes]) -> bool {
        let (Some(_), Handler::Connection(handler)) = (&self.shared.sentinel, command.handler) else { return false };
        let rest = &arguments[1..];
        let starts_with = |name: &str| rest.first().is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes()));
        match handler {
            ConnectionCommand::Sentinel | ConnectionCommand::Unsubscribe(_) => true,
            // A health check with a wrong password must fail.
            ConnectionCommand::Ping => !self.has_failed_login,
            ConnectionCommand::Subscribe(kind @ (SubscriptionKind::Channel | SubscriptionKind::Pattern)) => {
                self.subscriber.count(kind) + rest.len() <= SUBSCRIPTIONS_MAX
                    && rest.iter().all(|name| name.len() <= NAME_BYTES_MAX)
            }
            // Clients try newer subcommands when they connect. They ignore that one is unknown, but not `NOAUTH`.
            ConnectionCommand::Client => {
                ["GETNAME", "ID", "SETINFO", "SETNAME"].into_iter().any(starts_with)
                    || !SUBCOMMANDS.into_iter().any(starts_with)
            }
            _ => false,
        }
    }

    /// Makes a connection without a login a client of Sentinel. It must precede each subscription.
    pub(super) fn admit_to_sentinel(&mut self) {
        if let Some(sentinel) = self.shared.sentinel.as_ref().filter(|_| self.auth_state == AuthState::Unauthenticated)
        {
            self.subscriber.move_to(&sentinel.anonymous);
            self.sentinel_slot = self.sentinel_slot.take().or_else(|| sentinel.take_slot());
        }
    }

    /// Reverts `admit_to_sentinel` after a login.
    pub(super) fn leave_sentinel(&mut self) {
        self.subscriber.move_to(&self.shared.broker.subscriptions);
        self.sentinel_slot = None;
    }

    /// Whether the connection closes at `login_by`.
    pub(super) fn has_login_deadline(&self) -> bool {
        self.auth_state == AuthState::Unauthenticated && self.sentinel_slot.is_none()
    }
}
