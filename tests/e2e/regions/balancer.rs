//! A link through a UDP load balancer moves to another node when its node stops.

use crate::support::{
    regions::{self, crosses, plan, redis},
    relay::flow_of,
    wait::run_steps,
};
use meshwork_core::region::Region;
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};
use tokio::{net::UdpSocket, sync::watch};

/// Starts a balancer that sends each new flow to the current value of `target`, and keeps the flow there. It ends with
/// the sender of `target`.
fn balancer(mut target: watch::Receiver<SocketAddr>) -> SocketAddr {
    let front = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    front.set_nonblocking(true).unwrap();
    let address = front.local_addr().unwrap();
    let serve = async move {
        let front = Arc::new(UdpSocket::from_std(front).unwrap());
        let (mut flows, mut nodes, mut buffer) = (BTreeMap::new(), BTreeMap::new(), vec![0; 1 << 16]);
        loop {
            let (length, source) = tokio::select! {
                Ok(received) = front.recv_from(&mut buffer) => received,
                changed = target.changed() => if changed.is_ok() { continue } else { return },
            };
            let node = *nodes.entry(source).or_insert(*target.borrow());
            let _ = flow_of(&mut flows, &front, source).await.send_to(&buffer[..length], node).await;
        }
    };
    std::thread::spawn(move || run_steps(serve));
    address
}

#[test]
fn a_link_leaves_the_flow_of_a_stopped_node() {
    let [eu, mut us] = regions::start([plan(1, 1), plan(3, 1)]);
    let (target, targets) = watch::channel(us.nodes[0].address);
    regions::add(&eu, Region { seeds: vec![balancer(targets).to_string()], ..regions::region("us", &us) });
    regions::add(&us, regions::region("eu", &eu));
    regions::link_namespace(&eu, "default", &["us"]);
    regions::link_namespace(&us, "default", &["eu"]);
    let (mut in_eu, mut in_us) = (redis(&eu, 0), redis(&us, 1));
    crosses(&mut in_eu, &mut in_us, "greeting", "first");

    target.send(us.nodes[1].address).unwrap();
    us.kill(0);
    crosses(&mut in_eu, &mut in_us, "greeting", "second");
}
