//! Plays one seed in a process of its own, so that a mutant that aborts or spins ends nothing else.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use super::switch::{DIFFERS, MUTANT_VARIABLE, REACHED, REPORT_VARIABLE};
use crate::{Failure, processes};

const LOOK_AGAIN: Duration = Duration::from_millis(10);
/// For a run that is blocked, and so takes no CPU time.
const WALL_TIME_MAX: Duration = Duration::from_secs(900);
const USAGE_ERROR: i32 = 2;
/// The simulator's word for a run that took too long.
pub const OVER_TIME: &str = "over-time";

/// What a clean run did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trace {
    pub hash: String,
    /// The mutants whose code was executed: 1 for once, 2 for four times, 3 for 16 times and so on.
    pub reached: BTreeMap<String, u32>,
    /// The same for the times at which a mutant may have had another value than its original.
    pub differing: BTreeMap<String, u32>,
}

/// How a run ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    Clean(Trace),
    /// With the invariant's name, or `panic`.
    Failed(String),
    /// It was ended at its limit.
    Killed,
}

/// The simulator's arguments for one seed. They are not those of `run`, whose child process would be neither measured nor ended.
pub fn replay(seed: u64, scenario: &str) -> String {
    format!("replay {seed} --scenario {scenario} --quiet")
}

/// The names of the baseline's cases.
pub fn cases(binary: &Path) -> Result<Vec<String>, Failure> {
    let listed = Command::new(binary)
        .args(["baseline", "--list"])
        .stderr(Stdio::inherit())
        .output();
    let listed = listed
        .ok()
        .filter(|it| it.status.success())
        .ok_or("the simulator does not list its baseline")?;
    Ok(String::from_utf8_lossy(&listed.stdout)
        .lines()
        .map(str::to_owned)
        .collect())
}

/// Plays one run with at most so much CPU time, and says how much it took.
pub fn play(
    binary: &Path,
    mutant: Option<&str>,
    arguments: &str,
    limit: Duration,
) -> Result<(Ending, Duration), Failure> {
    let failed = |error| format!("{}: {error}", binary.display());
    let mut command = Command::new(binary);
    command
        .args(arguments.split(' '))
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    match mutant {
        Some(name) => command.env(MUTANT_VARIABLE, name),
        None => command
            .env_remove(MUTANT_VARIABLE)
            .env(REPORT_VARIABLE, "1"),
    };

    let (began, mut child) = (Instant::now(), command.spawn().map_err(failed)?);
    let mut output = child.stdout.take().ok_or("the simulator has no output")?;
    let reader = thread::spawn(move || {
        let mut bytes = Vec::new();
        output
            .read_to_end(&mut bytes)
            .map(|_| String::from_utf8_lossy(&bytes).into_owned())
    });
    loop {
        // The system forgets a child's times when it is waited for.
        let cpu = processes::cpu_time_of(child.id()).unwrap_or_else(|| began.elapsed());
        if let Some(status) = child.try_wait().map_err(failed)? {
            let printed = reader.join().ok().and_then(Result::ok).unwrap_or_default();
            let ending = ending(status.code(), &printed)
                .map_err(|problem| format!("{arguments}: {problem}"))?;
            return Ok((ending, cpu));
        }
        if cpu >= limit || began.elapsed() >= WALL_TIME_MAX {
            child.kill().and_then(|()| child.wait()).map_err(failed)?;
            return Ok((Ending::Killed, cpu));
        }
        thread::sleep(LOOK_AGAIN);
    }
}

/// The simulator prints `seed 7 FAILED at 1.500 s: [never-early] …`; a panic has no name in brackets.
fn ending(code: Option<i32>, printed: &str) -> Result<Ending, Failure> {
    let reason = printed
        .lines()
        .find_map(|line| line.split_once(" FAILED at ")?.1.split_once(" s: "));
    let invariant = reason
        .and_then(|(_, reason)| reason.strip_prefix('[')?.split_once(']'))
        .map(|(name, _)| name);
    match code {
        Some(0) => {
            let after = |start| {
                printed
                    .lines()
                    .filter_map(move |line| line.strip_prefix(start))
                    .map(str::to_owned)
            };
            let count = |start| {
                let mut lines = BTreeMap::new();
                for name in after(start) {
                    *lines.entry(name).or_default() += 1;
                }
                lines
            };
            Ok(Ending::Clean(Trace {
                hash: after("trace ").collect(),
                reached: count(REACHED),
                differing: count(DIFFERS),
            }))
        }
        Some(USAGE_ERROR) => Err("the simulator refuses these arguments".into()),
        Some(4) => Ok(Ending::Failed(OVER_TIME.into())),
        Some(_) => Ok(Ending::Failed(invariant.unwrap_or("panic").into())),
        None => Ok(Ending::Failed("signal".into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_code_and_the_failing_line_say_how_a_run_ended() {
        let failed = |name: &str| Ok(Ending::Failed(name.into()));
        let trace = Trace {
            hash: "1f".into(),
            reached: [("a".into(), 2)].into(),
            differing: [("a".into(), 1)].into(),
        };
        assert_eq!(
            ending(
                Some(0),
                "reached mutant a\ndiffering mutant a\nreached mutant a\ntrace 1f\nseed 7 ok"
            ),
            Ok(Ending::Clean(trace))
        );
        assert_eq!(
            ending(Some(1), "seed 7 FAILED at 1.500 s: [never-early] a [timer]"),
            failed("never-early")
        );
        assert_eq!(
            ending(Some(1), "seed 7 FAILED at 1.500 s: index [3] out of bounds"),
            failed("panic")
        );
        assert_eq!(ending(Some(4), ""), failed(OVER_TIME));
        assert_eq!(ending(None, ""), failed("signal"));
        assert!(ending(Some(2), "").is_err());
    }
}
