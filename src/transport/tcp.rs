//! TCP listeners and keepalive, for the HTTP and Redis ports.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    time::Duration,
};

#[cfg(not(windows))]
use std::os::fd::AsFd as AsSocket;
#[cfg(windows)]
use std::os::windows::io::AsSocket;

/// Idle time before the first keepalive probe. Redis uses the same value.
const KEEP_ALIVE_AFTER: Duration = Duration::from_secs(300);

/// Opens a non-blocking listener at `address`. On a host without IPv6, `[::]` falls back to `0.0.0.0`.
///
/// # Errors
/// The port is in use, or the address does not belong to this host.
pub fn listen_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = match TcpListener::bind(address) {
        Err(error) if address == SocketAddr::new([0u16; 8].into(), address.port()) && is_without_family(&error) => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).map_err(|_| error)?
        }
        listener => listener?,
    };
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Turns on TCP keepalive. It detects dead peers, and keeps idle connections open behind load balancers.
///
/// # Errors
/// The system rejects the option.
pub fn keep_alive(stream: &impl AsSocket) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_keepalive(&socket2::TcpKeepalive::new().with_time(KEEP_ALIVE_AFTER))
}

/// Whether the host has no addresses of this family.
fn is_without_family(error: &io::Error) -> bool {
    !matches!(error.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_takes_a_free_port_and_none_in_use() {
        let first = listen_tcp(([127, 0, 0, 1], 0).into()).unwrap();
        let error = listen_tcp(first.local_addr().unwrap()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        assert!(listen_tcp(SocketAddr::new([0u16; 8].into(), 0)).is_ok());
    }
}
