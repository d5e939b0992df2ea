//! Accepts the links that nodes of other regions open. The handshake verifies them against the regions of the view.

use super::{RegionNode, RegionWelcome, read};
use crate::shared::Shared;
use crate::worker::{STOP_CODE, WorkerRef};
use meshwork_core::{
    mesh_settings::KeyId,
    wire::{control::Inquirer, hello::REVOKED},
};
use meshwork_transport::{Established, Incoming, LinkError, region::inquiry};
use std::net::SocketAddr;

/// Most nodes in a welcome, which must fit a frame of the `small` stream.
const NODES_MAX: usize = 512;

/// Completes the handshake, and reads the link until it ends. A link with a question ends with its answer.
pub(crate) async fn run(worker_ref: WorkerRef, incoming: Incoming) {
    let address = incoming.remote_address();
    let (window, (settings, trusts)): (_, (Vec<_>, Vec<_>)) = {
        let regions = &worker_ref.borrow().out.regions;
        (regions.window(), regions.trusted().unzip())
    };
    let established = incoming.establish_region(&trusts, window).await;
    if let Ok((_, Established { link, .. })) = &established
        && worker_ref.borrow().settings.certificates().is_revoked_in_region(&link.certificate().key)
    {
        return link.close(STOP_CODE, REVOKED);
    }
    if let Ok((index, Established { link, hello, .. })) = &established
        && let Some(question) = inquiry::question_in(hello)
    {
        let shared = worker_ref.borrow().shared().clone();
        let inquirer = Inquirer::Region(settings[*index].region.name.clone());
        return inquiry::answer(link, &shared.inquiries.ask(inquirer, question).await).await;
    }
    let (id, link, reader) = {
        let worker = &mut *worker_ref.borrow_mut();
        let (index, Established { link, bulk, .. }) = match established {
            Ok(established) => established,
            Err(LinkError::Refused(reason)) => {
                let now = worker.shared().clocks.mono();
                return worker.refusal_log.log(now, &reason.text, |suppressed| {
                    tracing::warn!(%address, %reason, suppressed,
                        "refused a node of another region: to link that region, run `meshwork region add` with its ca.pem");
                });
            }
            // The dialer reports every other failure.
            Err(error) => return tracing::debug!(%address, %error, "a link from another region was not made"),
        };
        if worker.shared().is_closed() {
            return link.close(STOP_CODE, "this node is stopping");
        }
        let id = match worker.out.regions.open_incoming(&settings[index], &link) {
            Ok(id) => id,
            Err(reason) => return link.close(STOP_CODE, &reason),
        };
        // Fails only on a link that has ended, which its reader will find.
        let _ = link.answer(&welcome(worker.shared(), worker.out.shard, worker.out.regions.exported_keys()));
        (id, link, bulk)
    };
    read(worker_ref, id, link, reader).await;
}

fn welcome(shared: &Shared, shard: u16, revoked: Vec<KeyId>) -> Vec<u8> {
    let routing = shared.routing.borrow().clone();
    let live = routing.iter().flat_map(|routing| routing.members.values()).filter(|member| member.up);
    let nodes = live.map(|member| RegionNode { address: member.address, shards: member.shards }).take(NODES_MAX);
    let first = shared.addresses.advertise;
    let address = first.port().checked_add(shard).map(|port| SocketAddr::new(first.ip(), port));
    let welcome = RegionWelcome { address, nodes: nodes.collect(), revoked };
    rmp_serde::to_vec_named(&welcome).expect("a welcome has no type that MessagePack lacks")
}
