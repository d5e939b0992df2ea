//! The state machine of one call, from validation to its last attempt.
//!
//! A call validates its request, tries a shortcut, or else chooses a link, submits and waits. After a failure it may
//! back off and choose again. The future is written by hand and does not allocate, because it is polled millions of
//! times a second. It lends its key and value as slices to the state machine, which is therefore compiled once.
//!
//! Invariants:
//! - An invalid request is never sent, and no attempt outlives the call's deadline.
//! - `meshwork_core::retry` decides which attempts may be repeated, and when.
//! - Dropping the future frees its pending request, and a late response is discarded.

use crate::clock::millis;
use crate::engine::direct_read::DirectRead;
use crate::engine::edit_ids::EditId;
use crate::engine::first_attempt::FirstAttempt;
use crate::engine::near_cache::NearCacheState;
use crate::engine::op::{LentPayload, Payload};
use meshwork_core::value::merge_rules::WriteClass;

use crate::engine::router::{Order, Tried};
use crate::engine::session::SessionVersions;
use crate::engine::shared::Shared;
use crate::engine::shortcut::Shortcut;
use crate::engine::traces::Trace;
use crate::net::connection::{Connection, Outgoing, SubmitError};
use crate::net::pending::{Body, RequestId, Response};
use crate::profile::{Deadline, Profile};
use crate::{Error, ErrorKind};
use bytes::BytesMut;
use meshwork_core::{
    id::{KeyHash, NamespaceId},
    limits::{DEADLINE_MAX, EXPIRES_MS_MAX, KEY_BYTES_MAX, METERED_BYTES_MIN, transfer_time},
    retry,
    wire::{
        CarriedVote, Condition, Consistency, Op, ReadPurpose, Request, RequestOptions, Ttl,
        control::{self, ClientControl, ControlReply, InquiryRequest},
    },
};
use std::{
    future::Future,
    ops::{Deref, DerefMut},
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, ready},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::time::Sleep;

/// Timeout of a control call that the client makes for itself.
pub(crate) const CONTROL_LIMIT: Duration = Duration::from_secs(1);
/// How often a call checks for a first layout.
const LAYOUT_POLL: Duration = Duration::from_millis(2);
/// The longest pause of a queued call between two checks for a free slot.
const QUEUE_POLL: Duration = Duration::from_millis(10);
/// Shorter deadlines use the precise clock. Longer ones use the coarse clock, and may end one kernel tick early.
const PRECISE_BELOW: Duration = Duration::from_millis(100);
/// Up to this many calls in flight, packets cost more than the work of forwarding.
const FORWARDED_IN_FLIGHT_MAX: usize = 64;
/// No deadline.
pub(super) const FOREVER: u64 = u64::MAX;

pub(super) enum Stage {
    /// Not polled yet.
    New,
    /// The embedded node may be able to answer this read.
    Local {
        shard: u16,
        link: Arc<Connection>,
    },
    /// Too many calls are in flight, and the profile lets this one wait.
    Queued(Pin<Box<Sleep>>),
    /// Another attempt is due.
    Next,
    Waiting {
        link: Arc<Connection>,
        request_id: RequestId,
    },
    /// The embedded node has answered, and the task yields before it takes the response.
    Answered(Box<(Response, Arc<Connection>)>),
    /// A direct read waits for two owners.
    DirectRead(DirectRead),
    Pausing(Pin<Box<Sleep>>),
    /// The call fails with this error once the deadline of its last attempt has passed.
    Failing(Pin<Box<Sleep>>, Box<Error>),
    Over,
}

/// The state of an attempt right after it was started.
enum Attempt {
    /// The call waits, and its waker will be woken.
    UnderWay,
    /// No node was asked. `Call::stage` says what comes next.
    Deferred,
    /// The embedded node has answered.
    Answered(Response, Arc<Connection>),
}

/// A request with its retries. Resolves to the response and the link that delivered it.
pub(crate) struct Call<'a, K, V> {
    pub(crate) key: K,
    pub(crate) payload: Payload<V>,
    state: CallState<'a>,
}

/// A call during one poll, with its key and value as slices.
pub(crate) struct LentCall<'c, 'a> {
    pub(super) key: &'c [u8],
    pub(super) payload: LentPayload<'c>,
    pub(super) state: &'c mut CallState<'a>,
}

/// The options and the progress of a call.
pub(crate) struct CallState<'a> {
    /// Kept alive by its calls, so that a call can outlive the handle it was made with.
    pub(crate) mesh: Arc<Shared>,
    /// `None` selects the profile of the mesh.
    pub(crate) profile: Option<&'a Profile>,
    pub(crate) namespace: NamespaceId,
    pub(crate) consistency: Consistency,
    pub(crate) deadline: Option<Deadline>,
    /// If set, the call uses no other link.
    pub(super) pinned: Option<Arc<Connection>>,
    /// The call waits for a free slot even if the profile would fail it. Calls of a batch do so.
    pub(crate) always_queues: bool,
    /// The call needs no order among concurrent calls on its key, so it may take either way to the deciding owner.
    pub(crate) may_be_forwarded: bool,
    pub(super) stage: Stage,
    pub(crate) tried: Tried,
    /// A direct read was tried.
    pub(crate) voted: bool,
    pub(crate) attempts: u32,
    pub(super) retries: u32,
    /// The deadline, on the client's clock.
    pub(crate) end: u64,
    /// When its last attempt ends.
    pub(super) attempt_ends: u64,
    pub(crate) maybe_applied: bool,
    pub(super) edit_id: EditId,
    /// A node that is alive had no time for this write's value, so the next attempt gets all the time that is left.
    pub(super) is_congested: bool,
    /// The value of this `if_version` write comes from a loader, and is not derived from the value that it replaces.
    pub(crate) is_loaded: bool,
    /// An attempt that may have been applied ends the call (`Namespace::set_once`).
    pub(crate) is_once: bool,
    /// See `Namespace::with_read_quorum`.
    pub(crate) needs_quorum: bool,
    /// See `RequestOptions::class`.
    pub(crate) class: WriteClass,
    /// How the call uses the near cache, if it does.
    pub(crate) near_state: Option<NearCacheState>,
    /// The versions that the call's session has seen.
    pub(crate) session: Option<Arc<SessionVersions>>,
    /// A fresh reading of the clock. Reading it again would add 5 % to the cost of a call.
    now: Option<u64>,
    /// The key's hash, kept after routing for later attempts and for the embedded node.
    pub(crate) hash: Option<KeyHash>,
    pub(crate) trace: Trace,
    /// The result of an attempt that was made before the call.
    pub(crate) first_attempt: Option<Box<FirstAttempt>>,
}

// Nothing in it is ever pinned in place.
impl<K, V> Unpin for Call<'_, K, V> {}

impl<'a, K, V> Deref for Call<'a, K, V> {
    type Target = CallState<'a>;

    fn deref(&self) -> &Self::Target {
        &self.state
    }
}

impl<K, V> DerefMut for Call<'_, K, V> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.state
    }
}

impl<'a> Deref for LentCall<'_, 'a> {
    type Target = CallState<'a>;

    fn deref(&self) -> &Self::Target {
        self.state
    }
}

impl DerefMut for LentCall<'_, '_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.state
    }
}

impl<'a, V> Call<'a, [u8; 0], V> {
    /// A call to one link, for control messages.
    pub(crate) fn to(mesh: &Arc<Shared>, link: Arc<Connection>, payload: Payload<V>, limit: Duration) -> Self {
        let mut call = Self::new(mesh, NamespaceId(0), [], payload);
        call.pinned = Some(link);
        call.deadline = Some(Deadline::After(limit));
        call
    }
}

impl<'a, K, V> Call<'a, K, V> {
    /// Pins the call to this link.
    pub(crate) fn over_link(mut self, link: Arc<Connection>) -> Self {
        self.pinned = Some(link);
        self
    }

    pub(crate) fn new(mesh: &Arc<Shared>, namespace: NamespaceId, key: K, payload: Payload<V>) -> Self {
        Self { key, payload, state: CallState::new(mesh, namespace) }
    }
}

impl CallState<'_> {
    #[inline]
    fn new(mesh: &Arc<Shared>, namespace: NamespaceId) -> Self {
        Self {
            mesh: mesh.clone(),
            profile: None,
            namespace,
            consistency: Consistency::default(),
            deadline: None,
            pinned: None,
            always_queues: false,
            may_be_forwarded: false,
            stage: Stage::New,
            tried: Tried::default(),
            voted: false,
            attempts: 0,
            retries: 0,
            end: FOREVER,
            attempt_ends: 0,
            maybe_applied: false,
            edit_id: EditId::None,
            is_congested: false,
            is_loaded: false,
            is_once: false,
            needs_quorum: false,
            class: WriteClass::default(),
            near_state: None,
            session: None,
            now: None,
            hash: None,
            trace: Trace::default(),
            first_attempt: None,
        }
    }

    /// Whether it was not polled yet.
    pub(crate) fn is_new(&self) -> bool {
        matches!(self.stage, Stage::New)
    }
}

impl Drop for CallState<'_> {
    #[inline]
    fn drop(&mut self) {
        self.end_id();
        match &self.stage {
            Stage::New | Stage::Local { .. } | Stage::Queued(_) | Stage::Over => {}
            Stage::Next | Stage::Answered(_) | Stage::DirectRead(_) | Stage::Pausing(_) | Stage::Failing(..) => {
                self.mesh.leave()
            }
            Stage::Waiting { link, request_id } => {
                link.abandon(*request_id);
                self.mesh.leave();
            }
        }
    }
}

impl<K: AsRef<[u8]>, V: AsRef<[u8]>> Future for Call<'_, K, V> {
    type Output = Result<(Response, Arc<Connection>), Error>;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.get_mut().lend().poll(context)
    }
}

impl<'a, K: AsRef<[u8]>, V: AsRef<[u8]>> Call<'a, K, V> {
    #[inline]
    pub(crate) fn lend(&mut self) -> LentCall<'_, 'a> {
        LentCall { key: self.key.as_ref(), payload: self.payload.lend(), state: &mut self.state }
    }
}

/// Rejects keys that are empty or too long.
pub(crate) fn check_key(key: &[u8]) -> Result<(), Error> {
    match key.len() {
        1..=KEY_BYTES_MAX => Ok(()),
        0 => Err(Error::new(ErrorKind::Invalid, "the key is empty").with_hint("a key has 1 to 1024 bytes")),
        length => {
            let text = format!("the key has {length} bytes, at most {KEY_BYTES_MAX} are allowed");
            Err(Error::new(ErrorKind::TooLarge, text).with_hint("use a hash of it as the key"))
        }
    }
}

impl LentCall<'_, '_> {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(Response, Arc<Connection>), Error>> {
        match self.session.clone() {
            None => self.poll_once(context),
            Some(versions) => self.poll_in_session(&versions, context),
        }
    }

    #[inline]
    pub(crate) fn poll_once(&mut self, context: &mut Context<'_>) -> Poll<Result<(Response, Arc<Connection>), Error>> {
        match self.near_state {
            None => self.step(context),
            Some(near_state) => self.poll_with_near_cache(near_state, context),
        }
    }

    /// Restarts a finished call with another consistency, within its remaining time. Returns `false` if the call
    /// already had this consistency.
    pub(crate) fn ask_again(&mut self, consistency: Consistency) -> bool {
        if self.consistency == consistency {
            return false;
        }
        if self.end != FOREVER {
            let left = self.end.saturating_sub(self.mesh.dialer.clock.now());
            self.deadline = Some(Deadline::After(Duration::from_millis(left)));
        }
        (self.stage, self.consistency, self.tried) = (Stage::New, consistency, Tried::default());
        (self.attempts, self.retries) = (0, 0);
        true
    }

    /// Runs the state machine until the call ends or has to wait.
    pub(crate) fn step(&mut self, context: &mut Context<'_>) -> Poll<Result<(Response, Arc<Connection>), Error>> {
        let call = self;
        loop {
            match &mut call.state.stage {
                Stage::New => {
                    call.check().map_err(|error| call.about(error))?;
                    match call.try_local() {
                        Some((shard, link)) => call.stage = Stage::Local { shard, link },
                        None => call.enter().map_err(|error| call.about(error))?,
                    }
                }
                Stage::Local { .. } => match ready!(call.read_here(context)) {
                    Some(answer) => {
                        let Stage::Local { link, .. } = std::mem::replace(&mut call.stage, Stage::Over) else {
                            unreachable!("matched above")
                        };
                        return Poll::Ready(Ok((answer, link)));
                    }
                    None => call.enter().map_err(|error| call.about(error))?,
                },
                Stage::Next => match call.attempt(context) {
                    Ok(Attempt::UnderWay) => return Poll::Pending,
                    Ok(Attempt::Deferred) => {}
                    Ok(Attempt::Answered(answer, link)) => {
                        if let Some(end) = call.end_attempt(Ok(answer), link) {
                            return Poll::Ready(end);
                        }
                    }
                    Err(error) => return Poll::Ready(Err(call.over(error))),
                },
                Stage::Answered(_) => {
                    if let Stage::Answered(done) = std::mem::replace(&mut call.stage, Stage::Next)
                        && let Some(end) = call.end_attempt(Ok(done.0), done.1)
                    {
                        return Poll::Ready(end);
                    }
                }
                Stage::DirectRead(read) => {
                    match ready!(call.state.mesh.poll_direct_read(call.state.namespace, read, context)) {
                        Ok(answer) => {
                            call.state.mesh.observe_epoch(answer.worth.epoch);
                            let link = read.link();
                            call.done();
                            return Poll::Ready(Ok((answer, link)));
                        }
                        Err(missing) => {
                            missing.into_iter().for_each(|member| call.tried.add(member));
                            call.stage = Stage::Next;
                        }
                    }
                }
                Stage::Waiting { link, request_id } => {
                    let outcome = ready!(link.poll(*request_id, context));
                    let Stage::Waiting { link, .. } = std::mem::replace(&mut call.stage, Stage::Next) else {
                        unreachable!("matched above")
                    };
                    if let Some(end) = call.end_attempt(outcome, link) {
                        return Poll::Ready(end);
                    }
                }
                Stage::Pausing(sleep) => {
                    ready!(sleep.as_mut().poll(context));
                    call.stage = Stage::Next;
                }
                Stage::Failing(sleep, error) => {
                    ready!(sleep.as_mut().poll(context));
                    let error = (**error).clone();
                    return Poll::Ready(Err(call.over(error)));
                }
                Stage::Queued(sleep) => {
                    ready!(sleep.as_mut().poll(context));
                    call.admit().map_err(|error| call.about(error))?;
                }
                Stage::Over => panic!("a call was polled after it had ended"),
            }
        }
    }

    /// Ends the call with an answer.
    #[inline]
    pub(super) fn done(&mut self) {
        self.stage = Stage::Over;
        self.trace.end();
        self.mesh.leave();
    }

    pub(super) fn profile(&self) -> &Profile {
        self.profile.unwrap_or(&self.mesh.profile)
    }

    /// Rejects an invalid request before anything is sent.
    fn check(&self) -> Result<(), Error> {
        let ttl = match &self.payload {
            // A scan's prefix may be empty, and the node validates the rest.
            Payload::Control(_) | Payload::Inquiry(_) | Payload::List { .. } => return Ok(()),
            Payload::Get(_) | Payload::Delete { .. } | Payload::Step(_) | Payload::Inspect => Ttl::Default,
            Payload::Put { value, ttl, .. } | Payload::Mutation { bytes: value, new_ttl: ttl } => {
                let (length, most) = (value.len(), self.mesh.value_max.load(Ordering::Relaxed));
                if length > most {
                    let text = format!("the value has {length} bytes, the mesh takes at most {most}");
                    return Err(Error::new(ErrorKind::TooLarge, text).with_hint("split it over several keys"));
                }
                *ttl
            }
            Payload::Touch { ttl } => *ttl,
        };
        check_key(self.key)?;
        let Ttl::Millis(ttl) = ttl else { return Ok(()) };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        if ttl == 0 {
            return Err(Error::new(ErrorKind::Invalid, "a ttl of zero: the value would expire at once")
                .with_hint("give at least 1 ms, delete the key, or use no_expiry()"));
        }
        if millis(now).saturating_add(ttl) > EXPIRES_MS_MAX {
            return Err(Error::new(ErrorKind::Invalid, format!("a ttl of {ttl} ms ends after the year 2500"))
                .with_hint("check its unit, or use no_expiry()"));
        }
        Ok(())
    }

    /// Starts the deadline, and admits the call.
    fn enter(&mut self) -> Result<(), Error> {
        // An attempt at the port has had that time already.
        let metered =
            self.profile().metered_deadline.filter(|_| self.first_attempt.is_none() && self.metered_bytes().is_some());
        let deadline = self.deadline.or(metered.map(Deadline::After)).unwrap_or(self.profile().deadline);
        let clock = &self.mesh.dialer.clock;
        let now = match deadline {
            Deadline::After(after) if after < PRECISE_BELOW => clock.now(),
            Deadline::After(_) | Deadline::None => clock.coarse(),
        };
        self.now = Some(now);
        if let Deadline::After(after) = deadline {
            self.end = now.saturating_add(millis(after));
        }
        self.state.trace.begin(&self.payload);
        self.admit()
    }

    /// Takes a slot among the calls in flight. If there is none, the call is queued or fails, as the profile says.
    fn admit(&mut self) -> Result<(), Error> {
        match self.mesh.enter(self.profile()) {
            Ok(()) => self.stage = Stage::Next,
            Err(error) if *error.kind() == ErrorKind::Overloaded && (self.always_queues || self.profile().queue) => {
                self.now = None;
                if self.mesh.dialer.clock.now() >= self.end {
                    return Err(error);
                }
                self.stage = Stage::Queued(self.mesh.pause(self.mesh.dialer.jitter.up_to(QUEUE_POLL)));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Makes one attempt.
    fn attempt(&mut self, context: &mut Context<'_>) -> Result<Attempt, Error> {
        let now = self.now.take().unwrap_or_else(|| self.mesh.dialer.clock.now());
        if let Some(first) = self.first_attempt.take().filter(|first| self.counts(first)) {
            let (answer, link) = self.adopt(*first);
            return Ok(Attempt::Answered(answer, link));
        }
        if now >= self.end {
            return Err(self.mesh.last_error(ErrorKind::Timeout, "the deadline passed before a node could be asked"));
        }
        if let Some((answer, link, yields)) = self.write_here(now, context) {
            if !yields {
                return Ok(Attempt::Answered(answer, link));
            }
            self.stage = Stage::Answered(Box::new((answer, link)));
            return Ok(Attempt::UnderWay);
        }
        if self.may_take(Shortcut::DirectRead { now })
            && let Some(read) = self.start_direct_read(now, context.waker())
        {
            (self.voted, self.stage) = (true, Stage::DirectRead(read));
            return Ok(Attempt::UnderWay);
        }
        let Some(link) = self.link()? else {
            self.stage = Stage::Pausing(self.mesh.pause(LAYOUT_POLL));
            return Ok(Attempt::Deferred);
        };
        let (end, timeout_ms) = self.attempt_end(now);
        let grace_ms = self.reply_grace(now, end);
        let (reply_by, deadline_ms) = (end + u64::from(grace_ms), timeout_ms.saturating_add(grace_ms));
        let (namespace, consistency, key) = (self.namespace, self.consistency, self.key);
        // A node that forwards the request adds its own vote.
        let forwarding = self.forwarding_link();
        let vote = if forwarding.is_none() { self.own_vote(&link) } else { None };
        let (embedded, link) = (forwarding.is_some(), forwarding.unwrap_or(link));
        let options = RequestOptions { embedded, id: self.id_for(&link, now), ..self.request_options(now, timeout_ms) };
        let (payload, trace) = (&self.payload, &self.trace);
        let (vote, sent) = (vote.as_ref().map(CarriedVote), now.max(1));
        let request =
            payload.op().map(|op| Request { id: 0, deadline_ms, sent, consistency, namespace, key, op, vote, options });
        let bytes = key.len() + request.as_ref().map_or(0, |request| request.op.payload_bytes());
        let encode = |out: &mut BytesMut, id: u64| match (&request, payload) {
            (Some(request), _) => trace.encode(out, |out| Request { id, ..*request }.encode(out)),
            (None, Payload::Control(message)) => control::encode(out, id, *message),
            (None, Payload::Inquiry(question)) => control::encode(out, id, &InquiryRequest::Inquiry(question.to_vec())),
            (None, _) => unreachable!("all others are operations on keys"),
        };
        let batched = request.as_ref().filter(|_| !trace.is_on());
        let outgoing =
            Outgoing { bytes, deadline: self.end, reply_by, has_id: options.id.is_some(), request: batched, encode };
        match link.submit(now, end, self.hash, context.waker(), outgoing) {
            Ok(request_id) => {
                (self.attempts, self.attempt_ends) = (self.attempts + 1, end);
                self.stage = Stage::Waiting { link, request_id };
                Ok(Attempt::UnderWay)
            }
            // The client retired this link, so the call chooses another.
            Err(SubmitError::Closed) if !self.mesh.is_closed() => {
                self.stage = Stage::Pausing(self.mesh.pause(LAYOUT_POLL));
                Ok(Attempt::Deferred)
            }
            Err(SubmitError::Closed) => Err(Error::new(ErrorKind::Closed, "this program closed the mesh")),
            Err(SubmitError::Full) if self.may_wait_for_link(now) => {
                self.tried.take_back();
                self.stage = Stage::Pausing(self.mesh.pause(QUEUE_POLL));
                Ok(Attempt::Deferred)
            }
            Err(SubmitError::Full) => {
                let text = "too many bytes wait to be sent to this node";
                Err(Error::new(ErrorKind::Overloaded, text).at(link.address))
            }
            Err(SubmitError::TakesNoId) if self.drop_id() => {
                self.tried.take_back();
                Ok(Attempt::Deferred)
            }
            Err(SubmitError::TakesNoId) => {
                let text = "this node runs an older version, and cannot tell whether an earlier attempt was applied";
                Err(Error::new(ErrorKind::Unknown, text).at(link.address))
            }
            Err(SubmitError::TooLarge(message)) => Err(Error::new(ErrorKind::TooLarge, message)),
        }
    }

    /// Whether the call waits until a link has sent more of its queue.
    fn may_wait_for_link(&self, now: u64) -> bool {
        self.end != FOREVER && !self.profile().fail_fast && now + millis(self.profile().attempt_write) < self.end
    }

    /// The size of the value of a write or of a step, if flow control counts it.
    pub(super) fn metered_bytes(&self) -> Option<usize> {
        let (Payload::Put { value, .. } | Payload::Mutation { bytes: value, .. } | Payload::Step(value)) = self.payload
        else {
            return None;
        };
        Some(value.len()).filter(|bytes| *bytes >= METERED_BYTES_MIN)
    }

    /// The end of an attempt that begins now, and its timeout in milliseconds for the node.
    pub(super) fn attempt_end(&self, now: u64) -> (u64, u32) {
        let profile = self.profile();
        let limit = if self.payload.is_write() { profile.attempt_write } else { profile.attempt_read };
        let mut end = now.saturating_add(millis(limit)).min(self.end);
        if matches!(self.payload, Payload::Inquiry(_)) {
            // The answer may take seconds, and a retry would only repeat the work.
            end = self.end;
        }
        if let Some(bytes) = self.metered_bytes() {
            // The value may wait behind those of the other calls. A quarter of the time is left for a retry.
            let bytes = bytes.saturating_mul(self.mesh.in_flight.load(Ordering::Relaxed).max(1));
            let (planned, left) = (millis(limit.saturating_add(transfer_time(bytes))), self.end.saturating_sub(now));
            // A retry on the same link would only queue behind this attempt.
            let time = if self.is_congested || self.pinned.is_some() { left } else { planned.min(left / 4 * 3) };
            end = end.max(now + time.min(millis(DEADLINE_MAX)));
        }
        (end, u32::try_from((end - now).min(millis(DEADLINE_MAX))).unwrap_or(u32::MAX))
    }

    /// The most milliseconds after the `end` of an attempt in which its response is still awaited. Only a small edit
    /// gets any, because no retry can tell what its first attempt did.
    #[inline]
    fn reply_grace(&self, now: u64, end: u64) -> u32 {
        let is_small_edit = || self.metered_bytes().is_none() && self.payload.op().is_some_and(|op| op.is_edit());
        let Some(timeout) = self.profile().edit_reply_timeout.filter(|_| is_small_edit()) else { return 0 };
        u32::try_from(now.saturating_add(millis(timeout)).min(self.end).saturating_sub(end)).unwrap_or(u32::MAX)
    }

    /// The options of an attempt that begins now and ends after so many milliseconds.
    #[inline]
    fn request_options(&self, now: u64, timeout_ms: u32) -> RequestOptions {
        let Some(op) = self.payload.op().filter(|op| op.writes() || matches!(op, Op::Transact { .. })) else {
            return self.read_options();
        };
        let dialer = &self.mesh.dialer;
        let timeout = Duration::from_millis(u64::from(timeout_ms));
        RequestOptions {
            deadline: Some(retry::deadline(dialer.time.at(dialer.clock.uptime(now)), timeout)),
            derived: matches!(op, Op::Put { condition: Condition::IfVersion(_), .. }) && !self.is_loaded,
            class: self.class,
            ..RequestOptions::default()
        }
    }

    /// The options of a call that does not write.
    #[inline]
    pub(super) fn read_options(&self) -> RequestOptions {
        let purpose = if let Payload::Get(purpose) = self.payload { purpose } else { ReadPurpose::Exact };
        RequestOptions { purpose, ..self.mesh.read_options() }
    }

    /// The link for this attempt, or `None` if the call must wait for one.
    pub(super) fn link(&mut self) -> Result<Option<Arc<Connection>>, Error> {
        if let Some(link) = &self.pinned {
            return Ok(Some(link.clone()));
        }
        let table = self.mesh.table.load();
        if let Some(table) = &**table
            && !matches!(self.payload, Payload::Control(_) | Payload::Inquiry(_))
        {
            self.hash = self.hash.or_else(|| table.hash(self.namespace, self.key));
            let hash = self.hash.unwrap_or_default();
            let call = self.mesh.calls.load(Ordering::Relaxed);
            let order = match self.payload {
                Payload::Get(_) if self.mesh.hot.read(hash, call) => Order::Turn(call as usize),
                Payload::Get(_)
                | Payload::Inspect
                | Payload::List { .. }
                | Payload::Control(_)
                | Payload::Inquiry(_) => Order::Nearest,
                Payload::Put { .. }
                | Payload::Mutation { .. }
                | Payload::Delete { .. }
                | Payload::Touch { .. }
                | Payload::Step(_) => {
                    self.mesh.hot.write(hash);
                    if self.payload.is_guarded() { Order::First } else { Order::Nearest }
                }
            };
            let chosen = table.choose(hash, order, &self.tried, &*self.mesh);
            return match chosen {
                Some((member, link)) => {
                    self.tried.add(member);
                    Ok(Some(link))
                }
                None => Err(Error::new(
                    ErrorKind::Unavailable { need: 0, have: 0 },
                    "the layout has no member that this client can address",
                )),
            };
        }
        // No layout yet, or a message any node can answer.
        let up = self.mesh.any_link_up(self.attempts as usize);
        match up {
            Some(link) => Ok(Some(link)),
            None if self.mesh.is_closed() => Err(Error::new(ErrorKind::Closed, "this program closed the mesh")),
            None => Ok(None),
        }
    }

    /// The link to the embedded node, if that node should forward this attempt to the deciding owner. The request and
    /// its reply then share packets with the replication between the two nodes.
    #[inline]
    fn forwarding_link(&self) -> Option<Arc<Connection>> {
        if self.profile().is_redis_port && self.pinned.is_none() && self.payload.is_relayed() {
            let link = self.mesh.table.load().as_ref().as_ref()?.relay(self.hash?, &*self.mesh)?.clone();
            return (!link.avoided()).then_some(link);
        }
        let is_forwarded = self.may_be_forwarded
            && self.attempts == 0
            && self.mesh.in_flight.load(Ordering::Relaxed) <= FORWARDED_IN_FLIGHT_MAX;
        let hash = self.hash.filter(|_| is_forwarded)?;
        let table = self.mesh.table.load();
        let (_, link) = table.as_ref().as_ref()?.here(hash, &*self.mesh)?;
        (!link.avoided()).then(|| link.clone())
    }

    /// Ends the call with an error.
    pub(super) fn over(&mut self, error: Error) -> Error {
        self.stage = Stage::Over;
        self.mesh.leave();
        let error = if self.maybe_applied && matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Connect) {
            let unknown = Error::new(ErrorKind::Unknown, error.message());
            match error.node() {
                Some(node) => unknown.at(node),
                None => unknown,
            }
        } else {
            error
        };
        self.trace.fail(&error);
        self.about(error.with_maybe_applied(self.maybe_applied).after_attempts(self.attempts))
    }

    /// Adds the call's namespace and key to the error.
    #[cold]
    pub(crate) fn about(&self, error: Error) -> Error {
        // A call that ends before it has adopted its first attempt must still report that attempt's write.
        let may_have_run = self.first_attempt.as_ref().is_some_and(|first| first.may_be_applied());
        let error = if may_have_run && self.payload.is_write() { error.with_maybe_applied(true) } else { error };
        let Some(name) = self.mesh.names.get(self.namespace) else { return error };
        let key = match self.payload {
            Payload::Control(_) | Payload::Inquiry(_) | Payload::List { .. } => None,
            Payload::Get(_)
            | Payload::Put { .. }
            | Payload::Mutation { .. }
            | Payload::Delete { .. }
            | Payload::Touch { .. }
            | Payload::Step(_)
            | Payload::Inspect => Some(self.key).filter(|key| key.len() <= KEY_BYTES_MAX),
        };
        error.about(&name, key)
    }
}

impl Shared {
    /// Sends a control message over `link`, or to any node. A refusal becomes an error.
    ///
    /// A longer deadline of the profile extends only a call to any node. Callers ask single members that may be dead,
    /// and must not wait that long for each.
    pub(crate) async fn control_call(
        self: &Arc<Self>,
        message: ClientControl,
        link: Option<Arc<Connection>>,
    ) -> Result<ControlReply, Error> {
        let limit = self.profile.dial.saturating_add(self.profile.attempt_write);
        let call: Call<'_, [u8; 0], [u8; 0]> = match link {
            Some(link) => Call::to(self, link, Payload::Control(message), limit),
            None => {
                let mut call = Call::new(self, NamespaceId(0), [], Payload::Control(message));
                call.deadline = Some(Deadline::After(match self.profile.deadline {
                    Deadline::After(deadline) => limit.max(deadline),
                    Deadline::None => limit,
                }));
                call
            }
        };
        let (answer, link) = call.await?;
        match answer.body {
            Body::Control(reply) => match *reply {
                ControlReply::Refused { reason, denied } => {
                    let kind = if denied { ErrorKind::Denied } else { ErrorKind::Invalid };
                    Err(Error::new(kind, reason).at(link.address).after_attempts(1))
                }
                reply => Ok(reply),
            },
            Body::Empty | Body::Value { .. } | Body::Written { .. } | Body::Text(_) => {
                Err(Error::new(ErrorKind::Unsupported, "the node answered something else").at(link.address))
            }
        }
    }
}
