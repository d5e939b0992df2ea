//! The UDP sockets of a mesh: its links share one for each address family.
//!
//! quinn keeps 13 MB of receive buffer for each socket, so a socket for each link would cost a client of 64 shards
//! close to a gigabyte. A broken path in the network is often broken for one pair of ports only, so after a lost link
//! new links get a new socket with a fresh port. A dead node fails every dial, so failed dials share a socket, and
//! replace it only when it has reached an age. A socket closes with the last link or dialer that uses it.

use meshwork_transport::{Endpoint, EndpointError, Identity, TransportOptions};
use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};
use tokio::{
    runtime::{Handle, Id},
    time::Instant,
};

/// The socket for new links of one address family, the runtime that drives it, and when it was opened.
type SharedSocket = Option<(Id, Weak<Endpoint>, Instant)>;

/// The sockets for new links: one for IPv4, one for IPv6.
#[derive(Default)]
pub(crate) struct Endpoints([Mutex<SharedSocket>; 2]);

impl Endpoints {
    /// The socket for a new link to `address`. The dialer keeps it until the link ends, and then calls `replace`.
    pub(crate) fn to(&self, address: SocketAddr, identity: &Identity) -> Result<Arc<Endpoint>, EndpointError> {
        let mut shared = self.0[usize::from(address.is_ipv6())].lock().unwrap_or_else(PoisonError::into_inner);
        let here = Handle::current().id();
        if let Some((runtime, endpoint, _)) = &*shared
            && *runtime == here
            && let Some(endpoint) = endpoint.upgrade()
        {
            return Ok(endpoint);
        }
        let any: SocketAddr = match address {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        let endpoint = Arc::new(Endpoint::client(any, identity, TransportOptions::default())?);
        *shared = Some((here, Arc::downgrade(&endpoint), Instant::now()));
        Ok(endpoint)
    }

    /// New links use a new socket in place of `used`, if that is at least `age` old. Links that are up on it stay.
    /// Returns the socket if new links still use it. The dialer keeps it open until its next dial.
    pub(crate) fn replace(&self, used: Arc<Endpoint>, age: Duration) -> Option<Arc<Endpoint>> {
        for shared in &self.0 {
            let mut shared = shared.lock().unwrap_or_else(PoisonError::into_inner);
            match &*shared {
                Some((_, endpoint, opened)) if endpoint.as_ptr() == Arc::as_ptr(&used) => {
                    if opened.elapsed() < age {
                        return Some(used);
                    }
                    *shared = None;
                }
                Some(_) | None => {}
            }
        }
        None
    }

    /// New links use new sockets: the certificate has changed.
    pub(crate) fn renew(&self) {
        for shared in &self.0 {
            *shared.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }
}
