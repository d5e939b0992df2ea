//! A minimal HTTP client for the node on this machine, used by `check --local` and `support-bundle`.
//!
//! Container probes run it, so it needs no certificate and no async runtime. It sends one HTTP/1.1 GET, and bounds the
//! response in bytes and time.

use crate::http_response;
use meshwork_transport::{Identity, TlsFiles, https_client_config};
use rustls::{ClientConnection, StreamOwned};
use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    sync::Arc,
    time::{Duration, Instant},
};

/// The HTTP address of the node on this machine; `None` if `http.listen` is `off`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HttpAddress(Option<SocketAddr>);

impl HttpAddress {
    pub(crate) fn address(self) -> Result<SocketAddr, String> {
        self.0.ok_or_else(|| {
            "the node here has no HTTP address: http.listen is off; set it, or give --http IP:PORT".to_owned()
        })
    }
}

pub(crate) fn address(text: &str) -> Result<HttpAddress, String> {
    if text == "off" {
        return Ok(HttpAddress(None));
    }
    text.parse()
        .map(|address| HttpAddress(Some(address)))
        .map_err(|_| "it is no IP:PORT, as in 127.0.0.1:7480".to_owned())
}

/// Sends one GET, and returns the status and body. It stops reading after about `most` bytes.
pub(crate) fn get(address: SocketAddr, path: &str, timeout: Duration, most: u64) -> std::io::Result<(u16, String)> {
    get_over(address, path, timeout, most, |socket| socket)
}

/// As `get`, over TLS and with the rights of a certificate.
pub(crate) fn get_as(
    files: &TlsFiles,
    address: SocketAddr,
    path: &str,
    timeout: Duration,
    most: u64,
) -> std::io::Result<(u16, String)> {
    let identity = Identity::load(files).map_err(std::io::Error::other)?;
    let config = https_client_config(&identity).map_err(std::io::Error::other)?;
    let connection = ClientConnection::new(Arc::new(config), address.ip().into()).map_err(std::io::Error::other)?;
    get_over(address, path, timeout, most, |socket| StreamOwned::new(connection, socket))
}

fn get_over<Stream: Read + Write>(
    address: SocketAddr,
    path: &str,
    timeout: Duration,
    most: u64,
    wrap: impl FnOnce(TcpStream) -> Stream,
) -> std::io::Result<(u16, String)> {
    let end = Instant::now() + timeout;
    let socket = TcpStream::connect_timeout(&address, timeout)?;
    socket.set_write_timeout(Some(timeout))?;
    socket.set_read_timeout(Some(timeout))?;
    let mut stream = wrap(socket.try_clone()?);
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nAccept: text/plain\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut answer = Vec::new();
    let mut chunk = [0; 4096];
    loop {
        // The timeout covers the whole response, so a slow server cannot hold a probe longer than a silent one.
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(std::io::Error::new(std::io::ErrorKind::TimedOut, "the answer was not complete in time"));
        }
        socket.set_read_timeout(Some(left))?;
        match stream.read(&mut chunk) {
            Ok(0) => break,
            Ok(count) => answer.extend_from_slice(&chunk[..count]),
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                return Err(std::io::Error::new(std::io::ErrorKind::TimedOut, "the answer was not complete in time"));
            }
            Err(error) => return Err(error),
        }
        if answer.len() as u64 > most {
            break;
        }
    }
    let (status, body) = http_response::parse(&answer).ok_or_else(|| {
        std::io::Error::new(std::io::ErrorKind::InvalidData, "the program at this address does not speak HTTP")
    })?;
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}
