//! Starts the Redis gateway beside a node in this process: at `resp.listen` for `serve`, at the first free port for
//! `dev`.

use crate::context::Context;
use crate::error::{Exit, Failure};
use meshwork_client::{LocalLink, Mesh, Tls};
use meshwork_gateway::{Gateway, Options, StartError};
use meshwork_transport::TlsFiles;
use std::{
    net::{Ipv4Addr, SocketAddr},
    ops::RangeInclusive,
    sync::Arc,
};

/// The default port of Redis.
const PORT: u16 = 6379;
/// The number of ports that `dev` tries.
const PORTS: u16 = 100;

/// Serves the mesh of the node behind `link` to Redis clients. Other nodes are asked with this node's own certificate.
pub(crate) fn serve(
    address: SocketAddr,
    link: Arc<dyn LocalLink>,
    files: &TlsFiles,
    options: Options,
) -> Result<Gateway, Failure> {
    let builder = Mesh::builder().local(link).tls(Tls::files(&files.ca, &files.cert, &files.key));
    Gateway::start(address, builder, options).map_err(|error| {
        let is_misconfigured = matches!(error, StartError::Exposed(_) | StartError::Access(_));
        Failure::new(if is_misconfigured { Exit::Usage } else { Exit::Failed }, error)
    })
}

/// The default options beside a node with this memory limit.
pub(crate) fn options(memory: u64) -> Options {
    let mut options = Options::default();
    options.messages_max = memory / 8;
    options.system_memory = meshwork_node::config::host_memory();
    options.slow_log = Some(meshwork_node::SLOW_LOG);
    options
}

/// The ports that a Redis port of `dev` tries: from `first` or 6379 upwards, or only that one if it `is_fixed`.
pub(crate) fn dev_ports(first: Option<u16>, is_fixed: bool) -> RangeInclusive<u16> {
    let first = first.unwrap_or(PORT);
    first..=if is_fixed { first } else { first.saturating_add(PORTS - 1) }
}

/// As `serve`, at the first free one of `ports`. In a development mesh, clients may create databases.
pub(crate) fn serve_for_dev(
    link: &Arc<dyn LocalLink>,
    context: &Context,
    memory: u64,
    is_cluster: bool,
    ports: RangeInclusive<u16>,
) -> Result<Gateway, Failure> {
    // With certificates, the gateway reaches a key's owners directly, and all members for a flush.
    let tls = Tls::files(&context.ca, &context.cert, &context.key);
    let builder = || Mesh::builder().local(link.clone()).seeds(context.seeds.clone()).tls(tls.clone());
    let mut options = options(memory);
    options.may_create = true;
    options.cluster = is_cluster.then_some(Ipv4Addr::LOCALHOST.into());
    (options.splits_keys, options.redirects) = (is_cluster, is_cluster);
    for port in ports.clone() {
        let address = (Ipv4Addr::LOCALHOST, port).into();
        match Gateway::start(address, builder(), options.clone()) {
            Err(StartError::Listen(..)) => {}
            started => return started.map_err(|error| Failure::new(Exit::Failed, error)),
        }
    }
    let what = match ports.into_inner() {
        (first, last) if first == last => {
            format!("port {first} is taken, so Redis clients would reach another program")
        }
        (first, last) => format!("no free port from {first} to {last}"),
    };
    Err(Failure::new(Exit::Failed, what)
        .next("stop that program, which `ss -tlnp` names, or give another --redis-port"))
}
