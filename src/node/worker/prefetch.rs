//! Finds the keys of a batch before it runs, and prefetches their entries.

use crate::worker::Worker;
use crate::worker::links::{LinkId, LinkKind};
use meshwork_core::id::{KeyHash, NamespaceId};
use meshwork_core::wire::{PeerMessage, Request, batch::BatchReader, local, peek::Ahead};
use meshwork_transport::Frames;

impl Worker {
    /// Hashes the keys of a batch once, and prefetches the memory that each request will need. The cache misses then
    /// overlap instead of adding up.
    #[inline]
    pub(super) fn prefetch(&mut self, name: LinkId, frames: &Frames<'_>) {
        self.hashes.clear();
        let Some(entry) = self.out.links.get(name) else { return };
        let is_client = matches!(entry.kind, LinkKind::Client { .. });
        self.wanted.clear();
        self.written.clear();
        frames.ahead(|place, frame| {
            let found = if is_client {
                let found = self.look_ahead(frame, None);
                self.hashes.resize(place, None);
                self.hashes.push(found.map(|(hash, _)| hash));
                found
            } else {
                PeerMessage::place(frame).and_then(|ahead| self.key_of(ahead))
            };
            self.want(found);
        });
        self.prefetch_wanted();
    }

    /// As `prefetch`, for at most `most` requests of a caller in this process. Returns their number.
    pub(crate) fn prefetch_group(&mut self, mut frames: &[u8], most: usize) -> usize {
        self.hashes.clear();
        self.wanted.clear();
        self.written.clear();
        while self.hashes.len() < most
            && let Some((known, frame)) = local::next_request(&mut frames)
        {
            let found = self.look_ahead(frame, known);
            self.hashes.push(found.map(|(hash, _)| hash).or(known));
            self.want(found);
        }
        self.prefetch_wanted();
        self.hashes.len()
    }

    /// As `prefetch`, for the next `most` messages of a peer's batch.
    #[inline]
    pub(super) fn prefetch_batch(&mut self, batch: &mut BatchReader<'_>, most: usize) {
        self.wanted.clear();
        self.written.clear();
        batch.look_ahead(most, |ahead| self.want(self.key_of(ahead)));
        self.prefetch_wanted();
    }

    /// As `prefetch`, for the next requests of a client's batch. It fills `hashes`.
    #[inline]
    pub(super) fn prefetch_requests(&mut self, mut batch: BatchReader<'_>, hashes: &mut [KeyHash]) {
        self.wanted.clear();
        self.written.clear();
        for hash in hashes {
            let Ok(request) = batch.read_request() else { break };
            *hash = request.hash(&self.hasher);
            self.want(Some((*hash, request.writes())));
        }
        self.prefetch_wanted();
    }

    /// As `prefetch`, for the keys of a port, each with whether it is written. `everywhere`: this thread runs the
    /// requests for other shards too.
    pub(crate) fn prefetch_keys(
        &mut self,
        namespace: NamespaceId,
        keys: &mut dyn Iterator<Item = (&[u8], bool)>,
        everywhere: bool,
    ) {
        self.hashes.clear();
        self.wanted.clear();
        self.written.clear();
        for (key, writes) in keys {
            let hash = self.hasher.hash(namespace, key);
            self.hashes.push(Some(hash));
            self.want(Some((hash, writes)));
        }
        if self.hashes.len() > 1 {
            if everywhere {
                self.prefetch_in_other_shards();
            }
            self.prefetch_wanted();
        }
    }

    /// It skips a busy shard, and so never waits for a lock while it holds its own.
    fn prefetch_in_other_shards(&self) {
        let shared = &self.out.shared;
        for (number, lock) in (0..).zip(shared.shards.iter()).filter(|(number, _)| *number != self.out.shard) {
            let is_there = |hash: &KeyHash| self.shard_of(*hash) == number;
            if self.wanted.iter().any(is_there) {
                lock.share_now(shared, |other| {
                    other.shard.prefetch_trees(self.written.iter().copied().filter(is_there));
                    other.shard.prefetch(self.wanted.iter().copied().filter(is_there));
                    Some(())
                });
            }
        }
    }

    /// The hash of the key that a peer's message needs, and whether it may write.
    #[inline]
    fn key_of(&self, ahead: Ahead) -> Option<(KeyHash, bool)> {
        match ahead {
            Ahead::Key { hash, writes } => Some((hash, writes)),
            Ahead::Answer(id) => self.shard.prefetch_answer(id).map(|hash| (hash, false)),
        }
    }

    /// The hash of a request's key, and whether it may write.
    #[inline]
    fn look_ahead(&self, frame: &[u8], known: Option<KeyHash>) -> Option<(KeyHash, bool)> {
        let (namespace, key, writes) = Request::place(frame)?;
        Some((known.unwrap_or_else(|| self.hasher.hash(namespace, key)), writes))
    }

    #[inline]
    fn want(&mut self, found: Option<(KeyHash, bool)>) {
        if let Some((hash, writes)) = found {
            self.wanted.push(hash);
            if writes {
                self.written.push(hash);
            }
        }
    }

    #[inline]
    fn prefetch_wanted(&mut self) {
        let (shards, shard, partitions) = (self.out.shared.addresses.shards, self.out.shard, self.partitions);
        if shards > 1 {
            let is_here = |hash: &KeyHash| hash.partition(partitions).0 % shards == shard;
            self.wanted.retain(is_here);
            self.written.retain(is_here);
        }
        self.shard.prefetch_trees(self.written.iter().copied());
        self.shard.prefetch(self.wanted.iter().copied());
    }
}
