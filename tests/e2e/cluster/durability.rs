//! Writes acknowledged with `ack = log` or `fsync` outlive every process, and a bad disk hurts only its own node.
//!
//! Values name their key and round, so that a wrong one is seen; the expected ones are written down beside. Loss of
//! power cannot be tested here: `sim` does. The full disk needs a mount of its own; that test is skipped, saying so,
//! where this user may not make one.

use crate::support::{
    command::finish,
    http,
    mesh::{Mesh, Node, Plan},
    wait::{LIMIT, run, run_steps, soon, wait_for, wait_until},
};
use meshwork_client::{Error, Profile, Tls};
use std::{
    collections::BTreeMap,
    fs,
    io::Write,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Command,
};

/// Strict, so that a read must see every acknowledged write.
const TABLES: &str = "[[namespace]]\nname = \"log\"\nack = \"log\"\nmode = \"strict\"\neviction = \"none\"\n\
    [[namespace]]\nname = \"fsync\"\nack = \"fsync\"\nmode = \"strict\"\neviction = \"none\"\n\
    [[namespace]]\nname = \"mem\"\nmode = \"strict\"\neviction = \"none\"\n";

fn plan() -> Plan {
    Plan { kept: true, tables: TABLES, ..Plan::default() }
}

/// A mesh with its namespaces.
fn start() -> Mesh {
    let mesh = Mesh::start(plan());
    served(&mesh);
    mesh
}

/// Waits until every node takes writes of every namespace: each must have heard of it, and have that on its disk.
fn served(mesh: &Mesh) {
    for (number, name) in (0..mesh.nodes.len()).flat_map(|number| ["fsync", "log", "mem"].map(|name| (number, name))) {
        let all = ["set", "-n", name, "probe", "1", "--consistency", "r=1,w=3,strict"];
        wait_until("all nodes to serve the namespaces", || mesh.cli_at(number, &all).code() == 0);
    }
    let listed = mesh.cli(&["namespace", "show", "fsync", "-o", "json"]).done().json();
    assert_eq!(listed["ack"], "fsync");
}

fn client(mesh: &Mesh, seeds: &[&Node]) -> meshwork_client::Mesh {
    let cert_files = &mesh.client;
    let seeds = seeds.iter().map(|node| node.address.to_string());
    let builder = meshwork_client::Mesh::builder().seeds(seeds).profile(Profile::batch());
    builder.tls(Tls::files(&cert_files.ca, &cert_files.cert, &cert_files.key)).connect_lazy().expect("our own papers")
}

/// The expected contents of a namespace.
#[derive(Clone)]
struct Ledger {
    namespace: &'static str,
    /// `None`: deleted.
    held: BTreeMap<String, Option<String>>,
}

impl Ledger {
    fn of(namespace: &'static str) -> Self {
        Self { namespace, held: BTreeMap::new() }
    }

    /// Writes so many keys, then deletes every fifth; all of it must be acknowledged.
    fn write(&mut self, mesh: &Mesh, keys: u32, round: &str) {
        let all: Vec<&Node> = mesh.nodes.iter().filter(|node| node.process.is_some()).collect();
        run("writes", async {
            let client = client(mesh, &all);
            let namespace = client.namespace(self.namespace);
            let keys: Vec<u32> = (0..keys).collect();
            for part in keys.chunks(100) {
                let (mut sets, mut deletes) = (namespace.batch(), namespace.batch());
                for number in part {
                    let (key, value) = (format!("key-{number}"), format!("{round} of key-{number}"));
                    sets = sets.set(&key, value.clone());
                    let gone = number % 5 == 0;
                    if gone {
                        deletes = deletes.delete(&key);
                    }
                    self.held.insert(key, (!gone).then_some(value));
                }
                for answer in sets.send().await.into_iter().chain(deletes.send().await) {
                    answer.unwrap_or_else(|error| panic!("{}: {error}", self.namespace));
                }
            }
        });
    }

    /// Reads everything through these nodes: nothing may be missing, wrong or back. Until its replicas are ready, a
    /// strict read has no answer.
    fn check(&self, mesh: &Mesh, through: &[usize]) {
        let seeds: Vec<&Node> = through.iter().map(|number| &mesh.nodes[*number]).collect();
        let keys: Vec<&String> = self.held.keys().collect();
        let read = || {
            run("reads", async {
                let client = client(mesh, &seeds);
                let mut answers = Vec::new();
                for part in keys.chunks(200) {
                    answers.extend(client.namespace(self.namespace).get_many(part).await);
                }
                answers
            })
        };
        let answers = wait_for(LIMIT, "all strict reads to be answered", || {
            let answers: Result<Vec<_>, Error> = read().into_iter().collect();
            answers.map_err(|error| error.to_string())
        });
        for (key, answer) in keys.into_iter().zip(answers) {
            let answer = answer.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
            assert_eq!(answer, self.held[key], "{key} in {}", self.namespace);
        }
    }
}

/// `kill -9`, without waiting for anybody to notice.
fn kill(mesh: &mut Mesh, number: usize) {
    mesh.nodes[number].process.take().expect("it runs").kill();
}

fn disk(node: &Node) -> serde_json::Value {
    node.status().map(|status| status["disk"].clone()).unwrap_or_default()
}

/// Waits until all writes of a node are synced: damage after that hits promised data.
fn synced(node: &Node) {
    wait_until("the disk to have all", || disk(node)["idle"] == true && disk(node)["writes"].as_u64() > Some(0));
}

fn data_dir(mesh: &Mesh, number: usize) -> PathBuf {
    mesh.home().join(format!("data-{}", mesh.nodes[number].name))
}

fn set_aside(mesh: &Mesh, number: usize) -> usize {
    let entries = fs::read_dir(data_dir(mesh, number)).expect("it was made").flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("store.damaged-")).count()
}

fn metric(node: &Node, name: &str) -> f64 {
    let (_, text) = http::get(node.http, "/metrics").expect("metrics");
    let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_else(|| panic!("no {name}: {text}"));
    line.trim().parse().unwrap_or_else(|_| panic!("{name}{line}"))
}

fn journals(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir.join("store")).expect("a store").flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|end| end == "jnl")).collect()
}

#[test]
fn all_killed_at_once_keep_every_acknowledged_write_and_no_deleted_one() {
    let mut mesh = start();
    // Not of the configuration: the nodes must find it again by themselves.
    mesh.admin(&["namespace", "create", "made", "--ack", "log", "--mode", "strict"]).done();
    for number in 0..3 {
        let probe = ["set", "-n", "made", "probe", "1", "--consistency", "r=1,w=3,strict"];
        wait_until("everybody to know of it", || mesh.cli_at(number, &probe).code() == 0);
    }
    let mut made = Ledger::of("made");
    made.write(&mesh, 100, "first");
    let mut ledgers = [Ledger::of("log"), Ledger::of("fsync"), Ledger::of("mem")];
    ledgers[0].write(&mesh, 1000, "first");
    ledgers[0].write(&mesh, 600, "second");
    ledgers[1].write(&mesh, 150, "first");
    ledgers[2].write(&mesh, 50, "first");
    (0..3).for_each(|number| kill(&mut mesh, number));
    (0..3).for_each(|number| mesh.launch(number));
    mesh.settle();
    ledgers[0].check(&mesh, &[0, 1, 2]);
    ledgers[1].check(&mesh, &[0, 1, 2]);
    made.check(&mesh, &[0, 1, 2]);
    assert!(disk(&mesh.nodes[0])["restored"].as_u64() > Some(0), "{}", disk(&mesh.nodes[0]));
    assert!(metric(&mesh.nodes[0], "meshwork_store_restored_records ") > 0.0);
    assert_eq!((metric(&mesh.nodes[0], "meshwork_store_up "), set_aside(&mesh, 0)), (1.0, 0));
    // Memory is memory: what only it held is gone, and said to be.
    let kept = ledgers[2].held.iter().find(|(_, value)| value.is_some()).expect("most are").0.clone();
    mesh.cli(&["get", "-n", "mem", &kept]).ended(1);
    // It goes on, and through a second death too.
    ledgers[0].write(&mesh, 300, "third");
    (0..3).for_each(|number| kill(&mut mesh, number));
    (0..3).for_each(|number| mesh.launch(number));
    mesh.settle();
    ledgers[0].check(&mesh, &[0, 1, 2]);
    ledgers[1].check(&mesh, &[0, 1, 2]);
}

#[test]
fn a_clean_stop_of_all_keeps_everything_too() {
    let mut mesh = start();
    let mut ledger = Ledger::of("log");
    ledger.write(&mesh, 300, "first");
    for node in &mut mesh.nodes {
        node.process().signal(libc::SIGTERM);
    }
    for node in &mut mesh.nodes {
        let status = node.process.as_mut().expect("it runs").wait(LIMIT);
        assert_eq!(status.code(), Some(0), "{}", node.said());
        node.process = None;
    }
    (0..3).for_each(|number| mesh.launch(number));
    mesh.settle();
    ledger.check(&mesh, &[0, 1, 2]);
    let said = mesh.nodes[0].said();
    assert!(!said.contains("lsm_tree") && !said.contains("fjall"), "a healthy store logs nothing: {said}");
}

#[test]
fn what_was_flushed_or_deleted_while_a_node_was_down_stays_gone_wherever_it_was_kept() {
    let mut mesh = start();
    let mut ledger = Ledger::of("log");
    ledger.write(&mesh, 300, "before");
    mesh.admin(&["namespace", "create", "made", "--ack", "log", "-w", "3"]).done();
    wait_until("the namespace to be usable", || mesh.cli(&["set", "-n", "made", "k", "old"]).code() == 0);
    kill(&mut mesh, 2);
    let flushed = mesh.admin(&["namespace", "flush", "log"]).done().err;
    let said = "flushed log on node-0, node-1; node-2 will be when back\n";
    assert_eq!(flushed, said);
    mesh.admin(&["namespace", "delete", "made"]).done();
    let again = mesh.admin(&["namespace", "delete", "made"]).done().err;
    assert_eq!(again, "deleted made on node-0, node-1; node-2 will be when back\n", "it is no error to be sure");
    mesh.cli(&["get", "-n", "made", "k"]).says(&["made", "namespace"]);
    ledger.held.values_mut().for_each(|held| *held = None);
    ledger.check(&mesh, &[0, 1]);
    ledger.write(&mesh, 40, "after");
    // It comes back with all of it on its disk, and with the old table of namespaces.
    mesh.launch(2);
    mesh.settle();
    ledger.check(&mesh, &[0, 1, 2]);
    mesh.admin(&["namespace", "create", "made", "--ack", "log"]).done();
    wait_until("the namespace to be usable again", || mesh.cli_at(2, &["set", "-n", "made", "other", "1"]).code() == 0);
    for number in 0..3 {
        wait_until("a strict answer", || mesh.cli_at(number, &["get", "-n", "made", "other"]).code() == 0);
        assert_eq!(mesh.cli_at(number, &["get", "-n", "made", "k"]).ended(1).out, "");
    }
    // Every disk knows by now.
    let held = mesh.admin(&["namespace", "flush", "default", "-o", "json"]).done().json();
    assert_eq!((held["holding"].as_array().map(Vec::len), held["down"].as_array().map(Vec::len)), (Some(3), Some(0)));
    (0..3).for_each(|number| kill(&mut mesh, number));
    (0..3).for_each(|number| mesh.launch(number));
    mesh.settle();
    ledger.check(&mesh, &[0, 1, 2]);
    assert_eq!(mesh.cli(&["get", "-n", "made", "k"]).ended(1).out, "");
}

/// Damages what lies on the disk of a node that is down.
type Harm = fn(&Path);

/// The bit is in a value. fjall's checksum leaves out a length that it never uses.
fn flip_a_bit_of_every_journal(dir: &Path) {
    for path in journals(dir) {
        let file = fs::File::options().read(true).write(true).open(path).expect("a journal");
        // Amid the records: they are far more than this.
        let (start, mut page) = (20_000, [0; 8192]);
        file.read_exact_at(&mut page, start).expect("it is long");
        let at = page.windows(8).position(|bytes| bytes == b" of key-").expect("the page has a value of the ledger");
        file.write_all_at(&[page[at] ^ 4], start + at as u64).expect("it is ours");
    }
}

fn cut_every_journal(dir: &Path) {
    for path in journals(dir) {
        fs::File::options().write(true).open(path).and_then(|file| file.set_len(20_000)).expect("it is ours");
    }
}

fn write_zeros_over_the_tables_list(dir: &Path) {
    for name in ["store/keyspaces/1/current", "store/version"] {
        let path = dir.join(name);
        let length = fs::metadata(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display())).len();
        fs::write(&path, vec![0; usize::try_from(length).expect("small")]).expect("it is ours");
    }
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_damaged_store_is_set_aside_and_its_node_is_filled_by_its_peers() {
    let mut mesh = start();
    let mut ledger = Ledger::of("log");
    let harms: [Harm; 3] = [flip_a_bit_of_every_journal, cut_every_journal, write_zeros_over_the_tables_list];
    for (round, harm) in harms.into_iter().enumerate() {
        ledger.write(&mesh, 500, &format!("round {round}"));
        synced(&mesh.nodes[2]);
        kill(&mut mesh, 2);
        let dir = data_dir(&mesh, 2);
        harm(&dir);
        mesh.launch(2);
        mesh.settle();
        ledger.check(&mesh, &[2]);
        let found = disk(&mesh.nodes[2]);
        assert!(
            found["found"].as_str().is_some_and(|words| words.contains("gets its copies from the other owners")),
            "{round}: {found}"
        );
        assert_eq!((found["restored"].as_u64(), set_aside(&mesh, 2)), (Some(0), round + 1), "{found}");
        // Repaired: without one of the nodes that had it, all data is there, on the repaired node too.
        mesh.cli(&["check", "rollout", "--wait", "180s"]).done();
        kill(&mut mesh, 0);
        mesh.see_down(0);
        ledger.check(&mesh, &[1, 2]);
        mesh.revive(0);
        mesh.cli(&["check", "rollout", "--wait", "180s"]).done();
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("our own directory");
    for entry in fs::read_dir(from).expect("it is there").flatten() {
        let (path, to) = (entry.path(), to.join(entry.file_name()));
        if path.is_dir() { copy(&path, &to) } else { fs::copy(&path, &to).map(drop).expect("a copy") }
    }
}

#[test]
fn a_backup_put_back_brings_nothing_back() {
    let mut mesh = start();
    let mut ledger = Ledger::of("log");
    ledger.write(&mesh, 300, "old");
    synced(&mesh.nodes[1]);
    kill(&mut mesh, 1);
    let (dir, backup) = (data_dir(&mesh, 1), mesh.home().join("backup"));
    copy(&dir, &backup);
    mesh.revive(1);
    ledger.write(&mesh, 300, "new");
    mesh.cli(&["check", "rollout", "--wait", "180s"]).done();
    kill(&mut mesh, 1);
    fs::remove_dir_all(&dir).expect("it is ours");
    copy(&backup, &dir);
    mesh.launch(1);
    mesh.nodes[1].says(&["data restored from the disk is dropped"]);
    mesh.settle();
    ledger.check(&mesh, &[1]);
}

/// Serves with a disk of its own of 160 MiB, in a mount namespace of its own.
fn with_a_small_disk(mesh: &Mesh, number: usize) -> Command {
    let plain = mesh.serve(number);
    let mut command = Command::new("unshare");
    let script = "mount -t tmpfs -o size=160m tmpfs \"$0\" && exec \"$@\"";
    fs::create_dir_all(data_dir(mesh, number)).expect("our own directory");
    command.args(["-m", "--propagation", "private", "sh", "-c", script]).arg(data_dir(mesh, number));
    command.arg(plain.get_program()).args(plain.get_args());
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).current_dir(mesh.home());
    command
}

fn may_mount() -> bool {
    let mut probe = Command::new("unshare");
    probe.args(["-m", "--propagation", "private", "mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", "/tmp"]);
    probe.stderr(std::process::Stdio::null()).status().is_ok_and(|status| status.success())
}

/// Starts a mesh whose last node has a small disk. Returns `None` if this user may not mount one.
fn start_with_a_small_disk(plan: Plan) -> Option<Mesh> {
    if !may_mount() {
        // Not by `println!`: a passing test hides its output.
        writeln!(
            std::io::stderr(),
            "SKIPPED: full disk: this user may not mount one in a namespace of its own (unshare -m)"
        )
        .expect("stderr is open");
        return None;
    }
    let mut mesh = Mesh::planned(plan);
    mesh.launch(0);
    mesh.launch(1);
    let command = with_a_small_disk(&mesh, 2);
    mesh.launch_as(2, command);
    mesh.settle();
    served(&mesh);
    Some(mesh)
}

/// Letters that no table can compress.
fn letters(seed: u64, count: usize) -> String {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        char::from(b' ' + (state >> 32) as u8 % 64)
    };
    std::iter::repeat_with(next).take(count).collect()
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_disk_that_the_store_itself_filled_is_emptied_by_a_flush() {
    fill_the_disk_and_flush(1_300, 100_000, false);
}

#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_disk_without_one_free_byte_is_emptied_by_a_flush() {
    fill_the_disk_and_flush(1_300, 100_000, true);
}

/// The removals of so many keys take more space than the ballast gives.
#[test]
#[ignore = "slow: bash .ci/run slow-tests"]
fn a_disk_without_one_free_byte_is_emptied_by_a_flush_of_small_values() {
    fill_the_disk_and_flush(150_000, 200, true);
}

fn fill_the_disk_and_flush(keys: u64, value_bytes: u64, to_the_last_byte: bool) {
    let Some(mesh) = start_with_a_small_disk(Plan { memory: "384MiB", ..plan() }) else { return };
    run_steps(async {
        let client = client(&mesh, &[&mesh.nodes[0], &mesh.nodes[1]]);
        let namespace = client.namespace("log");
        let per_part = (2_000_000 / value_bytes).min(500);
        for part in 0..keys / per_part {
            let keys = part * per_part..(part + 1) * per_part;
            let batch = keys.fold(namespace.batch(), |batch, number| {
                let key = format!("key-{number}");
                batch.set(&key, letters(number, value_bytes as usize))
            });
            for answer in soon("a part of more than the disk holds", batch.send()).await {
                answer.expect("two other owners have room");
            }
        }
    });
    if to_the_last_byte {
        // The disk is mounted only in the namespace of its node.
        let path = format!(
            "/proc/{}/root{}/other",
            mesh.nodes[2].process.as_ref().expect("it runs").pid(),
            data_dir(&mesh, 2).display()
        );
        let mut other = fs::File::create(path).expect("the disk is ours");
        assert!((0..160 << 8).any(|_| other.write_all(&[7; 4_096]).is_err()), "the disk has an end");
    }
    wait_until("the node to notice", || disk(&mesh.nodes[2])["trouble"].is_string());
    mesh.admin(&["namespace", "flush", "log"]).done();
    wait_for(LIMIT, "room on the disk", || {
        let disk = disk(&mesh.nodes[2]);
        if disk["trouble"].is_null() { Ok(()) } else { Err(disk.to_string()) }
    });
    let all = ["set", "-n", "log", "x", "1", "--consistency", "r=1,w=3"];
    wait_until("its vote", || mesh.cli_at(2, &all).code() == 0);
}

/// Bytes of the files below `dir`.
fn size_of_files(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(about) if about.is_dir() => size_of_files(&entry.path()),
        Ok(about) => about.len(),
        // A merge has deleted it.
        Err(_) => 0,
    };
    entries.map(size).sum()
}

/// A merge writes new tables beside the old ones. If those stayed until the next write, they could take the space that
/// the removals of a flush need, and the disk would be full permanently.
#[test]
fn tables_that_a_merge_replaced_leave_the_disk_without_another_write() {
    const VALUE_BYTES: u64 = 500_000;
    let mesh = Mesh::start(Plan { nodes: 1, memory: "256MiB", ..plan() });
    let tables = data_dir(&mesh, 0).join("store/keyspaces");
    wait_until("the namespace", || mesh.cli(&["set", "-n", "log", "probe", "1"]).code() == 0);
    let value = letters(1, VALUE_BYTES as usize);
    run_steps(async {
        let namespace = client(&mesh, &[&mesh.nodes[0]]).namespace("log");
        // Nine values fill a write buffer, and the tenth starts to write it out. fjall merges after a few tables.
        for count in 1..=90 {
            namespace.set(format!("key-{count}"), value.clone()).await.expect("the node runs");
            if count % 9 != 1 {
                continue;
            }
            synced(&mesh.nodes[0]);
            wait_for(LIMIT, "the tables to have each value once", || {
                let (found, written) = (size_of_files(&tables), count * VALUE_BYTES);
                if found < written + (4 << 20) { Ok(()) } else { Err(format!("{found} bytes for {written}")) }
            });
        }
    });
}

#[test]
fn a_full_disk_costs_a_node_its_durable_votes_and_nothing_else_and_heals() {
    let Some(mesh) = start_with_a_small_disk(plan()) else { return };
    let mut ledger = Ledger::of("log");
    ledger.write(&mesh, 200, "before");
    // In the mount namespace of that node.
    let inside = PathBuf::from(format!("/proc/{}/root", mesh.nodes[2].process().pid()));
    let dir = data_dir(&mesh, 2);
    let filler = inside.join(dir.strip_prefix("/").expect("an absolute path")).join("filler");
    fill(&filler);
    wait_until("the node to notice", || disk(&mesh.nodes[2])["trouble"].is_string());
    assert_eq!(metric(&mesh.nodes[2], "meshwork_store_up "), 0.0);
    let (code, words) = http::get(mesh.nodes[2].http, "/readyz").expect("it answers");
    assert!(code == 200 && words.contains("durable writes are refused"), "{code}: {words}");
    // Two others suffice; all three do not, and the answer says why.
    ledger.write(&mesh, 200, "full");
    let all = ["set", "-n", "log", "x", "1", "--consistency", "r=1,w=3"];
    assert_ne!(mesh.cli_at(2, &[&all[..], &["--deadline", "2s"]].concat()).code(), 0);
    for number in 0..60 {
        mesh.cli_at(2, &["set", "-n", "mem", &format!("key-{number}"), "1"]).done();
    }
    mesh.nodes[2].wait_for_state("ready");
    assert!(mesh.cli_at(2, &["status"]).done().out.contains("durable writes are refused"));
    assert!(disk(&mesh.nodes[2])["failures"].as_u64() > Some(0), "{}", disk(&mesh.nodes[2]));
    // Room again: it heals without a restart.
    fs::remove_file(&filler).expect("it is ours");
    wait_until("the disk to be well", || disk(&mesh.nodes[2])["trouble"].is_null());
    wait_until("its vote", || mesh.cli_at(2, &all).code() == 0);
    ledger.check(&mesh, &[2]);
}

/// Takes all the room there is.
fn fill(path: &Path) {
    let file = fs::File::create(path).expect("the disk is there");
    let mut block = 1 << 20;
    let mut at = 0;
    while block > 0 {
        match file.write_at(&vec![7; block], at) {
            Ok(written) => at += written as u64,
            Err(_) => block /= 2,
        }
    }
}

/// How large a process' files may become: beyond it its writes fail.
fn limit_files(node: &Node, bytes: &str) {
    let pid = node.process().pid().to_string();
    let limit = format!("--fsize={bytes}:unlimited");
    let status = Command::new("prlimit").args(["--pid", &pid, &limit]).status().expect("prlimit, of util-linux");
    assert!(status.success(), "{status}");
}

#[test]
fn a_disk_that_fails_is_opened_anew_until_it_works() {
    let mut mesh = Mesh::planned(plan());
    mesh.launch(0);
    mesh.launch(1);
    let plain = mesh.serve(2);
    let mut command = Command::new("sh");
    // A write beyond the limit is then an error and not the end of the process.
    command.args(["-c", "trap '' XFSZ; exec \"$@\"", "sh"]).arg(plain.get_program()).args(plain.get_args());
    command.env_clear().current_dir(mesh.home());
    mesh.launch_as(2, command);
    mesh.settle();
    served(&mesh);
    let mut ledger = Ledger::of("log");
    ledger.write(&mesh, 100, "before");
    limit_files(&mesh.nodes[2], "150000");
    ledger.write(&mesh, 3000, "failing");
    wait_until("the node to notice", || {
        let disk = disk(&mesh.nodes[2]);
        disk["failures"].as_u64() > Some(0) && disk["trouble"].is_string()
    });
    // Its peers' votes suffice, and it serves the data in its memory.
    ledger.check(&mesh, &[2]);
    mesh.cli_at(2, &["set", "-n", "mem", "key", "1"]).done();
    limit_files(&mesh.nodes[2], "unlimited");
    wait_until("the disk to be well", || disk(&mesh.nodes[2])["trouble"].is_null());
    let all = ["set", "-n", "log", "x", "1", "--consistency", "r=1,w=3"];
    wait_until("its vote", || mesh.cli_at(2, &all).code() == 0);
    assert!(metric(&mesh.nodes[2], "meshwork_store_reopened_total ") > 0.0);
    // Failed writes were repeated: they are there without any peer's help.
    wait_until("the rest to be written", || disk(&mesh.nodes[2])["idle"] == true && waiting(&mesh.nodes[2]) == 0);
    kill(&mut mesh, 2);
    mesh.launch(2);
    mesh.settle();
    ledger.check(&mesh, &[2]);
    let restored = disk(&mesh.nodes[2])["restored"].as_u64().expect("a number");
    assert!(restored > 3000, "{restored} records");
    assert_eq!(set_aside(&mesh, 2), 0);
}

/// Changes that a node's shards still want stored.
fn waiting(node: &Node) -> u64 {
    node.status().ok().and_then(|status| status["stats"]["stores_waiting"].as_u64()).unwrap_or(u64::MAX)
}

#[test]
fn a_disk_spares_its_node_and_its_peers_the_transfer() {
    let mut mesh = start();
    let mut ledger = Ledger::of("log");
    ledger.write(&mesh, 3000, "a value that is worth its bytes, since moving it is what costs here");
    mesh.cli(&["check", "rollout", "--wait", "180s"]).done();
    let sent = |mesh: &Mesh| -> u64 {
        let stats = |number: usize| mesh.nodes[number].status().expect("it runs")["stats"].clone();
        (0..2).map(|number| stats(number)["repair_bytes"].as_u64().expect("a number")).sum()
    };
    let restart = |mesh: &mut Mesh, between: &dyn Fn(&Path)| {
        let before = sent(mesh);
        kill(mesh, 2);
        between(&data_dir(mesh, 2));
        mesh.revive(2);
        mesh.cli(&["check", "rollout", "--wait", "180s"]).done();
        // A node publishes its figures about every second: figures that count the reads below count all earlier
        // traffic, too.
        let reads = |mesh: &Mesh, number: usize| {
            mesh.nodes[number].status().expect("it runs")["stats"]["replica_reads"].as_u64().expect("a number")
        };
        let known = [0, 1].map(|number| reads(mesh, number));
        ledger.check(mesh, &[2]);
        wait_until("its peers' figures", || (0..2).all(|number| reads(mesh, number) > known[number]));
        sent(mesh) - before
    };
    let with = restart(&mut mesh, &|_| ());
    let without = restart(&mut mesh, &|dir| {
        fs::remove_dir_all(dir.join("store")).expect("it is ours");
        fs::remove_file(dir.join("store.synced")).expect("it is ours");
    });
    println!("bytes that peers sent to a restarted node: {with} with its disk, {without} without");
    assert!(without > 10_000 && with * 10 < without, "{with} with its disk, {without} without");
}

#[test]
fn what_cannot_be_is_refused_with_words() {
    let mesh = Mesh::start(Plan { nodes: 1, ..Plan::default() });
    let create = ["namespace", "create", "books", "--ack", "log", "-n", "1", "-r", "1", "-w", "1"];
    mesh.admin(&create).ended(2).says(&["books", "data_dir"]);
    mesh.admin(&["namespace", "create", "books", "--ack", "disk"]).ended(2).says(&["mem", "log", "fsync"]);
    let serve = |sets: &[&str]| {
        let mut command = mesh.serve(0);
        for set in sets {
            command.arg("--set").arg(set);
        }
        finish(command, LIMIT)
    };
    // A directory in a file's place.
    let file = mesh.home().join("a-file");
    fs::write(&file, "x").expect("our own directory");
    serve(&[&format!("node.data_dir={}/data", file.display())]).ended(2).says(&["a-file", "not a directory"]);
    // Another cluster's.
    let mut stranger = Mesh::start(Plan { nodes: 1, kept: true, ..Plan::default() });
    kill(&mut stranger, 0);
    let theirs = format!("node.data_dir={}", data_dir(&stranger, 0).display());
    serve(&[&theirs, "transport.listen=127.0.0.1:0", "http.listen=off"]).ended(1).says(&["another cluster"]);
    serve(&["storage.queue=1KiB"]).ended(2).says(&["storage.queue", "1MiB"]);
}
