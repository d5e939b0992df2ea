//! Draws mix F26: a mesh in production's shape, on links of limited bandwidth, and the values of its bursts.

use crate::rng::{Purpose, Stream};
use crate::scenario::config::{ClockOptions, Config, NamespaceConfig, Network};
use crate::scenario::driver::DriverOptions;
use meshwork_core::limits::VALUE_BYTES_DEFAULT;
use meshwork_core::namespace::Ack;

/// The bytes of a burst. With their copies they take up to 1.5 s at the lowest bandwidth.
const BURST_BYTES: u64 = 6 << 20;
/// The most writes of a burst.
const BURST_WRITES_MAX: usize = 600;

/// Gives `config` 3 to 9 nodes in zones, unequal shard counts, limited bandwidth and loss.
pub(crate) fn configure(seed: u64, config: Config) -> Config {
    let stream = &mut Stream::new(seed, Purpose::Load, 0);
    let (nodes, delay_us) = (stream.between(3, 9) as u16, stream.between(50, 1_500));
    let network = Network {
        delay_us,
        tail_us: stream.between(10, delay_us),
        loss_ppm: stream.pick(&[0, 1_000, 10_000]),
        bandwidth: Some(stream.pick(&[12_500_000, 12_500_000, 25_000_000])),
        ..config.network.calm()
    };
    let space = NamespaceConfig {
        name: "s0".to_owned(),
        n: 3,
        r: 2,
        w: 2,
        strict: stream.chance(300),
        eviction: true,
        volatile: false,
        ttl_default_ms: None,
        ack: Ack::Mem,
    };
    Config {
        nodes,
        zones: stream.pick(&[1, 3]),
        shards: (0..nodes).map(|_| stream.pick(&[1, 2, 2, 3])).collect(),
        partitions: 64,
        n: 3,
        bootstrap_expect: nodes,
        durable: false,
        memory: 32 << 20,
        spaces: vec![space],
        network,
        clocks: vec![ClockOptions { skew_ms: 0, drift_ppm: 0, mono_ppm: 0 }; nodes.into()],
        view_delay_us: config.view_delay_us.min(5_000),
        driver: DriverOptions { batches: stream.chance(500), embeds_clients: true, ..DriverOptions::default() },
        core: (0..nodes).collect(),
        ..config
    }
}

/// The size and the TTL of each write of a burst, in bytes and milliseconds. `nth` tells the bursts of a seed apart.
pub(crate) fn burst(seed: u64, nth: u64) -> Vec<(u32, u64)> {
    let stream = &mut Stream::new(seed, Purpose::Load, 1 + nth);
    let largest = u64::from(VALUE_BYTES_DEFAULT);
    let sizes: &[u64] = match stream.below(5) {
        0 => &[12_000],
        1 => &[60_000],
        2 => &[400_000],
        3 => &[largest],
        _ => &[10, 100, 2_000, 20_000, 60_000, 400_000, largest],
    };
    let mut left = BURST_BYTES;
    let next = || {
        let size = stream.pick(sizes);
        left = left.checked_sub(size)?;
        Some((size as u32, stream.pick(&[0, 0, 1_000, 600_000])))
    };
    std::iter::from_fn(next).take(BURST_WRITES_MAX).collect()
}
