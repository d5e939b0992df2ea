//! The loads: 50 connections, spread over the nodes, send one kind of request for keys that exist.

use crate::mesh::{Counts, Mesh, NODES};
use meshwork_core::{
    retry,
    rng::Rng,
    value::{Kind, Mutation, MutationOp, PutCondition},
    wire::{Condition, Consistency, Op, Request, RequestOptions, Ttl},
};
use std::time::Duration;

const CONNECTIONS: usize = 50;
const KEYS: u64 = 4_000;
const REQUESTS: u64 = 16_000;
const VALUE: &[u8] = &[7; 100];
/// The timeouts of the Rust client's attempts, in milliseconds.
const READ_ATTEMPT: u32 = 300;
const WRITE_ATTEMPT: u32 = 550;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command {
    Get,
    Set,
    Incr,
    Hset,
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
        let mutation = match self.command {
            Command::Incr => Mutation { kind: Kind::Counter, change: MutationOp::Add(1) },
            _ => {
                let change = MutationOp::Put { pairs: vec![(b"field", VALUE)], only: PutCondition::default() };
                Mutation { kind: Kind::Hash, change }
            }
        };
        let mutation = mutation.encode();
        let op = match self.command {
            Command::Get => Op::Get,
            Command::Set => Op::Put { value: VALUE, ttl: Ttl::Never, condition: Condition::Always },
            Command::Incr | Command::Hset => Op::of_mutation(&mutation, Ttl::Never),
        };
        let deadline_ms = if op.writes() { WRITE_ATTEMPT } else { READ_ATTEMPT };
        let mut keys = keys.peekable();
        while keys.peek().is_some() || mesh.is_busy() {
            let deadline = op.writes().then(|| retry::deadline(mesh.wall(), Duration::from_millis(deadline_ms.into())));
            for connection in 0..CONNECTIONS {
                let count = if mesh.is_waiting(connection) { 0 } else { self.pipeline };
                for key in keys.by_ref().take(count) {
                    let request = Request {
                        id: 0,
                        deadline_ms,
                        sent: 0,
                        consistency: Consistency::default(),
                        namespace: Mesh::namespace(),
                        key: &format!("key:{key:012}").into_bytes(),
                        op,
                        vote: None,
                        options: RequestOptions { deadline, ..RequestOptions::default() },
                    };
                    mesh.ask(connection % NODES, connection, &request);
                }
            }
            mesh.step();
        }
    }
}
