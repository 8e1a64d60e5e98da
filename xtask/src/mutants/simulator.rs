//! Plays one seed in a process of its own, so that a mutant that aborts or spins ends nothing else.

use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use super::schemata::{REACHED, VARIABLE};
use crate::{Failure, processes};

const LOOK_AGAIN: Duration = Duration::from_millis(20);
/// For a run that is blocked, and so takes no CPU time.
const WALL_TIME_MAX: Duration = Duration::from_secs(900);
const USAGE_ERROR: i32 = 2;
/// The simulator's word for a run that took too long.
pub const OVER_TIME: &str = "over-time";

/// What a clean run did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trace {
    pub hash: String,
    /// Names of mutants, each once more for four times as many executions.
    pub reached: Vec<String>,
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

/// The simulator's arguments for a seed of the search. Most are of `swarm`.
pub fn arguments(seed: u64) -> String {
    let (seed, scenario) = match seed % 500 {
        1 => return "costs".into(),
        2 => (seed, "invalid-fields"),
        3 => (seed, "calm"),
        _ if seed.is_multiple_of(5) => (seed / 5, "conformance"),
        // Few runs of `swarm` have these, and much code depends on them.
        _ if seed % 25 == 4 => (seed, "archive"),
        _ if seed % 25 == 7 => (
            seed,
            ["engine-bug", "lost-majority", "access", "backup"][(seed / 25 % 4) as usize],
        ),
        _ => (seed, "swarm"),
    };
    // Not `run`, whose child process would be neither measured nor ended.
    format!("replay {seed} --scenario {scenario} --quiet")
}

/// Plays a seed with at most so much CPU time, and says how much it took.
pub fn play(
    binary: &Path,
    mutant: Option<&str>,
    seed: u64,
    limit: Duration,
) -> Result<(Ending, Duration), Failure> {
    run(
        Command::new(binary).args(arguments(seed).split(' ')),
        mutant,
        limit,
        ending,
    )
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

/// Plays one of them.
pub fn check(
    binary: &Path,
    mutant: Option<&str>,
    case: &str,
    limit: Duration,
) -> Result<(Ending, Duration), Failure> {
    run(
        Command::new(binary).args(["baseline", case]),
        mutant,
        limit,
        ending,
    )
}

/// The same for any program with mutants. `ending` gets its exit code and its output.
pub fn run(
    command: &mut Command,
    mutant: Option<&str>,
    limit: Duration,
    ending: impl FnOnce(Option<i32>, &str) -> Result<Ending, Failure>,
) -> Result<(Ending, Duration), Failure> {
    let program = command.get_program().to_owned();
    let failed = |error| format!("{}: {error}", program.display());
    command
        .env(VARIABLE, mutant.unwrap_or_default())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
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
            return Ok((ending(status.code(), &printed)?, cpu));
        }
        if cpu >= limit || began.elapsed() >= WALL_TIME_MAX {
            child.kill().and_then(|()| child.wait()).map_err(failed)?;
            return Ok((Ending::Killed, cpu));
        }
        thread::sleep(LOOK_AGAIN);
    }
}

/// The simulator prints `seed 7 FAILED at 1.500 s: [never-early] …`; a panic has no name in brackets.
pub fn ending(code: Option<i32>, printed: &str) -> Result<Ending, Failure> {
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
            Ok(Ending::Clean(Trace {
                hash: after("trace ").collect(),
                reached: after(REACHED).collect(),
            }))
        }
        Some(USAGE_ERROR) => Err("the simulator refuses the arguments that play one seed".into()),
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
            reached: vec!["a".into()],
        };
        assert_eq!(
            ending(Some(0), "reached mutant a\ntrace 1f\nseed 7 ok"),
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
