//! A damaged, vanished, failing, full or stalled disk costs hits, and never gives a wrong value or blocks a shard.

use super::{MEMORY_VALUES, connect, fill, missing, plan, reaches, stat, tier_dir, write};
use crate::support::{
    mesh::{Mesh, Plan},
    process::clean,
    wait::{LIMIT, wait_for, wait_until},
};
use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::FileExt,
    path::PathBuf,
    process::{Command, Stdio},
};

const COUNT: usize = 3 * MEMORY_VALUES / 2;

/// Waits until `check` prints `words`, and returns its output.
pub(super) fn check_warns(mesh: &Mesh, words: &str) -> String {
    wait_for(LIMIT, "a warning of `check`", || {
        let output = mesh.admin(&["check"]);
        if output.out.contains(words) { Ok(output.out) } else { Err(format!("{output:?}")) }
    })
}

/// Starts the only node through `wrapper`, a command that runs its last arguments.
fn launch_within(mesh: &mut Mesh, wrapper: &[&str]) {
    let (plain, mut command) = (mesh.serve(0), clean(wrapper[0].as_ref(), mesh.home()));
    command.args(&wrapper[1..]).arg(plain.get_program()).args(plain.get_args());
    mesh.launch_as(0, command);
    mesh.settle();
}

fn succeeds(command: &mut Command) -> bool {
    command.stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

fn skip(why: &str) {
    // Not by `println!`: a passing test hides its output.
    writeln!(std::io::stderr(), "SKIPPED: tier: {why}").expect("stderr is open");
}

#[test]
fn a_damaged_truncated_or_deleted_file_costs_only_hits() {
    let mesh = Mesh::start(plan(1));
    let (node, path) = (&mesh.nodes[0], tier_dir(&mesh).join("shard-0.ring"));
    let mut client = connect(node);
    fill(&mut client, COUNT);
    let file = File::options().write(true).open(&path).unwrap();
    // One byte of each record, and of both headers.
    (100..96 << 20).step_by(4096).take(8_000).for_each(|offset| file.write_all_at(b"!", offset).unwrap());
    file.sync_all().unwrap();
    assert!(missing(&mut client, COUNT).len() > COUNT / 5);
    reaches(node, "tier_load_failures", 100);
    check_warns(&mesh, "the tier has damaged records");
    file.set_len(1 << 20).unwrap();
    missing(&mut client, COUNT);
    wait_until("the file to be allocated again", || node.said().matches("tier opened").count() == 2);
    fs::remove_dir_all(tier_dir(&mesh)).unwrap();
    wait_until("a new file", || node.said().matches("tier opened").count() == 3);
    fill(&mut client, COUNT);
    // The node cannot create its folder where a file is.
    wait_until("a file in place of the folder", || {
        let _ = fs::remove_dir_all(tier_dir(&mesh));
        fs::write(tier_dir(&mesh), "").is_ok()
    });
    check_warns(&mesh, "the tier is closed, because the node may not use its folder");
    assert!(missing(&mut client, COUNT).len() > COUNT / 5);
    fill(&mut client, 50);
}

#[test]
fn failing_writes_close_the_tier() {
    let mut mesh = Mesh::planned(plan(1));
    // A write beyond the limit is then an error and not the end of the process.
    launch_within(&mut mesh, &["sh", "-c", "trap '' XFSZ; exec \"$@\"", "sh"]);
    let (node, mut client) = (&mesh.nodes[0], connect(&mesh.nodes[0]));
    let pid = node.process().pid().to_string();
    assert!(succeeds(Command::new("prlimit").args(["--pid", &pid, "--fsize=2097152:unlimited"])));
    write(&mut client, 0..COUNT);
    node.says(&["closed after 10 I/O errors in a row"]);
    check_warns(&mesh, "the tier is closed, because its disk fails");
    assert!(missing(&mut client, COUNT).len() > COUNT / 5);
    fill(&mut client, 50);
}

#[test]
fn a_node_without_space_runs_without_its_tier() {
    let mut mesh = Mesh::planned(Plan { sets: [plan(1).sets, vec!["tier.dir=ssd"]].concat(), ..plan(1) });
    fs::create_dir(mesh.home().join("ssd")).unwrap();
    let script = "mount -t tmpfs -o size=32m tmpfs ssd && exec \"$@\"";
    let wrapper = ["unshare", "-m", "--propagation", "private", "sh", "-c", script, "sh"];
    if !succeeds(Command::new(wrapper[0]).args(&wrapper[1..]).arg("true").current_dir(mesh.home())) {
        return skip("this user may not mount a small disk (unshare -m)");
    }
    launch_within(&mut mesh, &wrapper);
    mesh.nodes[0].says(&["runs without its tier", "needs 96MiB", "lower tier.size"]);
    mesh.nodes[0].says(&["is on tmpfs", "96MiB of RAM"]);
    check_warns(&mesh, "its disk has too little space");
    let mut client = connect(&mesh.nodes[0]);
    write(&mut client, 0..COUNT);
    fill(&mut client, 50);
    assert_eq!(stat(&mesh.nodes[0], "tier_entries"), 0);
}

#[test]
fn a_new_tier_works_on_a_disk_with_4k_sectors() {
    let mut mesh = Mesh::planned(Plan { sets: [plan(1).sets, vec!["tier.dir=ssd"]].concat(), ..plan(1) });
    fs::create_dir(mesh.home().join("ssd")).unwrap();
    File::create(mesh.home().join("image")).unwrap().set_len(160 << 20).unwrap();
    // The detach takes effect when the mount ends.
    let script = "device=$(losetup --find --show --sector-size 4096 image) || exit 1
        mkfs.ext4 -qF $device && mount $device ssd; mounted=$?
        losetup --detach $device && [ $mounted = 0 ] && exec \"$@\"";
    let wrapper = ["unshare", "-m", "--propagation", "private", "sh", "-c", script, "sh"];
    if !succeeds(Command::new(wrapper[0]).args(&wrapper[1..]).arg("true").current_dir(mesh.home())) {
        return skip("this user may not mount a loop device, or mkfs.ext4 is missing");
    }
    launch_within(&mut mesh, &wrapper);
    let (node, mut client) = (&mesh.nodes[0], connect(&mesh.nodes[0]));
    node.says(&["tier opened", "\"direct_io\":true"]);
    write(&mut client, 0..COUNT);
    missing(&mut client, COUNT);
    reaches(node, "tier_loads", 100);
    assert_eq!(stat(node, "tier_io_errors"), 0);
}

/// A frozen file system: each write to it blocks until this is dropped.
struct Frozen(File);

impl Frozen {
    /// The open folder keeps the file system reachable after the node's mount namespace has ended.
    fn set(&self, flag: &str) -> bool {
        let folder = format!("/proc/{}/fd/{}", std::process::id(), std::os::fd::AsRawFd::as_raw_fd(&self.0));
        succeeds(Command::new("fsfreeze").args([flag, &folder]))
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        self.set("--unfreeze");
    }
}

#[test]
fn a_stalled_disk_blocks_neither_requests_nor_the_stop() {
    let mut mesh = Mesh::planned(Plan { sets: [plan(1).sets, vec!["tier.dir=ssd"]].concat(), ..plan(1) });
    fs::create_dir(mesh.home().join("ssd")).unwrap();
    File::create(mesh.home().join("image")).unwrap().set_len(160 << 20).unwrap();
    let script = "mkfs.ext4 -qF image && mount -o loop image ssd && exec \"$@\"";
    let wrapper = ["unshare", "-m", "--propagation", "private", "sh", "-c", script, "sh"];
    let mut probe = Command::new(wrapper[0]);
    if !succeeds(probe.args(&wrapper[1..]).args(["fsfreeze", "--version"]).current_dir(mesh.home())) {
        return skip("this user may not mount a loop device, or mkfs.ext4 or fsfreeze is missing");
    }
    launch_within(&mut mesh, &wrapper);
    let (node, mut client) = (&mesh.nodes[0], connect(&mesh.nodes[0]));
    let folder = File::open(PathBuf::from(format!("/proc/{}/cwd/ssd", node.process().pid()))).unwrap();
    let device = |about: fs::Metadata| std::os::unix::fs::MetadataExt::dev(&about);
    assert_ne!(
        device(folder.metadata().unwrap()),
        device(mesh.home().metadata().unwrap()),
        "only the image may freeze"
    );
    let frozen = Frozen(folder);
    assert!(frozen.set("--freeze"));
    write(&mut client, 0..COUNT);
    check_warns(&mesh, "its disk does not answer");
    reaches(node, "tier_demotions_skipped", 100);
    assert!(stat(node, "tier_waiting_bytes") <= 512 << 10);
    // Values in the write buffer are served from there.
    missing(&mut client, COUNT);
    reaches(node, "tier_hits", 1);
    node.process().signal(libc::SIGINT);
    node.says(&["the node stops without the tier's last writes"]);
    drop(frozen);
    assert!(mesh.nodes[0].process.as_mut().unwrap().wait(LIMIT).success());
}
