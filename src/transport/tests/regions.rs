//! A link between regions suits a long path with a NAT.

use super::{ANY, LIMIT, node, server, soon};
use crate::{Authority, TransportOptions, region::RegionTrust};
use std::net::SocketAddr;
use tokio::{net::UdpSocket, sync::mpsc};

const WINDOW: u32 = 1 << 20;

/// Passes datagrams between one dialer and `target`. Each message of `rebinds` gives the dialer another port.
async fn translate(front: UdpSocket, target: SocketAddr, mut rebinds: mpsc::Receiver<()>) {
    let (mut back, mut dialer) = (UdpSocket::bind(ANY).await.unwrap(), ANY);
    let (mut there, mut answer) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    loop {
        let _ = tokio::select! {
            biased;
            Some(()) = rebinds.recv() => {
                back = UdpSocket::bind(ANY).await.unwrap();
                continue;
            }
            Ok((length, source)) = front.recv_from(&mut there) => {
                dialer = source;
                back.send_to(&there[..length], target).await
            }
            Ok(length) = back.recv(&mut answer) => front.send_to(&answer[..length], dialer).await,
        };
    }
}

#[tokio::test]
async fn a_link_starts_with_a_small_window_and_survives_a_new_port() {
    let [eu, us] = ["eu", "us"].map(|cluster| node(&Authority::new(cluster).unwrap()));
    let [from, to] = [&eu, &us].map(|identity| server(identity, TransportOptions::default()));
    let (front, (rebind, rebinds)) = (UdpSocket::bind(ANY).await.unwrap(), mpsc::channel(1));
    let address = front.local_addr().unwrap();
    tokio::spawn(translate(front, to.local_address(), rebinds));
    let accepting = async {
        let (_, accepted) = to.accept().await.unwrap().establish_region(&[RegionTrust::of(&eu)], WINDOW).await.unwrap();
        accepted.link.answer(b"welcome").unwrap();
        accepted
    };
    let trust = RegionTrust::of(&us);
    let dialling = from.dial_region(address, &trust, WINDOW, b"hello", LIMIT);
    let (dialled, mut accepted) = soon("a link", async { tokio::join!(dialling, accepting) }).await;
    let link = dialled.unwrap().link;
    assert!(link.stats().congestion_window < 64 << 10, "{:?}", link.stats());

    // The frame must leave after the NAT has taken the message.
    rebind.send(()).await.unwrap();
    drop(rebind.reserve().await.unwrap());
    link.bulk_frame(|frame| frame.extend_from_slice(b"still here")).unwrap();
    link.flush();
    let first_frame = async {
        loop {
            if let Some(frame) = accepted.bulk.batch().await.unwrap().unwrap().next() {
                return frame.to_vec();
            }
        }
    };
    assert_eq!(soon("a frame", first_frame).await, b"still here");
}
