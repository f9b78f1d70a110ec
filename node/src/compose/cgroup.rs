//! The memory limit and usage of this process's cgroup, in version 1 or 2.

use std::{
    fs,
    path::{Path, PathBuf},
};

use umbel_core::overload::MemoryUsage;

use super::process::parse_field;

/// Version 1 shows a number above this for a group without a limit.
const UNLIMITED: u64 = 1 << 62;

/// The file names of a cgroup version.
struct Version {
    mount: &'static str,
    limit_file: &'static str,
    usage_file: &'static str,
    /// The lines of `memory.stat` that count caches, which the kernel frees before it kills.
    reclaimable_stats: &'static [&'static str],
    /// A file with more usage to ignore.
    ignored_file: Option<&'static str>,
}

const V1: Version = Version {
    mount: "memory",
    limit_file: "memory.limit_in_bytes",
    usage_file: "memory.usage_in_bytes",
    reclaimable_stats: &["total_active_file ", "total_inactive_file "],
    // Version 1 does not show which part of the kernel's memory is a cache.
    ignored_file: Some("memory.kmem.usage_in_bytes"),
};
const V2: Version = Version {
    mount: "",
    limit_file: "memory.max",
    usage_file: "memory.current",
    reclaimable_stats: &["active_file ", "inactive_file ", "slab_reclaimable "],
    ignored_file: None,
};

pub(super) struct Cgroup {
    folder: PathBuf,
    version: &'static Version,
}

impl Cgroup {
    pub(super) fn of_process() -> Option<Self> {
        let memberships = fs::read_to_string("/proc/self/cgroup").ok()?;
        Self::find(Path::new("/sys/fs/cgroup"), &memberships)
    }

    fn find(root: &Path, memberships: &str) -> Option<Self> {
        let path_after = |marker: &str| {
            memberships
                .lines()
                .find_map(|line| Some(line.split_once(marker)?.1))
        };
        let (path, version) = match path_after(":memory:/") {
            Some(path) => (path, &V1),
            None => (path_after("0::/")?, &V2),
        };

        // A container can see the host's path, although its own group is mounted as the root.
        let mut folders = Path::new(path)
            .ancestors()
            .map(|path| root.join(version.mount).join(path));
        let folder = folders.find(|folder| folder.join(version.limit_file).exists())?;
        Some(Self { folder, version })
    }

    /// The lowest limit of this group and the groups above it.
    pub(super) fn lowest_limit(&self) -> Option<u64> {
        self.folder
            .ancestors()
            .filter_map(|folder| self.limit_of(folder))
            .min()
    }

    /// The usage of all processes in the group, if the group itself has a limit. In version 2, it
    /// includes socket buffers.
    pub(super) fn usage(&self) -> Option<MemoryUsage> {
        let limit = self.limit_of(&self.folder)?;
        let total_bytes = read_number(&self.folder, self.version.usage_file)?;
        let stat = fs::read_to_string(self.folder.join("memory.stat")).ok()?;

        let cache_bytes = self
            .version
            .reclaimable_stats
            .iter()
            .filter_map(|name| parse_field::<u64>(&stat, name));
        let ignored_bytes = self
            .version
            .ignored_file
            .and_then(|file| read_number(&self.folder, file));
        let used = total_bytes.saturating_sub(cache_bytes.chain(ignored_bytes).sum());
        Some(MemoryUsage {
            used_bytes: used,
            limit_bytes: limit,
        })
    }

    fn limit_of(&self, folder: &Path) -> Option<u64> {
        read_number(folder, self.version.limit_file).filter(|limit| *limit < UNLIMITED)
    }
}

fn read_number(folder: &Path, file: &str) -> Option<u64> {
    parse_field(&fs::read_to_string(folder.join(file)).ok()?, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(memberships: &str, files: &[(&str, &str)]) -> (Option<u64>, Option<u64>) {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let group = Cgroup::find(root.path(), memberships).unwrap();
        (
            group.lowest_limit(),
            group.usage().map(|usage| usage.used_bytes),
        )
    }

    #[test]
    fn caches_do_not_count_as_used() {
        let stat = "anon 300\ninactive_file 400\nactive_file 200\nslab_reclaimable 50\n";
        let files = [
            ("memory.max", "1000\n"),
            ("memory.current", "990\n"),
            ("memory.stat", stat),
        ];
        assert_eq!(read("0::/\n", &files), (Some(1_000), Some(340)));
    }

    #[test]
    fn a_group_without_a_limit_has_that_of_its_parent() {
        let files = [("a/memory.max", "1000\n"), ("a/b/memory.max", "max\n")];
        assert_eq!(read("0::/a/b\n", &files), (Some(1_000), None));
    }

    #[test]
    fn a_version_1_container_finds_its_group_at_the_mount_point() {
        let files = [
            ("memory/memory.limit_in_bytes", "1000\n"),
            ("memory/memory.usage_in_bytes", "900\n"),
            ("memory/memory.stat", "total_inactive_file 400\n"),
        ];
        assert_eq!(
            read("4:memory:/docker/1\n0::/\n", &files),
            (Some(1_000), Some(500))
        );
    }
}
