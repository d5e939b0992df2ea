//! Shared setup of the tests about rights: a mesh that requires tokens from Redis and HTTP clients, and those clients.

use crate::support::{
    command::alone,
    http,
    mesh::{Mesh, Plan, tcp_port},
    resp::Client,
    wait::{LIMIT, wait_for, wait_until},
};
use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::TcpStream,
    path::PathBuf,
};

/// The names of the tokens, and their rights.
const TOKENS: [(&str, &str); 6] =
    [("ada", "admin"), ("ops", "operate"), ("shop", "data"), ("viewer", "data"), ("other", "data"), ("nobody", "none")];

/// See the module. It has the namespaces `default` and `db1`, both open at first.
pub(super) struct Guarded {
    pub(super) mesh: Mesh,
    redis_ports: Vec<u16>,
    /// Each token and its line, by name.
    tokens: BTreeMap<&'static str, [String; 2]>,
}

impl Guarded {
    pub(super) fn start(plan: Plan) -> Self {
        let mesh = Mesh::planned(plan);
        let create = |(name, rights)| {
            let made = alone(mesh.home(), &["token", "create", name, "--rights", rights, "-o", "json"]).done().json();
            (name, [&made["token"], &made["line"]].map(|text| text.as_str().expect("a text").to_owned()))
        };
        let tokens = TOKENS.into_iter().map(create).collect();
        let mut guarded = Self { redis_ports: mesh.nodes.iter().map(|_| tcp_port()).collect(), mesh, tokens };
        guarded.write_tokens(&guarded.lines_without("").join("\n"));
        (0..guarded.mesh.nodes.len()).for_each(|node| guarded.launch(node));
        guarded.mesh.settle();
        guarded.admin(&["namespace", "create", "db1"]);
        guarded
    }

    pub(super) fn launch(&mut self, node: usize) {
        let mut serve = self.mesh.serve(node);
        serve.arg("--set").arg(format!("resp.listen=127.0.0.1:{}", self.redis_ports[node]));
        for section in ["http", "resp"] {
            serve.arg("--set").arg(format!("{section}.tokens={}", self.token_file().display()));
        }
        self.mesh.launch_as(node, serve);
    }

    /// Repeats an operator's command until it succeeds: it may ask a node that has not heard of the last change.
    pub(super) fn admin(&self, words: &[&str]) {
        wait_for(LIMIT, &words.join(" "), || {
            let ran = self.mesh.admin(words);
            if ran.code() == 0 { Ok(()) } else { Err(ran.err) }
        });
    }

    /// Sets the readers and writers of a namespace, and waits until all running nodes apply them.
    pub(super) fn limit(&self, namespace: &str, readers: &str, writers: &str) {
        self.admin(&["namespace", "set", namespace, "--readers", readers, "--writers", writers]);
        let names: Vec<&str> = readers.split(',').collect();
        for node in (0..self.mesh.nodes.len()).filter(|node| self.mesh.nodes[*node].process.is_some()) {
            wait_until("the node to apply the readers", || {
                ["shop", "viewer", "other"].into_iter().all(|name| {
                    let is_reader = names.contains(&name) || writers == name;
                    let (status, _) = self.http(node, name, "GET", &format!("/v1/ns/{namespace}/keys?limit=1"));
                    status == if is_reader { 200 } else { 403 }
                })
            });
        }
    }

    pub(super) fn token(&self, name: &str) -> &str {
        &self.tokens[name][0]
    }

    /// The lines of all other tokens.
    pub(super) fn lines_without(&self, name: &str) -> Vec<&str> {
        self.tokens.iter().filter(|(owner, _)| **owner != name).map(|(_, [_, line])| line.as_str()).collect()
    }

    pub(super) fn token_file(&self) -> PathBuf {
        self.mesh.home().join("tokens")
    }

    /// Replaces the file of tokens in one step.
    pub(super) fn write_tokens(&self, text: &str) {
        let beside = self.token_file().with_extension("new");
        std::fs::write(&beside, text).expect("our own directory");
        std::fs::rename(beside, self.token_file()).expect("our own directory");
    }

    /// A Redis client that has not logged in.
    pub(super) fn connect(&self, node: usize) -> Client {
        Client::connect(self.redis_ports[node])
    }

    /// A Redis client that has logged in and selected a database.
    pub(super) fn redis(&self, node: usize, name: &str, database: usize) -> Client {
        let mut client = self.connect(node);
        assert_eq!(client.ask(&format!("AUTH {}", self.token(name))), "+OK", "{name}");
        assert_eq!(client.ask(&format!("SELECT {database}")), "+OK");
        client
    }

    /// The status and the body of an answer.
    pub(super) fn http(&self, node: usize, name: &str, method: &str, path: &str) -> (u16, String) {
        let header = format!("Authorization: Bearer {}\r\n", self.token(name));
        http::send(self.mesh.nodes[node].http, method, path, &header, "").expect("the node answers")
    }

    /// Sends a GET with a streaming response.
    pub(super) fn stream(&self, node: usize, name: &str, path: &str) -> HttpStream {
        let (address, token) = (self.mesh.nodes[node].http, self.token(name));
        let mut socket = TcpStream::connect(address).expect("the node listens");
        socket.set_read_timeout(Some(LIMIT)).expect("a limit above zero");
        let headers = format!("Host: {address}\r\nConnection: close\r\nAuthorization: Bearer {token}\r\n");
        write!(socket, "GET {path} HTTP/1.1\r\n{headers}\r\n").expect("the node reads");
        HttpStream { socket, received: String::new() }
    }
}

/// An HTTP answer that is read part by part.
pub(super) struct HttpStream {
    socket: TcpStream,
    received: String,
}

impl HttpStream {
    /// Reads until the answer contains `text` or ends; returns all of it so far.
    pub(super) fn until(&mut self, text: &str) -> &str {
        let mut part = [0; 4096];
        while !self.received.contains(text) {
            match self.socket.read(&mut part) {
                Ok(0) => break,
                Ok(count) => self.received.push_str(&String::from_utf8_lossy(&part[..count])),
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => break,
                Err(error) => panic!("{error}: no {text:?} in {}", self.received),
            }
        }
        &self.received
    }
}

/// Sends a command without reading its answer.
pub(super) fn send(client: &mut Client, line: &str) {
    client.send(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
}
