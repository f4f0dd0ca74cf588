//! Reads memory limits and usage from Linux cgroups, versions 1 and 2. Every limit on the path from the process's cgroup to
//! the root applies. Inside a container the tree begins at the container's own cgroup.
//!
//! Cgroups count the page cache as used, but the kernel reclaims it before killing a process, so it is subtracted here.

use super::limit::{LimitSource, MemoryLimitUsage};
use std::fs;
use std::path::{Path, PathBuf};

/// Version 1 reports at least this for a cgroup without a limit.
const UNLIMITED_BYTES: u64 = 1 << 62;

/// The file and field names of one cgroup version.
struct CgroupFileNames {
    /// The controller's name in `/proc/self/cgroup`; empty in version 2.
    controller: &'static str,
    limits: &'static [&'static str],
    usage: &'static str,
    /// The reclaimable fields of `memory.stat`, including child cgroups.
    reclaimable: &'static [&'static str],
}

/// Above `memory.high` the kernel does not kill a process, but throttles it until it stalls.
const V2: CgroupFileNames = CgroupFileNames {
    controller: "",
    limits: &["memory.max", "memory.high"],
    usage: "memory.current",
    reclaimable: &["active_file", "inactive_file", "slab_reclaimable"],
};

const V1: CgroupFileNames = CgroupFileNames {
    controller: "memory",
    limits: &["memory.limit_in_bytes"],
    usage: "memory.usage_in_bytes",
    reclaimable: &["total_active_file", "total_inactive_file"],
};

/// A cgroup that contains this process.
pub(super) struct Cgroup {
    folder: PathBuf,
    version: &'static CgroupFileNames,
}

impl Cgroup {
    /// The cgroups that contain this process, under `root` (`/` except in tests); empty on a system without cgroups.
    pub(super) fn find_for_process(root: &Path) -> Vec<Self> {
        let read = |name: &str| fs::read_to_string(root.join("proc/self").join(name)).unwrap_or_default();
        let (mounts, own) = (read("mountinfo"), read("cgroup"));
        let mut groups = Vec::new();
        for mount in mounts.lines().filter_map(CgroupMount::parse_mountinfo_line) {
            let Some(path) = own.lines().find_map(|line| mount.parse_cgroup_path(line)) else { continue };
            let top = root.join(mount.point.trim_start_matches('/'));
            // A path outside the mount's root belongs to another view of the tree; only the top is known then.
            let below = Path::new(path).strip_prefix(mount.root).unwrap_or(Path::new(""));
            for folder in below.ancestors() {
                groups.push(Self { folder: top.join(folder), version: mount.version });
            }
        }
        groups
    }

    /// This cgroup's limit and usage, if it has a limit.
    pub(super) fn read_limit_and_usage(&self) -> Option<MemoryLimitUsage> {
        let limits = self.version.limits.iter().filter_map(|name| self.read_number(name));
        let limit = limits.min().filter(|limit| *limit < UNLIMITED_BYTES)?;
        let taken = self.read_number(self.version.usage)?;
        let stat = fs::read_to_string(self.folder.join("memory.stat")).ok()?;
        let given_back = stat.lines().filter_map(|line| {
            let (name, bytes) = line.split_once(' ')?;
            self.version.reclaimable.contains(&name).then(|| bytes.trim().parse::<u64>().ok())?
        });
        Some(MemoryLimitUsage {
            source: LimitSource::Container,
            limit,
            taken: taken.saturating_sub(given_back.sum()),
        })
    }

    /// Version 2 says `max` where there is no limit.
    fn read_number(&self, name: &str) -> Option<u64> {
        fs::read_to_string(self.folder.join(name)).ok()?.trim().parse().ok()
    }
}

/// A mount of a cgroup hierarchy with the memory controller.
struct CgroupMount<'a> {
    /// The cgroup at the root of this mount.
    root: &'a str,
    point: &'a str,
    version: &'static CgroupFileNames,
}

impl<'a> CgroupMount<'a> {
    /// Parses a mountinfo line: `36 32 0:33 / /sys/fs/cgroup/memory rw,relatime shared:9 - cgroup cgroup rw,memory`.
    fn parse_mountinfo_line(line: &'a str) -> Option<Self> {
        let (place, kind) = line.split_once(" - ")?;
        let mut place = place.split(' ').skip(3);
        let (root, point) = (place.next()?, place.next()?);
        let mut kind = kind.split(' ');
        let version = match (kind.next()?, kind.nth(1)) {
            ("cgroup2", _) => &V2,
            ("cgroup", Some(options)) if options.split(',').any(|option| option == V1.controller) => &V1,
            _ => return None,
        };
        Some(Self { root, point, version })
    }

    /// The cgroup path in a line of `/proc/self/cgroup`, if the line is for this hierarchy: `0::/a` in version 2,
    /// `4:memory:/a` in version 1.
    fn parse_cgroup_path<'b>(&self, line: &'b str) -> Option<&'b str> {
        let (_, of) = line.split_once(':')?;
        let (controllers, path) = of.split_once(':')?;
        controllers.split(',').any(|controller| controller == self.version.controller).then_some(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake system's files in a temporary directory.
    fn system(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    fn bounds(files: &[(&str, &str)]) -> Vec<(u64, u64)> {
        let root = system(files);
        let groups = Cgroup::find_for_process(root.path());
        groups
            .iter()
            .filter_map(Cgroup::read_limit_and_usage)
            .map(|bound| (bound.limit, bound.taken))
            .collect()
    }

    /// In a version 2 container the limit is at the mount's root, and the page cache does not count as used.
    #[test]
    fn a_container_under_version_2() {
        let files = [
            ("proc/self/cgroup", "0::/\n"),
            ("proc/self/mountinfo", "30 23 0:26 / /sys/fs/cgroup ro,nosuid - cgroup2 cgroup rw,nsdelegate\n"),
            ("sys/fs/cgroup/memory.max", "268435456\n"),
            ("sys/fs/cgroup/memory.high", "max\n"),
            ("sys/fs/cgroup/memory.current", "100000\n"),
            ("sys/fs/cgroup/memory.stat", "anon 60000\nfile 31000\nactive_file 10000\ninactive_file 20000\n"),
        ];
        assert_eq!(bounds(&files), [(268_435_456, 70_000)]);
    }

    /// Under version 1, Docker mounts the container's own cgroup as the root, but names it by its path on the host.
    #[test]
    fn a_container_under_version_1() {
        let mounts = "35 32 0:32 /docker/ab /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu\n\
                      36 32 0:33 /docker/ab /sys/fs/cgroup/memory ro master:9 - cgroup cgroup rw,memory\n";
        let stat = "cache 5000\ninactive_file 1\ntotal_inactive_file 3000\ntotal_active_file 1000\n";
        let files = [
            ("proc/self/cgroup", "5:cpu:/docker/ab\n4:memory:/docker/ab\n0::/\n"),
            ("proc/self/mountinfo", mounts),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "1048576\n"),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "9000\n"),
            ("sys/fs/cgroup/memory/memory.stat", stat),
        ];
        assert_eq!(bounds(&files), [(1_048_576, 5_000)]);
    }

    /// Outside a container, every ancestor cgroup that has a limit applies.
    #[test]
    fn a_service_in_a_slice() {
        let of = |group: &str, file: &str| format!("sys/fs/cgroup/{group}{file}");
        let names: Vec<[String; 3]> = ["a.slice/b.service/", "a.slice/"]
            .map(|group| ["memory.max", "memory.current", "memory.stat"].map(|file| of(group, file)))
            .to_vec();
        let files = [
            ("proc/self/cgroup", "0::/a.slice/b.service\n"),
            ("proc/self/mountinfo", "30 23 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n"),
            (&names[0][0], "max\n"),
            (&names[0][1], "10\n"),
            (&names[0][2], ""),
            (&names[1][0], "4096\n"),
            (&names[1][1], "30\n"),
            (&names[1][2], ""),
        ];
        assert_eq!(bounds(&files), [(4_096, 30)]);
    }

    /// Version 1 reports a huge number for no limit; a system without cgroups has no limit.
    #[test]
    fn no_limit() {
        let files = [
            ("proc/self/cgroup", "4:memory:/\n"),
            ("proc/self/mountinfo", "36 32 0:33 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "9000\n"),
            ("sys/fs/cgroup/memory/memory.stat", ""),
        ];
        assert_eq!(bounds(&files), []);
        assert_eq!(bounds(&[]), []);
    }
}
