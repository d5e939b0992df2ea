//! Renews this node's certificate at `issuer.address`, and reports failures to `meshwork check`.
//!
//! The key stays the same, so one atomic rename installs the certificate, and no crash leaves a mismatched pair. The
//! node then loads the file like any other changed certificate.

use super::CERTIFICATE_DAYS;
use super::protocol::{self, IssuerError, Request};
use crate::atomic_file;
use meshwork_node::{NodeHandle, RenewalState};
use meshwork_transport::{Identity, SignedCertificate, TlsFiles, decode_text, issuer::IssuerConnector};
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

/// A certificate is renewed when it is 30 days old. That leaves eleven months to repair or replace the issuer.
const RENEW_WITHIN: Duration = Duration::from_secs((CERTIFICATE_DAYS.unsigned_abs() - 30) * 86_400);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const CHECK_EVERY: Duration = Duration::from_secs(60);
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
        let Err(error) = renew_if_due(&issuer, &node.config().tls.files).await else {
            (backoff, logged) = (BACKOFF_MIN, None);
            node.report_renewal(RenewalState::Working);
            tokio::time::sleep(CHECK_EVERY).await;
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
        tokio::time::sleep(backoff).await;
        backoff = CHECK_EVERY.min(2 * backoff);
    }
}

fn is_due(pem: &str) -> bool {
    SignedCertificate::from_pem(pem).is_none_or(|certificate| certificate.expires < SystemTime::now() + RENEW_WITHIN)
}

async fn renew_if_due(issuer: &str, files: &TlsFiles) -> Result<(), IssuerError> {
    let failed = |path: &std::path::Path, error| IssuerError::Unavailable(format!("{}: {error}", path.display()));
    let read = |path| std::fs::read(path).map_err(|error| failed(path, error));
    if !is_due(&decode_text(&read(&files.cert)?).unwrap_or_default()) {
        return Ok(());
    }
    let connector = IssuerConnector::member(files).map_err(IssuerError::unavailable)?;
    let new: String = protocol::call(issuer, &connector, &Request::Renew).await?;
    // An issuer with a wrong clock must not replace a valid certificate with a worse one.
    Identity::from_pem(files, &read(&files.ca)?, new.as_bytes(), &read(&files.key)?, SystemTime::now())
        .map_err(|error| IssuerError::Unavailable(format!("the new certificate is not usable: {error}")))?;
    if is_due(&new) {
        return Err(IssuerError::unavailable("the new certificate expires too soon; compare the clocks"));
    }
    atomic_file::replace(&files.cert, &new).map_err(|error| failed(&files.cert, error))?;
    tracing::info!(issuer, days = CERTIFICATE_DAYS, "this node has renewed its certificate");
    Ok(())
}
