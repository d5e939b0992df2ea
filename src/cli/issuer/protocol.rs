//! The messages to and from the issuer. A connection carries one request and one reply, each a line of JSON.

use meshwork_transport::issuer::{IssuerConnector, is_of_another_authority};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    time::{Duration, SystemTime},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpStream,
};

/// The time limit of a whole connection, on both sides.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const REQUEST_BYTES_MAX: u64 = 16 << 10;
/// A reply includes the token files.
const REPLY_BYTES_MAX: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Checks a token without using it. The reply is an `Offer`.
    Inspect { secret: String },
    /// Uses a token. The reply is a `Grant`. A repeat of the same request uses the token only once.
    Join { secret: String, node: JoiningNode },
    /// Renews the caller's certificate. The reply is the new one as PEM.
    Renew,
    /// As `Renew`, with this address in place of the former one.
    RenewAt(NodeAddress),
}

/// The address that a node advertises.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct NodeAddress {
    pub(super) socket: SocketAddr,
    /// The host name in its `transport.advertise`.
    pub(super) name: Option<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct JoiningNode {
    pub(crate) name: String,
    /// Whether the issuer may append a number to a name that is taken.
    pub(crate) may_rename: bool,
    /// Its `transport.advertise`.
    pub(crate) address: String,
    /// The host names and addresses for its certificate.
    pub(crate) hosts: Vec<String>,
    /// Its `SubjectPublicKeyInfo` in DER.
    pub(crate) public_key: Vec<u8>,
}

/// The facts that a node needs to check its machine before it uses the token.
#[derive(Serialize, Deserialize)]
pub(crate) struct Offer {
    /// The settings that all nodes share, as TOML values by name.
    pub(crate) settings: BTreeMap<String, String>,
    pub(crate) now: SystemTime,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Grant {
    pub(crate) name: String,
    pub(crate) certificate: String,
    /// The issuer's CA file.
    pub(crate) authorities: String,
    pub(crate) seeds: Vec<String>,
    /// The contents of the files of `resp.tokens` and `http.tokens`, by setting. They hold only hashes.
    pub(crate) token_files: BTreeMap<String, String>,
}

/// Why a request has no result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum IssuerError {
    /// Nothing changed, and a retry would fail too.
    Refused { why: String, next: String },
    /// A retry may succeed.
    Unavailable(String),
}

impl IssuerError {
    pub(super) fn refused(why: impl Into<String>, next: &str) -> Self {
        Self::Refused { why: why.into(), next: next.to_owned() }
    }

    pub(super) fn unavailable(why: impl std::fmt::Display) -> Self {
        Self::Unavailable(why.to_string())
    }
}

/// Sends one request to the issuer at `address`.
pub(crate) async fn call<T: DeserializeOwned>(
    address: &str,
    connector: &IssuerConnector,
    request: &Request,
) -> Result<T, IssuerError> {
    let exchange = async {
        let mut stream = connector.connect(TcpStream::connect(address).await?).await?;
        send(&mut stream, request).await?;
        receive(&mut stream, REPLY_BYTES_MAX).await
    };
    match tokio::time::timeout(TIMEOUT, exchange).await {
        Ok(Ok(reply)) => reply,
        Ok(Err(error)) if is_of_another_authority(&error) => Err(match request {
            Request::Renew | Request::RenewAt(_) => IssuerError::refused(
                "its authority has not signed this node's certificate",
                "put ca.pem and ca.key of the current authority into its issuer.dir",
            ),
            Request::Inspect { .. } | Request::Join { .. } => IssuerError::refused(
                "the token is damaged or of another mesh, because it pins another authority",
                "copy the whole line that `meshwork init` or `meshwork token join` has printed",
            ),
        }),
        Ok(Err(error)) => Err(IssuerError::unavailable(error)),
        Err(_) => Err(IssuerError::unavailable(format_args!("no answer within {TIMEOUT:?}"))),
    }
}

pub(super) async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let line = serde_json::to_string(message)? + "\n";
    stream.write_all(line.as_bytes()).await?;
    stream.flush().await
}

pub(super) async fn receive<T: DeserializeOwned>(stream: impl AsyncRead + Unpin, bytes_max: u64) -> io::Result<T> {
    let mut line = Vec::new();
    BufReader::new(stream.take(bytes_max)).read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}
