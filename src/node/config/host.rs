//! Asks the operating system for the name, the RAM and the disks of this host. It needs no `/proc`, which macOS lacks.

use std::path::Path;

/// The host name; `None` if it is empty.
pub(super) fn name() -> Option<String> {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    (!name.is_empty()).then_some(name)
}

/// The RAM in bytes; `None` if the system does not report it.
pub(super) fn ram_bytes() -> Option<u64> {
    // `/proc/meminfo` comes first, because LXC shows the memory of the container only there.
    meminfo_bytes().or_else(|| sysconf(libc::_SC_PHYS_PAGES)?.checked_mul(sysconf(libc::_SC_PAGESIZE)?))
}

/// Whether `path` is, or would be created, on a file system that lives in RAM.
#[cfg(target_os = "linux")]
pub(crate) fn is_in_ram(path: &Path) -> bool {
    /// The types of tmpfs and ramfs in statfs(2).
    const IN_RAM: [u32; 2] = [0x0102_1994, 0x8584_58f6];
    let about = path.ancestors().chain([Path::new(".")]).find_map(|path| rustix::fs::statfs(path).ok());
    about.is_some_and(|about| IN_RAM.contains(&(about.f_type as u32)))
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn is_in_ram(_: &Path) -> bool {
    false
}

fn meminfo_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.split_ascii_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

#[allow(unsafe_code, reason = "std, rustix and nix do not report the RAM of a Mac")]
fn sysconf(name: libc::c_int) -> Option<u64> {
    // SAFETY: sysconf(3) takes an integer, and returns -1 for an unknown one.
    u64::try_from(unsafe { libc::sysconf(name) }).ok().filter(|value| *value > 0)
}
