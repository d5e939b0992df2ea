//! Finds out which nodes answer: SWIM with suspicion, as foca implements it (membership/README.md; Das, Gupta,
//! Motivala, DSN 2002). No other file knows foca.
//!
//! Packets, announcements and due timers go in. Packets and changes come out, through `Effects`. Timers wait in a queue
//! of (deadline, sequence), so that equal deadlines keep their order. Invariants:
//! - A member is up until it is *down*: suspicion alone changes no routing.
//! - Liveness never changes a role or a layout.
//! - An unreadable packet changes nothing and is counted.
//! - A packet that names a newer process of this node changes nothing but `superseded`.

mod codec;
mod identity;
mod random;

pub use identity::Identity;

use crate::{id::NodeId, limits::GOSSIP_BYTES_MAX, rng::Rng, time::Mono};
use codec::Codec;
use foca::{Config, Foca, NoCustomBroadcast, Notification, PeriodicParams, Runtime, State, Timer, TimerToken};
use std::{
    collections::{BTreeMap, BTreeSet},
    num::{NonZeroU8, NonZeroUsize},
    time::Duration,
};

/// The suspicion timeout in a cluster of up to ten nodes.
const SUSPICION: Duration = Duration::from_secs(2);
/// How long a down member is remembered. A long time is safe, because it returns with a new identity.
const DOWN_REMEMBERED: Duration = Duration::from_secs(24 * 3600);

/// A member's health, as this node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// It answers.
    Alive,
    /// It is suspected, and still gets requests until it is declared down.
    Suspect,
    /// It does not answer.
    Down,
}

/// A change of a member's health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A member is there for the first time, or again.
    Up(Identity),
    /// A member is down.
    Down(Identity),
    /// A member announced that it stops: it is down, without suspicion.
    Stopped(Identity),
    /// A newer process replaced this member's process before that was found down.
    Renewed(Identity),
}

/// The effects of a call, in order; the caller drains them.
#[derive(Debug, Default)]
pub struct Effects {
    /// Packets with their targets.
    pub packets: Vec<(Identity, Vec<u8>)>,
    /// Members that came up or went down.
    pub changes: Vec<Change>,
    /// Members that this process began to suspect. Suspicions from gossip are not listed. Neither changes routing.
    pub suspected: Vec<NodeId>,
    timers: Vec<(Timer<Identity>, Duration)>,
    /// The number of foca's notifications. With each a member may have come up, gone down or restarted.
    notifications: usize,
    /// The token that valid timers carry now.
    token: Option<TimerToken>,
}

impl Runtime<Identity> for Effects {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        self.notifications += 1;
        match notification {
            Notification::MemberUp(identity) => self.changes.push(Change::Up(*identity)),
            Notification::MemberDown(identity) => self.changes.push(Change::Down(*identity)),
            // A renewal is the same process after it was falsely declared down. Only a new incarnation is a change.
            Notification::Rename(before, after) if before.incarnation != after.incarnation => {
                self.changes.push(Change::Renewed(*after));
            }
            Notification::Rename(..)
            | Notification::Active
            | Notification::Idle
            | Notification::Defunct
            | Notification::Rejoin(_) => {}
        }
    }

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        self.packets.push((to, data.to_vec()));
    }

    fn submit_after(&mut self, event: Timer<Identity>, after: Duration) {
        match &event {
            Timer::ProbeRandomMember(token) => self.token = Some(*token),
            Timer::ChangeSuspectToDown { member_id, .. } => self.suspected.push(member_id.node),
            Timer::SendIndirectProbe { .. }
            | Timer::PeriodicAnnounce(_)
            | Timer::PeriodicAnnounceDown(_)
            | Timer::PeriodicGossip(_)
            | Timer::RemoveDown(_) => {}
        }
        self.timers.push((event, after));
    }
}

/// One process's view of the membership.
pub struct Membership {
    foca: Foca<Identity, Codec, Rng, NoCustomBroadcast>,
    timers: BTreeMap<(Mono, u64), Timer<Identity>>,
    timers_made: u64,
    token: TimerToken,
    /// All members that are up, without this node. It is cached, because every input needs it.
    up: BTreeMap<NodeId, Identity>,
    /// The suspected members and the down members. Both are cached like `up`.
    suspects: BTreeSet<NodeId>,
    down: BTreeMap<NodeId, Identity>,
    /// See `version`.
    changes: u64,
    /// The member count for which SWIM was last configured.
    scaled_to: usize,
    refused: u64,
    superseded: bool,
    /// This node has announced its stop. It sends nothing more, because any answer would mark it alive again.
    stopped: bool,
}

impl Membership {
    /// Knows only this node.
    pub fn new(me: Identity, rng: Rng) -> Self {
        Self {
            foca: Foca::new(me, config(1), rng, Codec::new(&me)),
            timers: BTreeMap::new(),
            timers_made: 0,
            token: TimerToken::default(),
            up: BTreeMap::new(),
            suspects: BTreeSet::new(),
            down: BTreeMap::new(),
            changes: 0,
            scaled_to: 1,
            refused: 0,
            superseded: false,
            stopped: false,
        }
    }

    /// Announces this node to `peer`; the answer names all members that it knows.
    pub fn announce(&mut self, peer: Identity, now: Mono) -> Effects {
        self.drive(now, |foca, effects| foca.announce(peer, effects))
    }

    /// Marks `members` as alive without any gossip, for simulations that begin with a complete mesh. O(members²).
    pub fn restore(&mut self, members: impl Iterator<Item = Identity>, now: Mono) -> Effects {
        self.drive(now, |foca, effects| foca.apply_many(members.map(foca::Member::alive), false, effects))
    }

    /// Tells an older process that its node has a newer one, if that is so. The packet names the newer process as its
    /// target, which the older one's codec detects.
    pub fn notify_superseded(&mut self, older: Identity, now: Mono) -> Effects {
        match self.identity(older.node).copied().filter(|newest| newest.incarnation > older.incarnation) {
            Some(newest) => {
                let mut effects = self.drive(now, |foca, effects| foca.announce(newest, effects));
                effects.packets.iter_mut().for_each(|(to, _)| *to = older);
                effects
            }
            None => Effects::default(),
        }
    }

    /// Suspects `node` as after a failed probe, because it did not answer another message. It is declared down unless
    /// it refutes that in time. Probes reach one member a second, so this finds a dead member sooner.
    pub fn suspect(&mut self, node: NodeId, now: Mono) -> Effects {
        let Some(member) = self.find(node).filter(|member| member.state() == State::Alive) else {
            return Effects::default();
        };
        let (member_id, incarnation, token) = (*member.id(), member.incarnation(), self.token);
        let after = suspicion(self.scaled_to);
        self.drive(now, |foca, effects| {
            let suspected = foca::Member::new(member_id, incarnation, State::Suspect);
            foca.apply_many(std::iter::once(suspected), true, &mut *effects)?;
            effects.submit_after(Timer::ChangeSuspectToDown { member_id, incarnation, token }, after);
            Ok(())
        })
    }

    /// Announces that this process stops. Peers mark it down at once, without a suspicion.
    pub fn stop(&mut self, now: Mono) -> Effects {
        let effects = self.drive(now, |foca, effects| foca.leave_cluster(effects));
        self.stopped = true;
        effects
    }

    /// A packet came in. An unusable one changes nothing and is counted.
    pub fn handle_packet(&mut self, packet: &[u8], now: Mono) -> Effects {
        self.drive(now, |foca, effects| foca.handle_data(packet, effects))
    }

    /// Runs all due timers.
    pub fn handle_timeout(&mut self, now: Mono) -> Effects {
        let mut all = Effects::default();
        while let Some(entry) = self.timers.first_entry().filter(|entry| entry.key().0 <= now) {
            let timer = entry.remove();
            if self.is_refuted(&timer) {
                continue;
            }
            let effects = self.drive(now, |foca, effects| foca.handle_timer(timer, effects));
            all.packets.extend(effects.packets);
            all.changes.extend(effects.changes);
            all.suspected.extend(effects.suspected);
        }
        all
    }

    /// Whether this timer ends a suspicion that its member has refuted. foca 2.0 would still tell the member that it is
    /// down. The member would then take a new identity, miss packets to the old one, and be suspected again.
    fn is_refuted(&self, timer: &Timer<Identity>) -> bool {
        match timer {
            Timer::ChangeSuspectToDown { member_id, incarnation, .. } => {
                self.find(member_id.node).is_some_and(|member| {
                    let same = member.id() == member_id && member.incarnation() == *incarnation;
                    !same || member.state() == State::Alive
                })
            }
            Timer::ProbeRandomMember(_)
            | Timer::SendIndirectProbe { .. }
            | Timer::PeriodicAnnounce(_)
            | Timer::PeriodicAnnounceDown(_)
            | Timer::PeriodicGossip(_)
            | Timer::RemoveDown(_) => false,
        }
    }

    /// When `handle_timeout` has something to do.
    pub fn poll_timeout(&self) -> Option<Mono> {
        self.timers.first_key_value().map(|((at, _), _)| *at)
    }

    fn drive(
        &mut self,
        now: Mono,
        call: impl FnOnce(&mut Foca<Identity, Codec, Rng, NoCustomBroadcast>, &mut Effects) -> Result<(), foca::Error>,
    ) -> Effects {
        let mut effects = Effects::default();
        if self.stopped {
            return effects;
        }
        let renewal = self.foca.identity().renewal;
        let outcome = call(&mut self.foca, &mut effects);
        for change in &mut effects.changes {
            if let Change::Down(member) = *change
                && !self.suspects.contains(&member.node)
            {
                *change = Change::Stopped(member);
            }
        }
        if self.foca.identity().renewal != renewal {
            // foca drops its timers with the old identity, and starts them again with the next packet. If all nodes
            // renew at once and the packets are lost, no packet comes, and no node would probe another one.
            self.refused += u64::from(self.foca.apply_many(std::iter::empty(), false, &mut effects).is_err());
        }
        self.token = effects.token.unwrap_or(self.token);
        self.update_tables(&effects);
        // SWIM only tells a superseded process that it is down. That process would renew its identity without end.
        for at in 0..effects.packets.len() {
            let to = effects.packets[at].0;
            if let Some(newest) = self.identity(to.node).copied().filter(|it| it.incarnation > to.incarnation) {
                let mut named = Effects::default();
                if self.foca.announce(newest, &mut named).is_ok() {
                    effects.packets[at].1 = named.packets.swap_remove(0).1;
                }
            }
        }
        if let Err(error) = outcome {
            self.refused += 1;
            self.superseded |= is_superseded(&error);
        }
        for (timer, after) in effects.timers.drain(..) {
            self.timers_made += 1;
            self.timers.insert((now + after, self.timers_made), timer);
        }
        let members = self.foca.num_members() + 1;
        if members != self.scaled_to {
            self.scaled_to = members;
            self.foca.set_config(config(members)).expect("neither periods nor round trip change with the size");
        }
        effects
    }

    /// Copies foca's table after a call, because its lookups pass over all members.
    fn update_tables(&mut self, effects: &Effects) {
        let (mut down, mut suspects) = (BTreeMap::new(), BTreeSet::new());
        for member in self.foca.iter_membership_state() {
            match member.state() {
                State::Alive => {}
                State::Suspect => drop(suspects.insert(member.id().node)),
                State::Down => drop(down.insert(member.id().node, *member.id())),
            }
        }
        self.changes += u64::from(effects.notifications > 0 || down != self.down);
        (self.down, self.suspects) = (down, suspects);
        let came_up = effects.changes.iter().filter_map(|change| match change {
            Change::Up(member) => Some((member.node, *member)),
            Change::Down(_) | Change::Stopped(_) | Change::Renewed(_) => None,
        });
        if came_up.clone().count() == effects.notifications {
            self.up.extend(came_up);
        } else {
            self.up = self.foca.iter_members().map(|member| (member.id().node, *member.id())).collect();
        }
    }

    /// Increases when `up` or an identity changes.
    pub fn version(&self) -> u64 {
        self.changes
    }

    /// This process; its renewal rises when it was falsely declared down.
    pub fn me(&self) -> &Identity {
        self.foca.identity()
    }

    /// The believed health of `node`; `None`: never heard of, or forgotten.
    pub fn health(&self, node: NodeId) -> Option<Health> {
        if self.suspects.contains(&node) {
            Some(Health::Suspect)
        } else if self.is_up(node) {
            Some(Health::Alive)
        } else {
            self.down.contains_key(&node).then_some(Health::Down)
        }
    }

    /// The members that are suspected.
    pub fn suspects(&self) -> impl Iterator<Item = NodeId> {
        self.suspects.iter().copied()
    }

    /// The members that are down, in `NodeId` order.
    pub fn down(&self) -> impl Iterator<Item = NodeId> {
        self.down.keys().copied()
    }

    /// The process of `node` that is known here.
    pub fn identity(&self, node: NodeId) -> Option<&Identity> {
        self.up.get(&node).or_else(|| self.down.get(&node))
    }

    fn find(&self, node: NodeId) -> Option<&foca::Member<Identity>> {
        self.foca.iter_membership_state().find(|member| member.id().node == node)
    }

    /// Whether the peer `node` is up. O(log members).
    pub fn is_up(&self, node: NodeId) -> bool {
        self.up.contains_key(&node)
    }

    /// All members that are up, without this node, in `NodeId` order.
    pub fn up(&self) -> &BTreeMap<NodeId, Identity> {
        &self.up
    }

    /// All known members, down ones included, without this node, in `NodeId` order.
    pub fn known(&self) -> Vec<NodeId> {
        let mut known: Vec<NodeId> = self.foca.iter_membership_state().map(|member| member.id().node).collect();
        known.sort_unstable();
        known
    }

    /// Packets and timers that could not be used.
    pub fn refused(&self) -> u64 {
        self.refused
    }

    /// Whether a packet named a newer process of this node.
    pub fn is_superseded(&self) -> bool {
        self.superseded
    }
}

fn is_superseded(error: &foca::Error) -> bool {
    match error {
        foca::Error::Decode(cause) => {
            matches!(cause.downcast_ref::<codec::CodecError>(), Some(codec::CodecError::Superseded))
        }
        _ => false,
    }
}

/// SWIM's settings for this many members.
fn config(members: usize) -> Config {
    const fn count(of: usize) -> NonZeroUsize {
        NonZeroUsize::new(of).expect("the settings below are not zero")
    }
    let periodic = |frequency, num_members| Some(PeriodicParams { frequency, num_members: count(num_members) });
    // An update reaches all members with high probability after O(log n) transmissions.
    let transmissions = u8::try_from(4 + 4 * members.max(1).ilog10()).expect("a usize has at most 20 digits");
    Config {
        probe_period: Duration::from_secs(1),
        probe_rtt: Duration::from_millis(200),
        num_indirect_probes: count(3),
        max_transmissions: NonZeroU8::new(transmissions).expect("at least 4"),
        suspect_to_down_after: suspicion(members),
        remove_down_after: Some(DOWN_REMEMBERED),
        max_packet_size: count(GOSSIP_BYTES_MAX),
        notify_down_members: true,
        periodic_announce: periodic(Duration::from_secs(30), 1),
        periodic_announce_to_down_members: periodic(Duration::from_secs(20), 1),
        periodic_gossip: periodic(Duration::from_millis(200), 3),
    }
}

/// 2 s × max(1, log10 members), the logarithm linear between powers of ten: no floats, so that replays agree.
fn suspicion(members: usize) -> Duration {
    let members = u32::try_from(members).unwrap_or(u32::MAX).max(10);
    let digits = members.ilog10();
    let power = 10u32.pow(digits);
    SUSPICION * digits + SUSPICION * ((members - power) / (power / 10)) / 90
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::Hlc;
    use std::net::SocketAddr;

    fn identity(node: u128) -> Identity {
        let address = SocketAddr::from(([127, 0, 0, 1], 7000));
        Identity { node: NodeId(node), incarnation: Hlc(5), renewal: 0, address, shards: 1 }
    }

    #[test]
    fn suspicion_is_two_seconds_up_to_ten_members_and_grows_with_their_logarithm() {
        for (members, millis) in [(1, 2000), (10, 2000), (100, 4000), (1000, 6000), (4096, 6000 + 682)] {
            let got = suspicion(members).as_millis();
            assert!(got.abs_diff(millis) <= 23, "{members}: {got}");
        }
    }

    /// Otherwise all nodes renew after 15 s of heavy loss, and then all are silent.
    #[test]
    fn a_process_that_renewed_goes_on_probing_though_its_packets_are_lost() {
        let mut a = Membership::new(identity(1), Rng::new(1));
        let mut b = Membership::new(identity(2), Rng::new(2));
        let mut to_b: Vec<Vec<u8>> = packets(a.announce(identity(2), Mono(0)));
        while let Some(packet) = to_b.pop() {
            for answer in packets(b.handle_packet(&packet, Mono(0))) {
                to_b.extend(packets(a.handle_packet(&answer, Mono(0))));
            }
        }
        assert!(a.is_up(NodeId(2)) && b.is_up(NodeId(1)));
        // B hears nothing of A, and declares it down.
        let silence = Mono(0) + Duration::from_secs(15);
        while b.poll_timeout().is_some_and(|due| due <= silence) && b.is_up(NodeId(1)) {
            let due = b.poll_timeout().expect("just seen");
            b.handle_timeout(due);
        }
        assert_eq!(b.health(NodeId(1)), Some(Health::Down));
        // A asks, learns that it is down, and renews; its next packets are lost.
        let ping = packets(a.announce(identity(2), silence));
        let told = packets(b.handle_packet(&ping[0], silence));
        a.handle_packet(&told[0], silence);
        assert_eq!(a.me().renewal, 1);
        let (mut sent, end) = (0, silence + Duration::from_secs(5));
        while let Some(due) = a.poll_timeout().filter(|due| *due <= end) {
            sent += usize::from(due > silence) * a.handle_timeout(due).packets.len();
        }
        assert!(sent > 0, "it probes on");
    }

    #[test]
    fn restored_members_are_up_and_no_news_for_others_and_a_silent_one_is_suspected_once() {
        let mut membership = Membership::new(identity(1), Rng::new(7));
        let restored = membership.restore((2..=3).map(identity), Mono(0));
        assert!(restored.packets.is_empty());
        assert_eq!(restored.changes, [Change::Up(identity(2)), Change::Up(identity(3))]);
        assert_eq!(membership.known(), [NodeId(2), NodeId(3)]);
        let mut suspected = Vec::new();
        while let Some(due) = membership.poll_timeout().filter(|due| *due <= Mono(0) + Duration::from_secs(3)) {
            suspected.extend(membership.handle_timeout(due).suspected);
        }
        suspected.sort_unstable();
        assert_eq!(suspected, [NodeId(2), NodeId(3)], "both were probed in vain, one a second");
    }

    fn packets(effects: Effects) -> Vec<Vec<u8>> {
        effects.packets.into_iter().map(|(_, packet)| packet).collect()
    }

    /// Otherwise other members suspect the same node again three seconds later, although it has a new identity.
    #[test]
    fn a_member_that_refutes_a_suspicion_keeps_its_identity() {
        let (mut a, mut b) = (Membership::new(identity(1), Rng::new(1)), Membership::new(identity(2), Rng::new(2)));
        let mut sent = packets(a.restore(std::iter::once(identity(2)), Mono(0)));
        sent.extend(packets(b.restore(std::iter::once(identity(1)), Mono(0))));
        assert!(sent.is_empty());
        b.suspect(NodeId(1), Mono(0));
        assert_eq!(b.health(NodeId(1)), Some(Health::Suspect));
        let end = Mono(0) + 3 * SUSPICION;
        while let Some(due) = a.poll_timeout().into_iter().chain(b.poll_timeout()).min().filter(|due| *due <= end) {
            let mut to_b = packets(a.handle_timeout(due));
            let mut to_a = packets(b.handle_timeout(due));
            while !to_a.is_empty() || !to_b.is_empty() {
                to_b.extend(to_a.drain(..).flat_map(|packet| packets(a.handle_packet(&packet, due))));
                to_a.extend(to_b.drain(..).flat_map(|packet| packets(b.handle_packet(&packet, due))));
            }
        }
        assert_eq!(b.health(NodeId(1)), Some(Health::Alive));
        assert_eq!(a.me().renewal, 0);
    }

    #[test]
    fn a_member_that_says_that_it_stops_is_told_from_one_that_falls_silent() {
        let joined = || {
            let (mut a, mut b) = (Membership::new(identity(1), Rng::new(1)), Membership::new(identity(2), Rng::new(2)));
            a.restore(std::iter::once(identity(2)), Mono(0));
            b.restore(std::iter::once(identity(1)), Mono(0));
            (a, b)
        };
        let (mut a, mut b) = joined();
        let said = packets(a.stop(Mono(0)));
        let heard: Vec<Change> = said.iter().flat_map(|packet| b.handle_packet(packet, Mono(0)).changes).collect();
        assert_eq!(heard, [Change::Stopped(identity(1))]);
        let (_, mut b) = joined();
        let mut noticed = Vec::new();
        while let Some(due) = b.poll_timeout().filter(|due| *due <= Mono(0) + 3 * SUSPICION) {
            noticed.extend(b.handle_timeout(due).changes);
        }
        assert_eq!(noticed, [Change::Down(identity(1))]);
    }

    #[test]
    fn noise_is_counted_and_changes_nothing() {
        let mut membership = Membership::new(identity(1), Rng::new(3));
        let mut noise = Rng::new(9);
        for length in 0..1_300usize {
            let packet: Vec<u8> = (0..length).map(|_| noise.next().to_le_bytes()[0]).collect();
            let effects = membership.handle_packet(&packet, Mono(0));
            assert!(effects.packets.is_empty() && effects.changes.is_empty());
        }
        assert_eq!(membership.refused(), 1_300);
        assert!(membership.known().is_empty());
    }
}
