//! `meshwork dev --regions`: starts a mesh for each region, and links their namespaces `default`.
//!
//! Each mesh has its own authority, and the region's name as its cluster name. With `--delay`, the seeds of a region
//! are relays in front of its nodes.

use super::nodes::{MeshSize, Nodes, Site};
use super::relay::Relay;
use crate::args::ClientArgs;
use crate::connect::{self, Connector};
use crate::error::{Exit, Failure};
use futures_util::future::try_join_all;
use meshwork_admin::manage::{regions, settings};
use meshwork_admin::monitor::regions::{self as links, State};
use meshwork_client::{ClientControl, Mesh, Profile};
use meshwork_core::region::{Region, RegionChange};
use serde_json::{Map, json};
use std::{
    path::Path,
    time::{Duration, Instant},
};

/// The names of the regions.
const NAMES: [&str; 3] = ["eu", "us", "ap"];
/// A longer round trip than this is a mistake; a satellite link has about 600 ms.
const DELAY_MAX: Duration = Duration::from_millis(800);
/// How long a new mesh may take to accept the links.
const LINK_TIMEOUT: Duration = Duration::from_secs(60);
/// The wait for the first answers. The meshes also serve without them.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Parses `--delay`.
pub(super) fn delay(text: &str) -> Result<Duration, String> {
    let delay = crate::units::duration(text)?;
    if delay > DELAY_MAX {
        return Err(format!("{text:?} is above {DELAY_MAX:?}: give the round-trip time with its unit, as 75ms"));
    }
    Ok(delay)
}

/// Starts `count` linked meshes, in the order of `NAMES`. They need the relays for as long as they run.
pub(super) async fn start(
    count: u16,
    shape: MeshSize,
    directory: Option<&Path>,
    round_trip: Duration,
) -> Result<(Vec<Nodes>, Vec<Relay>), Failure> {
    let start = |(index, cluster): (u16, &'static str)| async move {
        let directory = directory.map(|directory| directory.join(cluster));
        Nodes::start_as(Site { cluster, index, count }, shape, directory.as_deref()).await
    };
    let meshes = try_join_all((0..count).zip(NAMES).map(start)).await?;
    let (mut relays, mut all) = (Vec::new(), Vec::new());
    for nodes in &meshes {
        let mut seeds = Vec::new();
        for mut address in nodes.addresses() {
            if !round_trip.is_zero() {
                let relay = Relay::start(address, round_trip).await;
                let relay =
                    relay.map_err(|error| Failure::new(Exit::Failed, format!("no socket for --delay: {error}")))?;
                address = relay.address();
                relays.push(relay);
            }
            seeds.push(address.to_string());
        }
        let file = nodes.context().ca;
        let ca = std::fs::read(&file).map_err(|error| Failure::file(&file, &error))?;
        all.push(regions::describe(nodes.cluster(), None, &seeds, &file, &ca)?);
    }
    try_join_all(meshes.iter().map(|nodes| link(nodes, &all))).await?;
    Ok((meshes, relays))
}

/// Links one mesh to the other regions, and waits until they answer.
async fn link(nodes: &Nodes, all: &[Region]) -> Result<(), Failure> {
    // The default deadlines are too short for a busy machine that starts all nodes at once.
    let client = ClientArgs { deadline: Some(LINK_TIMEOUT), ..ClientArgs::default() };
    let mesh = Connector::to(nodes.context(), &client, Profile::default()).connect().await?;
    let others: Vec<&Region> = all.iter().filter(|region| region.name != nodes.cluster()).collect();
    // A mesh from `--dir` keeps the links that its user has changed.
    let begun = Instant::now();
    let is_new = loop {
        match regions::all(&mesh).await {
            Ok(known) => break known.is_empty(),
            Err(error) if begun.elapsed() > LINK_TIMEOUT => return Err(error.into()),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    while let Err(failure) = declare(&mesh, &others, is_new).await {
        if begun.elapsed() > LINK_TIMEOUT {
            return Err(failure);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let begun = Instant::now();
    let works = |link: &links::Link| link.state < State::Refused && !(is_new && link.namespaces.is_empty());
    while begun.elapsed() < ANSWER_TIMEOUT && !links::of(&mesh).await.is_ok_and(|it| it.regions.iter().all(works)) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    mesh.close().await;
    Ok(())
}

async fn declare(mesh: &Mesh, others: &[&Region], links_default: bool) -> Result<(), Failure> {
    for region in others {
        let change = RegionChange::Declare((*region).clone());
        connect::control(mesh, ClientControl::RegionChange(Box::new(change))).await?;
    }
    if links_default {
        // Not the mesh's own list: another node may answer, and may not have heard of the regions yet.
        let names: Vec<&str> = others.iter().map(|region| region.name.as_str()).collect();
        let wanted = Map::from_iter([("regions".to_owned(), json!(names))]);
        settings::prepare(mesh, "default", wanted).await?.apply(mesh, false).await?;
    }
    Ok(())
}
