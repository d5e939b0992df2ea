//! `CLUSTER`: presents the mesh as a Redis Cluster, so that cluster clients spread their requests over all nodes.
//!
//! Any node can serve any key. The slots are divided evenly among the gateways that have announced themselves recently
//! and are not drained. The order is by node ID, so all gateways report the same table.
//!
//! - `ring_slots`: with slot placement, the slots follow the ring instead
//! - `listers`: with `Options::splits_keys`, which masters list which keys
//! - `redirects`: with `Options::redirects`, which commands get `MOVED`
//! - `replies`: the forms of the table

mod listers;
pub(crate) mod redirects;
mod replies;
mod ring_slots;

use crate::Options;
use crate::pubsub::Broker;
use crate::pubsub::commands::{send_from_node, sender_of};
use crate::resp::cursor::PARTS_MAX;
use crate::resp::errors;
use crate::resp::reply::Reply;
use crate::resp::slots::{RoutedSlots, Share, Slots};
use bytes::Bytes;
use listers::{History, Identity, digest};
use meshwork_client::NodeId;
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
    history: History,
    /// The table for redirects.
    agreed: Option<Arc<[Master]>>,
    /// The slots of the last `SCAN` or `KEYS` under the current table, and its time.
    listed: Option<(Slots, Instant)>,
}

/// The start of a `Purpose::SlotTable` message. The sender's `History` follows if another gateway has a different one.
#[derive(Clone, Copy, PartialEq, Eq)]
struct View {
    process: u64,
    /// The digest of its table; 0 while it stops.
    table: u64,
    /// The digest of its `History`.
    history: u64,
}

/// A gateway in the table.
struct Master {
    node: NodeId,
    address: SocketAddr,
    announced_name: Option<String>,
    /// `None`: it is of a version that announces none.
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

    /// Each part has a message of its own, because older nodes accept only an address. The address comes last, so that
    /// a gateway enters a table with all its parts.
    fn send_announcement(&self, broker: &Broker, table: u64) {
        let message: Vec<u8> = {
            let state = self.lock();
            let history = digest(state.history.words());
            let differs = state.views.values().any(|(view, _)| view.history != history);
            let words = [self.process, table, history].into_iter().chain(state.history.words().filter(|_| differs));
            words.flat_map(u64::to_be_bytes).collect()
        };
        // A message for all reaches only the members of the layout, which a joining node is not yet.
        let status = self.node.status();
        let members = status.iter().flat_map(|status| &status.members);
        let outside = members.filter(|it| it.partitions == 0 && self.lock().addresses.contains_key(&it.node));
        for to in outside.map(|member| Some(member.node)).chain([None]) {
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
        let is_drained = |master: &Master| member(master.node).is_some_and(|it| it.drained);
        let are_all_drained = all.iter().all(is_drained);
        drop(state);
        let open: Vec<_> = all.iter_mut().filter(|master| are_all_drained || !is_drained(master)).collect();
        let nodes: Vec<_> = open.iter().map(|master| master.node).collect();
        let even = || (0..nodes.len()).map(|index| RoutedSlots::Part(Slots::part(index, nodes.len()))).collect();
        let table = self.node.routing().and_then(|routing| self.ring_slots.assign(&routing, &nodes));
        for (master, slots) in open.into_iter().zip(table.unwrap_or_else(even)) {
            master.slots = slots;
        }
        all
    }

    /// This gateway as the only master.
    fn alone(&self) -> Master {
        let (view, announced_name) =
            (Some(View { process: self.process, table: 0, history: 0 }), self.hostname.clone());
        Master {
            node: self.node.node(),
            address: self.address,
            announced_name,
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

    /// Waits until a gateway that has just started knows the others, and the tables that they have given to clients.
    pub(crate) async fn started(&self) {
        let knows_all = || {
            let (status, state) = (self.node.status(), self.lock());
            let others = status.iter().flat_map(|status| &status.members).filter(|it| it.node != self.node.node());
            let history = digest(state.history.words());
            self.node.namespaces().is_some()
                && (state.first_heard.is_some_and(|at| at.elapsed() > ANSWERS_WITHIN)
                    || others.filter(|it| it.role != "removed").all(|it| state.addresses.contains_key(&it.node)))
                && state.views.values().all(|(view, _)| view.history == history)
        };
        while self.splits_keys && self.started.elapsed() < STARTED_AFTER && !knows_all() {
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
        let mut listers = self.lock().history.listers(&identities(&masters));
        let are_tags_routed = follows_ring(&masters) && listers.len() == serving(&masters).count();
        listers.truncate(PARTS_MAX);
        let own = serving(&masters).enumerate().find(|(_, master)| master.node == self.node.node());
        let place = own.and_then(|(index, _)| listers.iter().position(|lister| *lister == index));
        Share {
            listed: place.map_or(Slots::NONE, |place| Slots::part(place, listers.len())),
            routed: own.map_or(RoutedSlots::NONE, |(_, master)| master.slots.clone()),
            are_tags_routed,
        }
    }

    fn listers_generation(&self) -> u64 {
        self.lock().history.generation()
    }

    /// Notes that a client has received keys of these slots.
    pub(crate) fn note_listed(&self, slots: Slots) {
        self.lock().listed = Some((slots, Instant::now()));
    }

    fn has_just_listed(&self, slot: usize) -> bool {
        self.lock().listed.is_some_and(|(slots, at)| at.elapsed() < LISTED_FOR && slots.range().contains(&slot))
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
    /// Records a `Purpose::SlotTable` message. Returns whether it calls for an announcement; `None` if it is malformed.
    fn record_view(&mut self, node: NodeId, message: &[u8], now: Instant) -> Option<bool> {
        let mut words = message.as_chunks().0.iter().map(|word| u64::from_be_bytes(*word));
        let view = View { process: words.next()?, table: words.next()?, history: words.next()? };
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
