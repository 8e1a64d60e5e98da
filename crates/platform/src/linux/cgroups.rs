//! The limits of control groups, version 1 or 2.

use std::fs;
use std::path::{Path, PathBuf};

use super::read;
use crate::Limits;

/// Version 1 writes "no limit" as a number close to the largest.
const UNLIMITED_FROM: u64 = 1 << 62;

impl Limits {
    /// The limits of the process with this id. A limit that cannot be read counts as no limit.
    #[must_use]
    pub fn of(process: u32) -> Self {
        Self::from_tables(
            &read(format!("/proc/{process}/cgroup")),
            &read("/proc/self/mountinfo"),
        )
    }

    /// `groups` is the text of `/proc/PID/cgroup`, and `mounts` that of `/proc/self/mountinfo`.
    fn from_tables(groups: &str, mounts: &str) -> Self {
        let lowest = |controller, limit: fn(&Path) -> Option<u64>| {
            directories(groups, mounts, controller)
                .iter()
                .filter_map(|directory| limit(directory))
                .min()
        };
        Self {
            millicores: lowest("cpu", millicores),
            memory: lowest("memory", memory),
        }
    }
}

/// The directories of a process's group for a controller, and of the groups above it as far as they are mounted.
fn directories(groups: &str, mounts: &str, controller: &str) -> Vec<PathBuf> {
    let has_controller = |list: &str| list.split(',').any(|name| name == controller);

    // A line of `groups` is `ID:CONTROLLERS:PATH`. Version 2 has one line, with an empty list of controllers.
    let group = |is_wanted: &dyn Fn(&str) -> bool| {
        let mut lines = groups
            .lines()
            .filter_map(|line| line.split_once(':')?.1.split_once(':'));
        lines
            .find(|(controllers, _)| is_wanted(controllers))
            .map(|(_, path)| path)
    };

    // A line of `mounts` is `ID PARENT DEVICE ROOT MOUNT_POINT … - TYPE SOURCE OPTIONS`.
    let of_mount = |line: &str| {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut fields = mount.split(' ').skip(3).map(unescaped);
        let root = fields.next()?;
        let mount_point = PathBuf::from(fields.next()?);

        let path = match file_system.split(' ').collect::<Vec<_>>().as_slice() {
            ["cgroup2", ..] => group(&str::is_empty)?,
            ["cgroup", _, options] if has_controller(options) => group(&has_controller)?,
            _ => return None,
        };

        // A container may have only its own group mounted.
        let below = Path::new(path).strip_prefix(root).ok()?;
        Some(
            below
                .ancestors()
                .map(|group| mount_point.join(group))
                .collect::<Vec<_>>(),
        )
    };

    mounts.lines().filter_map(of_mount).flatten().collect()
}

/// Decodes the octal escapes of spaces and backslashes in a path of `mountinfo`. Names of systemd units have backslashes.
fn unescaped(path: &str) -> String {
    path.replace("\\040", " ").replace("\\134", "\\")
}

/// The numbers with which a file begins. There are none if it is missing, or begins with "max" or -1, which mean no limit.
fn numbers(directory: &Path, name: &str) -> Vec<u64> {
    let text = fs::read_to_string(directory.join(name)).unwrap_or_default();
    text.split_whitespace()
        .map_while(|word| word.parse().ok())
        .collect()
}

/// The memory limit of one group, in bytes.
fn memory(directory: &Path) -> Option<u64> {
    // Above `memory.high` a process is slowed down to a halt.
    let limits =
        ["memory.max", "memory.high", "memory.limit_in_bytes"].map(|name| numbers(directory, name));
    limits
        .into_iter()
        .flatten()
        .filter(|bytes| *bytes < UNLIMITED_FROM)
        .min()
}

/// The CPU quota of one group. Version 2 has the quota and the period in one file, and version 1 in two.
fn millicores(directory: &Path) -> Option<u64> {
    let files =
        ["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"].map(|name| numbers(directory, name));
    let [quota, period] = files.concat()[..] else {
        return None;
    };
    quota.saturating_mul(1_000).checked_div(period)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limits in a tree with these files. `@` in the mounts stands for its top.
    fn limits(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Limits {
        let top = tempfile::tempdir().expect("a directory");
        for (path, text) in files {
            let path = top.path().join(path);
            fs::create_dir_all(path.parent().expect("has one")).expect("makes");
            fs::write(path, format!("{text}\n")).expect("writes");
        }
        Limits::from_tables(groups, &mounts.replace('@', &top.path().to_string_lossy()))
    }

    #[test]
    fn version_2_has_the_lowest_limit_on_the_way_up() {
        let files = [
            ("pod/memory.max", "268435456"),
            ("pod/cpu.max", "max 100000"),
            ("pod/app/memory.max", "max"),
            ("pod/app/memory.high", "536870912"),
            ("pod/app/cpu.max", "150000 100000"),
            ("other/memory.max", "4096"),
        ];
        let found = limits(
            "0::/pod/app\n",
            "30 23 0:26 / @ rw shared:4 - cgroup2 cgroup2 rw,nsdelegate\n",
            &files,
        );
        assert_eq!(
            found,
            Limits {
                millicores: Some(1_500),
                memory: Some(256 << 20)
            }
        );
    }

    #[test]
    fn version_1_in_a_container_has_its_own_group_mounted() {
        let groups = "5:cpuset:/\n4:memory:/docker/a\\x2db\n3:cpu,cpuacct:/docker/a\\x2db\n0::/\n";
        let mounts = "1 0 0:1 /docker/a\\134x2db @/memory ro - cgroup cgroup rw,memory\n\
                      2 0 0:2 /docker/a\\134x2db @/cpu ro - cgroup cgroup rw,cpu,cpuacct\n";
        let with = |memory, quota| {
            let cpu = [
                ("cpu/cpu.cfs_quota_us", quota),
                ("cpu/cpu.cfs_period_us", "100000"),
            ];
            limits(
                groups,
                mounts,
                &[("memory/memory.limit_in_bytes", memory), cpu[0], cpu[1]],
            )
        };
        let found = with("1073741824", "50000");
        assert_eq!((found.millicores, found.memory), (Some(500), Some(1 << 30)));
        assert_eq!(with("9223372036854771712", "-1"), Limits::default());
        assert_eq!(limits("", "", &[]), Limits::default());
    }
}
