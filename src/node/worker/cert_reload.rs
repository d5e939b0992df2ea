//! Reloads the node's certificate when its files change, and warns before it expires. Only new links use the new one.
//!
//! Shard 0's thread watches the files and notifies all threads, so that they use the same identity.

use crate::shared::Shared;
use meshwork_transport::{Endpoint, IdentityWatch, RENEW_WITHIN, Role, WATCH_EVERY, rfc3339};
use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::time::Instant;

/// Interval between two warnings about an expiring certificate.
const LOG_EVERY: Duration = Duration::from_secs(24 * 3600);

/// Watches the certificate files of the current configuration. `watch` must be older than the loaded identity.
pub(crate) async fn watch(shared: Arc<Shared>, mut watch: IdentityWatch) {
    let mut config = shared.config.subscribe();
    let mut log_at = Instant::now();
    let mut logged = Validity::Long;
    loop {
        if let Some(identity) = watch.look() {
            let (own, name) = (identity.own(), &shared.own_hello().name);
            if own.role != Role::Node || !own.covers(name) {
                tracing::warn!(
                    "the new certificate is for the {} {:?}, and the old one stays in use: peers would refuse this node; issue one \
                     for it with `meshwork cert node {name}`",
                    own.role,
                    own.name
                );
            } else if shared.mesh_settings.borrow().settings.certificates().is_revoked(identity.certificate()) {
                tracing::warn!(
                    "the new certificate is revoked, and the old one stays in use: issue another with `meshwork cert node {name}`"
                );
            } else if identity.is_of(shared.cluster) {
                shared.set_certificate(&identity);
                shared.renewed.send_replace(Some(identity));
                log_at = Instant::now();
            } else {
                tracing::warn!(
                    "the new certificate files are of another cluster, and the old ones stay in use: make an authority that takes \
                     another's place with `meshwork cert init --replaces OLD_CA`"
                );
            }
        }
        let end = UNIX_EPOCH + Duration::from_secs(shared.certificate_expires.load(Ordering::Relaxed));
        let left = left(end, SystemTime::now());
        if Instant::now() >= log_at || (left == Validity::Expired && logged != left) {
            log_at = Instant::now() + LOG_EVERY;
            let file = config.borrow().tls.files.cert.display().to_string();
            match &left {
                Validity::Long => {}
                Validity::Days(days) => tracing::warn!(
                    file,
                    end = rfc3339(end),
                    "the certificate of this node ends within {days}: replace the file with a new one (`meshwork cert node`); \
                     no restart is needed"
                ),
                Validity::Expired => tracing::error!(
                    file,
                    end = rfc3339(end),
                    "the certificate of this node has expired, and new links to it fail: replace the file with a new one \
                     (`meshwork cert node`); no restart is needed"
                ),
            }
            logged = left;
        }
        tokio::select! {
            () = tokio::time::sleep(WATCH_EVERY) => {}
            // Each reload of the configuration checks the files again, even if their paths are the same.
            changed = config.changed() => match changed {
                Ok(()) => watch.watch(config.borrow_and_update().tls.files.clone()),
                Err(_) => return,
            },
        }
    }
}

/// Uses each renewed identity for the handshakes of one shard's endpoint.
pub(crate) async fn use_renewed(shared: Arc<Shared>, endpoint: Endpoint) {
    let mut renewed = shared.renewed.subscribe();
    loop {
        let identity = renewed.borrow_and_update().clone();
        if let Some(Err(error)) = identity.map(|identity| endpoint.reload(&identity)) {
            tracing::warn!(%error, "the new certificate files cannot be used; the old ones stay in use");
        }
        if renewed.changed().await.is_err() {
            return;
        }
    }
}

/// The remaining validity of a certificate.
#[derive(Debug, PartialEq, Eq)]
enum Validity {
    /// No action is needed.
    Long,
    /// It expires soon: the days that are left, rounded up, as text.
    Days(String),
    Expired,
}

fn left(end: SystemTime, now: SystemTime) -> Validity {
    match end.duration_since(now) {
        Ok(left) if left > RENEW_WITHIN => Validity::Long,
        Ok(left) if !left.is_zero() => Validity::Days(match left.as_secs().div_ceil(24 * 3600) {
            0 | 1 => "1 day".to_owned(),
            days => format!("{days} days"),
        }),
        Ok(_) | Err(_) => Validity::Expired,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_within_two_weeks_is_told_in_days() {
        let (now, day) = (SystemTime::now(), Duration::from_secs(24 * 3600));
        assert_eq!(left(now + 15 * day, now), Validity::Long);
        assert_eq!(left(now + 13 * day, now), Validity::Days("13 days".to_owned()));
        assert_eq!(left(now + day / 2, now), Validity::Days("1 day".to_owned()));
        assert_eq!(left(now - day, now), Validity::Expired);
    }
}
