//! `SENTINEL`: presents each gateway as a Sentinel, and one ready node as the master.
//!
//! Any node can serve any key, so the master only says where clients go. Each gateway announces how fit it is, since
//! when, and its vote. All vote for the one that has been ready for longest, so a node that returns moves no client.
//!
//! - `election`: counts the votes, and finds the master that this gateway names
//! - `replies`: the forms of the replies and events

mod election;
mod replies;

use crate::Options;
use crate::pubsub::Broker;
use crate::pubsub::commands::{announcement_targets, send_from_node, sender_of};
use crate::pubsub::subscriptions::Subscriptions;
use crate::resp::reply::Reply;
use bytes::Bytes;
use election::Election;
use meshwork_client::{NodeId, NodeStatus};
use meshwork_core::wire::local::LocalLink;
use meshwork_core::wire::pubsub::{Published, Purpose};
use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

pub(crate) use election::Group;
pub(crate) use replies::{denial_to_publish, role};

/// How often each gateway announces itself.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(1);
/// How often a gateway looks for a better master.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// A gateway is suspect after this time without an announcement.
const SUSPECT_AFTER: Duration = Duration::from_secs(3);
/// A gateway that has not run for this long was frozen, and the others may have named another master.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// A new gateway has heard from the others after this time. Until then it votes only for a ready node.
const STARTED_AFTER: Duration = Duration::from_secs(3);
/// The memory limit of the subscriptions and messages of clients without a login.
const ANONYMOUS_BYTES_MAX: u64 = 16 << 20;

/// How well a gateway can serve new clients, best first. The positions are the codes in an announcement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Ready,
    /// It serves all keys, but it syncs, joins, leaves or is drained.
    Serving,
    /// It may be frozen or dead. Only the others say this of a gateway.
    Suspect,
    Stopping,
    /// It gets no vote.
    Unfit,
}

/// A gateway, as it announces itself.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Gateway {
    node: NodeId,
    fitness: Fitness,
    /// When it got that fitness, in milliseconds since 1970. All gateways compare the same numbers, so clock skew is
    /// harmless.
    since: u64,
    /// The gateway that it wants as the master.
    vote: Option<NodeId>,
    port: u16,
    host: String,
}

impl Gateway {
    fn encode(&self) -> String {
        let vote = self.vote.map_or_else(|| "-".to_owned(), |node| node.0.to_string());
        format!("{} {} {vote} {} {}", self.fitness as u8, self.since, self.port, self.host)
    }

    /// Ignores further words, which a newer version may add.
    fn decode(node: NodeId, message: &[u8]) -> Option<Self> {
        let mut words = std::str::from_utf8(message).ok()?.split(' ');
        let known = [Fitness::Ready, Fitness::Serving, Fitness::Suspect, Fitness::Stopping];
        Some(Self {
            node,
            fitness: known.get(words.next()?.parse::<usize>().ok()?).copied().unwrap_or(Fitness::Unfit),
            since: words.next()?.parse().ok()?,
            vote: words.next()?.parse().ok().map(NodeId),
            port: words.next()?.parse().ok()?,
            host: words.next()?.to_owned(),
        })
    }

    fn has_address_of(&self, other: &Self) -> bool {
        (&self.host, self.port) == (&other.host, other.port)
    }
}

struct State {
    own: Gateway,
    election: Election,
    ran: Instant,
    announced: Option<Instant>,
}

/// See the module.
pub(crate) struct Sentinel {
    node: Arc<dyn LocalLink>,
    names: Vec<String>,
    started: Instant,
    stopping: watch::Receiver<bool>,
    state: Mutex<State>,
    /// Wakes `watch` after an announcement that may change the master.
    has_news: Notify,
    /// The subscriptions of clients without a login. Only the events of Sentinel are published here.
    pub(crate) anonymous: Arc<Subscriptions>,
    /// Each client that stays without a login holds a clone.
    slots: Arc<()>,
    slots_max: usize,
}

impl Sentinel {
    /// The Sentinel of the gateway on `node`, which clients reach at `address`.
    pub(crate) fn new(
        node: Arc<dyn LocalLink>,
        address: SocketAddr,
        options: &Options,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let host = options.hostname.clone().unwrap_or_else(|| address.ip().to_canonical().to_string());
        let own =
            Gateway { node: node.node(), fitness: Fitness::Unfit, since: 0, vote: None, port: address.port(), host };
        Self {
            node,
            names: options.sentinel_masters.clone(),
            started: Instant::now(),
            stopping,
            state: Mutex::new(State { own, election: Election::default(), ran: Instant::now(), announced: None }),
            has_news: Notify::new(),
            anonymous: Arc::new(Subscriptions::new(ANONYMOUS_BYTES_MAX)),
            slots: Arc::default(),
            slots_max: options.connections_max / 2,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets a client stay without a login until the result is dropped. `None`: such clients hold half of all
    /// connection slots.
    pub(crate) fn take_slot(&self) -> Option<Arc<()>> {
        (Arc::strong_count(&self.slots) <= self.slots_max).then(|| self.slots.clone())
    }

    /// Whether this node refuses keys, or is out of service.
    fn cannot_serve(&self, status: &NodeStatus) -> bool {
        status.layout.is_none() || status.fenced.is_some() || self.node.is_cut_off() || *self.stopping.borrow()
    }

    fn own_fitness(&self, status: &NodeStatus, is_in_minority: bool) -> Fitness {
        let own = status.members.iter().find(|it| it.node == status.node);
        // A node that returns from a minority has been ready only since then, so it takes no clients back.
        if is_in_minority || self.cannot_serve(status) {
            Fitness::Unfit
        } else if self.node.is_about_to_stop() {
            Fitness::Stopping
        } else if status.ready && own.is_some_and(|own| own.role == "member" && own.replica == "ready") {
            Fitness::Ready
        } else {
            Fitness::Serving
        }
    }

    /// Votes, finds the master, and announces this gateway if that is due. `None`: this gateway knows no master.
    pub(crate) fn group(&self, broker: &Broker) -> Option<Group> {
        let status = self.node.status()?;
        let (State { own, election, ran, announced }, now) = (&mut *self.lock(), Instant::now());
        let before = own.clone();
        let pause = now.duration_since(std::mem::replace(ran, now));
        if pause >= PAUSE_MIN {
            election.resume(pause, now);
        }
        // Without a disk, a node's id may change before it has a layout.
        own.node = self.node.node();
        own.fitness = self.own_fitness(&status, election.is_in_minority(&status, own.node, now));
        if pause >= PAUSE_MIN || own.fitness != before.fitness {
            let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            own.since = u64::try_from(wall.as_millis()).unwrap_or(u64::MAX);
        }
        let worst = if self.started.elapsed() < STARTED_AFTER { Fitness::Ready } else { Fitness::Stopping };
        own.vote = election.vote(&status, own, worst, now);
        let group = election.decide(&status, own, now);
        if *own != before || announced.is_none_or(|at| at.elapsed() >= ANNOUNCE_EVERY) {
            *announced = Some(now);
            for to in announcement_targets(&*self.node, |node| election.knows(node)) {
                send_from_node(broker, to, Purpose::Sentinel, own.encode().as_bytes());
            }
        }
        group
    }

    /// Whether a client gains nothing here, because this node knows no master and serves that client no key.
    pub(crate) fn is_useless_to(&self, broker: &Broker, is_admitted: bool) -> bool {
        let serves = is_admitted && self.node.status().is_some_and(|status| !self.cannot_serve(&status));
        !serves && self.group(broker).is_none()
    }

    /// Records the announcement of another gateway.
    pub(crate) fn record_announcement(&self, announcement: &Published<'_>) {
        let Some(other) = sender_of(announcement).and_then(|node| Gateway::decode(node, announcement.message)) else {
            return;
        };
        let mut state = self.lock();
        let known = state.election.record(other.clone(), Instant::now());
        if known.as_ref().is_none_or(|known| known.since != other.since) {
            // It may have restarted, and know no other gateway.
            state.announced = None;
        }
        if known != Some(other) {
            self.has_news.notify_one();
        }
    }

    /// Follows the master, and publishes its changes to the subscribers at this gateway. Runs until the gateway stops.
    pub(crate) async fn watch(&self, broker: &Broker) {
        let (mut published, mut stopping): (Option<Group>, _) = (None, self.stopping.clone());
        loop {
            // Clients subscribe at all Sentinels. A node in a minority must not draw them away from the majority.
            if let Some(group) = self.group(broker).filter(|group| !group.is_guess) {
                let events =
                    |before| self.names.iter().flat_map(|name| replies::events(name, before, &group)).collect();
                for (channel, text) in published.as_ref().map_or_else(Vec::new, events) {
                    for subscriptions in [&broker.subscriptions, &self.anonymous] {
                        subscriptions.publish(false, channel.into(), text.clone().into());
                    }
                }
                published = Some(group);
            }
            // No other gateway counts these subscribers.
            self.anonymous.take_changes();
            tokio::select! {
                () = sleep(CHECK_EVERY) => {}
                () = self.has_news.notified() => {}
                Ok(()) = stopping.changed() => {}
            }
        }
    }

    /// Runs a subcommand. `None`: the connection must close, so that the client asks its next Sentinel.
    pub(crate) fn run(&self, broker: &Broker, arguments: &[Bytes]) -> Option<Reply> {
        replies::answer(&self.names, self.node.node(), self.group(broker).as_ref(), arguments)
    }
}
