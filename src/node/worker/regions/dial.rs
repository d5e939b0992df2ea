//! Opens a shard's outgoing link to a region, in a task of its own.
//!
//! A dial tries the seeds first, and then the nodes that the region has named before. Attempts overlap, so a dead node
//! costs little time. The first answer names the region's live nodes, and the shard then moves to its own choice among
//! their shards. That spreads the imports. A seed that advertises another address is a relay or a load balancer. Its
//! link stays, and its addresses are not used, because they may be private or avoid the intended path.
//!
//! A load balancer keeps a flow at its node, even a dead one, for as long as packets come from the same port. So every
//! second dial after a failure uses a new port. The others use the shard's port, which a firewall may require.

use super::failure::Failure;
use super::table::DialPlan;
use super::{HELLO, RegionNode, RegionWelcome, read};
use crate::shared::{Shared, message::WorkerMessage};
use crate::worker::shutdown::PanicGuard;
use crate::worker::{STOP_CODE, Worker, WorkerRef, discovery, spawn_guarded};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use meshwork_core::{mesh_settings::KeyId, wire::hello::REVOKED};
use meshwork_transport::{Endpoint, Established, LinkError, RefusalReason, TlsRefusal, region::RegionTrust};
use std::{net::SocketAddr, time::Duration};
use tokio::time::{sleep, timeout};

/// How long the resolver may take for a seed.
const RESOLVE_WITHIN: Duration = Duration::from_secs(5);
/// How long one attempt may take. It needs two round trips, and more after a lost packet.
const ATTEMPT_WITHIN: Duration = Duration::from_secs(3);
/// The next attempt starts this long after the last one, or when that has failed.
const NEXT_ATTEMPT_AFTER: Duration = Duration::from_millis(700);
/// Most seeds that one dial tries, and most learned nodes. The next dial begins with others.
const ATTEMPTS_MAX: usize = 4;
/// The move to the chosen shard may take this long, plus four round trips.
const MOVE_WITHIN: Duration = Duration::from_millis(500);

/// Starts the dials of this batch. The caller has already borrowed the worker.
#[inline]
pub(crate) fn spawn_dials(worker: &mut Worker, worker_ref: &WorkerRef) {
    while let Some(plan) = worker.out.regions.take_dial() {
        let guard = PanicGuard::new(worker.shared().clone(), worker.out.shard);
        spawn_guarded(guard, run(worker_ref.clone(), plan));
    }
}

/// Dials, and reads the link until it ends.
async fn run(worker_ref: WorkerRef, plan: DialPlan) {
    let (endpoint, shared, shard) = {
        let worker = worker_ref.borrow();
        (worker.endpoint.clone(), worker.shared().clone(), worker.out.shard)
    };
    sleep(backoff(plan.failures, shared.clocks.mono().0 / 1000)).await;
    if !worker_ref.borrow().out.regions.is_current(plan.id) {
        return;
    }
    let other_port = (plan.failures % 2 == 1).then(|| endpoint.with_other_port().ok());
    let endpoint = other_port.flatten().unwrap_or(endpoint);
    let outcome = match &plan.settings.trust {
        Ok(trust) => {
            let (listen, own_cluster) = (shared.addresses.listen, shared.cluster_name.as_str());
            Dial { endpoint, plan: &plan, trust, listen, own_cluster, shard, shared: &shared }.connect().await
        }
        Err(reason) => Err(Failure::settings(reason)),
    };
    let opened = {
        let worker = &mut *worker_ref.borrow_mut();
        if !worker.out.regions.is_current(plan.id) {
            return;
        }
        let now = worker.begin();
        let opened = match outcome {
            Ok((Established { link, bulk, .. }, learned)) => {
                worker.out.regions.open_outgoing(plan.id.region, &link, learned);
                Some((link, bulk))
            }
            Err(failure) => {
                worker.on_region_failure(now, plan.id.region, failure);
                worker.on_region_link_end(now, plan.id);
                None
            }
        };
        worker.finish(now, &worker_ref);
        opened
    };
    if let Some((link, reader)) = opened {
        read(worker_ref, plan.id, link, reader).await;
    }
}

/// The delay before a dial: exponential up to 1.6 s. Half of it is jitter.
fn backoff(failures: u32, jitter: u64) -> Duration {
    let half = 25 << failures.min(5);
    Duration::from_millis(if failures == 0 { 0 } else { half + jitter % half })
}

struct Dial<'a> {
    endpoint: Endpoint,
    plan: &'a DialPlan,
    trust: &'a RegionTrust,
    listen: SocketAddr,
    own_cluster: &'a str,
    shard: u16,
    shared: &'a Shared,
}

impl Dial<'_> {
    /// Returns the link, and the nodes that this shard can dial directly.
    async fn connect(&self) -> Result<(Established, Vec<RegionNode>), Failure> {
        let (seeds, unresolved) = resolve(&self.plan.settings.region.seeds).await;
        let seeds = discovery::to_dial(seeds, self.listen);
        let learned = self.plan.learned.iter().map(|node| node.address).filter(|address| !seeds.contains(address));
        let learned: Vec<_> = learned.collect();
        let first = self.plan.rotation + self.plan.failures as usize;
        let addresses = rotated(&seeds, first).chain(rotated(&learned, first));
        let (address, first) = self.first_answer(addresses.collect(), unresolved).await?;
        // A welcome that this version cannot read only costs the spreading.
        let welcome: RegionWelcome = rmp_serde::from_slice(&first.hello).unwrap_or_default();
        let revoked = Vec::from_iter(welcome.revoked.into_iter().filter(|key| !self.is_revoked(key)));
        if !revoked.is_empty() {
            self.shared.send_to(0, WorkerMessage::RevokedInRegion(revoked));
        }
        let nodes = if welcome.address == Some(address) { welcome.nodes } else { Vec::new() };
        if let Some(chosen) = choose(&nodes, self.plan.rotation, self.shard).filter(|chosen| *chosen != address)
            && let (_, Ok(second)) = self.attempt(chosen, MOVE_WITHIN + 4 * first.link.rtt()).await
        {
            first.link.close(STOP_CODE, "the sender moves to another shard");
            return Ok((second, nodes));
        }
        Ok((first, nodes))
    }

    /// The first link that opens. Without one, the failure that says most.
    async fn first_answer(
        &self,
        addresses: Vec<SocketAddr>,
        mut worst: Option<Failure>,
    ) -> Result<(SocketAddr, Established), Failure> {
        let (mut waiting, mut running) = (addresses.into_iter(), FuturesUnordered::new());
        loop {
            running.extend(waiting.next().map(|address| self.attempt(address, ATTEMPT_WITHIN)));
            match timeout(NEXT_ATTEMPT_AFTER, running.next()).await {
                Ok(Some((address, Ok(established)))) => return Ok((address, established)),
                Ok(Some((address, Err(error)))) => {
                    let failure = Failure::of(&error, address, &self.plan.settings.region, self.own_cluster);
                    worst = worst.into_iter().chain([failure]).max();
                }
                Ok(None) => return Err(worst.unwrap_or_else(|| Failure::settings("no seed has an address"))),
                Err(_) => {}
            }
        }
    }

    async fn attempt(&self, address: SocketAddr, within: Duration) -> (SocketAddr, Result<Established, LinkError>) {
        match self.endpoint.dial_region(address, self.trust, self.plan.window, HELLO, within).await {
            Ok(Established { link, .. }) if self.is_revoked(&link.certificate().key) => {
                link.close(STOP_CODE, REVOKED);
                let refusal = TlsRefusal { reason: RefusalReason::Other, text: REVOKED.to_owned() };
                (address, Err(LinkError::Refused(refusal)))
            }
            outcome => (address, outcome),
        }
    }

    fn is_revoked(&self, key: &KeyId) -> bool {
        self.shared.mesh_settings.borrow().settings.certificates().is_revoked_in_region(key)
    }
}

/// The addresses of the seeds, and the failure of one that has none. Names are resolved on other threads.
async fn resolve(seeds: &[String]) -> (Vec<SocketAddr>, Option<Failure>) {
    let lookups = seeds.iter().map(|seed| timeout(RESOLVE_WITHIN, tokio::net::lookup_host(seed.as_str())));
    let (mut addresses, mut failure) = (Vec::new(), None);
    for (seed, outcome) in seeds.iter().zip(join_all(lookups).await) {
        match outcome {
            Ok(Ok(found)) => addresses.extend(found),
            Ok(Err(error)) => failure = Some(Failure::unresolved(seed, &error)),
            Err(_) => failure = Some(Failure::unresolved(seed, &"the resolver does not answer")),
        }
    }
    addresses.sort_unstable();
    addresses.dedup();
    (addresses, failure)
}

fn rotated(addresses: &[SocketAddr], rotation: usize) -> impl Iterator<Item = SocketAddr> {
    (0..addresses.len().min(ATTEMPTS_MAX)).map(move |step| addresses[(rotation + step) % addresses.len()])
}

/// The shard of the region that `shard` should send to. The next rotation gives another node.
fn choose(nodes: &[RegionNode], rotation: usize, shard: u16) -> Option<SocketAddr> {
    let node = nodes.get(rotation.checked_rem(nodes.len())?)?;
    let port = node.address.port().checked_add(shard.checked_rem(node.shards)?)?;
    Some(SocketAddr::new(node.address.ip(), port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn each_shard_of_a_mesh_chooses_another_shard_of_an_equal_mesh() {
        let nodes = [1, 2, 3].map(|host| RegionNode { address: ([10, 0, 0, host], 7400).into(), shards: 4 });
        let of_node = |position| (0..4).map(move |shard| choose(&nodes, position + usize::from(shard), shard).unwrap());
        assert_eq!((0..3).flat_map(of_node).collect::<BTreeSet<_>>().len(), 12);
        assert_ne!(choose(&nodes, 0, 0).unwrap().ip(), choose(&nodes, 1, 0).unwrap().ip());
    }

    #[test]
    fn a_welcome_with_impossible_nodes_gives_no_choice() {
        let node = |port, shards| [RegionNode { address: ([10, 0, 0, 1], port).into(), shards }];
        assert_eq!([choose(&[], 1, 1), choose(&node(7400, 0), 1, 1), choose(&node(65_535, 2), 1, 1)], [None; 3]);
    }
}
