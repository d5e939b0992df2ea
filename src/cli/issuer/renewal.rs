//! Renews this node's certificate when it is due or its hosts must change, and reports failures to `meshwork check`.
//!
//! The key stays the same, so one atomic rename installs the certificate, and no crash leaves a mismatched pair. The
//! node then loads the file like any other changed certificate.

use super::protocol::{self, IssuerError, NodeAddress, Request};
use super::{CERTIFICATE_DAYS, hosts::WantedHosts};
use crate::atomic_file;
use futures_util::{StreamExt, stream::FuturesUnordered};
use meshwork_node::{NodeHandle, RenewalState};
use meshwork_transport::{Identity, SignedCertificate, decode_text, issuer::IssuerConnector};
use std::{
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

/// A certificate is renewed when it is 30 days old. That leaves eleven months to repair or replace the issuer.
const RENEW_WITHIN: Duration = Duration::from_secs((CERTIFICATE_DAYS.unsigned_abs() - 30) * 86_400);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const CHECK_EVERY: Duration = Duration::from_secs(60);
/// The interval at which the wanted hosts are read.
const HOSTS_EVERY: Duration = Duration::from_secs(1);
/// Earlier failures are not reported, because the issuer needs a moment to see a node that has just started.
const REPORT_FROM_BACKOFF: Duration = Duration::from_secs(8);

/// Keeps the certificate valid until the task is dropped. Each reload of the configuration starts over.
pub(crate) async fn run(node: Arc<NodeHandle>) {
    let mut reloads = node.config_reloads();
    loop {
        tokio::select! {
            () = keep_valid(&node) => {}
            _ = reloads.changed() => {}
        }
    }
}

async fn keep_valid(node: &NodeHandle) {
    let Some(issuer) = node.config().issuer_address.clone() else {
        node.report_renewal(RenewalState::Manual);
        return std::future::pending().await;
    };
    let (mut backoff, mut logged) = (BACKOFF_MIN, None);
    node.report_renewal(RenewalState::Working);
    loop {
        let wanted = WantedHosts::of(node);
        let renewed = renew_if_needed(node, &issuer, &wanted.clone().unwrap_or_default()).await;
        let Err(error) = renewed.and(wanted.clone()) else {
            (backoff, logged) = (BACKOFF_MIN, None);
            node.report_renewal(RenewalState::Working);
            wait_for_change(node, &wanted, CHECK_EVERY).await;
            continue;
        };
        if backoff >= REPORT_FROM_BACKOFF && logged.as_ref() != Some(&error) {
            let (state, why) = match &error {
                IssuerError::Refused { why, next } => (RenewalState::Refused, format!("{why}; {next}")),
                IssuerError::Unavailable(why) => (RenewalState::Failing, why.clone()),
            };
            tracing::warn!(issuer, "this node cannot renew its certificate, and retries each minute: {why}");
            node.report_renewal(state);
            logged = Some(error);
        }
        let has_changed = wait_for_change(node, &wanted, backoff).await;
        backoff = if has_changed { BACKOFF_MIN } else { CHECK_EVERY.min(2 * backoff) };
    }
}

/// Waits until `limit` has passed, or the wanted hosts differ from these. Returns whether they do.
async fn wait_for_change(node: &NodeHandle, wanted: &Result<WantedHosts, IssuerError>, limit: Duration) -> bool {
    let changed = async {
        while WantedHosts::of(node) == *wanted {
            tokio::time::sleep(HOSTS_EVERY).await;
        }
    };
    tokio::time::timeout(limit, changed).await.is_ok()
}

fn is_due(certificate: &SignedCertificate) -> bool {
    certificate.expires < SystemTime::now() + RENEW_WITHIN
}

fn failed(path: &Path, error: &std::io::Error) -> IssuerError {
    IssuerError::Unavailable(format!("{}: {error}", path.display()))
}

fn read(path: &Path) -> Result<Vec<u8>, IssuerError> {
    std::fs::read(path).map_err(|error| failed(path, &error))
}

/// Renews the certificate if it is due, or its hosts are not the `wanted` ones.
async fn renew_if_needed(node: &NodeHandle, issuer: &str, wanted: &WantedHosts) -> Result<(), IssuerError> {
    let (files, address) = (node.config().tls.files.clone(), NodeAddress::of(node));
    let old = SignedCertificate::from_pem(&decode_text(&read(&files.cert)?).unwrap_or_default());
    let is_old_due = old.as_ref().is_none_or(is_due);
    let differing = old.as_ref().map(|old| wanted.differences(old)).unwrap_or_default();
    if !is_old_due && differing.is_empty() {
        return Ok(());
    }
    let connector = IssuerConnector::member(&files).map_err(IssuerError::unavailable)?;
    let (of_address, others): (Vec<_>, Vec<_>) = differing.iter().partition(|host| address.hosts().contains(host));
    let (pem, refusal) = match of_address.is_empty() {
        true => (ask(node, issuer, &connector, &Request::Renew).await?, None),
        false => match ask(node, issuer, &connector, &Request::RenewAt(address)).await.map_err(explained) {
            Ok(pem) => (pem, None),
            // An address that the issuer cannot verify must not let the certificate expire.
            Err(error) if is_old_due || !others.is_empty() => {
                (ask(node, issuer, &connector, &Request::Renew).await?, Some(error))
            }
            Err(error) => return Err(error),
        },
    };
    // An issuer with a wrong clock must not replace a valid certificate with a worse one.
    Identity::from_pem(&files, &read(&files.ca)?, pem.as_bytes(), &read(&files.key)?, SystemTime::now())
        .map_err(|error| IssuerError::Unavailable(format!("the new certificate is not usable: {error}")))?;
    let Some(new) = SignedCertificate::from_pem(&pem).filter(|new| !is_due(new)) else {
        return Err(IssuerError::unavailable("the new certificate expires too soon; compare the clocks"));
    };
    let still_differing = wanted.differences(&new);
    if is_old_due || still_differing != differing {
        atomic_file::replace(&files.cert, &pem).map_err(|error| failed(&files.cert, &error))?;
        tracing::info!(days = CERTIFICATE_DAYS, hosts = new.hosts.join(","), "this node has renewed its certificate");
    }
    if still_differing.is_empty() {
        return Ok(());
    }
    Err(refusal.unwrap_or_else(|| {
        IssuerError::Unavailable(format!("the issuer does not add or drop {}; upgrade it", still_differing.join(", ")))
    }))
}

/// Explains why a new address was not signed.
fn explained(error: IssuerError) -> IssuerError {
    let IssuerError::Unavailable(why) = error else { return error };
    IssuerError::Unavailable(format!("its new address is not signed: {why}; start the issuer"))
}

/// Asks the issuer for a certificate. The issuer's address may have changed too, so this also looks for it among the
/// members. Only a node with the authority's key can answer.
async fn ask(
    node: &NodeHandle,
    issuer: &str,
    connector: &IssuerConnector,
    request: &Request,
) -> Result<String, IssuerError> {
    let mut failure = match protocol::call(issuer, connector, request).await {
        Err(error @ IssuerError::Unavailable(_)) => error,
        answer => return answer,
    };
    let status = node.status();
    let live = status.members.iter().filter(|member| member.health != "down" && member.role != "removed");
    let others = live.map(|member| member.address.to_string()).filter(|address| address != issuer);
    let call = |address: String| async move { protocol::call(&address, connector, request).await };
    let mut calls: FuturesUnordered<_> = others.map(call).collect();
    while let Some(answer) = calls.next().await {
        match answer {
            Ok(pem) => return Ok(pem),
            Err(error @ IssuerError::Refused { .. }) => failure = error,
            Err(IssuerError::Unavailable(_)) => {}
        }
    }
    Err(failure)
}
