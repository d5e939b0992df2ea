//! The options of an endpoint, and their translation to quinn's settings.
//!
//! Every buffer that a peer can fill has a bound here. A connection holds at most `receive_window` unread bytes and
//! `send_window` unacknowledged bytes. Together with `connections_max`, that bounds the transport's memory.

use crate::{frames::FrameLimits, identity::Role, tls::PostQuantum};
use quinn::{AckFrequencyConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt, congestion::CubicConfig};
use std::{sync::Arc, time::Duration};

/// Settings of an endpoint. The default suits nodes and clients alike.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TransportOptions {
    /// Key exchange; default preferred.
    pub post_quantum: PostQuantum,
    /// Roles that may dial this endpoint; default all three. The node decides which requests a role may make.
    pub roles: Vec<Role>,
    /// Bytes asked of the kernel for each socket buffer; default 8 MiB. `SocketReport` has the granted bytes.
    pub socket_buffer: usize,
    /// Silence after which a peer counts as gone; default 8 s.
    pub idle_timeout: Duration,
    /// How often an otherwise silent link is kept alive; default 2 s.
    pub keep_alive: Duration,
    /// Time from a peer's first packet to its first frame; default 5 s. Bounds half-open connections in time.
    pub handshake_timeout: Duration,
    /// Most concurrent handshakes; default 256. Above half of this, a QUIC retry validates the address first. At the
    /// limit, connections are rejected.
    pub handshakes_max: usize,
    /// Most connected clients; default 4096. Further clients are rejected. Nodes and administrators have reserved
    /// connection slots.
    pub connections_max: usize,
    /// Largest frames.
    pub frames: FrameLimits,
    /// Bytes that a peer may have in flight on one stream; default 4 MiB.
    pub stream_window: u32,
    /// Bytes that a peer may have in flight on one connection; default 8 MiB.
    pub receive_window: u32,
    /// Bytes we may have unacknowledged on one connection; default 8 MiB.
    pub send_window: u64,
    /// Initial congestion window; default 1 MiB. Links in a data centre are often application-limited, and CUBIC would
    /// then stay at its usual 12,000 bytes.
    pub initial_window: u64,
    /// Largest UDP payload that path MTU discovery tries; default 6,500. With larger payloads a full GSO batch exceeds
    /// 64 KiB, and the kernel silently drops it.
    pub mtu_max: u16,
}

impl Default for TransportOptions {
    fn default() -> Self {
        Self {
            post_quantum: PostQuantum::Preferred,
            roles: vec![Role::Node, Role::Client, Role::Admin],
            socket_buffer: 8 << 20,
            idle_timeout: Duration::from_secs(8),
            keep_alive: Duration::from_secs(2),
            handshake_timeout: Duration::from_secs(5),
            handshakes_max: 256,
            connections_max: 4096,
            frames: FrameLimits::default(),
            stream_window: 4 << 20,
            receive_window: 8 << 20,
            send_window: 8 << 20,
            initial_window: 1 << 20,
            mtu_max: 6500,
        }
    }
}

impl TransportOptions {
    /// quinn's settings for the dialling or the accepting side. The peer may open `incoming_streams` streams.
    pub(crate) fn quinn(&self, incoming_streams: u8) -> Arc<TransportConfig> {
        Arc::new(self.quinn_settings(incoming_streams))
    }

    /// As `quinn`, for a caller that changes some of them.
    pub(crate) fn quinn_settings(&self, incoming_streams: u8) -> TransportConfig {
        let mut ack = AckFrequencyConfig::default();
        // By default two packets in one poll cost a datagram of acknowledgement, and a lost tail waits for 25 ms.
        // Within 10 ms most acknowledgements ride on the next message. With 2 ms nine nodes send a tenth more packets.
        ack.ack_eliciting_threshold(VarInt::from_u32(16)).max_ack_delay(Some(Duration::from_millis(10)));
        let mut cubic = CubicConfig::default();
        cubic.initial_window(self.initial_window);
        let mut discovery = MtuDiscoveryConfig::default();
        discovery.upper_bound(self.mtu_max);
        let idle = IdleTimeout::try_from(self.idle_timeout).unwrap_or(IdleTimeout::from(VarInt::MAX));

        let mut config = TransportConfig::default();
        config
            .max_concurrent_bidi_streams(incoming_streams.into())
            .max_concurrent_uni_streams(0u8.into())
            .max_idle_timeout(Some(idle))
            .stream_receive_window(self.stream_window.into())
            .receive_window(self.receive_window.into())
            .send_window(self.send_window)
            .send_fairness(false)
            // It sets the first retransmission of a handshake, which a busy peer answers only after some milliseconds.
            .initial_rtt(Duration::from_millis(20))
            .ack_frequency_config(Some(ack))
            .congestion_controller_factory(Arc::new(cubic))
            .mtu_discovery_config(Some(discovery))
            .datagram_receive_buffer_size(Some(256 << 10))
            .datagram_send_buffer_size(256 << 10);
        config
    }
}
