//! A node's configuration: loading, validation and printing. `docs/reference/configuration.md` lists the settings.
//!
//! `Config::load` returns typed and validated values, so later code needs no checks of its own. `Config::check` adds
//! the checks that depend on this host: files, addresses and memory. Errors name the source, the problem and a valid
//! value.
//!
//! `schema` defines every setting, `layers` merges their sources, and `live` lists those that a running node can
//! reload.

mod cgroup;
mod check;
mod code;
mod databases;
mod error;
mod healing;
mod host;
mod layers;
mod level;
mod live;
mod namespace_table;
mod placement;
mod quantity;
mod region_table;
mod resp;
mod schema;
mod tier;

pub(crate) use cgroup::HostMemory;
#[doc(hidden)]
pub use cgroup::host_memory;
pub use check::ConfigProblem;
pub(crate) use check::{SHARD_BYTES_MIN, STORE_BYTES};
pub(crate) use databases::DURABLE_DATABASE;
pub use error::ConfigError;
pub(crate) use host::is_in_ram;
pub use layers::Origin;
pub use level::parse as parse_level;
pub use live::Reloaded;
pub use meshwork_core::config::{HealingConfig, WhenCutOff};
pub(crate) use placement::placement_text;
pub use quantity::MemoryLimit;
pub(crate) use quantity::format_bytes;
pub(crate) use region_table::check_region;
pub use resp::RespSection;
pub use tier::TierSection;

use layers::{Layers, Value};
use meshwork_core::{
    config::NEVER_BOOTSTRAP,
    limits,
    namespace::{Eviction, Namespace, Reads},
    region::Region,
    ring::role::{WEIGHT_MAX, ZONE_BYTES_MAX},
};
use meshwork_transport::{PostQuantum, Rights, TlsFiles};
use schema::SETTINGS;
use std::{
    collections::BTreeMap,
    fmt::Write as _,
    net::SocketAddr,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    time::Duration,
};

/// How log lines look.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum LogFormat {
    /// Text on a terminal, else JSON.
    #[default]
    Auto,
    /// For people.
    Text,
    /// One object a line.
    Json,
}

/// `[cluster]`: should be equal on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterSection {
    /// The cluster's name.
    pub name: String,
    /// Replicas of each key.
    pub n: u8,
    /// The number of partitions on the ring.
    pub partitions: u16,
    /// How many nodes make the first layout. The setting 0 becomes `u16::MAX`.
    pub bootstrap_expect: u16,
    /// Whether a new node replaces a down member with the same name. If the setting is absent, a node without a data
    /// directory does so regardless of this field; see [`Config::replaces_by_name`].
    pub replace_by_name: bool,
    /// `cluster.layout = "manual"`: joins, weights and zones wait for `plan commit`.
    pub manual_layout: bool,
    /// `cluster.replace_after`, `cluster.remove_after` and `cluster.when_cut_off`.
    pub healing: HealingConfig,
    /// `cluster.placement = "slots"`: a key's Redis slot selects its partition.
    pub slot_placement: bool,
    /// `cluster.default_eviction`: the eviction policy of the namespace `default` of a new mesh.
    pub default_eviction: Eviction,
    /// `cluster.default_reads`: how the namespace `default` of a new mesh reads.
    pub default_reads: Reads,
    /// `cluster.default_durable`: as `resp.durable`, but only in a mesh that this node founds.
    pub default_durable: bool,
}

/// `[node]`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeSection {
    /// The node's name, which its certificate must cover.
    pub name: String,
    /// Failure domain.
    pub zone: String,
    /// Share of the ring.
    pub weight: u16,
    /// Threads.
    pub shards: u16,
    /// Where identity, clock bound and the store are kept; `None`: diskless.
    pub data_dir: Option<PathBuf>,
    /// How long a syncing replica waits before it votes in sloppy quorums anyway.
    pub warming_max: Duration,
    /// How long a stopping node waits for requests in flight.
    pub drain: Duration,
    /// How long the binary waits for the node to leave the layout after SIGTERM; `None`: it stays a member.
    pub leave_on_sigterm: Option<Duration>,
    /// How long the binary in a pod waits after SIGTERM, for its leave or for its turn to stop.
    pub leave_timeout: Duration,
    /// Bytes a second for range transfer to this node, and as many for its repair.
    pub transfer_rate: u64,
}

/// `[transport]`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransportSection {
    /// UDP address of shard 0. With port 0 the node picks consecutive free ports.
    pub listen: SocketAddr,
    /// The address at which others reach shard 0; `None`: detected at the start.
    pub advertise: Option<String>,
    /// `host:port` of some nodes.
    pub seeds: Vec<String>,
}

/// `[tls]`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsSection {
    /// The three PEM files.
    pub files: TlsFiles,
    /// Key exchange.
    pub post_quantum: PostQuantum,
}

/// `[storage]`: how the disk is used, where there is a `node.data_dir`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StorageSection {
    /// Longest time that a stored write stays unsynced.
    pub sync_every: Duration,
    /// Most bytes that wait for the disk.
    pub queue: u64,
    /// Bytes of blocks kept in memory.
    pub cache: u64,
}

/// Rights over HTTP: the rest of `[http]`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HttpAccess {
    /// What callers on this machine may do without a token.
    pub open: Rights,
    /// The file of accepted tokens; `None`: there are none.
    pub tokens: Option<PathBuf>,
}

/// `[log]`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogSection {
    /// A filter of `tracing-subscriber`.
    pub level: String,
    /// How lines look.
    pub format: LogFormat,
}

/// All settings of a node. Fields may be changed between `load` and `Node::start`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Settings that must agree on every node.
    pub cluster: ClusterSection,
    /// This node.
    pub node: NodeSection,
    /// The machine of this node's pod, from `MESHWORK_MACHINE`.
    pub(crate) machine: Option<String>,
    /// Sockets.
    pub transport: TransportSection,
    /// Certificates.
    pub tls: TlsSection,
    /// The authority with which the binary admits nodes and renews certificates; `None`: this node is not the issuer.
    pub issuer_dir: Option<PathBuf>,
    /// `host:port` at which the binary renews this node's certificate; `None`: the operator renews it.
    pub issuer_address: Option<String>,
    /// Hard limit of all shards together.
    pub memory: MemoryLimit,
    /// Whether namespaces without eviction must leave a tenth of the memory to those that evict.
    pub cache_reserve: bool,
    /// Whether to allow transparent huge pages. This affects the whole process, so an embedded node ignores it.
    pub huge_pages: bool,
    /// How the disk is used.
    pub storage: StorageSection,
    /// The SSD tier; `None`: evicted values are dropped.
    pub tier: Option<TierSection>,
    /// The key file for encryption at rest; `None`: files hold plain text.
    pub encryption_keys: Option<PathBuf>,
    /// Address of the HTTP server; `None`: it is off. With port 0 the node picks a free port.
    pub http: Option<SocketAddr>,
    /// Rights of callers there.
    pub http_access: HttpAccess,
    /// The Redis port, which the binary opens.
    pub resp: RespSection,
    /// Logging, for the binary.
    pub log: LogSection,
    /// Namespaces to create where they are missing.
    pub namespaces: Vec<Namespace>,
    /// Whether the node stays up without serving when a newer process has its identity, for example after its
    /// `data_dir` was copied. With `false` it stops. Under a supervisor that restarts every process, use `true`, or the
    /// two processes would replace each other forever. This field has no setting; `meshwork serve` sets it in
    /// Kubernetes.
    pub stay_when_superseded: bool,
    /// Regions to add.
    pub(crate) regions: Vec<Region>,
    /// Where the table of each of them stands.
    region_origins: Vec<Origin>,
    sources: BTreeMap<&'static str, Source>,
    /// The namespaces that get the `value_max` of the mesh.
    without_value_max: Vec<String>,
    /// The names of the tables without the key `eviction`.
    without_eviction: Vec<String>,
    /// Sizes with an ambiguous unit.
    unit_warnings: Vec<ConfigProblem>,
    /// Certificates that were given in code.
    pem: Option<code::Pem>,
}

/// One effective value, for `config show`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Source {
    value: String,
    origin: Origin,
}

/// One line of `config show`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SettingValue {
    /// `section.key`.
    pub name: &'static str,
    /// The effective value, as TOML; empty when there is none.
    pub value: String,
    /// Where it came from.
    pub origin: Origin,
}

impl Config {
    /// Reads the file, the `MESHWORK_SECTION__KEY` variables of `environment`, and `sets` (`section.key=value`). Later
    /// sources override earlier ones. Pass `std::env::vars()` as `environment`, or nothing in a test.
    ///
    /// # Errors
    /// The first problem, with its source and the fix.
    pub fn load(
        path: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        sets: &[String],
    ) -> Result<Self, ConfigError> {
        let environment: Vec<(String, String)> = environment.into_iter().collect();
        let variable = |wanted: &str| environment.iter().find(|(name, _)| name == wanted).map(|(_, text)| text.clone());
        let (zone, machine) = (variable("MESHWORK_ZONE"), variable("MESHWORK_MACHINE").filter(|it| !it.is_empty()));
        let mut layers = Layers::read(path, environment, sets)?;
        fill_from_host(&mut layers, zone);
        Ok(Self { machine, ..Self::from_layers(&layers)? })
    }

    fn from_layers(layers: &Layers) -> Result<Self, ConfigError> {
        let read = Reader { layers };
        let n = read.within("cluster.n", 1..=i64::try_from(limits::COPIES_MAX).expect("copies are few"))?;
        let partitions: u16 = read.within("cluster.partitions", 1..=i64::from(limits::PARTITIONS_MAX))?;
        if !partitions.is_power_of_two() {
            let below = 1u16 << partitions.ilog2();
            return Err(read.bad("cluster.partitions", format!("take a power of two: {below} or {}", below * 2)));
        }
        let leave_timeout = read.parsed("node.leave_timeout", quantity::parse_duration)?;
        let mut config = Self {
            cluster: ClusterSection {
                name: read.name("cluster.name", "set cluster.name to the cluster in this node's certificate")?,
                n,
                partitions,
                bootstrap_expect: match read.within("cluster.bootstrap_expect", 0..=1024)? {
                    0 => NEVER_BOOTSTRAP,
                    nodes => nodes,
                },
                replace_by_name: read.boolean("cluster.replace_by_name"),
                healing: healing::read(&read)?,
                slot_placement: placement::read(&read)?,
                default_eviction: read.parsed("cluster.default_eviction", |text| {
                    let named = Eviction::named(text);
                    named.ok_or_else(|| {
                        "must be \"volatile\", \"on\" or \"none\": choose one, or leave it out".to_owned()
                    })
                })?,
                default_reads: read.parsed("cluster.default_reads", |text| {
                    let named = Reads::ALL.into_iter().find(|reads| reads.name() == text);
                    named.ok_or_else(|| "must be \"quorum\" or \"leased\": choose one, or leave it out".to_owned())
                })?,
                default_durable: read.boolean("cluster.default_durable"),
                manual_layout: match read.text("cluster.layout").as_deref() {
                    Some("manual") => true,
                    Some("auto") | None => false,
                    Some(_) => return Err(read.bad("cluster.layout", "take \"auto\" or \"manual\"".to_owned())),
                },
            },
            machine: None,
            node: NodeSection {
                name: read.name("node.name", "this host has no name: set node.name")?,
                zone: read.bounded("node.zone", ZONE_BYTES_MAX)?,
                weight: read.within("node.weight", 1..=i64::from(WEIGHT_MAX))?,
                shards: read.within("node.shards", 1..=i64::from(limits::SHARDS_MAX))?,
                data_dir: read.text("node.data_dir").filter(|dir| !dir.is_empty()).map(PathBuf::from),
                warming_max: read.parsed("node.warming_max", quantity::parse_duration)?,
                leave_on_sigterm: read.boolean("node.leave_on_sigterm").then_some(leave_timeout),
                leave_timeout,
                transfer_rate: read.parsed("node.transfer_rate", |text| {
                    size_within(text.strip_suffix("/s").unwrap_or(text), TRANSFER_RATE)
                })?,
                drain: read.parsed("node.drain", quantity::parse_duration)?,
            },
            transport: TransportSection {
                listen: read.parsed("transport.listen", address)?,
                advertise: match read.text("transport.advertise") {
                    Some(_) => Some(read.parsed("transport.advertise", host_and_port)?),
                    None => None,
                },
                seeds: read.texts("transport.seeds", |text| host_and_port(text).map(drop))?,
            },
            tls: TlsSection {
                files: TlsFiles::new(
                    read.required("tls.ca", TLS_FIX)?,
                    read.required("tls.cert", TLS_FIX)?,
                    read.required("tls.key", TLS_FIX)?,
                ),
                post_quantum: read.parsed("tls.pq", |text| match text {
                    "preferred" => Ok(PostQuantum::Preferred),
                    "required" => Ok(PostQuantum::Required),
                    _ => Err("take \"preferred\" or \"required\"".to_owned()),
                })?,
            },
            issuer_dir: read.text("issuer.dir").filter(|dir| !dir.is_empty()).map(PathBuf::from),
            issuer_address: read
                .parsed("issuer.address", |text| (!text.is_empty()).then(|| host_and_port(text)).transpose())?,
            memory: read.parsed("memory.limit", MemoryLimit::parse)?,
            cache_reserve: read.boolean("memory.cache_reserve"),
            huge_pages: read.boolean("memory.huge_pages"),
            storage: StorageSection {
                sync_every: read.parsed("storage.sync_every", |text| match quantity::parse_duration(text)? {
                    every if every < SYNC_EVERY_MIN => {
                        Err("take 200ms or more; ack = fsync waits for each write".to_owned())
                    }
                    every => Ok(every),
                })?,
                queue: read.parsed("storage.queue", |text| size_within(text, QUEUE_BYTES))?,
                cache: read.parsed("storage.cache", |text| size_within(text, CACHE_BYTES))?,
            },
            tier: TierSection::read(&read)?,
            encryption_keys: read.text("encryption.keys").filter(|path| !path.is_empty()).map(PathBuf::from),
            http: read.parsed("http.listen", |text| match text {
                "off" => Ok(None),
                text => address(text).map(Some),
            })?,
            http_access: HttpAccess {
                open: read.parsed("http.open", str::parse)?,
                tokens: read.text("http.tokens").filter(|path| !path.is_empty()).map(PathBuf::from),
            },
            resp: resp::read(&read)?,
            log: LogSection {
                level: read.parsed("log.level", level::parse)?,
                format: read.parsed("log.format", |text| match text {
                    "auto" => Ok(LogFormat::Auto),
                    "text" => Ok(LogFormat::Text),
                    "json" => Ok(LogFormat::Json),
                    _ => Err("take \"auto\", \"text\" or \"json\"".to_owned()),
                })?,
            },
            namespaces: Vec::new(),
            stay_when_superseded: false,
            regions: layers.regions.iter().map(|(region, _)| region.clone()).collect(),
            region_origins: layers.regions.iter().map(|(_, origin)| origin.clone()).collect(),
            sources: BTreeMap::new(),
            without_value_max: Vec::new(),
            without_eviction: layers.without_eviction.clone(),
            unit_warnings: unit_warnings(layers),
            pem: None,
        };
        for (namespace, origin) in &layers.namespaces {
            let refuse = |message: String| ConfigError::Namespace { origin: origin.clone(), message };
            namespace.check(config.cluster.n).map_err(|error| refuse(error.to_string()))?;
            if namespace.ack.is_durable() && config.node.data_dir.is_none() {
                let ack = namespace.ack.name();
                return Err(refuse(format!(
                    "{:?} has ack = \"{ack}\", and this node has no disk: set node.data_dir, or take ack = \"mem\"",
                    namespace.name
                )));
            }
            if config.namespaces.iter().any(|other| other.name == namespace.name) {
                return Err(refuse(format!("{:?} stands here twice; remove one", namespace.name)));
            }
            let takes_default = namespace.name == "default" && !layers.names_default_reads;
            let reads = if takes_default { config.cluster.default_reads } else { namespace.reads };
            config.namespaces.push(Namespace { reads, ..namespace.clone() });
            if !layers.with_value_max.contains(&namespace.name) {
                config.without_value_max.push(namespace.name.clone());
            }
        }
        if config.cluster.default_durable && config.node.data_dir.is_none() {
            return Err(read.bad("cluster.default_durable", "this node has no disk: set node.data_dir".to_owned()));
        }
        config.apply_durable().map_err(|reason| read.bad("resp.durable", reason.to_owned()))?;
        config.sources = (layers.values.iter())
            .map(|(name, (value, origin))| (*name, Source { value: value.to_string(), origin: origin.clone() }))
            .collect();
        Ok(config)
    }

    /// Whether this node replaces a down member with the same name. `cluster.replace_by_name` decides if it is set.
    /// Otherwise a node without a data directory does, because nothing keeps its id.
    pub fn replaces_by_name(&self) -> bool {
        let is_set = self.sources.contains_key("cluster.replace_by_name");
        self.cluster.replace_by_name || !is_set && self.node.data_dir.is_none()
    }

    /// Every setting with its effective value and origin, in the order of the file.
    pub fn show(&self) -> Vec<SettingValue> {
        let none = Source { value: String::new(), origin: Origin::Default };
        SETTINGS
            .iter()
            .map(|setting| {
                let derived = Source { value: self.replaces_by_name().to_string(), origin: Origin::Default };
                let missing = if setting.name == "cluster.replace_by_name" { &derived } else { &none };
                let source = self.sources.get(setting.name).unwrap_or(missing);
                SettingValue { name: setting.name, value: source.value.clone(), origin: source.origin.clone() }
            })
            .collect()
    }

    /// The source of a setting, for problems that are found after loading.
    pub(crate) fn origin(&self, name: &str) -> Origin {
        self.sources.get(name).map_or(Origin::Default, |source| source.origin.clone())
    }

    /// A file with every setting, its default and its meaning, as `config init` writes it.
    pub fn render_default() -> String {
        let mut text = String::from(
            "# A meshwork node. Each value may also come from MESHWORK_SECTION__KEY or --set section.key=value.\n",
        );
        let mut section = "";
        for setting in SETTINGS {
            if setting.section() != section {
                section = setting.section();
                let _ = write!(text, "\n[{section}]\n");
            }
            let _ = writeln!(text, "{}", comment(setting.doc));
            // Required settings are not commented out, so that the file works once their values are corrected.
            let _ = match setting.default {
                Some(default) => writeln!(text, "{} = {default}", setting.key()),
                None if setting.doc.starts_with("Required") => {
                    writeln!(text, "{} = {}", setting.key(), setting.example)
                }
                None => writeln!(text, "# {} = {}", setting.key(), setting.example),
            };
        }
        text.push_str(
            "\n# Namespaces to create where they are missing; a table named \"default\" applies to a new mesh.\n# [[namespace]]\n\
             # name = \"users\"\n# n = 3\n# r = 2\n# w = 2\n# mode = \"sloppy\"       # strict\n\
             # reads = \"quorum\"      # leased: an owner with many reads answers them alone\n\
             # ttl_default = \"1h\"    # absent: never\n# value_max = \"1MiB\"\n\
             # eviction = \"volatile\" # only keys with an expiry; on: any key; none: no key; absent: as in \"default\"\n\
             # memory_max = \"64MiB\"  # on each node; absent: memory.limit\n\
             # readers = [\"shop\"]    # names of certificates and tokens; absent: all clients\n# writers = [\"shop\"]\n\
             # ack = \"mem\"           # log: also in the logs of w nodes before it is acknowledged; fsync: also synced there\n\
             # regions = [\"us\"]      # absent: the namespace stays in this region\n\
             # send = \"values\"       # invalidations: only the keys of writes; deletes: only the keys of deletes\n\
             # merge = \"standard\"    # sessions: a delete wins over concurrent writes in other regions\n\
             \n# Other meshes to link to. Each of them must add this one, too.\n# [[region]]\n# name = \"us\"\n\
             # seeds = [\"us-0.example:7400\"]\n# ca = \"us-ca.pem\"\n\
             # cluster = \"us\"        # the cluster name in its certificates; absent: the name\n",
        );
        text
    }
}

fn unit_warnings(layers: &Layers) -> Vec<ConfigProblem> {
    let of_setting = |name| match layers.values.get(name)? {
        (Value::Text(text), origin) => {
            Some(ConfigProblem { name, origin: origin.clone(), what: quantity::size_warning(text)? })
        }
        _ => None,
    };
    let of_namespaces = layers.namespace_warnings.iter().cloned().map(|(origin, what)| ConfigProblem {
        name: "namespace",
        origin,
        what,
    });
    ["node.transfer_rate", "memory.limit", "storage.queue", "storage.cache", "tier.size", "tier.write_per_day"]
        .into_iter()
        .filter_map(of_setting)
        .chain(of_namespaces)
        .collect()
}

/// `doc` as lines of a TOML comment, 110 columns wide at most.
fn comment(doc: &str) -> String {
    let (mut text, mut width) = ("#".to_owned(), 1);
    for word in doc.split(' ') {
        if width + 1 + word.len() > 110 {
            text.push_str("\n#");
            width = 1;
        }
        text.push(' ');
        text.push_str(word);
        width += 1 + word.len();
    }
    text
}

/// Least `storage.sync_every`. The store's thread checks at this interval whether a sync is due.
pub(crate) const SYNC_EVERY_MIN: Duration = Duration::from_millis(200);
/// Bounds of `storage.queue` and `storage.cache`.
const QUEUE_BYTES: RangeInclusive<u64> = 1 << 20..=1 << 30;
const CACHE_BYTES: RangeInclusive<u64> = 1 << 20..=16 << 30;
/// Bounds of `node.transfer_rate`.
const TRANSFER_RATE: RangeInclusive<u64> = 1 << 20..=64 << 30;

const TLS_FIX: &str = "every link is encrypted; `meshwork cert init` and `meshwork cert node` write the three files";

fn size_within(text: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
    let size = quantity::parse_bytes(text)?;
    let bounds = (format_bytes(*range.start()), format_bytes(*range.end()));
    if range.contains(&size) { Ok(size) } else { Err(format!("take {} to {}", bounds.0, bounds.1)) }
}

fn address(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| "write an IP address and a port, like 0.0.0.0:7400 or [::]:7400".to_owned())
}

fn host_and_port(text: &str) -> Result<String, String> {
    let port =
        text.rsplit_once(':').filter(|(host, _)| !host.is_empty()).and_then(|(_, port)| port.parse::<u16>().ok());
    port.map(|_| text.to_owned()).ok_or_else(|| format!("{text:?} is no host:port, like mesh-0.mesh:7400"))
}

/// Fills in the unset settings whose defaults come from this host.
fn fill_from_host(layers: &mut Layers, zone: Option<String>) {
    let mut fill = |name: &'static str, value: Option<Value>, what: &'static str| {
        if let (None, Some(value)) = (layers.values.get(name), value) {
            layers.values.insert(name, (value, Origin::Host(what)));
        }
    };
    let file = |path: &str| {
        let text = std::fs::read_to_string(path).ok()?.trim().to_owned();
        (!text.is_empty()).then_some(Value::Text(text))
    };
    fill("node.name", host::name().map(Value::Text), "the host's name");
    fill("node.zone", zone.filter(|zone| !zone.is_empty()).map(Value::Text), "MESHWORK_ZONE");
    fill("node.zone", file("/etc/podinfo/zone"), "/etc/podinfo/zone");
    fill("node.zone", Some(Value::Text("unknown".to_owned())), "nothing: copies cannot be spread over zones");
    // More shards would need UDP ports that a firewall may block. `Config::warnings` reports if one shard per core
    // cannot use all the memory.
    let cores =
        std::thread::available_parallelism().map_or(1, |cores| cores.get().min(usize::from(limits::SHARDS_MAX)));
    fill("node.shards", i64::try_from(cores).ok().map(Value::Integer), "the cores");
    placement::fill_cluster_mode(layers);
}

/// Converts values to their types. Each error names the value's origin.
struct Reader<'a> {
    layers: &'a Layers,
}

impl Reader<'_> {
    fn bad(&self, name: &'static str, reason: String) -> ConfigError {
        let (value, origin) = &self.layers.values[name];
        ConfigError::BadValue { origin: origin.clone(), name, value: value.to_string(), reason }
    }

    fn text(&self, name: &'static str) -> Option<String> {
        match self.layers.values.get(name).map(|(value, _)| value) {
            Some(Value::Text(text)) => Some(text.clone()),
            Some(Value::Integer(_) | Value::Boolean(_) | Value::Texts(_)) | None => None,
        }
    }

    fn required(&self, name: &'static str, fix: &str) -> Result<String, ConfigError> {
        self.text(name)
            .filter(|text| !text.is_empty())
            .ok_or_else(|| ConfigError::Missing { name, fix: fix.to_owned() })
    }

    /// A name that is valid in a certificate's URI.
    fn name(&self, name: &'static str, fix: &str) -> Result<String, ConfigError> {
        let text = self.required(name, fix)?;
        let plain = text.len() <= meshwork_transport::NAME_BYTES_MAX
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
        if plain { Ok(text) } else { Err(self.bad(name, "take 1 to 64 letters, digits, '.', '-', '_'".to_owned())) }
    }

    fn bounded(&self, name: &'static str, most: usize) -> Result<String, ConfigError> {
        let text = self.text(name).unwrap_or_default();
        if text.len() <= most { Ok(text) } else { Err(self.bad(name, format!("take at most {most} bytes"))) }
    }

    fn boolean(&self, name: &'static str) -> bool {
        matches!(self.layers.values.get(name), Some((Value::Boolean(true), _)))
    }

    fn within<T: TryFrom<i64>>(&self, name: &'static str, range: RangeInclusive<i64>) -> Result<T, ConfigError> {
        let integer = match &self.layers.values[name].0 {
            Value::Integer(integer) => *integer,
            Value::Text(_) | Value::Boolean(_) | Value::Texts(_) => unreachable!("{name} was read as an integer"),
        };
        let fitting = range.contains(&integer).then(|| T::try_from(integer).ok()).flatten();
        fitting.ok_or_else(|| self.bad(name, format!("take {} to {}", range.start(), range.end())))
    }

    fn parsed<T>(&self, name: &'static str, parse: impl Fn(&str) -> Result<T, String>) -> Result<T, ConfigError> {
        parse(&self.text(name).unwrap_or_default()).map_err(|reason| self.bad(name, reason))
    }

    /// A list whose texts pass a check.
    fn texts(
        &self,
        name: &'static str,
        check: impl Fn(&str) -> Result<(), String>,
    ) -> Result<Vec<String>, ConfigError> {
        let texts = match &self.layers.values[name].0 {
            Value::Texts(texts) => texts.clone(),
            Value::Text(_) | Value::Integer(_) | Value::Boolean(_) => Vec::new(),
        };
        for text in &texts {
            check(text).map_err(|reason| self.bad(name, reason))?;
        }
        Ok(texts)
    }
}

#[cfg(test)]
mod reference_tests;
#[cfg(test)]
mod tests;
