//! Plays the seeds of a series in child processes, which are replaced every few runs.
//!
//! A simulated crash drops tasks in the middle of their work, and what they held in reference cycles is never freed:
//! megabytes a run, which a long series cannot afford. A run that aborts its process also fails only its own seed.
//!
//! The parent writes a seed on a line, and the child answers with a [`Line`] as JSON.

use std::io::{self, BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStderr, ChildStdout, Command, Stdio};
use std::time::Instant;

use super::report::Line;
use super::{What, name, shape};
use crate::play::play;

/// The hidden command of the child.
pub const COMMAND: &str = "play-seeds-from-stdin";
/// The invariant of a seed whose two runs differ.
pub const NOT_DETERMINISTIC: &str = "not-deterministic";

const RUNS_OF_A_PROCESS: u32 = 25;
/// madsim prints such a line for each panic, and most simulated crashes are panics.
const PANIC_CONTEXT: &str = "context: node=";

/// The child's side.
///
/// # Errors
/// If the parent is gone, or sends something else than a seed.
pub fn serve(what: What, twice: bool) -> io::Result<()> {
    for seed in io::stdin().lines() {
        let (seed, began) = (seed?.parse().map_err(io::Error::other)?, Instant::now());
        let shape = shape(what, seed);
        let outcome = play(&shape, false);
        let mut line = Line::of(seed, &outcome, began.elapsed());
        if twice && play(&shape, false).trace.hash != outcome.trace.hash {
            line.failure = Some((NOT_DETERMINISTIC.into(), "a second run has another trace".into()));
        }
        writeln!(io::stdout(), "{}", serde_json::to_string(&line)?)?;
    }
    Ok(())
}

/// The parent's side: plays one seed at a time.
pub struct Player {
    what: What,
    twice: bool,
    process: Option<Process>,
}

impl Player {
    pub fn new(what: What, twice: bool) -> Self {
        Self { what, twice, process: None }
    }

    pub fn play(&mut self, seed: u64) -> Line {
        let began = Instant::now();
        self.try_play(seed).unwrap_or_else(|error| Line {
            seed,
            failure: Some(("aborted".into(), format!("[aborted] the process of this run has failed: {error}"))),
            real: began.elapsed(),
            ..Line::default()
        })
    }

    fn try_play(&mut self, seed: u64) -> io::Result<Line> {
        let mut process = match self.process.take() {
            Some(process) => process,
            None => Process::start(self.what, self.twice)?,
        };
        let line = process.play(seed)?;
        self.process = Some(process).filter(|process| process.runs < RUNS_OF_A_PROCESS);
        Ok(line)
    }
}

struct Process {
    child: Child,
    answers: BufReader<ChildStdout>,
    runs: u32,
}

impl Process {
    fn start(what: What, twice: bool) -> io::Result<Self> {
        let mut command = Command::new(own_program()?);
        command.args([COMMAND, "--scenario", &name(&what.scenario)]);
        command.args(what.mutant.iter().flat_map(|mutant| ["--mutant".into(), name(mutant)]));
        command.args(what.level.iter().flat_map(|level| ["--level".into(), level.to_string()]));
        command.args(twice.then_some("--twice"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let (answers, errors) = child.stdout.take().zip(child.stderr.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        std::thread::spawn(move || forward(errors));
        Ok(Self { child, answers: BufReader::new(answers), runs: 0 })
    }

    fn play(&mut self, seed: u64) -> io::Result<Line> {
        self.runs += 1;
        writeln!(self.child.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?, "{seed}")?;
        let mut answer = String::new();
        if self.answers.read_line(&mut answer)? == 0 {
            return Err(io::Error::other(self.child.wait()?.to_string()));
        }
        Ok(serde_json::from_str(&answer)?)
    }
}

impl Drop for Process {
    /// Waiting closes its input, which ends it, and adds its CPU time to this process's.
    fn drop(&mut self) {
        let _ended = self.child.wait();
    }
}

/// On Linux the running program itself, which a build may have replaced on disk during a series.
fn own_program() -> io::Result<PathBuf> {
    Some(PathBuf::from("/proc/self/exe")).filter(|path| path.exists()).map_or_else(std::env::current_exe, Ok)
}

fn forward(errors: ChildStderr) {
    let lines = BufReader::new(errors).split(b'\n').map_while(Result::ok);
    for line in lines.filter(|line| !line.starts_with(PANIC_CONTEXT.as_bytes())) {
        let _unread = writeln!(io::stderr(), "{}", String::from_utf8_lossy(&line));
    }
}
