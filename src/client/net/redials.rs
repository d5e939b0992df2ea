//! Paces the dials that follow a failed one.
//!
//! A client has a link to each shard of a node. On a busy host many handshakes at once all time out, and their retries
//! keep the host busy. So only a few redials run at a time for each host. A link's first dial, and its first one after
//! a loss, never wait.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError, Weak},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most redials that run at once to one host.
const REDIALS_MAX: usize = 4;

/// The hosts with running or waiting redials.
#[derive(Default)]
pub(crate) struct Redials(Mutex<BTreeMap<IpAddr, Weak<Semaphore>>>);

impl Redials {
    /// Waits until a redial to `host` may begin. The dialer keeps the permit until the handshake ends.
    pub(crate) async fn admit(&self, host: IpAddr) -> OwnedSemaphorePermit {
        self.permits_of(host).acquire_owned().await.expect("the semaphore is never closed")
    }

    fn permits_of(&self, host: IpAddr) -> Arc<Semaphore> {
        let mut hosts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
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
        let (redials, dead) = (Redials::default(), IpAddr::from([192, 0, 2, 1]));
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
