//! The table of what happens. An event ends with all nodes in sync, and with its effect in the model.

mod import;
mod regions;

use super::{
    conditions::Setup,
    connections::error_of,
    model::{Kind, Model},
    readers::PLAIN_CLIENT,
    run::Run,
    site::{KEY_FILE, NAMESPACE},
};
use crate::support::{
    resp::{Client, Reply},
    wait::{LIMIT, wait_for},
};

pub(super) struct Event {
    pub(super) name: &'static str,
    pub(super) happen: fn(&mut Run),
    /// Whether the guarantees cover it in this setup.
    pub(super) fits: fn(&Setup) -> bool,
    /// The least size of the mesh before it, and the change of that size.
    pub(super) needs_nodes: usize,
    pub(super) adds_nodes: isize,
    /// No later reader can see what happened before it.
    pub(super) erases_all: bool,
}

impl Event {
    const fn new(name: &'static str, happen: fn(&mut Run)) -> Self {
        Self { name, happen, fits: |_| true, needs_nodes: 1, adds_nodes: 0, erases_all: false }
    }
}

pub(super) const EVENTS: &[Event] = &[
    Event::new("backup and restore", back_up_and_restore),
    Event { needs_nodes: 3, ..Event::new("restart", |run| restart_one(run, libc::SIGTERM)) },
    Event { needs_nodes: 3, ..Event::new("kill", |run| restart_one(run, libc::SIGKILL)) },
    Event { fits: |setup| setup.is_durable, ..Event::new("restart of all", restart_all) },
    Event { fits: |setup| setup.has_tier && !setup.evicts, ..Event::new("start without the tier", start_without_tier) },
    Event { adds_nodes: 1, ..Event::new("join", join) },
    Event { needs_nodes: 3, adds_nodes: -1, ..Event::new("leave", leave) },
    Event { erases_all: true, ..Event::new("flush", flush_and_fill) },
    Event::new("import", import::import),
    Event::new("link", regions::link),
    Event::new("unlink and relink", regions::unlink_and_relink),
];

/// Restores a backup over later edits, or into the flushed namespace.
fn back_up_and_restore(run: &mut Run) {
    let keys = if run.plan.setup.is_encrypted { format!(" --keys {KEY_FILE}") } else { String::new() };
    run.home.admin(&format!("backup {NAMESPACE} event.backup{keys}")).done();
    let evicted = run.workload.forget_evicted();
    let mut saved = run.workload.model.clone();
    // The backup has such a key if it was evicted later, or if one owner still had its value.
    evicted.into_iter().for_each(|(key, entry)| saved.set_perhaps(key, Some(entry)));
    run.workload.edit_many(30);
    run.workload.settle();
    if run.random.chance(500) {
        flush(run);
    }
    run.home.admin(&format!("restore event.backup --replace{keys}")).done();
    run.workload.model.overwrite_with(saved.copied());
}

fn restart_one(run: &mut Run, signal: i32) {
    let node = run.random.pick(&run.home.running());
    run.under_traffic(|site, wait_for_edits| {
        wait_for_edits();
        site.stop(&[node], signal);
        wait_for_edits();
        site.launch(&[node]);
    });
}

fn restart_all(run: &mut Run) {
    let nodes = run.home.running();
    run.home.stop(&nodes, run.random.pick(&[libc::SIGTERM, libc::SIGKILL]));
    run.home.launch(&nodes);
}

/// The store does not fit the memory then. A node may refuse to start or answer errors, but no key may seem missing.
fn start_without_tier(run: &mut Run) {
    let site = &mut run.home;
    let nodes = site.running();
    site.stop(&nodes, libc::SIGTERM);
    nodes.iter().for_each(|node| site.mesh.launch_as(*node, site.serve_without_tier(*node)));
    let port = site.redis_port(nodes[0]);
    let first = site.mesh.nodes[nodes[0]].process.as_mut().expect("it was started");
    let client = wait_for(LIMIT, "the node to serve or to refuse", || match first.ended() {
        Some(_) => Ok(None),
        None => {
            let mut client = Client::try_connect(port).map_err(|error| error.to_string())?;
            let reply = client.try_ask("PING").map_err(|error| error.to_string())?;
            if reply == "+PONG" { Ok(Some(client)) } else { Err(reply) }
        }
    });
    match client {
        Some(client) => assert_no_key_seems_missing(client, &run.workload.model),
        None => assert!(first.said().contains("tier.size"), "the refusal does not name the setting"),
    }
    nodes.iter().for_each(|node| site.mesh.nodes[*node].process = None);
    site.launch(&nodes);
}

fn assert_no_key_seems_missing(mut client: Client, model: &Model) {
    let strings = model.entries().filter(|(_, entry)| entry.kind == Kind::String);
    let commands: Vec<Vec<&[u8]>> = strings.map(|(key, _)| vec![b"STRLEN", key.as_bytes()]).collect();
    // A node may still exit while it reads its store.
    let replies = client.try_commands(&commands).unwrap_or_default();
    let missing =
        replies.iter().filter(|reply| error_of(reply).is_none() && **reply == Reply::Line(":0".into())).count();
    assert_eq!(missing, 0, "without the tier, {missing} of {} strings seem missing", commands.len());
}

fn join(run: &mut Run) {
    run.under_traffic(|site, _| {
        let node = site.add_node();
        site.launch(&[node]);
    });
}

fn leave(run: &mut Run) {
    let node = run.random.pick(&run.home.running());
    run.under_traffic(|site, _| {
        site.admin(&format!("node leave node-{node} --wait")).done();
        site.stop(&[node], libc::SIGTERM);
        wait_for(LIMIT, "the node to be removed", || {
            let ran = site.admin(&format!("node remove node-{node}"));
            if ran.code() == 0 { Ok(()) } else { Err(ran.err) }
        });
        site.wait_until_in_sync();
    });
}

fn flush(run: &mut Run) {
    run.home.admin(&format!("namespace flush {NAMESPACE}")).done();
    run.workload.model = Model::default();
    run.compare("right after a flush", &[PLAIN_CLIENT]);
    run.compare_far("after a flush");
}

fn flush_and_fill(run: &mut Run) {
    flush(run);
    run.fill_and_prove();
}
