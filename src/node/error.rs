//! The errors of `Node::start`. Each message names the problem and the fix.

use crate::config::ConfigProblem;
use meshwork_transport::EndpointError;
use std::{io, net::SocketAddr, path::PathBuf};

/// Why a node did not start. Nothing is left running; fix the named problem and start again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration does not fit this host.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Config(Vec<ConfigProblem>),
    /// The data directory has another `cluster.placement`.
    #[error("{0}")]
    Placement(ConfigProblem),
    /// The data directory cannot be used. A damaged store causes no error, because the node sets it aside.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The certificate files cannot be used now, for example before the clock is set. Lasting faults are `Config`.
    #[error(transparent)]
    Certificate(#[from] meshwork_transport::IdentityError),
    /// A UDP port cannot be opened.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// The HTTP address cannot be opened.
    #[error(
        "cannot listen on TCP {address} for http.listen: {source}; stop the program that uses it, or set another address or \"off\""
    )]
    Http {
        /// The address.
        address: SocketAddr,
        /// The system's error.
        source: std::io::Error,
    },
    /// The node's own address is unknown, so no other node could reach it.
    #[error(
        "cannot find the address at which others reach this node: {reason}; start again when DNS and the network are up, or set transport.advertise to its host:port"
    )]
    Advertise {
        /// The attempts.
        reason: String,
    },
    /// The system could not provide a thread, a runtime or a file descriptor.
    #[error("the system refused a thread: {0}")]
    System(#[from] std::io::Error),
    /// A thread ended while starting; its panic message was logged.
    #[error("a thread of the node ended while starting: this is a bug")]
    Thread,
}

/// Why the data directory cannot be used. Nothing was changed in it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// A file operation failed.
    #[error("{}: {source}; node.data_dir must be a directory this user may write", path.display())]
    File {
        /// Which file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Another process has locked the directory.
    #[error("{} is in use by another meshwork process: stop that one, or give this node its own node.data_dir", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The identity file is damaged, or has an unknown format.
    #[error(
        "{} is damaged ({reason}): restore it, or remove it so that this node starts as a new one and its old id is removed from the mesh",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The problem with it.
        reason: String,
    },
    /// The directory belongs to a node of another cluster.
    #[error(
        "{} is the data directory of a node of another cluster ({theirs}, and this node's certificate is of {ours}): give this node its own node.data_dir, or the certificate of that cluster; an authority that takes another's place is made with `meshwork cert init --replaces OLD_CA`",
        path.display()
    )]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The directory's cluster id, in hexadecimal.
        theirs: String,
        /// The cluster of the certificate, hexadecimal.
        ours: String,
    },
    /// The system gives no random numbers.
    #[error("no random numbers from the system: {0}")]
    Random(io::Error),
}
