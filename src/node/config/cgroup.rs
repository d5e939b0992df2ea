//! Reads the memory that this process may use: the lowest of the RAM and the limits of its cgroup and all ancestors.

use std::{fs::File, os::unix::fs::FileExt, path::Path};

/// The hard limit of this process. `None`: unknown.
pub fn host_memory() -> Option<u64> {
    HostMemory::open(&["memory.max"]).read()
}

/// As `host_memory`, but also within `memory.high`, above which the kernel throttles the process.
pub(crate) fn usable_memory() -> Option<u64> {
    HostMemory::usable().read()
}

/// The sources of a limit. Their files stay open, so that a lack of descriptors cannot hide a limit later.
#[derive(Debug)]
pub(crate) struct HostMemory {
    files: Vec<File>,
    ram: Option<u64>,
}

impl HostMemory {
    /// The sources of `usable_memory`.
    pub(crate) fn usable() -> Self {
        Self::open(&["memory.max", "memory.high"])
    }

    fn open(names: &[&str]) -> Self {
        let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Self::below(Path::new("/sys/fs/cgroup"), &groups, names, super::host::ram_bytes())
    }

    /// Opens the limits of `groups` and their ancestors below `mount`. `names` has the limits of cgroup v2.
    fn below(mount: &Path, groups: &str, names: &[&str], ram: Option<u64>) -> Self {
        let mut files = Vec::new();
        for line in groups.lines() {
            let mut parts = line.splitn(3, ':').skip(1);
            let (Some(controllers), Some(group)) = (parts.next(), parts.next()) else { continue };
            let (root, names) = match controllers {
                "" => (mount.to_owned(), names),
                some if some.split(',').any(|name| name == "memory") => {
                    (mount.join("memory"), &["memory.limit_in_bytes"][..])
                }
                _ => continue,
            };
            let own = root.join(group.trim_start_matches('/'));
            // Inside a container the group named here may not be visible: the root then is the container's own.
            for path in own.ancestors().take_while(|path| path.starts_with(&root)) {
                files.extend(names.iter().filter_map(|name| File::open(path.join(name)).ok()));
            }
        }
        files.retain(|file| limit_in(file).is_some());
        Self { files, ram }
    }

    /// The lowest limit now, in bytes. `None`: there is none, or a file cannot be read.
    pub(crate) fn read(&self) -> Option<u64> {
        let first = self.ram.unwrap_or(u64::MAX);
        let lowest = self.files.iter().try_fold(first, |lowest, file| Some(lowest.min(limit_in(file)?)))?;
        (lowest < u64::MAX).then_some(lowest)
    }
}

fn limit_in(file: &File) -> Option<u64> {
    let mut text = [0; 32];
    let length = file.read_at(&mut text, 0).ok()?;
    match std::str::from_utf8(&text[..length]).ok()?.trim() {
        "max" => Some(u64::MAX),
        number => number.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_ancestors_counts() {
        let mount = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(mount.path().join("slice/unit")).unwrap();
        for (file, limit) in [("unit/memory.max", "max"), ("unit/memory.high", "300"), ("memory.max", "500")] {
            std::fs::write(mount.path().join("slice").join(file), format!("{limit}\n")).unwrap();
        }
        let limit = |files: &[&str]| HostMemory::below(mount.path(), "0::/slice/unit\n", files, None).read();
        assert_eq!((limit(&["memory.max"]), limit(&["memory.max", "memory.high"])), (Some(500), Some(300)));
    }
}
