//! The questions that `meshwork serve` answers beside the node's own requests (`crate::http::Responder`).
//!
//! A question is a `Question` as JSON, and its answer is a `Result` as JSON. The node authenticates the inquirer.

use meshwork_client::{ErrorKind, Mesh};
use meshwork_core::region::Region;
use meshwork_transport::{Endpoint, EndpointError, Identity, TransportOptions};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    fmt,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    /// The node's own traffic of so many recent seconds.
    History { seconds: u64 },
    /// A page of the sketches of a namespace, from this position of a scan. Other regions may ask this.
    Sketches { namespace: String, from: u64 },
    /// The node puts `Sketches` to a region, with its own certificate.
    SketchesOf { region: Region, namespace: String, from: u64 },
}

/// Why a question has no answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Unanswered {
    /// The node does not know the question, or is embedded in another program.
    Unsupported,
    /// The inquirer may not ask this. A region has not added the inquiring one, or not linked the namespace to it.
    NotAllowed,
    Failed(String),
}

impl Unanswered {
    pub(crate) fn failed(why: impl fmt::Display) -> Self {
        Self::Failed(why.to_string())
    }
}

impl From<meshwork_client::Error> for Unanswered {
    fn from(error: meshwork_client::Error) -> Self {
        if *error.kind() == ErrorKind::Unsupported { Self::Unsupported } else { Self::failed(error.message()) }
    }
}

pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("the maps of inquiries have keys that JSON allows")
}

pub(crate) fn decode<T: DeserializeOwned>(answer: &[u8]) -> Result<T, Unanswered> {
    serde_json::from_slice(answer).unwrap_or(Err(Unanswered::Unsupported))
}

/// A socket on a free port, for one request to a node of another mesh.
pub(crate) fn endpoint_for(address: SocketAddr, identity: &Identity) -> Result<Endpoint, EndpointError> {
    let any = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    Endpoint::client(SocketAddr::new(any, 0), identity, TransportOptions::default())
}

/// Asks the node at `address`, or any node.
pub(crate) async fn ask<T: DeserializeOwned>(
    mesh: &Mesh,
    address: Option<SocketAddr>,
    question: &Question,
    within: Duration,
) -> Result<T, Unanswered> {
    decode(&mesh.inquire(address, encode(question), within).await?)
}
