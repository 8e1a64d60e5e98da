//! The limits of control groups, version 1 or 2.

use std::fs;
use std::path::{Path, PathBuf};

use super::read;
use crate::Limits;

/// Version 1 writes "no limit" as a number close to the largest.
const UNLIMITED_FROM: u64 = 1 << 62;

impl Limits {
    /// Of a process on this machine. What cannot be read limits nothing.
    #[must_use]
    pub fn of(process: u32) -> Self {
        Self::from_tables(
            &read(format!("/proc/{process}/cgroup")),
            &read("/proc/self/mountinfo"),
        )
    }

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
    let group = |is_wanted: &dyn Fn(&str) -> bool| {
        let mut lines = groups
            .lines()
            .filter_map(|line| line.split_once(':')?.1.split_once(':'));
        lines
            .find(|(controllers, _)| is_wanted(controllers))
            .map(|(_, path)| path)
    };
    let of_mount = |line: &str| {
        let (place, kind) = line.split_once(" - ")?;
        let mut place = place.split(' ').skip(3).map(unescaped);
        let (root, point) = (place.next()?, PathBuf::from(place.next()?));
        let path = match kind.split(' ').collect::<Vec<_>>().as_slice() {
            ["cgroup2", ..] => group(&str::is_empty)?,
            ["cgroup", _, options] if has_controller(options) => group(&has_controller)?,
            _ => return None,
        };
        // A container may have only its own group mounted.
        let below = Path::new(path).strip_prefix(root).ok()?;
        Some(
            below
                .ancestors()
                .map(|group| point.join(group))
                .collect::<Vec<_>>(),
        )
    };
    mounts.lines().filter_map(of_mount).flatten().collect()
}

/// A path of the table of mounts. The names of systemd's units have backslashes.
fn unescaped(path: &str) -> String {
    path.replace("\\040", " ").replace("\\134", "\\")
}

/// The words of a file that are numbers; "max" and -1 mean no limit.
fn numbers(directory: &Path, name: &str) -> Vec<u64> {
    let text = fs::read_to_string(directory.join(name)).unwrap_or_default();
    text.split_whitespace()
        .map_while(|word| word.parse().ok())
        .collect()
}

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
