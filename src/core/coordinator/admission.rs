//! Admits or rejects a request, and chooses its path: here or at an owner, as a read or as a write.

use super::Coordinator;
use super::conditional::check_plain;
use super::edits::{Standing, without_commit};
use super::large::node_ahead;
use super::leased::reads::count_demand;
use super::local::inspect::inspect;
use super::local::scan::list;
use super::local::votes::VoteRequest;
use super::mutation::check_owner;
use super::reply::{deliver, locked_reply};
use super::request::{ConditionalOp, ConditionalWrite, QuorumSpec, Refused, RequestKey, Task, refused};
use super::transactions::steps::{answer_rules, known_step};
use super::write::{Expiry, NewWrite};
use crate::context::Context;
use crate::context::gate::{LockPassage, Passage};
use crate::context::incomplete::Loss;
use crate::context::ledger::Account;
use crate::context::routes::Route;
use crate::id::{KeyBytes, KeyHash, NamespaceId, NodeId};
use crate::intent::{Classified, Intent, Replacement};
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::owners::is_passed_over;
use crate::replica::NamespaceRules;
use crate::storage::{Full, RECORD_SHARE};
use crate::time::Mono;
use crate::transaction::step::Step;
use crate::value::mutation::{is_delta, is_for_collection};
use crate::value::{Hlc, Version};
use crate::wire::client::{Condition, Reply, ReplyBody, Request, Status, Ttl};
use crate::wire::peer::KeyRef;
use crate::wire::request_options::RequestOptions;
use crate::{limits, retry};

/// `limits::DEADLINE_MAX` in the unit of a request.
const DEADLINE_MS_MAX: u32 = 30_000;
const _: () = assert!(DEADLINE_MS_MAX as u128 == limits::DEADLINE_MAX.as_millis());

pub(super) fn check_key(key: &[u8]) -> Result<(), Refused> {
    if key.is_empty() {
        return Err(refused(Status::Invalid, "the key is empty: a key has 1 to 1024 bytes"));
    }
    if key.len() > limits::KEY_BYTES_MAX {
        let message = format!("the key has {} bytes and may have {}", key.len(), limits::KEY_BYTES_MAX);
        return Err(Refused(Status::TooLarge, message.into()));
    }
    Ok(())
}

/// The refusal of a node without a layout.
pub(super) fn no_layout() -> Refused {
    refused(Status::NotReady, "this node has no layout yet: `meshwork status` says what it waits for")
}

impl Coordinator {
    /// Starts a request from a client, or one that another node forwarded.
    #[inline]
    pub(crate) fn on_request(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        classified: &Classified<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let is_embedded = classified.request.options.embedded && matches!(origin, Origin::Caller(_));
        if is_embedded && self.start_direct_read(cx, origin, classified, out) {
            return;
        }
        if matches!(classified.intent, Intent::Replace(Replacement::Delete, Condition::COUNTED))
            && !may_count(cx, classified)
        {
            return deliver(origin, Reply::status(0, Status::Conflict), out);
        }
        let forwarded = cx.stats.forwarded;
        self.start(cx, origin, classified, out);
        match classified.intent {
            // The owner counts it, as if the client had asked there.
            _ if is_embedded && cx.stats.forwarded > forwarded => {}
            Intent::Read | Intent::Query(_) => cx.stats.gets += 1,
            Intent::Write { value: None, .. } | Intent::Replace(Replacement::Delete, _) => cx.stats.deletes += 1,
            Intent::Replace(Replacement::Touch { .. }, _) => cx.stats.touches += 1,
            _ => cx.stats.puts += u64::from(classified.intent.writes()),
        }
    }

    /// As `on_request`, also for a request that has waited at the gate, and is counted already.
    pub(crate) fn start(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        classified: &Classified<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        match (cx.pass_tier(origin, classified), &classified.intent) {
            (Passage::Passes, _) => {}
            (Passage::Waits, _) => return,
            // The client then asks a coordinator.
            (Passage::Refused, Intent::Vote { .. }) => return deliver(origin, Reply::status(0, Status::NotOwner), out),
            (Passage::Refused, _) => return refuse_not_loaded(cx, origin, &classified.key(), out),
        }
        let Classified { request, hash, .. } = *classified;
        let begun = match &classified.intent {
            Intent::Vote { .. } if stops_at_lock(cx, origin, classified, false, out) => return,
            &Intent::Vote { layout, digest } => {
                return self.vote(cx, origin, hash, request, VoteRequest { layout, digest }, out);
            }
            Intent::Inspect => inspect(cx, origin, hash, request, out),
            &Intent::List { from, most, value_bytes } => list(cx, origin, from, (most, value_bytes), request, out),
            // A late retry may still find its reply record.
            _ if request.options.id.is_none_or(|id| !id.is_retry) && reject_late(cx, origin, request.options, out) => {
                return;
            }
            Intent::Step(_, Some(Step::Peek { wants_value: false })) => answer_rules(cx, origin, request, out),
            _ => self.route(cx, origin, classified, None, out),
        };
        on_begun(cx, origin, begun, out);
    }

    /// Validates a request, then coordinates or forwards it. With `again`, the request is restarted and goes to that
    /// node if possible.
    pub(super) fn route(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        classified: &Classified<'_>,
        again: Option<NodeId>,
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        let request = classified.request;
        if cx.view.ring.is_none() {
            return Err(no_layout());
        }
        let rules = *rules_of(cx, request)?;
        if rules.has_sessions()
            && let Intent::Write { value: Some(value), ttl } = classified.intent
        {
            // The write derives from the live value, if there is one. So it needs a read, and perhaps a load.
            let intent = Intent::Replace(Replacement::Put { value, ttl }, Condition::Always);
            let save = &Classified { intent, ..*classified };
            if again.is_some() {
                return self.route(cx, origin, save, again, out);
            }
            self.start(cx, origin, save, out);
            return Ok(());
        }
        let (mut subject, read) = validate(cx, &rules, classified)?;
        subject.commits = Self::is_for_commit(cx, &rules, &subject, &classified.intent);
        let first = self.decider(cx, origin, classified, &subject, again);
        if self.waits_for_window(cx, origin, classified, (&subject, first))? {
            return Ok(());
        }
        self.admit(cx, request.key.len() as u64, request.op.payload_bytes() as u64)?;
        let route = cx.route(&rules, subject.partition).filter(|route| {
            first.is_none() && self.is_fit(cx) && (route.is_owner() || acts_as_fallback(cx, &subject, route))
        });
        let Some(route) = route else { return self.forward(cx, origin, subject, classified, first, out) };
        // An owner of only the other layout must not decide alone, while those of this one vote.
        if subject.commits && !route.owners.contains(&route.me) && route.owners.iter().any(|it| cx.reachable(*it)) {
            return Err(refused(Status::NotOwner, "the layout changed while the request ran"));
        }
        // A peer tells a restarted node the time just before it counts as up. The owners may well be voting.
        if subject.commits && !cx.has_met_member && !cx.view.time_is_guess {
            return Err(refused(Status::NotReady, "this node has just started, and has not met the others yet: retry"));
        }
        subject.commits = subject.commits && self.standing(cx, &subject) != Standing::Unable;
        if subject.options.id.is_some() && !subject.commits {
            return Err(without_commit());
        }
        if stops_at_lock(cx, origin, classified, subject.commits, out) {
            return Ok(());
        }
        let limit =
            if matches!(classified.intent, Intent::Read) { limits::READ_TIMEOUT } else { limits::WRITE_TIMEOUT };
        let task = Task { origin, deadline: subject.limit.min(cx.now.mono + limit), subject };
        self.coordinate(cx, &route, task, classified, read, out)
    }

    /// Reserves memory for a request. `key` and `value` are the bytes that it buffers.
    #[inline]
    pub(super) fn admit(&self, cx: &mut Context, key: u64, value: u64) -> Result<(), Refused> {
        if value > cx.config.memory / RECORD_SHARE {
            return Err(refused(Status::TooLarge, "the value is too large for this node's memory limit"));
        }
        let needed = self.requests.bytes_for(cx, key + value);
        let granted = needed.filter(|needed| cx.make_room_for(*needed));
        cx.ledger.post(Account::RequestReserve, granted.unwrap_or(0));
        if granted.is_some() {
            return Ok(());
        }
        if value > 0 && needed.is_some() {
            return Err(refused(Status::OutOfMemory, Full::Memory.message()));
        }
        Err(refused(Status::Overloaded { retry_after_ms: 20 }, "too many requests are in flight here"))
    }

    /// The other member that must run a request, if there is one.
    #[inline]
    fn decider(
        &self,
        cx: &Context,
        origin: Origin,
        classified: &Classified<'_>,
        subject: &RequestKey,
        again: Option<NodeId>,
    ) -> Option<u16> {
        if let Some(decider) = again {
            return cx.member_of(decider).filter(|_| origin.may_be_forwarded());
        }
        if !classified.intent.is_conditional() {
            return None;
        }
        let is_fit = self.is_fit(cx);
        node_ahead(cx, subject, origin).or_else(|| {
            if let Some(proposer) = subject.commits.then(|| self.proposer(cx, origin, subject)).flatten() {
                return Some(proposer).filter(|proposer| Some(*proposer) != cx.routes.me());
            }
            // A forwarding node considers this one the first live owner. Forwarding again could cause a loop.
            let (owners, me) = (cx.view.owners(subject.partition, subject.copies).0, cx.routes.me());
            let may_forward = !is_fit
                || !matches!(origin, Origin::Peer { hops: 1.., .. })
                || me.is_some_and(|me| is_passed_over(&cx.view, me));
            may_forward.then(|| self.first_live(cx, owners, me, is_fit)).flatten().filter(|first| Some(*first) != me)
        })
    }

    /// Runs a request at this node. `read` is R.
    #[inline(always)] // A call would copy the task.
    fn coordinate(
        &mut self,
        cx: &mut Context,
        route: &Route,
        task: Task,
        classified: &Classified<'_>,
        read: u8,
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        let (rules, quorum) = (&route.rules, (read, classified.request.vote));
        let conditional = match classified.intent {
            Intent::Read => {
                count_demand(cx, rules, classified);
                return self.start_read(cx, route, task, (read, None), None, out);
            }
            Intent::Write { value, ttl } => {
                let new = NewWrite::plain(value, expiry_of_plain(cx, rules, value, ttl)?);
                return self.start_write(cx, route, task, new, out);
            }
            Intent::Replace(replacement, condition) => {
                ConditionalWrite::new(admit_replacement(cx, rules, replacement)?, condition)
            }
            Intent::Mutate { mutation, new_ttl } => self.admit_mutation(cx, route, mutation, new_ttl)?,
            Intent::Query(query) => self.admit_mutation(cx, route, query, Ttl::Default)?,
            Intent::Step(bytes, step) => {
                return self.start_step(cx, route, task, (bytes, known_step(cx, step)?), quorum, out);
            }
            Intent::Inspect | Intent::List { .. } | Intent::Vote { .. } => {
                unreachable!("it is answered before anything is coordinated")
            }
        };
        if task.subject.commits {
            let is_leased = self.is_confirmed(cx, classified);
            return self.join_turn(cx, task, (conditional, is_leased), out);
        }
        if rules.has_leased_reads {
            return self.start_leased(cx, route, task, (classified, read), conditional, out);
        }
        self.start_read(cx, route, task, quorum, Some(conditional), out)
    }

    /// Checks that a mutation or query may run, and returns the write that follows its quorum read.
    fn admit_mutation(
        &self,
        cx: &Context,
        route: &Route,
        mutation: &[u8],
        new_ttl: Ttl,
    ) -> Result<ConditionalWrite, Refused> {
        if new_ttl != Ttl::Keep {
            expiry_under(cx, &route.rules, new_ttl)?;
        }
        if is_delta(mutation) {
            return Err(refused(Status::Invalid, "only a transaction may send a delta"));
        }
        check_owner(cx, route)?;
        Ok(ConditionalWrite::new(ConditionalOp::Mutate { mutation: mutation.into(), new_ttl }, Condition::Always))
    }
}

/// Whether the namespace of a counted delete allows an exact count. An invalid request goes on to its error.
fn may_count(cx: &Context, classified: &Classified<'_>) -> bool {
    let Ok(rules) = rules_of(cx, classified.request) else { return true };
    let is_exact = |subject: &RequestKey| {
        subject.copies == 1 || Coordinator::is_for_commit(cx, rules, subject, &classified.intent)
    };
    cx.view.ring.is_none() || validate(cx, rules, classified).ok().is_none_or(|(subject, _)| is_exact(&subject))
}

/// Checks the expiry of a replacement, and returns the write that follows its quorum read.
fn admit_replacement(
    cx: &Context,
    rules: &NamespaceRules,
    replacement: Replacement<'_>,
) -> Result<ConditionalOp, Refused> {
    match replacement {
        Replacement::Put { value, ttl } => {
            if ttl != Ttl::Keep {
                expiry_under(cx, rules, ttl)?;
            }
            Ok(ConditionalOp::Put { value: value.into(), ttl })
        }
        Replacement::Delete => Ok(ConditionalOp::Delete),
        Replacement::Touch { ttl: Ttl::Keep } => {
            Err(refused(Status::Invalid, "a touch without a new expiry changes nothing: give one"))
        }
        Replacement::Touch { ttl } => expiry_under(cx, rules, ttl).map(|_| ConditionalOp::Touch { ttl }),
    }
}

/// Queues or refuses a request, if its key has a lock or an intent. Returns whether it did. A request that `commits`
/// waits for an intent in its turn.
#[inline]
fn stops_at_lock(
    cx: &mut Context,
    origin: Origin,
    classified: &Classified<'_>,
    commits: bool,
    out: &mut dyn ShardOutbox,
) -> bool {
    let passage = match cx.pass_lock(origin, classified) {
        LockPassage::Passes if !commits => cx.pass_intent(origin, classified),
        passage => passage,
    };
    if let LockPassage::Refused { is_lock } = passage {
        deliver(origin, locked_reply(is_lock), out);
    }
    passage != LockPassage::Passes
}

/// Rejects a write after its deadline, and returns `true` then. The reply carries this node's time, because the
/// sender's estimate may be behind.
#[inline]
pub(super) fn reject_late(
    cx: &mut Context,
    origin: Origin,
    options: RequestOptions,
    out: &mut dyn ShardOutbox,
) -> bool {
    // A fenced node may have the wrong time, and it assigns no versions.
    if cx.view.fence.is_some()
        || !retry::is_late(options.deadline, cx.wall())
        || !retry::is_late(cx.extensions.deadline_of(origin, options.deadline), cx.wall())
    {
        return false;
    }
    cx.stats.errors += 1;
    let body = ReplyBody::Written { version: Version { hlc: Hlc::at(cx.wall()), ..Version::ZERO } };
    deliver(origin, Reply { body, ..Reply::status(0, Status::Timeout) }, out);
    true
}

/// Finishes admission: releases the unused memory reservation, and replies if the request was rejected.
#[inline]
pub(super) fn on_begun(cx: &mut Context, origin: Origin, begun: Result<(), Refused>, out: &mut dyn ShardOutbox) {
    cx.ledger.post(Account::RequestReserve, 0);
    if let Err(Refused(status, message)) = begun {
        cx.stats.errors += 1;
        cx.stats.overloaded += u64::from(matches!(status, Status::Overloaded { .. }));
        deliver(origin, Reply::text(0, status, &message), out);
    }
}

/// The refusal of a request whose cold value is damaged, or was not loaded in time.
pub(super) fn not_loaded(cx: &Context, namespace: NamespaceId, hash: KeyHash) -> Refused {
    if cx.readiness.incomplete().is_damaged(namespace, hash) {
        return refused(Status::Unavailable { need: 0, have: 0 }, Loss::Damage.message());
    }
    let message = "the value is on a disk that did not answer in time: retry, and run `meshwork check`";
    refused(Status::Overloaded { retry_after_ms: 20 }, message)
}

/// Answers a request with `not_loaded`.
pub(super) fn refuse_not_loaded(cx: &mut Context, origin: Origin, key: &KeyRef<'_>, out: &mut dyn ShardOutbox) {
    on_begun(cx, origin, Err(not_loaded(cx, key.namespace, key.hash)), out);
}

/// The rules of an existing namespace.
#[inline]
pub(super) fn rules_in(cx: &Context, namespace: NamespaceId) -> Result<&NamespaceRules, Refused> {
    let message = "there is no such namespace: create it with `meshwork namespace create`";
    cx.replica.live_rules(namespace).ok_or_else(|| refused(Status::NoSuchNamespace, message))
}

/// The rules of the request's namespace. Also validates the key.
#[inline]
pub(super) fn rules_of<'a>(cx: &'a Context, request: &Request<'_>) -> Result<&'a NamespaceRules, Refused> {
    let rules = rules_in(cx, request.namespace)?;
    check_key(request.key)?;
    Ok(rules)
}

/// Checks the size, the quorums and the deadline of a request. Returns its key with the quorum settings, and R.
#[inline(always)] // The key is large: it is built where it is used.
pub(super) fn validate(
    cx: &Context,
    rules: &NamespaceRules,
    classified: &Classified<'_>,
) -> Result<(RequestKey, u8), Refused> {
    let Classified { request, hash, .. } = *classified;
    let bytes = request.op.payload_bytes();
    let is_checked_later = || match classified.intent {
        // A large collection limits each element instead.
        Intent::Mutate { mutation, .. } => is_for_collection(mutation) && bytes <= limits::VALUE_BYTES_MAX as usize,
        // A draft has checked the size of its value.
        intent => matches!(intent, Intent::Step(..)),
    };
    if bytes > rules.value_max as usize && !is_checked_later() {
        return Err(Refused(
            Status::TooLarge,
            format!("the value has {bytes} bytes and may have {} (value_max)", rules.value_max).into(),
        ));
    }
    let ring = cx.view.ring.as_deref().ok_or_else(no_layout)?;
    let QuorumSpec { read, read_asked, write, copies, strict, degraded } =
        QuorumSpec::new(rules, request.consistency, ring.width())?;
    if strict && !cx.view.agreed {
        return Err(refused(
            Status::NotReady,
            "not all members have acknowledged the layout yet: strict requests wait for it, sloppy ones are served",
        ));
    }
    if request.deadline_ms == 0 {
        return Err(refused(Status::Timeout, "the deadline had passed when the request arrived"));
    }
    let mut subject = RequestKey {
        namespace: request.namespace,
        slot: rules.slot,
        hash,
        partition: hash.partition(ring.partitions()),
        key: KeyBytes::from(request.key),
        copies,
        read_asked,
        write: 0,
        write_asked: write,
        write_least: if strict { rules.w } else { 0 },
        conditional: false,
        commits: false,
        condition_read_ms: None,
        options: request.options,
        limit: Mono(cx.now.mono.0 + u64::from(request.deadline_ms.min(DEADLINE_MS_MAX)) * 1_000_000),
        strict,
        degraded,
    };
    subject.write = subject.votes_among(copies);
    Ok((subject, read))
}

/// Checks the value and the `ttl` of a plain write, and returns its expiry.
#[inline]
pub(super) fn expiry_of_plain(
    cx: &Context,
    rules: &NamespaceRules,
    value: Option<&[u8]>,
    ttl: Ttl,
) -> Result<Expiry, Refused> {
    let Some(value) = value else { return Ok(Expiry::Never) };
    check_plain(value)?;
    expiry_under(cx, rules, ttl)
}

/// As `expiry_under`, in a known namespace.
pub(super) fn expiry_in(cx: &Context, namespace: NamespaceId, ttl: Ttl) -> Result<Expiry, Refused> {
    expiry_under(cx, cx.replica.rules(namespace).expect("a request has a known namespace"), ttl)
}

/// The expiry of a write with this `ttl`.
fn expiry_under(cx: &Context, rules: &NamespaceRules, ttl: Ttl) -> Result<Expiry, Refused> {
    let millis = match ttl {
        Ttl::Default => rules.ttl_default,
        Ttl::Never => None,
        Ttl::Millis(millis) => Some(millis),
        // A time that has passed on the way here expires at once.
        Ttl::At(at) => return Ok(expiry_under(cx, rules, Ttl::At(at).relative_to(cx.wall()))?.from(cx.wall())),
        Ttl::Keep => unreachable!("a kept expiry is known only after the read"),
    };
    let Some(millis) = millis else { return Ok(rules.ttl_max.map_or(Expiry::Never, Expiry::After)) };
    if millis == 0 {
        return Err(refused(Status::Invalid, "a ttl of zero: give at least 1 ms, or delete the key"));
    }
    if rules.ttl_max.is_some_and(|max| millis > max) {
        return Err(refused(Status::Invalid, "the ttl is above the namespace's ttl_max"));
    }
    if cx.wall().0.saturating_add(millis) > limits::EXPIRES_MS_MAX {
        return Err(refused(Status::Invalid, "the ttl ends after the year 2500: is it in the right unit?"));
    }
    Ok(Expiry::After(millis))
}

/// Whether this node coordinates as a fallback: no owner and no earlier fallback is reachable.
fn acts_as_fallback(cx: &Context, subject: &RequestKey, Route { owners, me, .. }: &Route) -> bool {
    let first_live = || cx.view.fallbacks(subject.partition, owners.len()).find(|it| it == me || cx.reachable(*it));
    !subject.strict && !owners.iter().any(|owner| cx.reachable(*owner)) && first_live() == Some(*me)
}
