//! Process trees: ending a child with all that it started, CPU time and memory. Only this module of `xtask` reads `/proc`.

use std::os::unix::process::parent_id;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

const LOOK_AGAIN: Duration = Duration::from_millis(200);
/// How long a process may take to clean up, as to stop a server that it started.
const GRACE: Duration = Duration::from_secs(15);
/// Linux reports CPU time in these units on every architecture that Rust builds for.
const TICKS_PER_SECOND: u64 = 100;

/// Does to a child and its descendants what Ctrl-C does, and kills those that do not end in time.
pub fn interrupt(child: &mut Child) {
    let mut tree = descendants(child.id(), &living());
    tree.push(child.id());
    interrupt_all(tree);
    let _ = child.kill();
    let _ = child.wait();
}

/// Ends this process and its descendants when its parent is gone. A signal for the parent alone does not reach them.
pub fn end_with_parent() {
    let parent = parent_id();
    thread::spawn(move || {
        while parent_id() == parent {
            thread::sleep(LOOK_AGAIN);
        }
        interrupt_all(descendants(std::process::id(), &living()));
        std::process::exit(1);
    });
}

/// CPU seconds of this process and of all descendants that were waited for, where the system tells.
pub fn cpu_seconds() -> Option<u64> {
    cpu_time_of(std::process::id()).map(|time| time.as_secs())
}

/// The same of any process, also of a child that has ended and was not waited for yet.
pub fn cpu_time_of(pid: u32) -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // utime, stime, cutime and cstime. The program's name before them may contain anything.
    let times = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(4);
    let ticks = times
        .map(|ticks| ticks.parse::<u64>().ok())
        .sum::<Option<u64>>()?;
    Some(Duration::from_millis(ticks * 1_000 / TICKS_PER_SECOND))
}

/// Where the system tells.
pub fn resident_bytes(pid: u32) -> Option<u64> {
    bytes_in(&format!("/proc/{pid}/status"), "VmRSS:")
}

/// The memory that new processes can have, where the system tells.
pub fn available_bytes() -> Option<u64> {
    let of_macos = || {
        let all = Command::new("sysctl")
            .args(["-n", "hw.memsize"])
            .output()
            .ok()?
            .stdout;
        Some(String::from_utf8_lossy(&all).trim().parse::<u64>().ok()? / 4 * 3)
    };
    bytes_in("/proc/meminfo", "MemAvailable:").or_else(of_macos)
}

fn bytes_in(file: &str, name: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let kibibytes = text
        .lines()
        .find_map(|line| line.strip_prefix(name))?
        .split_whitespace()
        .next()?;
    Some(kibibytes.parse::<u64>().ok()? << 10)
}

fn interrupt_all(mut tree: Vec<u32>) {
    signal("INT", &tree);
    let began = Instant::now();
    while !tree.is_empty() && began.elapsed() < GRACE {
        thread::sleep(LOOK_AGAIN);
        let living = living();
        // The id of a process that has ended may be given to another.
        tree.retain(|pid| living.iter().any(|(other, _)| other == pid));
    }
    signal("KILL", &tree);
}

fn signal(name: &str, pids: &[u32]) {
    if !pids.is_empty() {
        let pids = pids.iter().map(u32::to_string);
        // The shell's own `kill`: small systems have no such program.
        let _ = Command::new("sh")
            .args(["-c", "kill -s \"$0\" \"$@\"", name])
            .args(pids)
            .stderr(Stdio::null())
            .status();
    }
}

/// Each process that has not ended, and its parent.
fn living() -> Vec<(u32, u32)> {
    let Ok(entries) = fs::read_dir("/proc") else {
        return listed_by_ps();
    };
    let processes = entries.flatten().filter_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        let (state, parent) = (fields.next()?, fields.next()?.parse().ok()?);
        (state != "Z").then_some((pid, parent))
    });
    processes.collect()
}

/// For macOS. Small Linux systems have no `ps`.
fn listed_by_ps() -> Vec<(u32, u32)> {
    let listed = Command::new("ps")
        .args(["-A", "-o", "pid=", "-o", "ppid=", "-o", "stat="])
        .output();
    let listed = listed.map(|it| it.stdout).unwrap_or_default();
    let process = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [pid, parent, state] if !state.starts_with('Z') => {
            Some((pid.parse().ok()?, parent.parse().ok()?))
        }
        _ => None,
    };
    String::from_utf8_lossy(&listed)
        .lines()
        .filter_map(process)
        .collect()
}

fn descendants(root: u32, processes: &[(u32, u32)]) -> Vec<u32> {
    let children = processes
        .iter()
        .filter(|(_, parent)| *parent == root)
        .map(|(pid, _)| *pid);
    children
        .flat_map(|child| descendants(child, processes).into_iter().chain([child]))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Read};

    use super::*;

    #[test]
    fn only_descendants_are_in_a_tree() {
        assert_eq!(
            descendants(2, &[(2, 1), (3, 1), (4, 2), (5, 4), (6, 3), (7, 2)]),
            [5, 4, 7]
        );
    }

    #[test]
    fn ps_lists_this_process_with_its_parent() {
        let has_ps = Command::new("ps").output().is_ok();
        assert_eq!(
            listed_by_ps().contains(&(std::process::id(), parent_id())),
            has_ps
        );
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn what_a_child_started_ends_with_it() {
        let mut command = Command::new("sh");
        command
            .args(["-c", "sh -c 'echo begun; exec sleep 600'; true"])
            .stdout(Stdio::piped());
        let mut child = command.spawn().expect("starts");
        let mut output = BufReader::new(child.stdout.take().expect("piped"));
        output.read_line(&mut String::new()).expect("read");
        let began = Instant::now();
        interrupt(&mut child);
        // The pipe is open for as long as the grandchild lives.
        output.read_to_end(&mut Vec::new()).expect("read");
        assert!(began.elapsed() < Duration::from_secs(300));
        assert!(cpu_seconds().is_some());
    }
}
