//! Plays the seeds of a series in child processes, which are replaced every few runs.
//!
//! A simulated crash drops tasks in the middle of their work, and what they held in reference cycles is never freed:
//! megabytes a run, which a long series cannot afford. A run that aborts its process also fails only its own seed.
//!
//! The parent writes a [`Shape`] and the child answers with a [`Line`], each as one line of JSON.

use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, ChildStderr, ChildStdout, Command, Stdio};
use std::time::Instant;

use mainstay_sim_runtime::platform::own_program;

use super::report::Line;
use crate::play::play;
use crate::shape::Shape;

/// The hidden command of the child.
pub const COMMAND: &str = "play-shapes-from-stdin";
/// The invariant of a seed whose two runs differ.
pub const NOT_DETERMINISTIC: &str = "not-deterministic";

const RUNS_OF_A_PROCESS: u32 = 25;
/// madsim prints such a line for each panic, and most simulated crashes are panics.
const PANIC_CONTEXT: &str = "context: node=";

/// The child's side.
///
/// # Errors
/// If the parent is gone, or sends something else than a shape.
pub fn serve(twice: bool) -> io::Result<()> {
    for shape in io::stdin().lines() {
        let (shape, began): (Shape, _) = (serde_json::from_str(&shape?)?, Instant::now());
        let outcome = play(&shape, false);
        let mut line = Line::of(shape.seed, &outcome, began.elapsed());
        if twice && play(&shape, false).trace.hash != outcome.trace.hash {
            line.failure = Some((
                NOT_DETERMINISTIC.into(),
                "a second run has another trace".into(),
            ));
        }
        writeln!(io::stdout(), "{}", serde_json::to_string(&line)?)?;
    }
    Ok(())
}

/// The parent's side: plays one seed at a time.
pub struct Player {
    twice: bool,
    process: Option<Process>,
}

impl Player {
    pub fn new(twice: bool) -> Self {
        Self {
            twice,
            process: None,
        }
    }

    pub fn play(&mut self, shape: &Shape) -> Line {
        let began = Instant::now();
        self.try_play(shape).unwrap_or_else(|error| Line {
            seed: shape.seed,
            failure: Some((
                "aborted".into(),
                format!("[aborted] the process of this run has failed: {error}"),
            )),
            real: began.elapsed(),
            ..Line::default()
        })
    }

    fn try_play(&mut self, shape: &Shape) -> io::Result<Line> {
        let mut process = match self.process.take() {
            Some(process) => process,
            None => Process::start(self.twice)?,
        };
        let line = process.play(shape)?;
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
    fn start(twice: bool) -> io::Result<Self> {
        let mut command = Command::new(own_program()?);
        command.arg(COMMAND).args(twice.then_some("--twice"));
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let (answers, errors) = child
            .stdout
            .take()
            .zip(child.stderr.take())
            .ok_or(io::ErrorKind::BrokenPipe)?;
        std::thread::spawn(move || forward(errors));
        Ok(Self {
            child,
            answers: BufReader::new(answers),
            runs: 0,
        })
    }

    fn play(&mut self, shape: &Shape) -> io::Result<Line> {
        self.runs += 1;
        writeln!(
            self.child.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?,
            "{}",
            serde_json::to_string(shape)?
        )?;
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

fn forward(errors: ChildStderr) {
    let lines = BufReader::new(errors).split(b'\n').map_while(Result::ok);
    for line in lines.filter(|line| !line.starts_with(PANIC_CONTEXT.as_bytes())) {
        let _unread = writeln!(io::stderr(), "{}", String::from_utf8_lossy(&line));
    }
}
