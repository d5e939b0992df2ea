//! Requests that the local copy answers alone. They take no slot among the requests in flight.
//!
//! - `hits`: reads with R = 1, and leased reads on the caller's thread
//! - `single_owner`: writes of a key with one owner
//! - `votes`: votes for a client that counts them itself
//! - `inspect`, `scan`: describe one copy, and list keys

pub(super) mod hits;
pub(super) mod inspect;
pub(super) mod scan;
mod single_owner;
pub(super) mod votes;

pub use hits::BatchHits;
pub(crate) use hits::value_size;

use super::Coordinator;
use super::reply::deliver_entry;
use crate::context::Context;
use crate::intent::{Classified, Intent};
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::transaction::step::Step;
use single_owner::Written;
use votes::VoteRequest;

/// The result of `Coordinator::answer_alone`.
#[must_use]
pub(crate) enum Alone {
    /// Nothing has happened: the request takes the normal path.
    No,
    Answered,
    Written(Written),
}

impl Coordinator {
    /// Runs a request on a fast path, if the local replica is enough.
    #[inline]
    pub(crate) fn answer_alone(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        classified: &Classified<'_>,
        out: &mut dyn ShardOutbox,
    ) -> Alone {
        let Classified { request, hash, ref intent } = *classified;
        let is_free = |cx: &Context| cx.runs_without_load(classified) && !cx.is_locked(hash);
        let is_answered = match intent {
            Intent::Read | Intent::Query(_)
                if cx.leases.is_held(cx.now.mono) && self.read_leased(cx, origin, classified, out).is_some() =>
            {
                true
            }
            // A hit needs no second lookup: a cold value is no hit.
            Intent::Read if request.deadline_ms > 0 && !cx.waits_for_load(hash) && !cx.intents.blocks(hash) => {
                let hit = self.hit_alone(cx, request.namespace, hash, request.key, request.consistency);
                let is_hit = hit.map(|(entry, quorum_info)| deliver_entry(origin, &entry, quorum_info, out)).is_some();
                cx.stats.hits += u64::from(is_hit && request.options.purpose.is_counted());
                is_hit
            }
            Intent::Write { .. } | Intent::Mutate { .. } | Intent::Query(_)
                if cx.routes.has_sole_copies() && is_free(cx) =>
            {
                return self.run_alone(cx, classified).map_or(Alone::No, Alone::Written);
            }
            &Intent::Vote { layout, digest } if is_free(cx) => {
                self.vote(cx, origin, hash, request, VoteRequest { layout, digest }, out);
                true
            }
            Intent::Step(_, Some(Step::Peek { wants_value })) if cx.runs_without_load(classified) => {
                self.peek_alone(cx, origin, classified, *wants_value, out)
            }
            Intent::Step(_, Some(Step::Try(attempt))) if cx.runs_without_load(classified) => {
                self.try_alone(cx, origin, classified, attempt, out)
            }
            _ => false,
        };
        if is_answered { Alone::Answered } else { Alone::No }
    }
}
