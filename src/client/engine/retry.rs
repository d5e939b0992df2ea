//! Handles the end of an attempt: classifies a failure, and decides whether and when the call retries.
//!
//! `meshwork_core::retry` says which operations are safe to repeat, beside those with an id. A retry must also fit the
//! call's deadline and its retry limit. It draws on the retry budget, unless the failed attempt cost the mesh no work.

use crate::clock::millis;
use crate::engine::call::{FOREVER, LentCall, Stage};
use crate::engine::op::Payload;
use crate::net::connection::Connection;
use crate::net::pending::{Body, Failure, Outcome, Response};
use crate::{Deadline, Error, ErrorKind};
use meshwork_core::{
    retry,
    transaction::RETRY_WHEN_UNLOCKED,
    wire::{QuorumInfo, Status, Ttl},
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, UNIX_EPOCH},
};

const WITHOUT_QUORUM: &str = "too few owners of the key have answered, so its value may be old \
    (`meshwork namespace set NAME --stale-reads true` allows such reads)";

/// Whether another attempt may follow one that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Retry {
    No,
    /// Retry if the budget allows it, because the failed attempt may have cost the mesh work.
    Paid,
    /// Retry without the budget, because the failed attempt cost no work and another node may serve.
    Free,
    /// Retry until the deadline, because no node is reachable, or a transaction has locked the key.
    Waits,
}

/// An error, whether the call may retry, and the least delay before the retry.
type AttemptError = (Error, Retry, Duration);

impl Retry {
    fn paid_if(allowed: bool) -> Self {
        if allowed { Self::Paid } else { Self::No }
    }
}

impl LentCall<'_, '_> {
    /// Returns the result of the call, or `None` if another attempt follows.
    #[inline(always)] // The answer is large: each function that it passes copies it.
    pub(super) fn end_attempt(
        &mut self,
        outcome: Outcome,
        link: Arc<Connection>,
    ) -> Option<Result<(Response, Arc<Connection>), Error>> {
        match outcome {
            Ok(answer) if self.maybe_applied && !self.has_record() && self.may_have_expired(&answer) => {
                let text = "the key has no value now, and an earlier attempt may have set its expiry";
                Some(Err(self.over(Error::new(ErrorKind::Unknown, text).at(link.address))))
            }
            Ok(answer) if answer.worth.sloppy && !self.accepts_sloppy_read(answer.worth) => {
                let (status, body) = (Status::Unavailable { need: 0, have: 0 }, Body::Text(WITHOUT_QUORUM.into()));
                self.after_failure(Ok(Response { status, body, ..answer }), &link).map(Err)
            }
            Ok(answer) if answer.is_success() => {
                self.mesh.observe_epoch(answer.worth.epoch);
                self.learn_quorum(answer.worth);
                self.done();
                Some(Ok((answer, link)))
            }
            failed => self.after_failure(failed, &link).map(Err),
        }
    }

    /// See `Namespace::with_read_quorum`, and `Profile::for_redis_port`.
    #[cold]
    fn accepts_sloppy_read(&self, worth: QuorumInfo) -> bool {
        if !(self.needs_quorum || worth.cut_off && self.profile().is_redis_port) {
            return true;
        }
        let namespaces = self.mesh.dialer.local.as_ref().and_then(|node| node.namespaces());
        let Some(namespace) = namespaces.as_ref().and_then(|all| all.get(self.namespace)) else { return false };
        let owners = self.mesh.table.load().as_ref().as_ref().map(|table| table.width().min(namespace.n.into()));
        // If every owner has answered, none holds a newer value, although some are not in sync.
        let has_all = owners.is_some_and(|owners| usize::from(worth.acks.saturating_sub(worth.fallbacks)) >= owners);
        namespace.stale_reads || namespace.r == 1 || has_all
    }

    /// Whether a repeated touch has found no value, which the TTL of its earlier attempt may have ended.
    #[cold]
    fn may_have_expired(&self, answer: &Response) -> bool {
        let (Status::NotFound, Payload::Touch { ttl }) = (answer.status, &self.payload) else { return false };
        let lasts = match *ttl {
            Ttl::Never | Ttl::Keep => return false,
            Ttl::Millis(ttl) => ttl,
            Ttl::At(at) => at.0.saturating_sub(millis(UNIX_EPOCH.elapsed().unwrap_or_default())),
            Ttl::Default => 0,
        };
        !matches!(self.deadline.unwrap_or(self.profile().deadline), Deadline::After(limit) if millis(limit) < lasts)
    }

    /// Returns the error that ends the call, or `None` if the call continues.
    #[cold]
    fn after_failure(&mut self, outcome: Outcome, link: &Connection) -> Option<Error> {
        if self.has_lost_id(&outcome) {
            // The routing may be old.
            self.mesh.dialer.events.stale();
            self.tried.take_back();
            return None;
        }
        // A write on a lost link may still run until its deadline. Neither its retry nor the caller's next write may be
        // sent before that.
        let may_run = matches!(outcome, Err(Failure::Lost { sent: true, .. }))
            && !self.mesh.is_closed()
            // A link within the process ends only with its node.
            && !self.is_local(link)
            && self.payload.op().is_some_and(|op| op.writes());
        let left = if may_run { self.attempt_ends.saturating_sub(self.mesh.dialer.clock.now()) } else { 0 };
        let left = Duration::from_millis(left);
        let (error, retry, pause) = match outcome {
            Ok(answer) => self.classify_status(&answer, link),
            Err(Failure::LinkUp) => {
                self.attempts -= 1;
                self.tried.take_back();
                return None;
            }
            Err(failure) => {
                let unsent = failure.is_unsent();
                let (error, retry, pause) = self.classify_failure(failure, link);
                let waits = unsent && error.is_retryable() && self.waits_for_mesh(retry);
                (error, if waits { Retry::Waits } else { retry }, pause)
            }
        };
        let (min, max) = (self.profile().backoff_min, self.profile().backoff_max);
        let failures = if retry == Retry::Waits { self.attempts } else { self.retries };
        let jitter = self.mesh.dialer.jitter.backoff(min, max, failures);
        // Only the first free retry is immediate: a second rejection suggests that more than one node has a problem.
        let immediately = retry == Retry::Free && self.retries == 0;
        let pause = if immediately { Duration::ZERO } else { jitter.max(pause).max(left) };
        if self.is_once && self.maybe_applied || !self.may_retry(retry, pause) {
            if left.is_zero() {
                return Some(self.over(error));
            }
            self.stage = Stage::Failing(self.mesh.pause(left), Box::new(error));
            return None;
        }
        self.retries += u32::from(retry != Retry::Waits);
        if !immediately {
            self.stage = Stage::Pausing(self.mesh.pause(pause));
        }
        None
    }

    /// Whether an unsent call waits for the mesh until its deadline. A call without a deadline does not, because it
    /// might never end.
    fn waits_for_mesh(&self, retry: Retry) -> bool {
        let may_wait = self.end != FOREVER && self.pinned.is_none() && !self.profile().fail_fast;
        retry != Retry::No && may_wait && !self.mesh.has_healthy_link()
    }

    /// Whether the call may retry after this pause. A paid retry is taken from the budget. If the deadline would pass
    /// during the pause, the call fails with its last error.
    fn may_retry(&self, retry: Retry, pause: Duration) -> bool {
        // A short attempt on a congested link would turn a refusal into an unknown outcome. The pause is the time that
        // the value has waited there.
        let needed = if self.is_congested { pause.min(self.profile().attempt_write) } else { Duration::ZERO };
        let is_in_time =
            || self.mesh.dialer.clock.now().saturating_add(millis(pause.saturating_add(needed))) < self.end;
        let allowed = match retry {
            Retry::No => false,
            Retry::Waits => return is_in_time(),
            Retry::Free => self.retries < self.profile().retries && is_in_time(),
            Retry::Paid => {
                self.retries < self.profile().retries
                    && is_in_time()
                    && self.mesh.budget.take(self.mesh.calls.load(Ordering::Relaxed))
            }
        };
        self.mesh.retries.fetch_add(u64::from(allowed), Ordering::Relaxed);
        allowed
    }

    /// Classifies a response with an error status.
    fn classify_status(&mut self, answer: &Response, link: &Connection) -> AttemptError {
        self.mesh.observe_epoch(answer.worth.epoch);
        let maybe = answer.maybe_applied && self.payload.is_write();
        let retry = match self.payload.op() {
            Some(op) if !self.has_record() => retry::may_retry(&op, answer.status, maybe),
            _ => retry::is_transient(answer.status),
        };
        let (kind, message) = match answer.status {
            Status::Ok | Status::NotFound | Status::Conflict => unreachable!("a success is not judged"),
            Status::Unknown => (ErrorKind::Unknown, "too few replicas acknowledged in time"),
            Status::Overloaded { .. } => (ErrorKind::Overloaded, "the node has too much in flight"),
            Status::Unavailable { need, have } => {
                (ErrorKind::Unavailable { need, have }, "too few replicas can be reached")
            }
            Status::StaleEpoch => {
                (ErrorKind::Unavailable { need: 0, have: 0 }, "the node's layout is older than its peers'")
            }
            Status::ClockSkew => {
                (ErrorKind::ClockSkew, "the node does not know the mesh's time yet, or is ahead of it")
            }
            Status::TooLarge => (ErrorKind::TooLarge, "the key or value is too long for the namespace"),
            Status::OutOfMemory => (ErrorKind::OutOfMemory, "memory is full and nothing may be evicted"),
            Status::NotOwner => (ErrorKind::Unavailable { need: 0, have: 0 }, "the node does not own this key"),
            Status::Denied => (ErrorKind::Denied, "this certificate's role may not do that"),
            Status::WrongKind => (ErrorKind::WrongKind, "the key has a value of another kind"),
            Status::Unsupported => (ErrorKind::Unsupported, "the node does not know this request"),
            Status::NoSuchNamespace => (ErrorKind::NoSuchNamespace, "there is no such namespace"),
            Status::Invalid => (ErrorKind::Invalid, "the node found the request invalid"),
            Status::Timeout => (ErrorKind::Timeout, "the request reached the node after its deadline"),
            Status::NotReady => {
                (ErrorKind::Unavailable { need: 0, have: 0 }, "the node is not ready to serve, or is stopping")
            }
        };
        if matches!(answer.status, Status::StaleEpoch | Status::NotOwner | Status::NotReady | Status::Unknown) {
            self.mesh.dialer.events.stale();
        }
        let own_state = matches!(answer.status, Status::ClockSkew | Status::NotReady);
        if own_state {
            link.on_refused(self.mesh.dialer.clock.now());
        }
        // A node that rejects a write as late reports its time, because this client's estimate may be behind.
        let mut is_late = false;
        if let (Status::Timeout, Body::Written { version }) = (answer.status, &answer.body) {
            link.time.catch_up(version.hlc.wall());
            is_late = true;
        }
        // The node did no work for this request. If all nodes reject requests, the budget limits the retries as usual.
        let is_free = !maybe
            && (own_state || is_late || matches!(answer.status, Status::StaleEpoch | Status::NotOwner))
            && self.mesh.has_healthy_link();
        let is_locked = answer.status == Status::Overloaded { retry_after_ms: RETRY_WHEN_UNLOCKED } && !maybe;
        let is_overloaded = matches!(answer.status, Status::Overloaded { .. }) && !is_locked;
        self.is_congested |= (is_overloaded || is_late) && self.metered_bytes().is_some();
        let retry = if is_locked && self.end != FOREVER {
            Retry::Waits
        } else if is_free {
            Retry::Free
        } else {
            Retry::paid_if(retry)
        };
        self.maybe_applied |= maybe || (kind == ErrorKind::Unknown && self.payload.is_write());
        let text = match &answer.body {
            Body::Text(text) => text.to_string(),
            Body::Empty | Body::Value { .. } | Body::Written { .. } | Body::Control(_) => self.message(&kind, message),
        };
        let mut error = Error::new(kind, text).at(link.address);
        let mut pause = Duration::ZERO;
        if let Status::Overloaded { retry_after_ms } = answer.status {
            pause = Duration::from_millis(u64::from(retry_after_ms));
            error = error.with_retry_after(pause);
        }
        (error, retry, pause)
    }

    fn message(&self, kind: &ErrorKind, message: &str) -> String {
        match kind {
            ErrorKind::Unavailable { need, have } if *need > 0 => {
                format!("{message}: {need} needed, {have} there")
            }
            _ => message.to_owned(),
        }
    }

    /// Classifies an attempt that ended without a response.
    fn classify_failure(&mut self, failure: Failure, link: &Connection) -> AttemptError {
        let unsent = matches!(failure, Failure::Lost { sent: false, .. });
        let (sent, mut error) = match failure {
            Failure::LinkUp => unreachable!("handled by the caller"),
            Failure::Late { sent: true } => {
                // No other node may get this call. The mesh may know that this one is slow or down.
                if self.payload.is_write() && !self.payload.is_repeatable() {
                    self.mesh.dialer.events.stale();
                }
                (true, Error::new(ErrorKind::Timeout, "the node did not answer in time"))
            }
            Failure::Late { sent: false } => {
                let why = link.last_error().map_or_else(String::new, |why| format!(": {}", why.message()));
                let kind = if why.is_empty() { ErrorKind::Timeout } else { ErrorKind::Connect };
                (false, Error::new(kind, format!("no link to the node could be made in time{why}")))
            }
            Failure::Lost { sent, why } => (sent, (*why).clone()),
            Failure::Unsupported => {
                let text = "the node does not know this request";
                return (Error::new(ErrorKind::Unsupported, text).at(link.address), Retry::No, Duration::ZERO);
            }
        };
        let maybe = sent && self.payload.is_write();
        self.maybe_applied |= maybe;
        error = error.at(link.address);
        let closed = *error.kind() == ErrorKind::Closed;
        let retry = Retry::paid_if(!closed && (!maybe || self.payload.is_repeatable() || self.has_record()));
        (error, if unsent && !closed { Retry::Free } else { retry }, Duration::ZERO)
    }
}
