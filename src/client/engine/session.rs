//! Read-your-writes and monotonic reads for a session (`Mesh::session`).
//!
//! A session remembers the newest version of each key that it read or wrote. If a read returns an older version, or
//! misses a known value, the client repeats it at a majority. A value that is still older is an error. A value that is
//! still missing has expired, or was deleted or evicted.
//!
//! A session orders neither different keys nor different sessions.

use crate::engine::call::LentCall;
use crate::engine::op::Payload;
use crate::net::connection::Connection;
use crate::net::pending::{Body, Response};
use crate::{Error, ErrorKind};
use meshwork_core::{
    id::NamespaceId,
    value::Version,
    wire::{Consistency, Status},
};
use std::{
    collections::{HashMap, VecDeque},
    hash::{BuildHasher, RandomState},
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, ready},
};

/// The most keys that a session remembers. It forgets them in the order of their first use.
const KEYS: usize = 4096;

/// The newest version of each key that a session has read or written.
#[derive(Default)]
pub(crate) struct SessionVersions {
    hasher: RandomState,
    keys: Mutex<Keys>,
}

#[derive(Default)]
struct Keys {
    newest: HashMap<u64, KnownVersion>,
    /// Oldest first.
    order: VecDeque<u64>,
}

#[derive(Clone, Copy)]
struct KnownVersion {
    version: Version,
    /// Whether there was a value.
    live: bool,
}

impl SessionVersions {
    fn hash(&self, namespace: NamespaceId, key: &[u8]) -> u64 {
        self.hasher.hash_one((namespace, key))
    }

    fn with<T>(&self, access: impl FnOnce(&mut Keys) -> T) -> T {
        access(&mut self.keys.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Remembers a version, unless a newer one is known.
    pub(crate) fn note(&self, namespace: NamespaceId, key: &[u8], version: Version, live: bool) {
        let hash = self.hash(namespace, key);
        self.with(|keys| {
            let known_version = KnownVersion { version, live };
            match keys.newest.get_mut(&hash) {
                Some(known) if known.version > version => {}
                Some(known) => *known = known_version,
                None => {
                    keys.newest.insert(hash, known_version);
                    keys.order.push_back(hash);
                }
            }
            if keys.order.len() > KEYS
                && let Some(oldest) = keys.order.pop_front()
            {
                keys.newest.remove(&oldest);
            }
        });
    }

    /// Records that the key has no value any more.
    fn miss(&self, namespace: NamespaceId, key: &[u8]) {
        let hash = self.hash(namespace, key);
        self.with(|keys| keys.newest.get_mut(&hash).map(|known| known.live = false));
    }

    /// Whether the session accepts a read that found this version. `None` is a miss.
    fn allows(&self, namespace: NamespaceId, key: &[u8], found: Option<Version>) -> bool {
        let known = self.with(|keys| keys.newest.get(&self.hash(namespace, key)).copied());
        match (known, found) {
            (Some(known), Some(found)) => found >= known.version,
            (Some(known), None) => !known.live,
            (None, _) => true,
        }
    }
}

impl LentCall<'_, '_> {
    /// Polls a call of a session.
    pub(crate) fn poll_in_session(
        &mut self,
        versions: &SessionVersions,
        context: &mut Context<'_>,
    ) -> Poll<Result<(Response, Arc<Connection>), Error>> {
        loop {
            let (answer, link) = ready!(self.poll_once(context))?;
            let found = match &answer.body {
                _ if answer.status == Status::NotFound && matches!(self.payload, Payload::Get(_)) => None,
                Body::Value { version, .. } | Body::Written { version } => Some(*version),
                Body::Empty | Body::Text(_) | Body::Control(_) => None,
            };
            let is_old = matches!(self.payload, Payload::Get(_)) && !versions.allows(self.namespace, self.key, found);
            if is_old && self.ask_again(Consistency::MAJORITY) {
                continue;
            }
            let (namespace, key) = (self.namespace, self.key);
            match &self.payload {
                Payload::Get(_) if is_old && found.is_some() => {
                    let text = "the nodes that answer have an older value than this session knows";
                    let error = Error::new(ErrorKind::Unavailable { need: 0, have: 0 }, text).at(link.address);
                    return Poll::Ready(Err(error.with_hint("retry: the newer value is back with its nodes")));
                }
                Payload::Get(_) if is_old => versions.miss(namespace, key),
                Payload::Get(_) | Payload::Put { .. } | Payload::Mutation { .. } | Payload::Touch { .. } => {
                    if let Some(version) = found {
                        versions.note(namespace, key, version, true);
                    }
                }
                Payload::Delete { .. } => match found {
                    Some(version) => versions.note(namespace, key, version, answer.status != Status::Ok),
                    None => versions.miss(namespace, key),
                },
                Payload::Step(_)
                | Payload::Inspect
                | Payload::List { .. }
                | Payload::Control(_)
                | Payload::Inquiry(_) => {}
            }
            return Poll::Ready(Ok((answer, link)));
        }
    }
}
