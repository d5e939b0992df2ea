//! The loads: connections, spread over the nodes, send Redis commands for keys that exist.

use crate::{
    mesh::{Counts, Mesh},
    shape::Shape,
};
use meshwork_core::rng::Rng;

/// These three are for the smallest shape. A larger one gets as many for each shard.
const CONNECTIONS: usize = 50;
const KEYS: usize = 4_000;
const REQUESTS: usize = 16_000;
const VALUE: &[u8] = &[b'v'; 100];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command {
    Get,
    Set,
    Incr,
    Hset,
    /// A mix of 95 % `GET` and 5 % `SET`.
    Cache,
}

impl Command {
    /// The request of this number, for one key, in RESP.
    fn encode(self, number: usize, key: u64) -> Vec<u8> {
        let key = format!("key:{key:012}").into_bytes();
        let words: &[&[u8]] = match self {
            Self::Get => &[b"GET", &key],
            Self::Cache if !number.is_multiple_of(20) => &[b"GET", &key],
            Self::Set | Self::Cache => &[b"SET", &key, VALUE],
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
        let commands = [Command::Get, Command::Set, Command::Incr, Command::Hset, Command::Cache];
        [1, 16].into_iter().flat_map(move |pipeline| commands.map(|command| Self { command, pipeline }))
    }

    pub(crate) fn name(self) -> String {
        format!("{:?}-{}", self.command, self.pipeline).to_uppercase()
    }

    /// Creates the keys, warms up, and returns the counts of the requests after that.
    pub(crate) fn run(self, shape: Shape) -> Counts {
        let (keys, requests) = (shape.scale(KEYS) as u64, shape.scale(REQUESTS) as u64);
        let (mut mesh, mut rng) = (Mesh::new(shape, shape.scale(CONNECTIONS)), Rng::new(1));
        let creates = if matches!(self.command, Command::Get | Command::Cache) { Command::Set } else { self.command };
        Self { command: creates, ..self }.send(&mut mesh, 0..keys);
        self.send(&mut mesh, (0..keys).map(|_| rng.below(keys)));
        mesh.start_counting();
        self.send(&mut mesh, (0..requests).map(|_| rng.below(keys)));
        assert_eq!(mesh.counts().requests, requests, "each request has one reply");
        mesh.counts()
    }

    /// Sends a request for each key. A connection sends again when it has all its replies.
    fn send(self, mesh: &mut Mesh, keys: impl Iterator<Item = u64>) {
        let mut commands = keys.enumerate().map(|(number, key)| self.command.encode(number, key)).peekable();
        while commands.peek().is_some() || mesh.is_busy() {
            for connection in 0..mesh.connections() {
                let count = if mesh.is_waiting(connection) { 0 } else { self.pipeline };
                commands.by_ref().take(count).for_each(|command| mesh.send(connection, &command));
            }
            mesh.step();
        }
    }
}
