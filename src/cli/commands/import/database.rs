//! Pairs a database, on all servers of the source, with its namespace.

use super::connection::Dialer;
use super::destination::Destination;
use super::filter::KeyFilter;
use super::pairing::{DatabaseMap, Pairing, Scope};
use super::source::Source;
use super::survey::Survey;
use crate::bulk_write::Target;
use crate::connect;
use crate::error::Failure;
use bytes::Bytes;
use meshwork_client::{Mesh, NamespaceSettings, Scan};
use std::collections::BTreeSet;

/// A database and its namespace.
pub(super) struct Database {
    pub(super) destination: Destination,
    /// In the order of `Survey::servers`.
    pub(super) sources: Vec<Source>,
}

/// The databases to pair. Redis does not list an empty database, but `--all-databases` covers its namespace.
pub(super) async fn numbers(pairing: &Pairing, mesh: &Mesh, survey: &Survey) -> Result<BTreeSet<u32>, Failure> {
    let mut numbers = survey.numbers();
    if pairing.scope == Scope::All && !survey.is_cluster {
        numbers.extend(pairing.existing(&DatabaseMap::of(mesh).await?).into_keys());
    }
    Ok(numbers)
}

/// Any key of a namespace that passes the filter.
pub(super) async fn first_key(
    mesh: &Mesh,
    settings: &NamespaceSettings,
    filter: &KeyFilter,
) -> Result<Option<Bytes>, Failure> {
    let target = Target::new(mesh, settings, false, true);
    let mut scan = MeshKeys::new(&target);
    while let Some(keys) = scan.next(&target, filter).await? {
        if let Some(key) = keys.into_iter().next() {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

impl Database {
    pub(super) async fn open(
        destination: Destination,
        (dialer, survey): (&Dialer, &Survey),
        number: u32,
        filter: &KeyFilter,
    ) -> Result<Self, Failure> {
        let mut sources = Vec::new();
        for server in survey.servers() {
            let connection = dialer.connect_for_keys(server).await?;
            sources.push(Source::open(connection, number, filter.clone(), destination.target()).await?);
        }
        Ok(Self { destination, sources })
    }
}

/// A scan of a namespace that retries.
pub(super) struct MeshKeys(Scan);

impl MeshKeys {
    pub(super) fn new(target: &Target) -> Self {
        Self(target.namespace.scan(""))
    }

    /// The next page, which may be empty; `None` after the last one.
    pub(super) async fn next(&mut self, target: &Target, filter: &KeyFilter) -> Result<Option<Vec<Bytes>>, Failure> {
        let Some(position) = self.0.position() else { return Ok(None) };
        let page = target.retried(async |is_repeated| {
            if is_repeated {
                self.0 = target.namespace.scan("").from_position(position);
            }
            self.0.next_page().await
        });
        let mut page = page.await.map_err(connect::failure)?;
        page.iter_mut().for_each(|keys| keys.retain(|key| filter.admits(key)));
        Ok(page)
    }
}
