//! The released public types that programs can match, build or destructure exhaustively.
//!
//! A new variant or field would break such programs, so this file stops compiling then. Do not change a row to make it
//! compile: add an accessor or a new `#[non_exhaustive]` type instead. `tests/tidy/public_types.rs` checks that no
//! exhaustive type is missing here.

use meshwork_client as client;
use meshwork_node as node;
use meshwork_transport as transport;

/// Matches each type with patterns that name all its variants and fields.
macro_rules! released {
    (@struct $(($($blank:tt)*))? $({ $($field:ident),* })?) => {
        |Released $(($($blank)*))? $({ $($field: _),* })?| ()
    };
    (@enum { $($variant:ident $(($($blank:tt)*))? $({ $($field:ident),* })?),* }) => {
        |value| match value {
            $(Released::$variant $(($($blank)*))? $({ $($field: _),* })? => ()),*
        }
    };
    ($($kind:ident $($path:ident)::+ $(($($blank:tt)*))? $({ $($shape:tt)* })?;)*) => {$(
        const _: () = {
            use $($path)::+ as Released;
            let _: fn(Released) = released!(@$kind $(($($blank)*))? $({ $($shape)* })?);
        };
    )*};
}

released! {
    struct client::Raw;
    enum client::Deadline { After(_), None };
    struct client::ActorId(_);
    struct client::NamespaceId(_);
    struct client::NodeId(_);
    enum client::Ack { Mem, Log, Fsync };
    enum client::Eviction { On, None };
    enum client::Mode { Sloppy, Strict };
    struct client::NamespaceSettings {
        name, kind, n, r, w, mode, ttl_default, ttl_max, value_max, eviction, ack, readers, writers, memory_max, later
    };
    enum client::NamespaceKind { Register };
    struct client::Wall(_);
    struct client::Hlc(_);
    struct client::NoStreamId;
    struct client::StreamId { ms, seq };
    struct client::Version { hlc, actor };
    struct client::Consistency { read, write, mode };
    enum client::Quorum { Default, Exactly(_), Majority, All };
    struct client::QuorumInfo { acks, fallbacks, epoch, sloppy, degraded, warming, stale, superseded };
    enum client::ClientControl {
        Routing, Status, Owners { namespace, key }, NamespaceCreate(_), NamespaceList, NamespaceFlush(_),
        NamespaceDelete(_), NamespaceHolds { name, mark }, NamespaceChange { before, after }, Plan, Traffic, Watch(_),
        Change(_), RegionChange(_), RegionList
    };
    enum client::ControlReply {
        Routing(_), Status(_), Owners(_), Created(_), Namespaces(_), Emptied(_), Holds(_), Plan(_), Traffic(_),
        Changes(_), Regions(_), Changed(_), Refused { reason, denied }
    };
    struct client::MemberStatus {
        node, name, zone, weight, address, shards, role, health, replica, partitions, clock_offset_ms, incarnation,
        drained, version, clock_wrong_by_ms
    };
    struct client::NodeStatus {
        schema_version, node, name, cluster, state, ready, layout, layout_agreed, transition, partitions_at_risk,
        members, fenced, stats, disk, certificate_expires, upgrade, durations, hints_for, namespaces, round_trips,
        regions
    };
    struct client::Owners { hash, partition, layout, owners, fallbacks };
    struct client::HeldHint { target, version };
    struct client::Inspection {
        node, layout, standing, held, version, value_bytes, expires_at, forgotten, hints, urgent
    };
    enum client::ReplicaCopy { Value, Ended, Tombstone, Ghost, Absent };
    enum client::ReplicaStanding { Ready, Warming, NoOwner };

    enum node::ConfigError {
        Unreadable { path, source }, Syntax { origin, message }, UnknownKey { origin, name, nearest },
        UnknownSection { origin, name, nearest }, WrongType { origin, name, expected, got },
        BadValue { origin, name, value, reason }, Missing { name, fix }, BadSet { text }, Namespace { origin, message }
    };
    struct node::ConfigProblem { name, origin, what };
    enum node::MemoryLimit { Bytes(_), Percent(_) };
    enum node::IdentityError {
        File { path, source }, InUse { path }, Damaged { path, reason }, OtherCluster { path, theirs, ours }, Random(_)
    };
    enum node::StartError {
        Config(_), Identity(_), Certificate(_), Endpoint(_), Http { address, source }, Advertise { reason }, System(_),
        Thread
    };
    struct node::Addresses { listen, advertise, shards, http };
    enum node::Stopped { Requested, Refused { reason }, Panicked { thread, message } };
    struct node::Node;
    enum node::config::LogFormat { Auto, Text, Json };
    struct node::config::ClusterSection { name, n, partitions, bootstrap_expect, replace_by_name, manual_layout };
    struct node::config::NodeSection { name, zone, weight, shards, data_dir, warming_max, drain };
    struct node::config::TransportSection { listen, advertise, seeds };
    struct node::config::TlsSection { files, post_quantum };
    struct node::config::StorageSection { sync_every, queue, cache };
    struct node::config::LogSection { level, format };
    struct node::config::SettingValue { name, value, origin };
    enum node::config::Origin { Flag, Environment(_), File { path, line }, Default, Host(_) };

    enum transport::CertificateIssueError {
        Name(_), File { path, source }, Exists { path }, NotAnAuthority { path, reason }, Library(_)
    };
    struct transport::PemPair { cert, key };
    struct transport::SocketReport { asked, receive, send };
    enum transport::EndpointError { PortInUse(_), AddressMissing(_), Forbidden(_), Socket { address, source }, Tls(_) };
    enum transport::LinkError {
        Dial { address, reason }, TimedOut(_), Refused(_), RefusedByPeer(_), ClosedByPeer { code, reason }, Busy,
        Closed, Reset, Transport(_), Frame(_), Opening(_)
    };
    enum transport::FrameError { Empty, TooLarge { length, limit }, Truncated, StreamClosed(_), LinkClosed, Link(_) };
    struct transport::FrameLimits { small, bulk };
    struct transport::BadName(_);
    enum transport::IdentityError {
        Unreadable { path, source }, NotPem { path, what }, Unusable { path, reason }, KeyMismatch { cert, key },
        UnknownAuthority { cert, ca }, Expired { path, at }, NotYetValid { path, from }, NoName { path }
    };
    struct transport::PeerIdentity { cluster, role, name };
    enum transport::Role { Node, Client, Admin };
    struct transport::TlsFiles { ca, cert, key };
    enum transport::DatagramError { TooLarge(_), Unsupported, Link(_) };
    struct transport::Established { link, hello, small, bulk };
    struct transport::LinkStats { rtt, sent_packets, lost_packets, sent_bytes, received_bytes, congestion_window, mtu };
    struct transport::TransportOptions {
        post_quantum, roles, socket_buffer, idle_timeout, keep_alive, handshake_timeout, handshakes_max,
        connections_max, frames, stream_window, receive_window, send_window, initial_window, mtu_max
    };
    enum transport::RefusalReason {
        UnknownAuthority, WrongCluster, WrongRole, Expired, NotYetValid, NoName, NoCertificate, NoPostQuantum,
        NoProtocol, Other
    };
    struct transport::TlsRefusal { reason, text };
    enum transport::PostQuantum { Preferred, Required };
    struct transport::Caller { name, rights };
    enum transport::Right { Read, Operate, Data };
    struct transport::TraceContext { trace, span };
}
