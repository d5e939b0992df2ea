//! A certificate of a linked region can send region frames, and can do nothing else.
//!
//! One region has its own authority and this mesh's cluster name. The other shares the authority, with another name.

use crate::support::{
    forged, http,
    mesh::{CLUSTER, CertFiles, Mesh, Plan},
    raw::{self, RawClient},
    regions::{self, control, region},
    resp,
    wait::{LIMIT, run, run_steps, soon},
};
use bytes::BytesMut;
use meshwork_core::{
    region::{Region, RegionChange},
    wire::{
        control::ClientControl,
        frame::{Decoder, Encoder, FrameType},
        hello::Hello,
    },
};
use meshwork_transport::{
    DatagramError, Endpoint, Established, Identity, LinkError, RefusalReason, Role, TlsFiles, TransportOptions,
    region::RegionTrust,
};
use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpStream, UdpSocket},
    sync::Arc,
};

/// Dials the mesh as another region does.
async fn dial_region(mesh: &Mesh, files: &CertFiles) -> Result<Established, LinkError> {
    let identity = Identity::load(&TlsFiles::new(&files.ca, &files.cert, &files.key)).unwrap();
    let endpoint = Endpoint::client(([127, 0, 0, 1], 0).into(), &identity, TransportOptions::default()).unwrap();
    let trust = RegionTrust::new(CLUSTER, &region("own", mesh).ca).unwrap();
    endpoint.dial_region(mesh.nodes[0].address, &trust, 1 << 20, &[0x80], LIMIT).await
}

fn ping_over_tls(port: u16, files: &CertFiles) -> io::Result<String> {
    let tls = rustls::ClientConnection::new(Arc::new(raw::tls(Some(files))), "localhost".try_into().unwrap()).unwrap();
    let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    socket.set_read_timeout(Some(LIMIT))?;
    let (mut stream, mut answer) = (rustls::StreamOwned::new(tls, socket), String::new());
    stream.write_all(b"PING\r\nQUIT\r\n")?;
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

/// Whether a certificate gets a client's link, a node's link, HTTPS and the Redis port.
fn admitted(mesh: &Mesh, files: &CertFiles) -> [bool; 4] {
    let (node, as_client) = (&mesh.nodes[0], raw::hello(&mesh.admin));
    let open = |hello: &Hello| {
        run("a link", async { RawClient::open_saying(node.address, files, &hello.to_bytes()).await.map(drop) })
    };
    let own = run("a link", async { RawClient::open(node.address, &mesh.admin).await.unwrap().welcome.node.clone() });
    [
        open(&as_client).is_ok(),
        open(&Hello { node: Some(own), ..as_client }).is_ok(),
        http::get_https(node.http, "/v1/status", "", Some(files)).is_ok(),
        ping_over_tls(resp::port(node), files).is_ok(),
    ]
}

#[test]
fn a_foreign_certificate_can_only_send_region_frames() {
    let eu = Mesh::start(Plan { nodes: 1, sets: vec!["resp.listen=127.0.0.1:0"], ..Plan::default() });
    let us = Mesh::planned(Plan { nodes: 1, ..Plan::default() });
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let seeds = vec![silent.local_addr().unwrap().to_string()];
    regions::add(&eu, Region { seeds: seeds.clone(), ..region("us", &us) });
    regions::add(&eu, Region { seeds, cluster: "ap".to_owned(), ..region("ap", &eu) });
    regions::wait_for_status(&eu.nodes[0], "ap", |_| true);
    let issue = |by: &Mesh, cluster: &str, role: Role| {
        CertFiles::write(&by.pki(), &format!("{cluster}-{role}"), &forged::pair(&by.pki(), cluster, role, "node-0"))
    };
    let [ap_node, ap_client, ap_admin] = [Role::Node, Role::Client, Role::Admin].map(|role| issue(&eu, "ap", role));
    // The authority of one region issues a name of the other.
    let false_ap = issue(&us, "ap", Role::Node);

    assert_eq!(admitted(&eu, &eu.admin), [true, false, true, true]);
    for files in [&us.node, &us.client, &us.admin, &ap_node, &ap_client, &ap_admin, &false_ap] {
        assert_eq!(admitted(&eu, files), [false; 4], "{files:?}");
    }

    run_steps(async {
        for (files, reason) in [
            (&us.client, RefusalReason::WrongRole),
            (&us.admin, RefusalReason::WrongRole),
            (&false_ap, RefusalReason::UnknownAuthority),
            (&ap_client, RefusalReason::WrongRole),
            (&ap_admin, RefusalReason::WrongRole),
        ] {
            let error = dial_region(&eu, files).await.err();
            assert!(
                matches!(&error, Some(LinkError::RefusedByPeer(it)) if it.reason == reason),
                "{files:?}: {error:?}"
            );
        }
        use FrameType::{Backlog, Control, Forward, Publish, Read, Replicate, Request, StreamRequest};
        for frame_type in [Request, Control, Replicate, Read, Forward, StreamRequest, Publish, Backlog] {
            for files in [&us.node, &ap_node] {
                let Established { link, .. } = dial_region(&eu, files).await.unwrap();
                assert_eq!(link.send_datagram(b"gossip"), Err(DatagramError::Unsupported));
                let encode = |buffer: &mut BytesMut| _ = Encoder::start(buffer, frame_type, 1, 0);
                link.bulk_frame(encode).unwrap();
                link.flush();
                let why = soon("the end of the link", link.closed()).await.to_string();
                assert!(why.contains("only region frames"), "{frame_type:?}: {why}");
            }
        }
    });

    // The runtime keeps this link open while the region is removed.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut open = runtime.block_on(dial_region(&eu, &us.node)).unwrap();
    runtime.block_on(async {
        // A frame of a newer version: an array of the unknown type 60 and the id 7.
        open.link.bulk_frame(|buffer| buffer.extend_from_slice(&[0x92, 60, 7])).unwrap();
        open.link.flush();
        let answer = soon("an answer", open.bulk.one()).await.unwrap().unwrap();
        assert!(matches!(Decoder::start(&answer), Ok((FrameType::Unsupported, 7, _))));
    });
    control(&eu, &ClientControl::RegionChange(Box::new(RegionChange::Remove("us".to_owned())))).unwrap();
    runtime.block_on(async {
        let why = soon("the end of the link", open.link.closed()).await.to_string();
        assert!(why.contains("the region was removed"), "{why}");
        assert!(matches!(dial_region(&eu, &us.node).await, Err(LinkError::RefusedByPeer(_))));
        assert!(dial_region(&eu, &ap_node).await.is_ok());
    });
}
