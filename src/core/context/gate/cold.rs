//! Makes requests wait for cold values (tier/README.md).
//!
//! Later requests of clients for a key wait behind the first one.
//!
//! | request for a cold value | waits | and then |
//! |---|---|---|
//! | plain write of a string, delete, read of a version | no | |
//! | cache read, direct read, plain read of another coordinator | 40 ms | goes on, and finds the copy `Cold` |
//! | any other get; read or lock for another coordinator's write | 200 ms | the same |
//! | any other | 200 ms | is refused as `Overloaded` |
//!
//! A request also waits while too many loads are under way to start its own.

use super::queue::{Reason, Waiter};
use super::{Passage, waiting};
use crate::context::Context;
use crate::id::KeyHash;
use crate::intent::{Classified, Intent};
use crate::origin::{Origin, PeerShard, Sender};
use crate::outbox::ShardOutbox;
use crate::storage::NamespaceSlot;
use crate::tier::in_use::InUse;
use crate::tier::loads::Load;
use crate::tier::{Stub, TierConfig};
use crate::time::Mono;
use crate::transaction::step::Step;
use crate::wire::peer::{KeyRef, PeerMessage};
use bytes::BytesMut;
use std::time::Duration;

/// How long a load may take before a cache read goes on without it.
pub(crate) const READ_WAIT: Duration = Duration::from_millis(40);
/// How long other requests wait for a load.
pub(crate) const EDIT_WAIT: Duration = Duration::from_millis(200);

/// What a request needs of the value of its key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    Nothing,
    /// Another owner can send it instead. The request waits this long.
    Read(Duration),
    Value,
}

/// `None`: the request touches no entry.
fn need_of(intent: &Intent<'_>) -> Option<Need> {
    Some(match intent {
        Intent::Inspect | Intent::List { .. } => return None,
        Intent::Vote { digest: true, .. } | Intent::Write { .. } => Need::Nothing,
        Intent::Read => Need::Read(EDIT_WAIT),
        Intent::Vote { .. } => Need::Read(READ_WAIT),
        Intent::Query(_) | Intent::Replace(..) | Intent::Mutate { .. } => Need::Value,
        Intent::Step(_, step) => match step.as_ref()? {
            Step::Peek { wants_value: false } | Step::Part(_) => return None,
            Step::Unlock(_) => Need::Nothing,
            _ => Need::Value,
        },
    })
}

impl Context {
    /// Turns the tier on. The values of locked keys and of the keys in `in_use` stay in memory.
    pub(crate) fn open_tier(&mut self, config: TierConfig) {
        self.in_use = InUse::new();
        self.locks.set_in_use(self.in_use.clone());
        self.replica.open_tier(config, self.in_use.clone());
    }

    /// The keys of running requests.
    #[inline]
    pub(crate) fn in_use(&self) -> &InUse {
        &self.in_use
    }

    /// Whether requests wait at this key. A shortcut must not overtake them.
    #[inline]
    pub(crate) fn waits_for_load(&self, hash: KeyHash) -> bool {
        self.waiters.has_waiters((hash, Reason::Load))
    }

    /// Whether a request can run without waiting for the tier. Its key then stays in memory during this input.
    #[inline]
    pub(crate) fn runs_without_load(&self, classified: &Classified<'_>) -> bool {
        if self.replica.loads().is_none() {
            return true;
        }
        let Some(need) = need_of(&classified.intent) else { return true };
        self.in_use.set_current(classified.hash);
        !self.waits_for_load(classified.hash) && (need == Need::Nothing || self.stub_of(&classified.key()).is_none())
    }

    /// The stub of a key whose value is cold.
    pub(crate) fn stub_of(&self, key: &KeyRef<'_>) -> Option<(NamespaceSlot, Stub)> {
        let slot = self.replica.live_rules(key.namespace)?.slot;
        Some((slot, self.replica.stub(slot, key)?.1))
    }

    /// Decides on a client's request, if it cannot run without the tier.
    #[inline]
    pub(crate) fn pass_tier(&mut self, origin: Origin, classified: &Classified<'_>) -> Passage {
        let (request, key) = (classified.request, classified.key());
        if self.runs_without_load(classified) || request.deadline_ms == 0 {
            return Passage::Passes;
        }
        let need = match &classified.intent {
            Intent::Read if self.replica.may_miss_cold(key.namespace, request.options.purpose) => Need::Read(READ_WAIT),
            intent => need_of(intent).unwrap_or(Need::Nothing),
        };
        let (sender, encode) = waiting(self.now.mono, origin, request);
        self.pass_or_wait(&key, need, sender, encode)
    }

    /// Decides on the message of another coordinator, which has this need.
    pub(crate) fn pass_tier_as_peer(
        &mut self,
        from: PeerShard,
        key: &KeyRef<'_>,
        need: Need,
        message: &PeerMessage<'_>,
    ) -> Passage {
        self.in_use.set_current(key.hash);
        if need == Need::Nothing || self.stub_of(key).is_none() {
            return Passage::Passes;
        }
        self.pass_or_wait(key, need, Sender::Peer(from), |frame| message.encode(frame))
    }

    /// Starts the load that a request needs, and queues the request if it can wait.
    #[cold]
    fn pass_or_wait(
        &mut self,
        key: &KeyRef<'_>,
        need: Need,
        sender: Sender,
        encode: impl FnOnce(&mut BytesMut),
    ) -> Passage {
        let (now, timeout) = (self.now.mono, if let Need::Read(timeout) = need { timeout } else { EDIT_WAIT });
        let place = (key.hash, Reason::Load);
        let mut until = self.waiters.kept_limit(place).unwrap_or(now + timeout);
        if let Sender::Client(_, deadline) = sender {
            until = until.min(deadline);
        }
        let is_behind_others = matches!(sender, Sender::Client(..)) && self.waits_for_load(key.hash);
        let stub = self.stub_of(key).filter(|_| need != Need::Nothing);
        let mut is_deferred = false;
        match stub.filter(|(slot, stub)| !self.drop_overwritten(*slot, key, stub)) {
            // A load that is overdue already makes no further request wait.
            Some((_, stub)) if until > now => match self.load(key, stub) {
                Some(began) => until = until.min(began + timeout),
                None => is_deferred = true,
            },
            None if !is_behind_others => return Passage::Passes,
            Some(_) | None => {}
        }
        if (until > now || is_behind_others) && self.wait(place, Waiter::new(sender, Some(until), encode)) {
            self.replica.loads_mut().filter(|_| is_deferred).into_iter().for_each(|loads| loads.defer(key.hash));
            return Passage::Waits;
        }
        self.replica.loads_mut().into_iter().for_each(|loads| loads.stats.load_timeouts += 1);
        if matches!(need, Need::Read(_)) && !is_behind_others { Passage::Passes } else { Passage::Refused }
    }

    /// Takes the requests that wait for the value of a key, in their order.
    pub(crate) fn take_cold_waiters(&mut self, hash: KeyHash) -> Vec<Waiter> {
        self.replica.loads_mut().into_iter().for_each(|loads| loads.end_turn(hash));
        self.waiters.take_all((hash, Reason::Load))
    }

    /// Drops a stub whose value the ring file has overwritten. Returns whether it did.
    fn drop_overwritten(&mut self, slot: NamespaceSlot, key: &KeyRef<'_>, stub: &Stub) -> bool {
        let is_dropped = self.replica.is_overwritten(stub) && self.replica.lose_stub(slot, key, stub);
        // A namespace without eviction has no ghosts. So a copy that has lost a value must resync before it votes
        // again.
        if let Some(rules) = self.replica.rules(key.namespace).filter(|rules| is_dropped && !rules.may_lose_cold()) {
            self.readiness.distrust((rules.n, key.hash.partition(self.config.partitions)));
        }
        is_dropped
    }

    /// See `Replica::load`.
    fn load(&mut self, key: &KeyRef<'_>, stub: Stub) -> Option<Mono> {
        let is_running = self.replica.loads_mut()?.running(&stub).is_some();
        (is_running || self.make_room_for(Load::bytes_for(key.key, &stub))).then_some(())?;
        self.replica.load(self.now.mono, key, stub)
    }

    /// Starts the loads that no request waits for, and gives the driver the tier's commands.
    #[cold]
    pub(crate) fn settle_tier(&mut self, out: &mut dyn ShardOutbox) {
        for (slot, hash) in self.replica.take_wanted() {
            let Some((key, _, stub)) = self.replica.stub_by_hash(slot, hash) else { continue };
            let (namespace, name) = (key.namespace, key.key.to_vec());
            let key = KeyRef { namespace, hash, key: &name };
            if !self.drop_overwritten(slot, &key, &stub) {
                self.load(&key, stub);
            }
        }
        self.replica.flush_tier(out);
    }
}
