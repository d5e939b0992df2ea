//! The event `import`: it copies other keys from a running `redis-server`, from its snapshot, and from its log.

use crate::combinations::{
    conditions::Setup,
    connections::Ports,
    run::Run,
    site::{NAMESPACE, Site},
    workload::Workload,
};
use crate::support::{
    resp::{Client, Redis},
    wait::{LIMIT, wait_for},
};
use std::{fs, path::Path};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Server,
    Snapshot,
    /// An append-only file that begins with a snapshot.
    Log,
}

pub(super) fn import(run: &mut Run) {
    let sources = [Source::Server, Source::Snapshot, Source::Log];
    let with_large_collections = run.random.pick(&sources);
    for source in sources {
        let home = tempfile::tempdir().expect("a temporary directory");
        let Some(server) =
            Redis::start("combinations with import", home.path(), &["--appendonly", "yes", "--appendfsync", "always"])
        else {
            return;
        };
        let (ports, mut client) = (Ports::default(), Client::connect(server.port));
        ports.set(server.port, true);
        let has_large_collections = run.plan.setup.has_large_collections && source == with_large_collections;
        let setup = Setup { has_large_collections, ..run.plan.setup.clone() };
        let mut workload = Workload::new(run.plan.seed, run.next_workload(), &setup, ports, None);
        workload.fill_collections();
        client.ask("BGREWRITEAOF");
        client.ask_until("INFO persistence", "aof_rewrite_in_progress:0");
        workload.edit_many(100);
        workload.settle();
        client.ask_until("SAVE", "+OK");
        let url = format!("redis://127.0.0.1:{}", server.port);
        let argument = match source {
            Source::Server => url.clone(),
            Source::Snapshot => home.path().join("dump.rdb").display().to_string(),
            Source::Log => join_log(home.path()),
        };
        run.under_traffic(|site, _| {
            // `import` may refuse a log. The operator then imports from the server.
            if source != Source::Log
                || site.admin(&format!("import {argument} -n {NAMESPACE} --keep-settings")).code() != 0
            {
                import_from(site, if source == Source::Log { &url } else { &argument });
            }
        });
        run.workload.model.overwrite_with(workload.model.copied());
    }
}

/// With less memory than data, the command fails if a copied key was evicted or refused. It is repeated only then.
fn import_from(site: &Site, source: &str) {
    wait_for(LIMIT, "an import", || {
        let ran = site.admin(&format!("import {source} -n {NAMESPACE} --keep-settings"));
        assert!(ran.code() == 0 || site.setup.has_tier, "{ran:?}");
        if ran.code() == 0 { Ok(()) } else { Err(format!("{ran:?}")) }
    });
}

/// Joins the parts of the log into one file, as Redis 6 writes it, and returns its path.
fn join_log(home: &Path) -> String {
    let (folder, joined) = (home.join("appendonlydir"), home.join("appendonly.aof"));
    let manifest = fs::read_to_string(folder.join("appendonly.aof.manifest")).expect("a log of Redis 7");
    let names = manifest.lines().filter(|line| !line.ends_with("type h")).filter_map(|line| line.split(' ').nth(1));
    let parts: Vec<Vec<u8>> = names.map(|name| fs::read(folder.join(name)).expect("a part of the log")).collect();
    fs::write(&joined, parts.concat()).expect("our own directory");
    joined.display().to_string()
}
