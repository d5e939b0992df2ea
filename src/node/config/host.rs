//! Asks the operating system for the name and the RAM of this host. Both work without `/proc`, which macOS lacks.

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
