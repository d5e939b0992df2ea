//! `CLUSTER`: presents the mesh as a Redis Cluster, so that cluster clients spread their requests over all nodes.
//!
//! Any node can serve any key. The slots are divided evenly among the gateways that have announced themselves recently
//! and are not drained. A node that has left counts as drained. The order is by node ID, so all gateways report the
//! same table.
//!
//! - `library_changes`: changes of functions that a client sends to all masters
//! - `ring_slots`: with slot placement, the slots follow the ring instead
//! - `listers`: with `Options::splits_keys`, which masters list which keys
//! - `redirects`: with `Options::redirects`, which commands get `MOVED`
//! - `replies`: the forms of the table

pub(crate) mod library_changes;
mod listers;
pub(crate) mod redirects;
mod replies;
mod ring_slots;

use crate::Options;
use crate::pubsub::Broker;
use crate::pubsub::commands::{announcement_targets, send_from_node, sender_of};
use crate::resp::cursor::PARTS_MAX;
use crate::resp::errors;
use crate::resp::reply::Reply;
use crate::resp::slots::{RoutedSlots, Share, Slots};
use bytes::Bytes;
use library_changes::LibraryChanges;
use listers::{History, Identity, digest};
use meshwork_client::{MemberStatus, NodeId};
use meshwork_core::id::redis_slot;
use meshwork_core::wire::local::LocalLink;
use meshwork_core::wire::pubsub::{Published, Purpose};
use ring_slots::RingSlots;
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, RandomState},
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

/// How often each gateway announces its address.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(2);
/// How often a gateway compares its table with the previous one. While it knows no other gateway, it also announces
/// itself this often.
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// A gateway is dropped from the table after this time without an announcement.
const SILENCE_MAX: Duration = Duration::from_secs(7);
/// A table is used for redirects after it has stayed the same for this long.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// A new gateway has heard from all others after this time. Members that are still silent are down, or have no Redis
/// port.
const STARTED_AFTER: Duration = Duration::from_secs(5);
/// The other gateways answer a new one at once, so it waits only this long after the first answer.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// A gateway that has not run for this long may have missed announcements, and waits as a new one does.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// The longest wait for the other masters to learn that a client gets a new table.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval at which a waiting command looks at the announcements.
const POLL_EVERY: Duration = Duration::from_millis(2);
/// A gateway serves the keys that it has listed for this long without a redirect.
const LISTED_FOR: Duration = Duration::from_secs(5);

/// The gateways of the mesh, as one of them knows them.
pub(crate) struct Cluster {
    node: Arc<dyn LocalLink>,
    address: SocketAddr,
    hostname: Option<String>,
    splits_keys: bool,
    process: u64,
    started: Instant,
    state: Mutex<State>,
    pub(crate) library_changes: LibraryChanges,
    ring_slots: RingSlots,
    /// Wakes `announce` when other gateways lack something that this one knows.
    has_news: Notify,
}

/// Announcements are stored with the time of their arrival.
#[derive(Default)]
struct State {
    addresses: BTreeMap<NodeId, (SocketAddr, Instant)>,
    hostnames: BTreeMap<NodeId, (String, Instant)>,
    views: BTreeMap<NodeId, (View, Instant)>,
    first_heard: Option<Instant>,
    /// When this gateway last ran, and when its last pause ended.
    ran: Option<Instant>,
    resumed: Option<Instant>,
    /// As this gateway has announced it.
    drain: Drain,
    history: History,
    /// The table for redirects.
    agreed: Option<Arc<[Master]>>,
    /// The share of the last `SCAN` or `KEYS` under the current table, and its time.
    listed: Option<(Share, Instant)>,
}

/// Whether a gateway is drained. Gossip reaches the nodes at different times, so they follow its own announcement.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Drain {
    /// Its node has no layout yet.
    #[default]
    Unknown,
    Serving,
    Drained,
}

/// The start of a `Purpose::SlotTable` message. The sender's `History` follows if another gateway has a different one.
#[derive(Clone, Copy, PartialEq, Eq)]
struct View {
    process: u64,
    /// The digest of its table; 0 while it stops.
    table: u64,
    /// The digest of its `History`.
    history: u64,
    /// One byte at the end of the message.
    drain: Drain,
}

/// A gateway in the table.
struct Master {
    node: NodeId,
    address: SocketAddr,
    announced_name: Option<String>,
    /// `None`: that message was lost.
    view: Option<View>,
    is_healthy: bool,
    slots: RoutedSlots,
}

impl Master {
    /// Redis writes IPv6 addresses without brackets.
    fn ip(&self) -> String {
        self.address.ip().to_canonical().to_string()
    }

    /// Its name for a client that asked for `server_name` with TLS. That name stands for each gateway that announces
    /// none, because the client has verified the certificate against it.
    fn hostname<'a>(&'a self, server_name: Option<&'a str>) -> Option<&'a str> {
        self.announced_name.as_deref().or(server_name)
    }

    fn endpoint(&self, server_name: Option<&str>) -> String {
        self.hostname(server_name).map_or_else(|| self.ip(), str::to_owned)
    }

    /// The first and last slot of each of its ranges.
    fn bounds(&self) -> impl Iterator<Item = [usize; 2]> {
        self.slots.ranges().map(|range| [range.start, range.end - 1])
    }

    /// Its part of the table's digest. For an equal part these are the same words in every version.
    fn words(&self) -> [u64; 3] {
        let slots = match self.slots {
            RoutedSlots::Part(part) => part.number() as u64,
            RoutedSlots::Owned(_) => digest(self.bounds().flatten().map(|slot| slot as u64)),
        };
        [self.node.0 as u64, self.address.port().into(), slots]
    }

    fn identity(&self) -> Identity {
        let endpoint = digest(self.endpoint(None).bytes().map(u64::from).chain([self.address.port().into()]));
        Identity { endpoint, process: self.view.map(|view| view.process) }
    }
}

/// A client takes masters with one endpoint for one, so it would miss the keys of the others.
fn has_distinct_endpoints(masters: &[Master], server_name: Option<&str>) -> bool {
    let endpoints: BTreeSet<_> = masters.iter().map(|it| (it.endpoint(server_name), it.address.port())).collect();
    endpoints.len() == masters.len()
}

/// Whether a node gives up its slots: it is drained, or it has left the mesh and may stop at any time.
fn is_drained(member: &MemberStatus) -> bool {
    member.drained || member.role == "removed" || member.role == "leaving" && member.partitions == 0
}

/// The masters with slots.
fn serving(masters: &[Master]) -> impl Iterator<Item = &Master> {
    masters.iter().filter(|master| !master.slots.is_empty())
}

fn follows_ring(masters: &[Master]) -> bool {
    masters.iter().any(|master| matches!(master.slots, RoutedSlots::Owned(_)))
}

fn identities(masters: &[Master]) -> Vec<Identity> {
    serving(masters).map(Master::identity).collect()
}

impl Cluster {
    /// The view of the gateway on `node`, which clients reach at `address`.
    pub(crate) fn new(node: Arc<dyn LocalLink>, address: SocketAddr, options: &Options) -> Self {
        Self {
            node,
            address,
            hostname: options.hostname.clone(),
            splits_keys: options.splits_keys,
            process: RandomState::new().hash_one(()),
            started: Instant::now(),
            state: Mutex::default(),
            library_changes: LibraryChanges::default(),
            ring_slots: RingSlots::default(),
            has_news: Notify::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Announces this gateway to the others, and follows the changes of the table. A lost announcement is harmless,
    /// because the next one follows soon.
    pub(crate) async fn announce(&self, broker: &Broker, mut stopping: watch::Receiver<bool>) {
        let (mut table, mut changed, mut announced, mut has_news) = (0, Instant::now(), Instant::now(), true);
        loop {
            let drain = self.own_drain();
            self.lock().note_running();
            has_news |= std::mem::replace(&mut self.lock().drain, drain) != drain;
            let masters = self.masters();
            let words = masters.iter().flat_map(Master::words);
            let current = if *stopping.borrow() { 0 } else { digest(words.chain([serving(&masters).count() as u64])) };
            if current != table {
                (table, changed, has_news) = (current, Instant::now(), true);
                self.lock().listed = None;
            }
            if has_news || masters.len() == 1 || announced.elapsed() >= ANNOUNCE_EVERY {
                self.send_announcement(broker, table);
                announced = Instant::now();
            }
            let agrees = |it: &Master| {
                it.node == self.node.node() || it.is_healthy && it.view.is_some_and(|view| view.table == table)
            };
            let is_agreed = table != 0 && changed.elapsed() >= STABLE_AFTER && masters.iter().all(agrees);
            {
                let State { agreed, history, .. } = &mut *self.lock();
                let is_needed =
                    history.has_other_than(&identities(&masters)) || follows_ring(&masters) && history.has_any();
                *agreed = (is_agreed && is_needed).then(|| agreed.take().unwrap_or_else(|| masters.into()));
            }
            has_news = tokio::select! {
                () = sleep(CHECK_EVERY) => false,
                () = self.has_news.notified() => true,
                Ok(()) = stopping.changed() => true,
            };
        }
    }

    fn own_drain(&self) -> Drain {
        let status = self.node.status().filter(|status| status.layout.is_some());
        let own = status.iter().flat_map(|status| &status.members).find(|it| it.node == self.node.node());
        own.map_or(Drain::Unknown, |own| if is_drained(own) { Drain::Drained } else { Drain::Serving })
    }

    /// Each part has a message of its own. The address comes last, so that a gateway enters a table with all its parts.
    fn send_announcement(&self, broker: &Broker, table: u64) {
        let message: Vec<u8> = {
            let state = self.lock();
            let history = digest(state.history.words());
            let differs = state.views.values().any(|(view, _)| view.history != history);
            let words = [self.process, table, history].into_iter().chain(state.history.words().filter(|_| differs));
            words.flat_map(u64::to_be_bytes).chain([state.drain as u8]).collect()
        };
        for to in announcement_targets(&*self.node, |node| self.lock().addresses.contains_key(&node)) {
            if let Some(hostname) = &self.hostname {
                send_from_node(broker, to, Purpose::Hostname, hostname.as_bytes());
            }
            send_from_node(broker, to, Purpose::SlotTable, &message);
            send_from_node(broker, to, Purpose::Gateway, self.address.to_string().as_bytes());
        }
    }

    /// Records the announcement of another gateway.
    pub(crate) fn record_announcement(&self, announcement: &Published<'_>) {
        let Some(node) = sender_of(announcement) else { return };
        let (now, mut state, text) = (Instant::now(), self.lock(), std::str::from_utf8(announcement.message).ok());
        state.addresses.retain(|_, (_, at)| now.duration_since(*at) < SILENCE_MAX);
        state.hostnames.retain(|_, (_, at)| now.duration_since(*at) < SILENCE_MAX);
        state.views.retain(|_, (_, at)| now.duration_since(*at) < SILENCE_MAX);
        state.note_running();
        state.first_heard.get_or_insert(now);
        let has_news = match (announcement.purpose, text) {
            (Purpose::SlotTable, _) => state.record_view(node, announcement.message, now).unwrap_or(false),
            (Purpose::Hostname, Some(name)) => {
                state.hostnames.insert(node, (name.to_owned(), now));
                false
            }
            (Purpose::Gateway, Some(text)) => {
                text.parse().is_ok_and(|address| state.addresses.insert(node, (address, now)).is_none())
            }
            _ => false,
        };
        if has_news {
            self.has_news.notify_one();
        }
    }

    /// The gateways that are up, in the order of their slots.
    fn masters(&self) -> Vec<Master> {
        let (mut all, status) = (vec![Master { slots: RoutedSlots::NONE, ..self.alone() }], self.node.status());
        let member = |node: NodeId| status.iter().flat_map(|status| &status.members).find(|it| it.node == node);
        let state = self.lock();
        for (&node, &(address, at)) in &state.addresses {
            let view = state.views.get(&node).map(|(view, _)| *view);
            // A node that the status lacks has just started, or has stopped and was removed.
            let is_up = member(node).map_or(view.is_none_or(|view| view.table != 0), |it| it.health != "down");
            if at.elapsed() < SILENCE_MAX && is_up {
                let announced_name = state.hostnames.get(&node).map(|(name, _)| name.clone());
                let is_healthy = member(node).is_some_and(|it| it.health == "alive");
                all.push(Master { node, address, announced_name, view, is_healthy, slots: RoutedSlots::NONE });
            }
        }
        all.sort_by_key(|master| master.node);
        let is_closed = |master: &Master| match master.view.map(|view| view.drain) {
            None | Some(Drain::Unknown) => member(master.node).is_some_and(is_drained),
            Some(drain) => drain == Drain::Drained,
        };
        let are_all_drained = all.iter().all(is_closed);
        drop(state);
        let open: Vec<_> = all.iter_mut().filter(|master| are_all_drained || !is_closed(master)).collect();
        let nodes: Vec<_> = open.iter().map(|master| master.node).collect();
        for (master, slots) in open.into_iter().zip(self.divide_slots(&nodes, true)) {
            master.slots = slots;
        }
        all
    }

    /// The slots of each of `nodes`, which are sorted and not empty.
    fn divide_slots(&self, nodes: &[NodeId], prefers_up: bool) -> Vec<RoutedSlots> {
        let even = || (0..nodes.len()).map(|index| RoutedSlots::Part(Slots::part(index, nodes.len()))).collect();
        self.node.routing().and_then(|routing| self.ring_slots.assign(&routing, nodes, prefers_up)).unwrap_or_else(even)
    }

    /// This gateway as the only master.
    fn alone(&self) -> Master {
        let view = Some(View { process: self.process, table: 0, history: 0, drain: self.lock().drain });
        Master {
            node: self.node.node(),
            address: self.address,
            announced_name: self.hostname.clone(),
            view,
            is_healthy: true,
            slots: RoutedSlots::ALL,
        }
    }

    /// The table for a client that asked for `server_name` with TLS; `None` if this gateway stands for the whole mesh.
    fn table(&self, server_name: Option<&str>) -> Option<Vec<Master>> {
        Some(self.masters()).filter(|masters| !self.splits_keys || has_distinct_endpoints(masters, server_name))
    }

    fn agreed_table(&self) -> Option<Arc<[Master]>> {
        self.lock().agreed.clone()
    }

    /// Whether this gateway knows the others, and the tables that they have given to clients. It does not right after
    /// its start or a pause.
    pub(crate) fn has_started(&self) -> bool {
        let (status, mut state) = (self.node.status(), self.lock());
        state.note_running();
        if !self.splits_keys || state.resumed.unwrap_or(self.started).elapsed() >= STARTED_AFTER {
            return true;
        }
        let others = status.iter().flat_map(|status| &status.members).filter(|it| it.node != self.node.node());
        // The first announcements after a pause may have waited in the socket.
        let has_answered = |node| state.resumed.is_none() && state.addresses.contains_key(&node);
        let history = digest(state.history.words());
        self.node.namespaces().is_some()
            && (state.first_heard.is_some_and(|at| at.elapsed() > ANSWERS_WITHIN)
                || others.filter(|it| it.role != "removed").all(|it| has_answered(it.node)))
            && state.views.values().all(|(view, _)| view.history == history)
    }

    /// Waits for `has_started`.
    pub(crate) async fn started(&self) {
        while !self.has_started() {
            sleep(POLL_EVERY).await;
        }
    }

    /// Whether clients add up the answers of several masters.
    pub(crate) fn is_split(&self, server_name: Option<&str>) -> bool {
        self.splits_keys && self.table(server_name).is_some_and(|masters| masters.len() > 1)
    }

    /// The keys that this gateway answers for.
    pub(crate) fn share(&self, server_name: Option<&str>) -> Share {
        let Some(masters) = self.splits_keys.then(|| self.table(server_name)).flatten() else { return Share::ALL };
        let me = self.node.node();
        let routed = masters.iter().find(|it| it.node == me).map_or(RoutedSlots::NONE, |it| it.slots.clone());
        let identities: Vec<_> = masters.iter().map(Master::identity).collect();
        let (mut listers, latest) = {
            let history = &self.lock().history;
            let latest = masters.iter().zip(&identities).filter(|(_, identity)| history.is_in_latest(identity));
            (history.listers(&identities), latest.map(|(it, _)| it.node).collect::<Vec<_>>())
        };
        listers.truncate(PARTS_MAX);
        let place = listers.iter().position(|lister| masters[*lister].node == me);
        // No client knows a newer table than the latest one given, so hash tags follow that. Its masters were up then.
        let tagged = match latest.iter().position(|node| *node == me) {
            Some(own) => Some(self.divide_slots(&latest, false).swap_remove(own)),
            None => (!latest.is_empty()).then_some(RoutedSlots::NONE),
        };
        let listed = place.map_or(Slots::NONE, |place| Slots::part(place, listers.len()));
        Share { listed, routed, tagged, named_slot: None }
    }

    fn listers_generation(&self) -> u64 {
        self.lock().history.generation()
    }

    /// Notes that a client has received keys of this share.
    pub(crate) fn note_listed(&self, share: Share) {
        self.lock().listed = Some((share, Instant::now()));
    }

    fn has_just_listed(&self, slot: usize) -> bool {
        let has_slot = |it: &Share| it.listed.range().contains(&slot) || it.tagged.iter().any(|it| it.has_slot(slot));
        self.lock().listed.as_ref().is_some_and(|(share, at)| at.elapsed() < LISTED_FOR && has_slot(share))
    }

    /// The table to give to a client. The other masters learn of it first, because it may change the listers.
    async fn table_to_give(&self, server_name: Option<&str>) -> Vec<Master> {
        self.started().await;
        let Some(masters) = self.table(server_name) else { return vec![self.alone()] };
        if !self.splits_keys {
            return masters;
        }
        let is_news = {
            let history = &mut self.lock().history;
            let before = history.clone();
            history.record(&identities(&masters));
            *history != before
        };
        if is_news {
            self.has_news.notify_one();
            let all_know = || {
                let state = self.lock();
                let (history, views) = (digest(state.history.words()), &state.views);
                masters.iter().filter_map(|it| views.get(&it.node)).all(|(view, _)| view.history == history)
            };
            let begun = Instant::now();
            while begun.elapsed() < HISTORY_TIMEOUT && !all_know() {
                sleep(POLL_EVERY).await;
            }
        }
        masters
    }

    /// Runs a subcommand.
    pub(crate) async fn run(&self, server_name: Option<&str>, arguments: &[Bytes]) -> Reply {
        let (subcommand, rest) = arguments.split_first().expect("the table asks for a subcommand");
        let masters = || self.table_to_give(server_name);
        match (subcommand.to_ascii_uppercase().as_slice(), rest) {
            (b"MYID", []) => Reply::bulk(replies::id(self.node.node())),
            (b"KEYSLOT", [key]) => Reply::count(redis_slot(key)),
            (b"SLOTS", []) => replies::slots(&masters().await, server_name),
            (b"SHARDS", []) => Reply::Array(masters().await.iter().map(|it| replies::shard(it, server_name)).collect()),
            (b"NODES", []) => Reply::Text(replies::nodes(&masters().await, self.node.node(), server_name)),
            (b"INFO", []) => {
                let masters = self.table(server_name).unwrap_or_else(|| vec![self.alone()]);
                Reply::Text(replies::info(&masters, self.node.namespaces().is_some()))
            }
            _ => errors::subcommand("CLUSTER", subcommand),
        }
    }
}

impl State {
    /// Detects that the process was frozen.
    fn note_running(&mut self) {
        let now = Instant::now();
        if self.ran.replace(now).is_some_and(|ran| now.duration_since(ran) >= PAUSE_MIN) {
            (self.resumed, self.first_heard) = (Some(now), None);
        }
    }

    /// Records a `Purpose::SlotTable` message. Returns whether it calls for an announcement; `None` if it is malformed.
    fn record_view(&mut self, node: NodeId, message: &[u8], now: Instant) -> Option<bool> {
        let (words, rest) = message.as_chunks();
        let mut words = words.iter().map(|word| u64::from_be_bytes(*word));
        let known = |code: &u8| [Drain::Serving, Drain::Drained].into_iter().find(|it| *it as u8 == *code);
        let drain = known(rest.first()?).unwrap_or_default();
        let view = View { process: words.next()?, table: words.next()?, history: words.next()?, drain };
        let before = digest(self.history.words());
        History::read(words).into_iter().for_each(|theirs| self.history.merge(&theirs));
        let has_restarted = self.views.insert(node, (view, now)).is_none_or(|(known, _)| known.process != view.process);
        if self
            .agreed
            .iter()
            .flat_map(|all| all.iter())
            .any(|it| it.node == node && it.view.map(|it| it.table) != Some(view.table))
        {
            self.agreed = None;
        }
        Some(has_restarted || view.history != before)
    }
}
