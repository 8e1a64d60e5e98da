//! List scheduling of jobs that run side by side: whenever there is room, the first job in the list that waits for no
//! other one starts. Each job is a child process with its output in a file, so outputs do not mix and CPU time adds up
//! for each.

use std::fs::File;
use std::io::{IsTerminal, Read, stderr};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use crate::progress::Progress;
use crate::{Failure, processes};

/// Begins a line of a job that is shown at once, while the rest goes only to its log.
pub const WARNING: &str = "xtask: warning: ";
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// How a job shares the CPU with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// It has timeouts to meet, so only a limited number of these run at once.
    Normal,
    /// It only computes, and yields to those that have timeouts.
    Low,
    /// It uses the CPU time that the others leave, and is cancelled when nothing else is left to do.
    Optional,
}

impl Priority {
    fn niceness(self) -> &'static str {
        match self {
            Self::Normal => "0",
            // A third of a normal share. At 19 it is a seventieth, and a build beside another busy program takes hours.
            Self::Low => "5",
            Self::Optional => "19",
        }
    }
}

pub struct Job {
    pub name: &'static str,
    pub priority: Priority,
    /// Jobs that must have ended first, however they end. Names that were never added do not count.
    pub after: &'static [&'static str],
    /// The program and its arguments.
    pub words: Vec<std::ffi::OsString>,
    /// The file that gets its output.
    pub log: PathBuf,
}

/// A job that has ended.
pub struct Finished {
    pub name: &'static str,
    pub priority: Priority,
    pub status: Result<ExitStatus, Failure>,
    /// Standard output and standard error, in the order in which they were written.
    pub output: String,
    /// The file that has the output.
    pub log: PathBuf,
}

pub struct Scheduler {
    /// How many jobs of normal priority may run at once.
    limit: usize,
    waiting: Vec<Job>,
    running: Vec<Running>,
    finished: Vec<Finished>,
}

impl Scheduler {
    pub fn new(limit: usize) -> Self {
        Self {
            limit: limit.max(1),
            waiting: Vec::new(),
            running: Vec::new(),
            finished: Vec::new(),
        }
    }

    /// Appends jobs to the list, and starts those that can start.
    pub fn add(&mut self, jobs: impl IntoIterator<Item = Job>) {
        self.waiting.extend(jobs);
        self.start_ready();
    }

    /// Runs all jobs, and hands each to `finished` as soon as it has ended.
    pub fn run(mut self, mut finished: impl FnMut(Finished)) {
        let mut progress = Progress::begin("running suites", None);
        loop {
            self.collect();
            self.start_ready();
            for job in self.finished.drain(..) {
                clear_line();
                finished(job);
            }
            if self
                .unfinished()
                .all(|job| job.priority == Priority::Optional)
            {
                break;
            }
            let running: Vec<&str> = self
                .running
                .iter()
                .map(|running| running.job.name)
                .collect();
            progress.tell(&format!(
                "{}; {} to come",
                running.join(", "),
                self.waiting.len()
            ));
            thread::sleep(LOOK_AGAIN);
        }
        progress.end();
    }

    fn unfinished(&self) -> impl Iterator<Item = &Job> {
        self.waiting
            .iter()
            .chain(self.running.iter().map(|running| &running.job))
    }

    fn is_ready(&self, job: &Job) -> bool {
        let normal = self
            .running
            .iter()
            .filter(|running| running.job.priority == Priority::Normal)
            .count();
        let has_room = job.priority != Priority::Normal || normal < self.limit;
        has_room
            && !self
                .unfinished()
                .any(|other| job.after.contains(&other.name))
    }

    fn start_ready(&mut self) {
        while let Some(next) = self.waiting.iter().position(|job| self.is_ready(job)) {
            let job = self.waiting.remove(next);
            match spawn(&job) {
                Ok((child, log)) => self.running.push(Running {
                    job,
                    child,
                    log,
                    output: Vec::new(),
                }),
                Err(error) => {
                    let status = Err(format!("it did not start: {error}"));
                    let Job {
                        name,
                        priority,
                        log,
                        ..
                    } = job;
                    self.finished.push(Finished {
                        name,
                        priority,
                        status,
                        output: String::new(),
                        log,
                    });
                }
            }
        }
    }

    fn collect(&mut self) {
        self.running
            .retain_mut(|running| running.poll().map(|job| self.finished.push(job)).is_none());
    }
}

struct Running {
    job: Job,
    child: Child,
    log: File,
    /// What was read of the log.
    output: Vec<u8>,
}

impl Running {
    fn poll(&mut self) -> Option<Finished> {
        let status = self.child.try_wait().transpose();
        let known = self.output.len();
        let read = self.log.read_to_end(&mut self.output);
        for warning in new_warnings(&self.output, known) {
            clear_line();
            eprintln!("{warning} ({})", self.job.name);
        }
        Some(Finished {
            name: self.job.name,
            priority: self.job.priority,
            status: read
                .and(status?)
                .map_err(|error| format!("its result cannot be read: {error}")),
            output: String::from_utf8_lossy(&self.output).into_owned(),
            log: self.job.log.clone(),
        })
    }
}

/// The warnings whose lines end behind the first `known` bytes.
fn new_warnings(output: &[u8], known: usize) -> Vec<String> {
    let start = output[..known]
        .iter()
        .rposition(|byte| *byte == b'\n')
        .map_or(0, |end| end + 1);
    let text = String::from_utf8_lossy(&output[start..]);
    let lines = text
        .split_inclusive('\n')
        .filter_map(|line| line.strip_suffix('\n'));
    lines
        .filter(|line| line.starts_with(WARNING))
        .map(str::to_owned)
        .collect()
}

/// Removes the progress line.
fn clear_line() {
    if stderr().is_terminal() {
        eprint!("\r\x1b[K");
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            processes::interrupt(&mut self.child);
        }
    }
}

/// The child stays in this process group, so that Ctrl-C reaches it and all that it starts.
fn spawn(job: &Job) -> std::io::Result<(Child, File)> {
    job.log.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let (output, reader) = (File::create(&job.log)?, File::open(&job.log)?);
    let mut command = Command::new("nice");
    command
        .args(["-n", job.priority.niceness()])
        .args(&job.words);
    command
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output);
    Ok((command.spawn()?, reader))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    fn job(
        name: &'static str,
        priority: Priority,
        after: &'static [&'static str],
        script: &str,
    ) -> Job {
        Job {
            name,
            priority,
            after,
            words: ["sh", "-c", script].map(Into::into).into(),
            log: logs().join(name),
        }
    }

    fn logs() -> PathBuf {
        std::env::temp_dir().join(format!(
            "xtask-logs-{}-{:?}",
            std::process::id(),
            thread::current().id()
        ))
    }

    #[test]
    fn a_warning_is_shown_once_when_its_line_is_whole() {
        let output = format!("compiling\n{WARNING}slow\nmore\n").into_bytes();
        for cut in 0..=output.len() {
            let shown = [new_warnings(&output[..cut], 0), new_warnings(&output, cut)].concat();
            assert_eq!(shown, [format!("{WARNING}slow")], "{cut}");
        }
    }

    fn run(limit: usize, jobs: impl IntoIterator<Item = Job>) -> Vec<Finished> {
        let (mut scheduler, mut all) = (Scheduler::new(limit), Vec::new());
        scheduler.add(jobs);
        scheduler.run(|job| all.push(job));
        std::fs::remove_dir_all(logs()).expect("removed");
        all
    }

    #[test]
    fn the_first_jobs_that_wait_for_nothing_start_up_to_the_limit() {
        let mut scheduler = Scheduler::new(2);
        let jobs = [
            ("blocked", Priority::Normal, &["compiler"][..]),
            ("first", Priority::Normal, &["not chosen"]),
            ("second", Priority::Normal, &[]),
            ("third", Priority::Normal, &[]),
            ("compiler", Priority::Low, &[]),
        ];
        scheduler
            .add(jobs.map(|(name, priority, after)| job(name, priority, after, "exec sleep 60")));
        let running: Vec<&str> = scheduler
            .running
            .iter()
            .map(|running| running.job.name)
            .collect();
        assert_eq!(running, ["first", "second", "compiler"]);
        std::fs::remove_dir_all(logs()).expect("removed");
    }

    #[test]
    fn a_job_follows_one_that_failed_and_each_keeps_its_output() {
        let jobs = [
            job("later", Priority::Normal, &["earlier"], "echo three"),
            job(
                "earlier",
                Priority::Normal,
                &[],
                "echo one; echo two >&2; exit 3",
            ),
        ];
        let code = |job: &Finished| job.status.as_ref().ok().and_then(ExitStatus::code);
        let all = run(2, jobs);
        let all: Vec<_> = all
            .iter()
            .map(|job| (job.name, code(job), job.output.as_str()))
            .collect();
        assert_eq!(
            all,
            [
                ("earlier", Some(3), "one\ntwo\n"),
                ("later", Some(0), "three\n")
            ]
        );
    }

    #[test]
    fn a_job_that_only_computes_has_a_lower_priority() {
        let niceness = |priority| {
            run(1, [job("job", priority, &[], "nice")])[0]
                .output
                .trim()
                .parse::<i32>()
                .expect("a number")
        };
        assert_eq!(
            niceness(Priority::Low),
            (niceness(Priority::Normal) + 5).min(19)
        );
    }

    #[test]
    fn an_optional_job_is_not_waited_for() {
        let began = Instant::now();
        let jobs = [
            job("ahead", Priority::Optional, &[], "exec sleep 600"),
            job("suite", Priority::Normal, &[], ""),
        ];
        assert_eq!(
            run(1, jobs).iter().map(|job| job.name).collect::<Vec<_>>(),
            ["suite"]
        );
        assert!(began.elapsed() < Duration::from_secs(300));
    }
}
