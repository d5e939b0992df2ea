//! The table of all settings: name, type, default and description.
//!
//! The table drives parsing, precedence, "did you mean", `config init`, `config show` and
//! `docs/reference/configuration.md`, so they cannot drift apart. `mod.rs` converts and validates the values.

/// The type of a setting's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A string. An integer is accepted too.
    Text,
    /// An integer.
    Integer,
    /// `true` or `false`.
    Boolean,
    /// A list of strings; in flags and environment separated by commas.
    Texts,
}

impl Kind {
    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Text => "a string, like \"text\"",
            Self::Integer => "an integer",
            Self::Boolean => "true or false",
            Self::Texts => "a list of strings, like [\"a\", \"b\"]",
        }
    }
}

/// One setting.
#[derive(Debug)]
pub(crate) struct Setting {
    /// `section.key`.
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    /// As TOML; `None`: there is no fixed default.
    pub(crate) default: Option<&'static str>,
    /// The value that `config init` writes if there is no default.
    pub(crate) example: &'static str,
    /// The description: meaning, unit and trade-off.
    pub(crate) doc: &'static str,
}

impl Setting {
    pub(crate) fn section(&self) -> &'static str {
        self.name.split_once('.').map_or(self.name, |(section, _)| section)
    }

    pub(crate) fn key(&self) -> &'static str {
        self.name.split_once('.').map_or(self.name, |(_, key)| key)
    }
}

const fn setting(
    name: &'static str,
    kind: Kind,
    default: Option<&'static str>,
    example: &'static str,
    doc: &'static str,
) -> Setting {
    Setting { name, kind, default, example, doc }
}

/// All of them, in the order of the file.
pub(crate) const SETTINGS: &[Setting] = &[
    setting(
        "cluster.name",
        Kind::Text,
        None,
        "\"prod\"",
        "Required; the same on every node. Must be the cluster in this node's certificate.",
    ),
    setting(
        "cluster.n",
        Kind::Integer,
        Some("3"),
        "",
        "Copies of each key, 1 to 8; the same on every node. A namespace can have fewer.",
    ),
    setting(
        "cluster.partitions",
        Kind::Integer,
        Some("1024"),
        "",
        "Parts that the keys are divided into: a power of two, 1 to 16384; the same on every node, and fixed once the mesh exists.",
    ),
    setting(
        "cluster.default_eviction",
        Kind::Text,
        Some("\"volatile\""),
        "",
        "What the databases of a new mesh evict when memory is full: \"volatile\" only keys with an expiry, \"on\" any \
         key, \"none\" nothing. Give all nodes the same value. For an existing mesh, run `meshwork namespace set default \
         --eviction on`.",
    ),
    setting(
        "cluster.default_reads",
        Kind::Text,
        Some("\"quorum\""),
        "",
        "How the namespace \"default\" of a new mesh serves reads: \"quorum\" or \"leased\". The key `reads` in its \
         [[namespace]] table takes precedence. For an existing mesh, run `meshwork namespace set default --reads leased`.",
    ),
    setting(
        "cluster.placement",
        Kind::Text,
        Some("\"hash\""),
        "",
        "\"hash\": keys spread evenly over the partitions. \"slots\": a key's Redis slot selects its partition, so Redis \
         Cluster clients send each command to its owner; resp.cluster_mode then defaults to \"redirect\". The same on every \
         node, and fixed once the mesh exists.",
    ),
    setting(
        "cluster.default_durable",
        Kind::Boolean,
        Some("false"),
        "",
        "Whether a new mesh keeps database 0 on disk, as with resp.durable. An existing mesh keeps its database 0. So does a \
         new one with default_eviction = \"on\", a [[namespace]] table for \"default\", or another first name in \
         resp.databases.",
    ),
    setting(
        "cluster.bootstrap_expect",
        Kind::Integer,
        Some("3"),
        "",
        "A new mesh starts once this many nodes have found each other. Set it to the number of initial nodes, or at least \
         above half of it. With 0 the node only joins an existing mesh.",
    ),
    setting(
        "cluster.replace_by_name",
        Kind::Boolean,
        None,
        "true",
        "Whether a new node replaces the member of its name that is down. Default: true without node.data_dir, else false.",
    ),
    setting(
        "cluster.replace_after",
        Kind::Text,
        Some("\"off\""),
        "",
        "A new node of any name replaces a member that has been down for this long, like \"2m\", if that loses no \
         acknowledged write; the same on every node. It has no effect with layout = \"manual\".",
    ),
    setting(
        "cluster.remove_after",
        Kind::Text,
        Some("\"off\""),
        "",
        "A member that has been down for this long, like \"15m\", is removed, and its copies are rebuilt, if that loses no \
         acknowledged write; the same on every node. The node joins again if it returns.",
    ),
    setting(
        "cluster.when_cut_off",
        Kind::Text,
        Some("\"serve\""),
        "",
        "serve: a node that reaches too few members answers from its own copies. unready: it fails /readyz and PING while it \
         reaches fewer than W members. fence: it also refuses all requests while it reaches no majority.",
    ),
    setting(
        "cluster.layout",
        Kind::Text,
        Some("\"auto\""),
        "",
        "auto: joining nodes, weights and zones take effect by themselves. manual: they wait for `meshwork plan commit`; set \
         it on every node.",
    ),
    setting(
        "node.name",
        Kind::Text,
        None,
        "\"mesh-0\"",
        "Name of this node, another one for each node. The certificate must be valid for it. Default: the host's name.",
    ),
    setting(
        "node.zone",
        Kind::Text,
        None,
        "\"eu-1a\"",
        "Failure domain, like a rack or a data centre: the copies of a key are spread over zones. Default: \
         $MESHWORK_ZONE, else /etc/podinfo/zone, else \"unknown\". Only used when the node first joins; `meshwork plan zone` moves a member.",
    ),
    setting(
        "node.weight",
        Kind::Integer,
        Some("100"),
        "",
        "Share of the ring, 1 to 1000; 100 is one share. Only used when the node first joins; `meshwork plan weight` changes it later.",
    ),
    setting(
        "node.shards",
        Kind::Integer,
        None,
        "4",
        "Threads, each with its own UDP port and part of the memory, 1 to 64. A shard uses at most 16 GiB. Default: one for each \
         core.",
    ),
    setting(
        "node.data_dir",
        Kind::Text,
        None,
        "\"/var/lib/meshwork\"",
        "Directory for the node's identity and for the entries of namespaces with ack = log or fsync. Without it a restarted \
         node is empty, and finds its place by its name.",
    ),
    setting(
        "node.warming_max",
        Kind::Text,
        Some("\"10m\""),
        "",
        "A restarted node compares its copies with the other owners before it votes. After this time it votes in sloppy \
         requests anyway. It does so sooner if it waits only for a minority of members that are down.",
    ),
    setting(
        "node.drain",
        Kind::Text,
        Some("\"30s\""),
        "",
        "How long a stopping node waits for requests in flight. They rarely need more than a second.",
    ),
    setting(
        "node.leave_on_sigterm",
        Kind::Boolean,
        Some("false"),
        "",
        "Whether `meshwork serve` moves its partitions to other nodes before it stops for SIGTERM, as autoscalers and spot \
         machines need. SIGINT still stops it as a member.",
    ),
    setting(
        "node.leave_timeout",
        Kind::Text,
        Some("\"10m\""),
        "",
        "The longest wait for that leave, and in Kubernetes for the turn to restart. The node then stops, and the other \
         owners rebuild its copies.",
    ),
    setting(
        "node.transfer_rate",
        Kind::Text,
        Some("\"16MiB\""),
        "",
        "Bytes a second for range transfer to this node, and as many for its repair and resync; 1MiB to 64GiB. 200 GiB take \
         3.6 hours at 16MiB, and 13 minutes at 256MiB. A higher rate leaves less network and CPU to requests.",
    ),
    setting(
        "transport.listen",
        Kind::Text,
        Some("\"0.0.0.0:7400\""),
        "",
        "UDP address of shard 0; shard i listens on port + i.",
    ),
    setting(
        "transport.advertise",
        Kind::Text,
        None,
        "\"10.0.0.7:7400\"",
        "Address at which nodes and clients reach shard 0. Default: transport.listen; if that is 0.0.0.0, this machine's \
         address on the route to the first seed.",
    ),
    setting(
        "transport.seeds",
        Kind::Texts,
        Some("[]"),
        "",
        "host:port of some nodes, through which this node finds the others. A name may resolve to several addresses. The \
         node's own address may be among them.",
    ),
    setting("tls.ca", Kind::Text, None, "\"ca.pem\"", "Required: PEM file of the cluster's authorities."),
    setting("tls.cert", Kind::Text, None, "\"node.pem\"", "Required: PEM file of this node's certificate."),
    setting("tls.key", Kind::Text, None, "\"node.key\"", "Required: PEM file of its private key."),
    setting(
        "tls.pq",
        Kind::Text,
        Some("\"preferred\""),
        "",
        "Post-quantum key exchange: \"preferred\", or \"required\" to refuse peers and clients without it.",
    ),
    setting(
        "issuer.dir",
        Kind::Text,
        None,
        "\"/var/lib/meshwork/authority\"",
        "Directory with ca.pem and ca.key, on one node only. That node is the issuer: at the TCP port of transport.listen \
         it admits nodes with a join token, and renews the certificates of members. Only `meshwork serve` opens that port.",
    ),
    setting(
        "issuer.address",
        Kind::Text,
        None,
        "\"10.0.0.1:7400\"",
        "host:port of the issuer. With it `meshwork serve` renews tls.cert every 30 days, and needs to write to the \
         directory of that file.",
    ),
    setting(
        "memory.limit",
        Kind::Text,
        Some("\"75%\""),
        "",
        "Hard limit of all shards together: a size like \"256MiB\", or a share of the cgroup's limit or RAM. With node.data_dir the \
         store takes up to 128 MiB beside it: on less than 1.5 GiB take \"50%\". The node follows a change of the cgroup's limit.",
    ),
    setting(
        "memory.cache_reserve",
        Kind::Boolean,
        Some("true"),
        "",
        "Whether namespaces that evict keep a tenth of memory.limit. With false, namespaces with eviction = \"none\" \
         can take all memory, and the others then refuse writes, too.",
    ),
    setting(
        "memory.huge_pages",
        Kind::Boolean,
        Some("false"),
        "",
        "Whether the kernel may use transparent huge pages: slightly more throughput with much memory, but the process stops \
         for milliseconds when it first uses a page.",
    ),
    setting(
        "storage.sync_every",
        Kind::Text,
        Some("\"1s\""),
        "",
        "How often the log is synced to disk, 200ms or more. A power cut can lose writes with ack = log that are younger. ack \
         = fsync syncs before it acknowledges.",
    ),
    setting(
        "storage.queue",
        Kind::Text,
        Some("\"8MiB\""),
        "",
        "Most bytes of writes that wait for the disk, 1MiB to 1GiB; above half of it clients get Overloaded. It takes twice \
         this memory.",
    ),
    setting(
        "storage.cache",
        Kind::Text,
        Some("\"4MiB\""),
        "",
        "Memory for recently read blocks of the store. Allow 128MiB for the whole store, beside memory.limit.",
    ),
    setting(
        "tier.size",
        Kind::Text,
        None,
        "\"200GiB\"",
        "Disk space for cold values, allocated at the start; at least 4MiB for each shard. Without it the node has no SSD \
         tier, and evicts them.",
    ),
    setting(
        "tier.dir",
        Kind::Text,
        None,
        "\"/mnt/ssd/meshwork\"",
        "Directory for the tier's files, another one for each node. Default: tier in node.data_dir.",
    ),
    setting(
        "tier.write_per_day",
        Kind::Text,
        None,
        "\"200GiB\"",
        "Most bytes written to the tier in a day, which bounds the wear of the SSD. Beyond it the node evicts values. \
         Default: tier.size.",
    ),
    setting(
        "encryption.keys",
        Kind::Text,
        None,
        "\"/etc/meshwork/keys\"",
        "File with the keys that encrypt entries on disk; `meshwork key add` writes it. A reload reads it again. Turning \
         encryption on needs a restart.",
    ),
    setting(
        "http.listen",
        Kind::Text,
        Some("\"127.0.0.1:7480\""),
        "",
        "Address of the console (/), the HTTP API, /livez, /readyz and /metrics. Callers on other machines need TLS, and a token or \
         certificate; \"off\" for none.",
    ),
    setting(
        "http.open",
        Kind::Text,
        Some("\"read\""),
        "",
        "What callers on this machine may do over HTTP without a token: none, read (all but entries), operate (change nodes and \
         namespaces), data (read, write and flush entries), some of these as \"operate,data\", or admin (all). `meshwork init` \
         writes none.",
    ),
    setting(
        "http.tokens",
        Kind::Text,
        None,
        "\"/etc/meshwork/tokens\"",
        "File with the tokens that callers may send, a line each from `meshwork token create`; it is read again when it changes.",
    ),
    setting(
        "resp.listen",
        Kind::Text,
        Some("\"off\""),
        "",
        "Address for Redis clients, for example 127.0.0.1:6379; \"off\" for none. Those on other machines need a \
         password or certificate, and TLS unless resp.allow_plaintext is set. Only `meshwork serve` opens it.",
    ),
    setting(
        "resp.tokens",
        Kind::Text,
        None,
        "\"/etc/meshwork/tokens\"",
        "File with the passwords of Redis clients, a line each from `meshwork token create`; it is read at each \
         login. With it, local clients must log in, too.",
    ),
    setting(
        "resp.allow_plaintext",
        Kind::Boolean,
        Some("false"),
        "",
        "Whether Redis clients on other machines may connect without TLS, so that the network sees passwords and \
         values. It needs resp.tokens. Tokens with the right operate then work only with TLS, also on loopback.",
    ),
    setting(
        "resp.client_list",
        Kind::Text,
        Some("\"node\""),
        "",
        "The connections in CLIENT LIST: those of this \"node\", or of the whole \"mesh\", so that BullMQ finds all its \
         workers. \"mesh\" needs resp.cluster_mode = \"off\".",
    ),
    setting(
        "resp.pipeline_order",
        Kind::Text,
        Some("\"writes\""),
        "",
        "\"writes\": other clients see the writes of a pipeline in their order, and adjacent reads run concurrently. \
         \"runs\": adjacent writes of one kind may show in any order, which suits bulk loads. \"complete\": each read \
         also waits for the one before it, which can cost a round trip between nodes.",
    ),
    setting(
        "resp.databases",
        Kind::Texts,
        Some("[]"),
        "",
        "Namespaces that Redis clients find as databases 0, 1 and so on. Behind them, and without any, database 0 is \"default\", 1 is \"db1\" and \
         so on up to 15. Set the same on every node. `meshwork database set` maps a database for all nodes, and takes \
         precedence.",
    ),
    setting(
        "resp.durable",
        Kind::Boolean,
        Some("false"),
        "",
        "Whether database 0 is the namespace \"db0\", which is on disk and evicts nothing. Needs node.data_dir. Keys \
         from before this setting stay in the namespace \"default\". Set the same on every node.",
    ),
    setting(
        "resp.cluster_mode",
        Kind::Text,
        Some("\"off\""),
        "",
        "\"cluster\": clients of a Redis Cluster find one here, and each node lists and counts a share of the keys. \
         \"redirect\": the same, and a node answers MOVED for the slots of others, so that clients learn of new nodes. \
         \"emulated\": as \"cluster\", but each node lists all keys. \"off\": a standalone server. Set the same on every node.",
    ),
    setting(
        "resp.sentinel_masters",
        Kind::Texts,
        Some("[]"),
        "",
        "Master names, such as [\"mymaster\"], for which the Redis port also answers as a Sentinel, and names a ready node. \
         Clients need no login to learn the nodes' addresses. Set the same on every node.",
    ),
    setting(
        "resp.announce_hostname",
        Kind::Text,
        None,
        "\"mesh-0.mesh.example.com\"",
        "Host name at which clients of Redis Cluster and Sentinel reach this node; its certificate must have it. Default: \
         the name that a cluster client asked for with TLS, else the IP address.",
    ),
    setting(
        "resp.tls_min_version",
        Kind::Text,
        Some("\"1.3\""),
        "",
        "Oldest TLS version for Redis clients: \"1.3\", or \"1.2\" for clients that lack it. All other ports take only 1.3.",
    ),
    setting(
        "resp.stop_delay",
        Kind::Text,
        Some("\"3s\""),
        "",
        "How long the Redis port keeps serving after SIGTERM, while /readyz fails and load balancers drop the node. SIGINT \
         does not wait.",
    ),
    setting(
        "resp.transaction_timeout",
        Kind::Text,
        Some("\"5s\""),
        "",
        "How long the scripts of one transaction may run, and how long it may wait for other transactions. It then \
         fails, and writes nothing.",
    ),
    setting(
        "log.level",
        Kind::Text,
        Some("\"info\""),
        "",
        "error, warn, info, debug, trace, or a filter like \"info,meshwork_transport=debug\".",
    ),
    setting(
        "log.format",
        Kind::Text,
        Some("\"auto\""),
        "",
        "\"text\", \"json\", or \"auto\": text on a terminal, else JSON.",
    ),
];

/// The setting called `section.key`.
pub(crate) fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

/// All sections, in order, each once.
pub(crate) fn sections() -> Vec<&'static str> {
    let mut sections: Vec<&'static str> = Vec::new();
    for setting in SETTINGS {
        if sections.last() != Some(&setting.section()) {
            sections.push(setting.section());
        }
    }
    sections
}

/// The candidate that is most similar to `name`, if it is close enough to be a typo.
pub(crate) fn nearest<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let distance = |candidate: &str| edits(name.as_bytes(), candidate.as_bytes());
    let best = candidates.map(|candidate| (distance(candidate), candidate)).min()?;
    // More edits than a third of the name is another word.
    (best.0 <= name.len().max(best.1.len()).div_ceil(3)).then_some(best.1)
}

/// Levenshtein distance; names are short, so O(a·b) is nothing.
fn edits(a: &[u8], b: &[u8]) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.iter().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.iter().enumerate() {
            let replaced = diagonal + usize::from(!x.eq_ignore_ascii_case(y));
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_name_is_found_and_strangers_are_not_suggested() {
        let names = || SETTINGS.iter().map(|setting| setting.name);
        assert_eq!(nearest("cluster.bootstrap_expct", names()), Some("cluster.bootstrap_expect"));
        assert_eq!(nearest("node.wieght", names()), Some("node.weight"));
        assert_eq!(nearest("zzzzzzzzzzzz", names()), None);
    }

    #[test]
    fn sections_stand_together_so_that_the_written_file_opens_each_once() {
        let sections = sections();
        let mut once = sections.clone();
        once.sort_unstable();
        once.dedup();
        assert_eq!(once.len(), sections.len());
    }
}
