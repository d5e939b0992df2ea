//! Paces redials, and the dials of links that no call needs yet.
//!
//! A client has a link to each shard of a node. On a busy host many handshakes at once all time out, and their retries
//! keep the host busy. So only a few redials run at a time for each host. A link's first dial for a call, and its first
//! one after a loss, never wait.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError, Weak},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most redials that run at once to one host.
const REDIALS_MAX: usize = 4;

/// The most dials that run at once before a call needs their links.
const EARLY_DIALS_MAX: usize = 1;

/// See the module.
pub(crate) struct DialPace {
    /// The hosts with running or waiting redials.
    hosts: Mutex<BTreeMap<IpAddr, Weak<Semaphore>>>,
    early: Arc<Semaphore>,
}

impl Default for DialPace {
    fn default() -> Self {
        Self { hosts: Mutex::default(), early: Arc::new(Semaphore::new(EARLY_DIALS_MAX)) }
    }
}

impl DialPace {
    /// As `admit`, for a link that no call needs yet.
    pub(crate) async fn admit_early(&self) -> OwnedSemaphorePermit {
        self.early.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Waits until a redial to `host` may begin. The dialer keeps the permit until the handshake ends.
    pub(crate) async fn admit(&self, host: IpAddr) -> OwnedSemaphorePermit {
        self.permits_of(host).acquire_owned().await.expect("the semaphore is never closed")
    }

    fn permits_of(&self, host: IpAddr) -> Arc<Semaphore> {
        let mut hosts = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        hosts.retain(|_, permits| permits.strong_count() > 0);
        let permits = hosts.get(&host).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(Semaphore::new(REDIALS_MAX)));
        hosts.insert(host, Arc::downgrade(&permits));
        permits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Waker};

    #[tokio::test]
    async fn a_host_gets_a_few_redials_at_a_time_and_delays_no_other_host() {
        let (redials, dead) = (DialPace::default(), IpAddr::from([192, 0, 2, 1]));
        let mut running = Vec::new();
        for _ in 0..REDIALS_MAX {
            running.push(redials.admit(dead).await);
        }
        let mut next = std::pin::pin!(redials.admit(dead));
        assert!(next.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        drop(redials.admit(IpAddr::from([192, 0, 2, 2])).await);
        running.pop();
        drop(next.await);
    }
}
