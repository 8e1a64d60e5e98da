//! The CPUs and the memory that a process may use. In a container or a systemd unit its control groups (cgroup v1 or
//! v2) allow less than the machine has, and the kernel kills a process that takes more memory.
//!
//! Threads need nothing from here: `available_parallelism` obeys the CPU quota of both versions.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use bytesize::ByteSize;

/// A server at full load needs about this much, even with its caches at their smallest.
const MEMORY_LEAST: u64 = 512 << 20;
/// Version 1 writes "no limit" as a number close to the largest.
const UNLIMITED_FROM: u64 = 1 << 62;

/// The limits of a process: the lowest ones of its control groups and of those above them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceLimits {
    /// In thousandths of a CPU.
    pub millicores: Option<u64>,
    /// In bytes.
    pub memory: Option<u64>,
}

impl ResourceLimits {
    /// Of a process on this machine. What cannot be read limits nothing.
    pub fn of(process: u32) -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        Self::from_tables(&read(&format!("/proc/{process}/cgroup")), &read("/proc/self/mountinfo"))
    }

    fn from_tables(groups: &str, mounts: &str) -> Self {
        let lowest = |controller, limit: fn(&Path) -> Option<u64>| {
            directories(groups, mounts, controller).iter().filter_map(|directory| limit(directory)).min()
        };
        Self { millicores: lowest("cpu", millicores), memory: lowest("memory", memory) }
    }

    /// A sentence if the memory may not be enough.
    pub fn problem(&self) -> Option<String> {
        let memory = ByteSize(self.memory.filter(|memory| *memory < MEMORY_LEAST)?);
        Some(format!(
            "the memory limit is {memory}, so the server may be killed under load: allow {} or more, with \
             resources.limits.memory in Kubernetes or MemoryMax in systemd",
            ByteSize(MEMORY_LEAST)
        ))
    }
}

impl fmt::Display for ResourceLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.millicores {
            Some(millicores) => write!(f, "a limit of {}.{:02} CPUs", millicores / 1_000, millicores % 1_000 / 10)?,
            None => f.write_str("no CPU limit")?,
        }
        match self.memory {
            Some(memory) => write!(f, ", a memory limit of {}", ByteSize(memory)),
            None => f.write_str(", no memory limit"),
        }
    }
}

/// Makes the stores that this process opens from now on fit its memory. Returns its limits.
pub fn size_stores() -> ResourceLimits {
    let limits = ResourceLimits::of(std::process::id());
    if let Some(memory) = limits.memory {
        mainstay_storage_rocksdb::limit_memory(memory);
    }
    limits
}

/// The directories of a process's group for a controller, and of the groups above it as far as they are mounted.
fn directories(groups: &str, mounts: &str, controller: &str) -> Vec<PathBuf> {
    let has_controller = |list: &str| list.split(',').any(|name| name == controller);
    let group = |is_wanted: &dyn Fn(&str) -> bool| {
        let mut lines = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        lines.find(|(controllers, _)| is_wanted(controllers)).map(|(_, path)| path)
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
        Some(below.ancestors().map(|group| point.join(group)).collect::<Vec<_>>())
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
    text.split_whitespace().map_while(|word| word.parse().ok()).collect()
}

fn memory(directory: &Path) -> Option<u64> {
    // Above `memory.high` a process is slowed down to a halt.
    let limits = ["memory.max", "memory.high", "memory.limit_in_bytes"].map(|name| numbers(directory, name));
    limits.into_iter().flatten().filter(|bytes| *bytes < UNLIMITED_FROM).min()
}

fn millicores(directory: &Path) -> Option<u64> {
    let files = ["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"].map(|name| numbers(directory, name));
    let [quota, period] = files.concat()[..] else { return None };
    quota.saturating_mul(1_000).checked_div(period)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limits in a tree with these files. `@` in the mounts stands for its top.
    fn limits(groups: &str, mounts: &str, files: &[(&str, &str)]) -> ResourceLimits {
        let top = tempfile::tempdir().expect("a directory");
        for (path, text) in files {
            let path = top.path().join(path);
            fs::create_dir_all(path.parent().expect("has one")).expect("makes");
            fs::write(path, format!("{text}\n")).expect("writes");
        }
        ResourceLimits::from_tables(groups, &mounts.replace('@', &top.path().to_string_lossy()))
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
        let found = limits("0::/pod/app\n", "30 23 0:26 / @ rw shared:4 - cgroup2 cgroup2 rw,nsdelegate\n", &files);
        assert_eq!(found.to_string(), "a limit of 1.50 CPUs, a memory limit of 256.0 MiB");
        assert!(found.problem().is_some());
    }

    #[test]
    fn version_1_in_a_container_has_its_own_group_mounted() {
        let groups = "5:cpuset:/\n4:memory:/docker/a\\x2db\n3:cpu,cpuacct:/docker/a\\x2db\n0::/\n";
        let mounts = "1 0 0:1 /docker/a\\134x2db @/memory ro - cgroup cgroup rw,memory\n\
                      2 0 0:2 /docker/a\\134x2db @/cpu ro - cgroup cgroup rw,cpu,cpuacct\n";
        let with = |memory, quota| {
            let cpu = [("cpu/cpu.cfs_quota_us", quota), ("cpu/cpu.cfs_period_us", "100000")];
            limits(groups, mounts, &[("memory/memory.limit_in_bytes", memory), cpu[0], cpu[1]])
        };
        let found = with("1073741824", "50000");
        assert_eq!((found.millicores, found.memory, found.problem()), (Some(500), Some(1 << 30), None));
        assert_eq!(with("9223372036854771712", "-1"), ResourceLimits::default());
        assert_eq!(limits("", "", &[]).to_string(), "no CPU limit, no memory limit");
    }
}
