//! Transfers between accounts while a node is killed. Each transfer also appends its number to its client's ledger, so
//! the ledgers say which transfers the balances must contain.

use crate::redis::checks::{Cluster, numbers};
use crate::support::{
    mesh::Plan,
    resp::{Client, port},
    wait::{LIMIT, wait_for},
};
use std::{
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::Instant,
};

const ACCOUNTS: usize = 5;
const CLIENTS: usize = 9;
const VICTIM: usize = 2;
/// The acknowledged transfers of the victim's clients before it is killed.
const BEFORE_KILL: usize = 15;
/// The acknowledged transfers of each other client after that.
const AFTER_KILL: usize = 3;

const TRANSFER: &str = "`redis.call('DECRBY', KEYS[1], ARGV[1]) redis.call('INCRBY', KEYS[2], ARGV[1]) \
    return {redis.call('RPUSH', ARGV[2], ARGV[3])}`";

/// The source, the destination and the amount of a client's transfer.
fn transfer(client: usize, number: usize) -> (usize, usize, i64) {
    let source = (client + number) % ACCOUNTS;
    let amount = i64::try_from(1 + client + CLIENTS * number).expect("a small number");
    (source, (source + 1 + number % (ACCOUNTS - 1)) % ACCOUNTS, amount)
}

/// Sends a transfer, in turns as `MULTI` and as a script. A closed connection counts as `-UNKNOWN`.
fn send(connection: &mut Client, client: usize, number: usize) -> String {
    let (source, destination, amount) = transfer(client, number);
    let (source, destination) = (format!("account:{source}"), format!("account:{destination}"));
    let replies = match number % 2 {
        0 => connection.try_pipeline(&[
            "MULTI",
            &format!("DECRBY {source} {amount}"),
            &format!("INCRBY {destination} {amount}"),
            &format!("RPUSH ledger:{client} {number}"),
            "EXEC",
        ]),
        _ => connection
            .try_pipeline(&[&format!("EVAL {TRANSFER} 2 {source} {destination} {amount} ledger:{client} {number}")]),
    };
    replies.ok().and_then(|mut replies| replies.pop()).unwrap_or_else(|| CLOSED.to_owned())
}

const CLOSED: &str = "-UNKNOWN the connection closed";

/// Compares the balances and ledgers at one node with the replies that the clients got.
fn verify(connection: &mut Client, replies: &[Vec<String>]) -> Result<(), String> {
    let mut read = |line: String| {
        let reply = connection.ask(&line);
        if reply.starts_with('-') { Err(reply) } else { Ok(numbers(&reply.replace("nil", "0"))) }
    };
    let mut expected = [0; ACCOUNTS];
    for (client, replies) in replies.iter().enumerate() {
        let ledger = read(format!("LRANGE ledger:{client} 0 -1"))?;
        for (number, reply) in replies.iter().enumerate() {
            let times = ledger.iter().filter(|entry| usize::try_from(**entry) == Ok(number)).count();
            let allowed = match reply {
                _ if reply.starts_with('[') => 1..=1,
                _ if reply.starts_with("-UNKNOWN") => 0..=1,
                _ => 0..=0,
            };
            if !allowed.contains(&times) {
                return Err(format!("transfer {number} of client {client} got {reply}, and ran {times} times"));
            }
            if times == 1 {
                let (source, destination, amount) = transfer(client, number);
                expected[source] -= amount;
                expected[destination] += amount;
            }
        }
    }
    let balances = read((0..ACCOUNTS).fold("MGET".to_owned(), |line, account| format!("{line} account:{account}")))?;
    if balances == expected { Ok(()) } else { Err(format!("the balances are {balances:?}, not {expected:?}")) }
}

#[test]
fn a_killed_node_leaves_no_half_transfer_and_knows_the_scripts_after_its_restart() {
    let mut mesh = Cluster::start(Plan::default()).mesh;
    let ports: Vec<u16> = mesh.nodes.iter().map(port).collect();
    let sha1 = Client::connect(ports[VICTIM]).ask(&format!("SCRIPT LOAD {TRANSFER}"));
    let (at_victim, kills) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let work = |client: usize| {
        let (node, begun) = (client % ports.len(), Instant::now());
        let (mut connection, mut replies, mut after_kill) = (Client::connect(ports[node]), Vec::new(), 0);
        while after_kill < AFTER_KILL && replies.last().is_none_or(|reply| reply != CLOSED) {
            assert!(begun.elapsed() < LIMIT, "client {client} makes no progress: {:?}", replies.last());
            let is_after_kill = kills.load(Ordering::Relaxed) > 0;
            let reply = send(&mut connection, client, replies.len());
            assert!(reply != CLOSED || node == VICTIM, "node {node} closed a connection");
            if reply.starts_with('[') {
                at_victim.fetch_add(usize::from(node == VICTIM), Ordering::Relaxed);
                after_kill += usize::from(is_after_kill);
            }
            replies.push(reply);
        }
        replies
    };
    let replies: Vec<Vec<String>> = thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|client| scope.spawn(move || work(client))).collect();
        wait_for(LIMIT, "transfers at the victim", || {
            let count = at_victim.load(Ordering::Relaxed);
            if count >= BEFORE_KILL { Ok(()) } else { Err(count.to_string()) }
        });
        mesh.nodes[VICTIM].process.take().expect("the test started it").kill();
        kills.fetch_add(1, Ordering::Relaxed);
        clients.into_iter().map(|client| client.join().expect("the client makes progress")).collect()
    });
    let mut survivor = Client::connect(ports[0]);
    wait_for(LIMIT, "the open parts to end", || verify(&mut survivor, &replies));

    mesh.see_down(VICTIM);
    mesh.revive(VICTIM);
    let mut restarted = Client::connect(port(&mesh.nodes[VICTIM]));
    wait_for(LIMIT, "the restarted node to agree", || verify(&mut restarted, &replies));
    wait_for(LIMIT, "the restarted node to run the script", || {
        let reply = restarted.ask(&format!("EVALSHA {sha1} 2 a b 1 restarts 1"));
        if reply.starts_with('[') { Ok(()) } else { Err(reply) }
    });
}
