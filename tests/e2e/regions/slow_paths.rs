//! Long values cross a path that is slow or loses packets, and cross it once. Short values pass them.

use crate::support::{
    mesh::{Mesh, Plan},
    regions::{self, crosses, expect, plan, redis, status, until_printed, wait_for_status},
    relay::flow_of,
    releases::V0_1_4,
    wait::wait_until,
    wait::{LIMIT, run_steps, wait_for},
};
use meshwork_core::region::Region;
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{net::UdpSocket, sync::oneshot, time::Instant};

const VALUE_BYTES: usize = 1_000_000;
/// The path drops longer datagrams, and those that would wait for longer.
const MTU: usize = 1_472;
const QUEUE_TIME: Duration = Duration::from_millis(300);

/// The way to a node. Its answers pass freely.
#[derive(Clone, Copy)]
struct Path {
    bytes_per_second: u32,
    /// One of so many datagrams is lost.
    loses_every: u64,
}

/// Starts a relay to `target`, and returns its address. It ends when the sender is dropped.
fn relay(target: SocketAddr, path: Path) -> (SocketAddr, oneshot::Sender<()>) {
    let front = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    front.set_nonblocking(true).unwrap();
    let (address, (stop, mut stopped)) = (front.local_addr().unwrap(), oneshot::channel());
    let serve = async move {
        let front = Arc::new(UdpSocket::from_std(front).unwrap());
        let (mut flows, mut buffer, mut busy_until) = (BTreeMap::new(), vec![0; 1 << 16], Instant::now());
        for count in 1.. {
            let (length, source) = tokio::select! {
                Ok(received) = front.recv_from(&mut buffer) => received,
                _ = &mut stopped => return,
            };
            if length > MTU || count % path.loses_every == 0 || busy_until > Instant::now() + QUEUE_TIME {
                continue;
            }
            busy_until = busy_until.max(Instant::now()) + Duration::from_secs(length as u64) / path.bytes_per_second;
            let (back, datagram) = (flow_of(&mut flows, &front, source).await, buffer[..length].to_vec());
            tokio::spawn(async move {
                let _ = tokio::time::timeout_at(busy_until, std::future::pending::<()>()).await;
                let _ = back.send_to(&datagram, target).await;
            });
        }
    };
    std::thread::spawn(move || run_steps(serve));
    (address, stop)
}

/// Links a mesh of so many nodes to another one over `path`, and waits until a long value has crossed. `meanwhile`
/// runs while that value crosses.
fn send_long_value(nodes: usize, path: Path, meanwhile: impl FnOnce(&Mesh, &Mesh)) -> ([Mesh; 2], oneshot::Sender<()>) {
    let [eu, us] = regions::start([plan(nodes, 1), plan(1, 1)]);
    let (address, stop) = relay(us.nodes[0].address, path);
    regions::add(&eu, Region { seeds: vec![address.to_string()], ..regions::region("us", &us) });
    regions::add(&us, regions::region("eu", &eu));
    regions::link_namespace(&eu, "default", &["us"]);
    regions::link_namespace(&us, "default", &["eu"]);
    let (mut in_eu, mut in_us) = (redis(&eu, 0), redis(&us, 0));
    crosses(&mut in_eu, &mut in_us, "greeting", "first");
    regions::wait_in_sync(&eu, "us");

    let value = "x".repeat(VALUE_BYTES);
    expect(&mut in_eu, &format!("SET long {value}"), "+OK");
    meanwhile(&eu, &us);
    wait_for(2 * LIMIT, "the long value", || if in_us.ask("GET long") == value { Ok(()) } else { Err("none".into()) });
    crosses(&mut in_eu, &mut in_us, "greeting", "second");
    ([eu, us], stop)
}

#[test]
fn the_status_shows_the_loss_of_a_path() {
    let ([eu, _us], _relay) = send_long_value(1, Path { bytes_per_second: 10_000_000, loses_every: 50 }, |_, _| {});
    wait_for_status(&eu.nodes[0], "us", |link| link.packet_loss_ppm >= 5_000);
    until_printed(&eu, "region status", &["% loss"]);
}

#[test]
fn a_short_value_passes_a_long_one() {
    send_long_value(1, Path { bytes_per_second: 100_000, loses_every: u64::MAX }, |eu, us| {
        let sent = || status(&eu.nodes[0], "us").unwrap().sent_bytes;
        wait_for(LIMIT, "the long value to leave", || if sent() > 64 << 10 { Ok(()) } else { Err("it waits".into()) });
        crosses(&mut redis(eu, 0), &mut redis(us, 0), "short", "value");
        expect(&mut redis(us, 0), "EXISTS long", ":0");
    });
}

#[test]
fn long_values_cross_to_and_from_a_region_of_the_last_release() {
    let Some(binary) = V0_1_4.binary("long values and a region of 0.1.4") else { return };
    let [eu, us] = regions::start([plan(1, 1), Plan { binary, ..plan(1, 1) }]);
    wait_until("the features of 0.1.4", || us.admin(&["upgrade", "finalize"]).code() == 0);
    regions::link_all(&[("eu", &eu), ("us", &us)], "default");
    for (from, to, letter) in [(&eu, &us, "e"), (&us, &eu, "u")] {
        let (mut writer, mut reader) = (redis(from, 0), redis(to, 0));
        for bytes in [VALUE_BYTES, 64 << 10, 5] {
            crosses(&mut writer, &mut reader, &format!("{letter}{bytes}"), &letter.repeat(bytes));
        }
    }
    until_printed(&eu, "region status", &["in sync"]);
}

/// The value needs more than 40 s: longer than any timeout of a link, and than a batch may be old.
#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_value_crosses_a_slow_path_once() {
    let ([eu, _us], _relay) = send_long_value(3, Path { bytes_per_second: 24_000, loses_every: u64::MAX }, |_, _| {});
    regions::wait_in_sync(&eu, "us");
    let sent: u64 = eu.nodes.iter().map(|node| status(node, "us").unwrap().sent_bytes).sum();
    assert!(sent < 3 * VALUE_BYTES as u64 / 2, "{sent} bytes were sent");
}
