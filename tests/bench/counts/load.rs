//! The loads: 50 connections, spread over the nodes, send one kind of Redis command for keys that exist.

use crate::mesh::{Counts, Mesh};
use meshwork_core::rng::Rng;

const CONNECTIONS: usize = 50;
const KEYS: u64 = 4_000;
const REQUESTS: u64 = 16_000;
const VALUE: &[u8] = &[b'v'; 100];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command {
    Get,
    Set,
    Incr,
    Hset,
}

impl Command {
    /// The command for one key, in RESP.
    fn encode(self, key: u64) -> Vec<u8> {
        let key = format!("key:{key:012}").into_bytes();
        let words: &[&[u8]] = match self {
            Self::Get => &[b"GET", &key],
            Self::Set => &[b"SET", &key, VALUE],
            Self::Incr => &[b"INCR", &key],
            Self::Hset => &[b"HSET", &key, b"field", VALUE],
        };
        let bulks = words.iter().flat_map(|word| [format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        format!("*{}\r\n", words.len()).bytes().chain(bulks).collect()
    }
}

/// A command, and how many of it a connection sends at once.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    command: Command,
    pipeline: usize,
}

impl Load {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        let commands = [Command::Get, Command::Set, Command::Incr, Command::Hset];
        [1, 16].into_iter().flat_map(move |pipeline| commands.map(|command| Self { command, pipeline }))
    }

    pub(crate) fn name(self) -> String {
        format!("{:?}-{}", self.command, self.pipeline).to_uppercase()
    }

    /// Creates the keys, warms up, and returns the counts of `REQUESTS` more requests.
    pub(crate) fn run(self) -> Counts {
        let (mut mesh, mut rng) = (Mesh::new(CONNECTIONS), Rng::new(1));
        let creates = if self.command == Command::Get { Command::Set } else { self.command };
        Self { command: creates, ..self }.send(&mut mesh, 0..KEYS);
        self.send(&mut mesh, (0..KEYS).map(|_| rng.below(KEYS)));
        mesh.start_counting();
        self.send(&mut mesh, (0..REQUESTS).map(|_| rng.below(KEYS)));
        assert_eq!(mesh.counts().requests, REQUESTS, "each request has one reply");
        mesh.counts()
    }

    /// Sends a request for each key. A connection sends again when it has all its replies.
    fn send(self, mesh: &mut Mesh, keys: impl Iterator<Item = u64>) {
        let mut keys = keys.peekable();
        while keys.peek().is_some() || mesh.is_busy() {
            for connection in 0..CONNECTIONS {
                let count = if mesh.is_waiting(connection) { 0 } else { self.pipeline };
                keys.by_ref().take(count).for_each(|key| mesh.send(connection, &self.command.encode(key)));
            }
            mesh.step();
        }
    }
}
