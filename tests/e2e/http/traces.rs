//! One request, one trace: its client, its coordinator and its replicas send their spans to a collector of the test.
//!
//! Built with the feature `otlp` alone.

use crate::support::{
    command::finish,
    mesh::{Mesh, Plan},
    wait::{LIMIT, wait_for},
};
use std::{
    collections::BTreeSet,
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
};

#[derive(Clone, Debug, PartialEq, Eq)]
struct Span {
    trace: Vec<u8>,
    id: Vec<u8>,
    parent: Vec<u8>,
    name: String,
    node: Option<String>,
}

/// The fields with this number of a message in Protocol Buffers that are messages, texts or bytes themselves.
fn fields(mut message: &[u8], wanted: u64) -> Vec<&[u8]> {
    fn number(message: &mut &[u8]) -> u64 {
        let (mut number, mut shift) = (0, 0);
        while let Some((byte, rest)) = message.split_first() {
            *message = rest;
            number |= u64::from(byte & 0x7f) << shift;
            shift += 7;
            if byte & 0x80 == 0 {
                break;
            }
        }
        number
    }
    let mut found = Vec::new();
    while !message.is_empty() {
        let tag = number(&mut message);
        let length = match tag & 7 {
            0 => {
                number(&mut message);
                continue;
            }
            1 => 8,
            2 => usize::try_from(number(&mut message)).expect("it is in memory"),
            5 => 4,
            other => panic!("no such kind of field: {other}"),
        };
        let (field, rest) = message.split_at(length);
        message = rest;
        if tag >> 3 == wanted {
            found.push(field);
        }
    }
    found
}

/// The spans of an `ExportTraceServiceRequest`.
fn spans(request: &[u8]) -> Vec<Span> {
    fn within(messages: Vec<&[u8]>, wanted: u64) -> Vec<&[u8]> {
        messages.into_iter().flat_map(|message| fields(message, wanted)).collect()
    }
    let scopes = within(fields(request, 1), 2);
    let spans = within(scopes, 2);
    let of = |span: &&[u8]| {
        let first = |field| fields(span, field).first().map(|bytes| bytes.to_vec()).unwrap_or_default();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let node = fields(span, 9).into_iter().find(|pair| fields(pair, 1) == [b"meshwork.node"]);
        let node = node.map(|pair| text(fields(fields(pair, 2)[0], 1)[0]));
        Span { trace: first(1), id: first(2), parent: first(4), name: text(&first(5)), node }
    };
    spans.iter().map(of).collect()
}

/// Takes one request after another off a connection.
fn collect(mut stream: TcpStream, into: &Mutex<Vec<Span>>) -> std::io::Result<()> {
    let (mut bytes, mut part) = (Vec::new(), [0; 16 << 10]);
    loop {
        let end = bytes.windows(4).position(|four| four == b"\r\n\r\n").map(|at| at + 4);
        if let Some(end) = end {
            let head = String::from_utf8_lossy(&bytes[..end]).to_ascii_lowercase();
            assert!(head.starts_with("post /v1/traces "), "{head}");
            let length = head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
            let whole = end + length.unwrap_or(0_usize);
            if bytes.len() >= whole {
                into.lock().expect("no test thread panicked").extend(spans(&bytes[end..whole]));
                bytes.drain(..whole);
                stream.write_all(
                    b"HTTP/1.1 200 OK\r\nContent-Type: application/x-protobuf\r\nContent-Length: 0\r\n\r\n",
                )?;
                continue;
            }
        }
        match stream.read(&mut part)? {
            0 => return Ok(()),
            count => bytes.extend_from_slice(&part[..count]),
        }
    }
}

/// A collector on loopback; it ends with the test's process.
fn collector() -> (SocketAddr, Arc<Mutex<Vec<Span>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
    let (address, collected) = (listener.local_addr().expect("it is bound"), Arc::<Mutex<Vec<Span>>>::default());
    let into = collected.clone();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let into = into.clone();
            // A process that ends closes its connection as it likes.
            std::thread::spawn(move || drop(collect(stream, &into)));
        }
    });
    (address, collected)
}

#[test]
fn client_coordinator_and_replicas_of_a_request_are_in_one_trace() {
    let (address, collected) = collector();
    let endpoint = format!("http://{address}");
    let mut mesh = Mesh::planned(Plan { shards: 2, ..Plan::default() });
    for number in 0..3 {
        let mut serve = mesh.serve(number);
        serve.env("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint).env("OTEL_BSP_SCHEDULE_DELAY", "100");
        mesh.launch_as(number, serve);
    }
    mesh.settle();
    let seed = mesh.nodes[0].address.to_string();
    let traced = |words: &[&str], share: Option<&str>| {
        let mut command = mesh.command(&seed, &mesh.client, words);
        command.args(["--deadline", "20s"]).env("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint);
        command.envs(share.map(|share| ("OTEL_TRACES_SAMPLER_ARG", share)));
        finish(command, LIMIT)
    };
    traced(&["set", "unseen", "v"], Some("0")).done();
    // A span of these writes would be a second one named `put`.
    for variables in [
        &[("OTEL_SDK_DISABLED", "true")][..],
        &[("OTEL_TRACES_SAMPLER", "always_off")],
        &[("OTEL_TRACES_SAMPLER", "parentbased_always_off"), ("OTEL_TRACES_SAMPLER_ARG", "1")],
        &[("OTEL_TRACES_SAMPLER", "traceidratio"), ("OTEL_TRACES_SAMPLER_ARG", "1e-15")],
    ] {
        let mut command = mesh.command(&seed, &mesh.client, &["set", "unseen", "v", "--deadline", "20s"]);
        command.env("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint).envs(variables.iter().copied());
        finish(command, LIMIT).done();
    }
    traced(&["set", "k", "v"], None).done();
    traced(&["get", "k"], None).done();
    traced(&["get", "k"], Some("all")).ended(2).says(&["OTEL_TRACES_SAMPLER_ARG", "from 0 to 1"]);

    for (request, replica, copies) in [("put", "replicate", 2), ("get", "read replica", 1)] {
        wait_for(LIMIT, &format!("the spans of a {request}"), || {
            let spans = collected.lock().expect("no test thread panicked").clone();
            let named = |name: &str| spans.iter().filter(|span| span.name == name).cloned().collect::<Vec<_>>();
            let told = || format!("{spans:#?}");
            // An attempt that took too long is repeated, and each has a coordinator.
            let mut attempts = named(&format!("coordinate {request}")).into_iter().map(|coordinator| {
                let below = named(replica).into_iter().filter(|span| span.parent == coordinator.id);
                (below.collect::<Vec<_>>(), coordinator)
            });
            let whole = attempts.find(|(replicas, _)| replicas.len() >= copies);
            let ([client], Some((replicas, coordinator))) = (&named(request)[..], whole) else {
                return Err(told());
            };
            assert!(client.parent.is_empty() && client.trace.len() == 16, "{client:?}");
            assert_eq!((&coordinator.trace, &coordinator.parent), (&client.trace, &client.id));
            for replica in &replicas {
                assert_eq!((&replica.trace, &replica.parent), (&client.trace, &coordinator.id), "{replica:?}");
            }
            let nodes: BTreeSet<_> = replicas.iter().chain([&coordinator]).map(|span| span.node.clone()).collect();
            assert_eq!(nodes.len(), replicas.len() + 1, "each at a node of its own: {nodes:?}");
            Ok(())
        });
    }
}
