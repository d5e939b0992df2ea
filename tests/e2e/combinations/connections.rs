//! Connections to the Redis ports of one mesh. They follow `MOVED`, and reconnect after a restart.

use crate::support::{
    resp::{Client, Reply, is_late},
    wait::{LIMIT, wait_for},
};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map},
    sync::{Arc, Mutex, MutexGuard},
};

/// More redirections of one command are an error.
const REDIRECTIONS_MAX: usize = 5;

/// The ports of the nodes that clients may use now. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Ports(Arc<Mutex<BTreeSet<u16>>>);

impl Ports {
    pub(super) fn all(&self) -> Vec<u16> {
        self.lock().iter().copied().collect()
    }

    pub(super) fn set(&self, port: u16, is_open: bool) {
        if is_open {
            self.lock().insert(port)
        } else {
            self.lock().remove(&port)
        };
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<u16>> {
        self.0.lock().expect("no holder panics")
    }
}

/// Why commands got no result.
#[derive(Debug)]
pub(super) enum Failure {
    /// Nothing was written.
    Rejected(String),
    /// The commands may have been applied.
    Unknown(String),
}

/// One client, with a connection to each node that it has used.
pub(super) struct Connections {
    pub(super) ports: Ports,
    open: BTreeMap<u16, Client>,
    turn: usize,
    /// It has got `MOVED` or lost a connection. A cluster client reads the slots again only then.
    pub(super) has_stale_slots: bool,
}

impl Connections {
    pub(super) fn new(ports: Ports) -> Self {
        Self { ports, open: BTreeMap::new(), turn: 0, has_stale_slots: true }
    }

    /// The port of each node in turn.
    pub(super) fn next_port(&mut self) -> u16 {
        let ports = self.ports.all();
        self.turn += 1;
        ports[self.turn % ports.len()]
    }

    /// Sends commands in one piece, and returns the last reply. Errors of a command itself are replies.
    pub(super) fn send(&mut self, mut port: u16, commands: &[Vec<&[u8]>]) -> Result<Reply, Failure> {
        for _ in 0..REDIRECTIONS_MAX {
            let mut replies = self.exchange(port, commands).inspect_err(|_| self.has_stale_slots = true)?;
            match replies.iter().find_map(|reply| error_of(reply)?.strip_prefix("-MOVED ")?.rsplit_once(':')) {
                Some((_, target)) => (port, self.has_stale_slots) = (target.parse().expect("a port"), true),
                None => {
                    let last = replies.pop().expect("a command was sent");
                    return match error_of(&last).map(str::to_owned) {
                        Some(error) if error.starts_with("-UNKNOWN") => Err(Failure::Unknown(error)),
                        Some(error) if is_temporary(&error) => Err(Failure::Rejected(error)),
                        _ => Ok(last),
                    };
                }
            }
        }
        Err(Failure::Rejected("too many redirections".to_owned()))
    }

    fn exchange(&mut self, port: u16, commands: &[Vec<&[u8]>]) -> Result<Vec<Reply>, Failure> {
        let client = match self.open.entry(port) {
            btree_map::Entry::Occupied(open) => open.into_mut(),
            btree_map::Entry::Vacant(place) => {
                place.insert(Client::try_connect(port).map_err(|error| Failure::Rejected(error.to_string()))?)
            }
        };
        client.try_commands(commands).map_err(|error| {
            self.open.remove(&port);
            Failure::Unknown(error.to_string())
        })
    }

    /// Repeats a command at one node until it gets a result.
    pub(super) fn ask_at(&mut self, port: u16, words: &[&str]) -> Reply {
        self.ask_where(words, |_| port)
    }

    /// Repeats a command at the nodes that `choose` names until it gets a result.
    pub(super) fn ask_where(&mut self, words: &[&str], mut choose: impl FnMut(&mut Self) -> u16) -> Reply {
        let command = [words.iter().map(|word| word.as_bytes()).collect()];
        wait_for(LIMIT, &format!("a reply to {:.200}", words.join(" ")), || {
            let port = choose(self);
            self.send(port, &command).map_err(|(Failure::Rejected(why) | Failure::Unknown(why))| why)
        })
    }
}

pub(super) fn error_of(reply: &Reply) -> Option<&str> {
    if let Reply::Line(line) = reply { Some(line.as_str()).filter(|line| line.starts_with('-')) } else { None }
}

/// Whether an error may pass by itself. A store that is behind its writes lets the memory fill up for a moment.
fn is_temporary(error: &str) -> bool {
    is_late(error) || ["-LOADING", "-OOM", "-TRYAGAIN"].iter().any(|code| error.starts_with(code))
}

/// The text of a string, status or number.
pub(super) fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(bytes) => text_of(bytes),
        Reply::Line(line) if !line.starts_with('-') => line[1..].to_owned(),
        _ => panic!("the reply is no text: {:.200}", reply.to_string()),
    }
}

/// The workload writes only text, so other bytes show as a difference.
pub(super) fn text_of(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned)
}

pub(super) fn parts(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::Parts(_, parts) => parts,
        _ => panic!("the reply is no array: {:.200}", reply.to_string()),
    }
}
