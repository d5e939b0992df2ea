//! Starts and stops the nodes of `dev`, with their files and ports.
//!
//! Certificates are created for this mesh only. Without `--dir`, all files are in a private temporary directory.
//!
//! Ports are taken as one block: UDP from 7400, eight per node, and HTTP from 7480. If any port of a block is in use,
//! the next block is tried. That also happens if a port is taken between probing and binding.

use crate::commands::serve::http;
use crate::commands::{cert, serve};
use crate::context::Context;
use crate::error::{Exit, Failure};
use meshwork_node::{Config, Node, NodeHandle, StartError, config::MemoryLimit};
use meshwork_transport::{Authority, Identity, Rights, Role, TlsFiles};
use std::{
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The cluster's name, without regions.
const CLUSTER: &str = "dev";
/// First UDP port of the first block.
const UDP: u16 = 7400;
/// The UDP ports reserved for each node.
const UDP_PER_NODE: u16 = 8;
/// First HTTP port of the first block.
const HTTP: u16 = 7480;
/// The distance between blocks; larger than a block.
const BLOCK: u16 = 200;
/// How many blocks are tried.
const BLOCKS: u16 = 40;
/// How long a mesh on one machine may take to become ready.
const READY: Duration = Duration::from_secs(60);
/// Validity of the throwaway certificates, days.
const DAYS: i64 = 30;

/// The size of a development mesh.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MeshSize {
    /// How many nodes.
    pub(crate) nodes: u16,
    /// Shards per node.
    pub(crate) shards: u16,
    /// Memory limit per node, in bytes.
    pub(crate) memory: u64,
    /// Size of each node's SSD tier, in bytes.
    pub(crate) tier: Option<u64>,
    /// Whether a key's Redis slot selects its partition.
    pub(crate) has_slots: bool,
    /// `cluster.default_eviction`.
    pub(crate) eviction: &'static str,
}

/// One of the meshes that start together.
#[derive(Clone, Copy, Debug)]
pub(super) struct Site {
    /// The cluster's name.
    pub(super) cluster: &'static str,
    /// Its position among the meshes. They take turns at the blocks of ports, so that they never try the same one.
    pub(super) index: u16,
    /// How many meshes start.
    pub(super) count: u16,
}

/// A directory that is deleted on drop, unless the user named it.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    keep: bool,
}

impl Directory {
    /// The user's directory, or a new one for this mesh.
    pub(crate) fn open(named: Option<&Path>) -> Result<Self, Failure> {
        if let Some(path) = named {
            std::fs::create_dir_all(path).map_err(|error| Failure::file(path, &error))?;
            let path = std::fs::canonicalize(path).map_err(|error| Failure::file(path, &error))?;
            return Ok(Self { path, keep: true });
        }
        let unique = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let path = std::env::temp_dir().join(format!("meshwork-dev-{}-{unique:x}", std::process::id()));
        let mut builder = std::fs::DirBuilder::new();
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        // This fails if the path exists, so another user cannot plant the directory.
        builder.create(&path).map_err(|error| Failure::file(&path, &error))?;
        Ok(Self { path, keep: false })
    }

    /// Creates the certificates that are missing or expire within a day.
    fn certificates(&self, cluster: &str) -> Result<(), Failure> {
        let authority = if self.path.join("ca.pem").exists() {
            Authority::load(&self.path)
        } else {
            Authority::new(cluster).and_then(|made| made.write(&self.path).map(|_| made))
        };
        let authority = authority.map_err(cert::refusal)?;
        if authority.cluster() != cluster {
            let what = format!("{} has the authority of {:?}", self.path.display(), authority.cluster());
            return Err(Failure::usage(what).next("give --dir a directory of its own"));
        }
        // In a development mesh, the client gets an administrator's certificate.
        for (role, name, file) in [(Role::Node, "*", "node"), (Role::Admin, "dev", "me")] {
            let files = self.tls(file);
            let soon = SystemTime::now() + Duration::from_secs(24 * 60 * 60);
            if !Identity::load(&files).is_ok_and(|identity| identity.expires_at() > soon) {
                // `write` never overwrites a file.
                for path in [&files.cert, &files.key].into_iter().filter(|path| path.exists()) {
                    std::fs::remove_file(path).map_err(|error| Failure::file(path, &error))?;
                }
                let written = authority.issue(role, name, DAYS).and_then(|pair| pair.write(&self.path, file));
                written.map_err(cert::refusal)?;
            }
        }
        Ok(())
    }

    fn tls(&self, name: &str) -> TlsFiles {
        let file = |suffix: &str| self.path.join(format!("{name}.{suffix}"));
        TlsFiles::new(self.path.join("ca.pem"), file("pem"), file("key"))
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if !self.keep {
            // Best effort: leftover keys belong to a mesh that no longer exists.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}

/// A running mesh.
#[derive(Debug)]
pub(crate) struct Nodes {
    cluster: &'static str,
    handles: Vec<NodeHandle>,
    // Last, so that it outlives the nodes.
    directory: Directory,
}

impl Nodes {
    /// Starts a mesh and waits until all its nodes serve.
    pub(crate) async fn start(shape: MeshSize, named: Option<&Path>) -> Result<Self, Failure> {
        Self::start_as(Site { cluster: CLUSTER, index: 0, count: 1 }, shape, named).await
    }

    /// As `start`, for one of several meshes.
    pub(super) async fn start_as(site: Site, shape: MeshSize, named: Option<&Path>) -> Result<Self, Failure> {
        let mut directory = Directory::open(named)?;
        directory.certificates(site.cluster)?;
        for block in (site.index..BLOCKS).step_by(site.count.into()).map(|block| block * BLOCK) {
            if !is_free(block, shape) {
                continue;
            }
            let mut mesh = Self { cluster: site.cluster, handles: Vec::new(), directory };
            match mesh.start_at(block, shape).await {
                Ok(()) => {
                    mesh.ready().await?;
                    return Ok(mesh);
                }
                // Another process took a port after it was probed.
                Err(Start::Taken) => {
                    mesh.stop().await;
                    directory = mesh.directory;
                }
                Err(Start::Failed(failure)) => return Err(failure),
            }
        }
        Err(Failure::new(Exit::Failed, format!("no free block of ports from {UDP} (UDP) and {HTTP} (TCP) upwards"))
            .next("stop the programs that use them; `ss -ulnp` and `ss -tlnp` list them"))
    }

    async fn start_at(&mut self, block: u16, shape: MeshSize) -> Result<(), Start> {
        for node in 0..shape.nodes {
            let config = self.config(node, block, shape).map_err(Start::Failed)?;
            match Node::start(config).await {
                Ok(handle) => {
                    http::serve(&handle, &self.directory.tls("node"));
                    self.handles.push(handle);
                }
                Err(StartError::Endpoint(_) | StartError::Http { .. }) => return Err(Start::Taken),
                Err(error) => return Err(Start::Failed(serve::start_failure(error))),
            }
        }
        Ok(())
    }

    fn config(&self, node: u16, block: u16, shape: MeshSize) -> Result<Config, Failure> {
        let files = self.directory.tls("node");
        let name = format!("{}-{}", self.cluster, node + 1);
        let mut sets = vec![
            format!("cluster.name={}", self.cluster),
            format!("cluster.n={}", shape.nodes.min(3)),
            format!("cluster.bootstrap_expect={}", shape.nodes),
            "cluster.replace_by_name=true".to_owned(),
            format!("cluster.default_eviction={}", shape.eviction),
            format!("node.name={name}"),
            "node.zone=dev".to_owned(),
            format!("node.shards={}", shape.shards),
            format!("transport.listen={}", udp(block, node, 0)),
            format!("tls.ca={}", files.ca.display()),
            format!("tls.cert={}", files.cert.display()),
            format!("tls.key={}", files.key.display()),
            format!("http.listen={}", http(block, node)),
        ];
        sets.extend(shape.tier.map(|bytes| format!("tier.size={bytes}")));
        // A second founder could undo the first change that a script makes.
        sets.extend((node == 0).then(|| "cluster.default_reads=leased".to_owned()));
        sets.extend(shape.has_slots.then(|| "cluster.placement=slots".to_owned()));
        // No environment: a dev mesh is the same in every shell.
        let mut config = Config::load(None, [], &sets).map_err(|error| Failure::new(Exit::Failed, error))?;
        config.tls.files = files;
        config.memory = MemoryLimit::Bytes(shape.memory);
        // In a development mesh, the console has all rights.
        config.http_access.open = Rights::ALL;
        config.transport.seeds = (0..shape.nodes).map(|other| udp(block, other, 0).to_string()).collect();
        // Every node has a data directory, so that durable namespaces work.
        config.node.data_dir = Some(self.directory.path.join(&name));
        Ok(config)
    }

    async fn ready(&self) -> Result<(), Failure> {
        let all = async {
            for handle in &self.handles {
                handle.ready().await.map_err(|stopped| Failure::new(Exit::Failed, stopped))?;
            }
            Ok(())
        };
        tokio::time::timeout(READY, all).await.unwrap_or_else(|_| {
            let states: Vec<_> = self.handles.iter().map(|handle| handle.status().state.clone()).collect();
            Err(Failure::new(Exit::Deadline, format!("not ready within {READY:?}: {}", states.join("; "))))
        })
    }

    /// The seeds and certificates for a client of this mesh.
    pub(crate) fn context(&self) -> Context {
        let files = self.directory.tls("me");
        let seeds = self.addresses().map(|address| address.to_string()).collect();
        Context { seeds, ca: files.ca, cert: files.cert, key: files.key }
    }

    /// The cluster's name.
    pub(super) fn cluster(&self) -> &'static str {
        self.cluster
    }

    /// The UDP address of each node's first shard.
    pub(super) fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.handles.iter().map(|handle| handle.addresses().listen)
    }

    /// Addresses of the nodes' HTTP endpoints.
    pub(crate) fn http(&self) -> Vec<String> {
        let all = self.handles.iter().filter_map(|handle| handle.addresses().http);
        all.map(|address| format!("http://{address}")).collect()
    }

    /// The link of the first node.
    pub(crate) fn link(&self) -> std::sync::Arc<dyn meshwork_client::LocalLink> {
        self.links().next().expect("a mesh has a node")
    }

    /// The links of all nodes.
    pub(super) fn links(&self) -> impl Iterator<Item = std::sync::Arc<dyn meshwork_client::LocalLink>> {
        self.handles.iter().map(NodeHandle::link)
    }

    /// Waits until any node stops unexpectedly, and returns the reason.
    pub(crate) async fn broken(&self) -> Failure {
        let mut all: Vec<_> = self.handles.iter().map(|handle| Box::pin(handle.stopped())).collect();
        std::future::poll_fn(|context| {
            for stopped in &mut all {
                if let std::task::Poll::Ready(why) = stopped.as_mut().poll(context) {
                    return std::task::Poll::Ready(Failure::new(Exit::Failed, why));
                }
            }
            std::task::Poll::Pending
        })
        .await
    }

    /// Stops all nodes concurrently, so that none waits for another.
    pub(crate) async fn stop(&mut self) {
        let mut all: Vec<_> = self.handles.iter().map(|handle| Some(Box::pin(handle.stop()))).collect();
        std::future::poll_fn(|context| {
            for stopping in &mut all {
                if stopping.as_mut().is_some_and(|stop| stop.as_mut().poll(context).is_ready()) {
                    *stopping = None;
                }
            }
            if all.iter().all(Option::is_none) { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
        })
        .await;
        drop(all);
        self.handles.clear();
    }
}

enum Start {
    Taken,
    Failed(Failure),
}

fn udp(block: u16, node: u16, shard: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, UDP + block + node * UDP_PER_NODE + shard).into()
}

fn http(block: u16, node: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, HTTP + block + node).into()
}

fn is_free(block: u16, shape: MeshSize) -> bool {
    (0..shape.nodes).all(|node| {
        TcpListener::bind(http(block, node)).is_ok()
            && (0..shape.shards).all(|shard| UdpSocket::bind(udp(block, node, shard)).is_ok())
    })
}

// A node's ports stay below the next node's, and a block of 16 nodes below the next block.
const _: () = assert!(16 * UDP_PER_NODE <= BLOCK && UDP + BLOCKS * BLOCK < 32_768);

#[cfg(test)]
mod tests {
    use super::*;

    const SHAPE: MeshSize =
        MeshSize { nodes: 2, shards: 2, memory: 64 << 20, tier: None, has_slots: false, eviction: "volatile" };

    #[test]
    fn a_block_with_a_taken_port_is_not_free() {
        // A block far up that no other test uses.
        let block = BLOCK * 30;
        assert!(is_free(block, SHAPE));
        let udp = UdpSocket::bind(udp(block, 1, 1)).unwrap();
        assert!(!is_free(block, SHAPE));
        drop(udp);
        let _tcp = TcpListener::bind(http(block, 0)).unwrap();
        assert!(!is_free(block, SHAPE));
    }

    #[test]
    fn a_throwaway_directory_is_private_and_goes_with_its_certificates() {
        let directory = Directory::open(None).unwrap();
        let path = directory.path.clone();
        let mode = std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&path).unwrap().permissions());
        assert_eq!(mode & 0o777, 0o700);
        directory.certificates(CLUSTER).unwrap();
        // Mesh and directory may be months old.
        let (authority, me) = (Authority::load(&path).unwrap(), directory.tls("me"));
        [&me.cert, &me.key].into_iter().for_each(|file| std::fs::remove_file(file).unwrap());
        authority.issue(Role::Admin, "dev", 0).unwrap().write(&path, "me").unwrap();
        assert!(Identity::load(&me).is_err());
        directory.certificates(CLUSTER).unwrap();
        let identity = Identity::load(&me).unwrap();
        assert_eq!((identity.own().role, identity.own().cluster.as_str()), (Role::Admin, CLUSTER));
        drop(directory);
        assert!(!path.exists());
    }

    #[test]
    fn a_named_directory_is_kept_and_its_certificates_are_used_again() {
        let named = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            Directory::open(Some(named.path())).unwrap().certificates(CLUSTER).unwrap();
        }
        let files: Vec<_> = std::fs::read_dir(named.path()).unwrap().collect();
        assert_eq!(files.len(), 6, "an authority and two pairs");
    }
}
