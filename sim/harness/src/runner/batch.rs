//! Many seeds, some at a time: a line for each failure, and the sum.

use std::io::IsTerminal;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use mainstay_base::sync::lock;
use mainstay_sim_runtime::platform::cpu_seconds;

use super::report::{self, Line};
use super::subprocess::{NOT_DETERMINISTIC, Player};
use super::{Seeds, What, api_coverage, marks, name, output, shape};
use crate::play::Report;
use crate::scenario::Scenario;
use crate::{coverage, say};

/// What the process tells its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Code {
    Clean = 0,
    Violation = 1,
    Usage = 2,
    NotDeterministic = 3,
    OverTime = 4,
    MarkUnreached = 5,
}

impl Code {
    pub fn of(line: &Line) -> Self {
        match &line.failure {
            None => Self::Clean,
            Some((invariant, _)) if invariant == "over-time" => Self::OverTime,
            Some((invariant, _)) if invariant == NOT_DETERMINISTIC => Self::NotDeterministic,
            Some(_) => Self::Violation,
        }
    }
}

/// What came of many seeds.
pub struct Batch {
    what: What,
    pub lines: Vec<Line>,
    pub coverage: coverage::Table,
}

impl Batch {
    /// Plays all seeds.
    pub fn play(what: What, seeds: Seeds) -> Self {
        let (began, spent) = (Instant::now(), cpu_seconds());
        let (lines, table) = (Mutex::new(Vec::new()), Mutex::new(coverage::Table::new()));
        let (range, progress) = (Mutex::new(seeds.range()), Mutex::new(Progress::new(seeds)));
        let next = || {
            lock(&range)
                .next()
                .filter(|_| seeds.minutes.is_none_or(|budget| began.elapsed() < budget))
        };
        std::thread::scope(|scope| {
            for _ in 0..seeds.jobs.max(1) {
                scope.spawn(|| {
                    let mut player = Player::new(seeds.twice);
                    while let Some(seed) = next() {
                        let mut line = player.play(&shape(what, seed));
                        coverage::add(
                            &mut lock(&table),
                            &std::mem::take(&mut line.report.coverage),
                        );
                        lock(&progress).note(what, &line);
                        lock(&lines).push(line);
                    }
                });
            }
        });
        lock(&progress).clear();
        let mut lines = lines.into_inner().unwrap_or_else(PoisonError::into_inner);
        lines.sort_by_key(|line| line.seed);
        let batch = Self {
            what,
            lines,
            coverage: table.into_inner().unwrap_or_else(PoisonError::into_inner),
        };
        batch.sum(what, began.elapsed().as_secs_f64(), cpu_seconds() - spent);
        batch
    }

    fn sum(&self, what: What, real: f64, cpu: f64) {
        let failed = self
            .lines
            .iter()
            .filter(|line| line.failure.is_some())
            .count();
        let simulated: f64 = self
            .lines
            .iter()
            .map(|line| line.simulated.as_secs_f64())
            .sum();
        let count = |of: fn(&Report) -> usize| {
            self.lines
                .iter()
                .map(|line| of(&line.report))
                .sum::<usize>()
        };
        say!(
            "{}: {} seeds, {failed} failed; {} tries, {} runs, {} events, {} faults, {} stopped by damage",
            name(&what.scenario),
            self.lines.len(),
            count(|report| report.tries),
            count(|report| report.runs),
            count(|report| report.events),
            count(|report| report.faults),
            count(|report| usize::from(report.stopped)),
        );
        say!(
            "{simulated:.0} s simulated in {real:.1} s, {cpu:.1} s of CPU: {:.0} runs a minute and core, {:.0} times \
             real time",
            self.lines.len() as f64 * 60.0 / cpu.max(0.001),
            simulated / cpu.max(0.001)
        );
        let reached = marks::of(&self.lines);
        let unreached: Vec<_> = reached.iter().filter(|reach| reach.runs == 0).collect();
        say!(
            "{} of {} coverage marks reached",
            reached.len() - unreached.len(),
            reached.len()
        );
        let used = api_coverage::of(&self.lines);
        say!("{}", api_coverage::summary(&used));
        if self.has_gaps() {
            let unused = api_coverage::table(used.iter().filter(|row| row.is_gap()));
            say!(
                "a series this long must reach all:\n{}{unused}",
                marks::table(unreached.into_iter().filter(|reach| reach.is_gap()))
            );
        }
    }

    fn has_gaps(&self) -> bool {
        let is_long =
            self.what.scenario == Scenario::Swarm && self.lines.len() >= marks::LONG_SERIES;
        is_long
            && (marks::of(&self.lines).iter().any(marks::Reach::is_gap)
                || api_coverage::of(&self.lines)
                    .iter()
                    .any(api_coverage::Row::is_gap))
    }

    /// The worst of all lines. If they are clean: whether a long series has reached every mark, method and field.
    pub fn code(&self) -> Code {
        match self.lines.iter().map(Code::of).max().unwrap_or(Code::Clean) {
            Code::Clean if self.has_gaps() => Code::MarkUnreached,
            code => code,
        }
    }
}

/// The progress line: rewritten in a terminal, and repeated now and then in a log.
struct Progress {
    seeds: Seeds,
    began: Instant,
    shown: Instant,
    is_terminal: bool,
    played: u64,
    failed: u64,
}

impl Progress {
    const LOGGED_EVERY: Duration = Duration::from_secs(60);

    fn new(seeds: Seeds) -> Self {
        let (began, is_terminal) = (Instant::now(), std::io::stdout().is_terminal());
        Self {
            seeds,
            began,
            shown: began,
            is_terminal,
            played: 0,
            failed: 0,
        }
    }

    fn note(&mut self, what: What, line: &Line) {
        self.played += 1;
        self.clear();
        if line.failure.is_some() {
            self.failed += 1;
            show(what, line);
        }
        let of = self
            .seeds
            .seeds
            .map(|seeds| format!(" of {seeds}"))
            .unwrap_or_default();
        let budget = self
            .seeds
            .minutes
            .map(|it| format!(" of {:.1}", it.as_secs_f64() / 60.0))
            .unwrap_or_default();
        let minutes = self.began.elapsed().as_secs_f64() / 60.0;
        let text = format!(
            "{}{of} seeds, {} failed, {minutes:.1}{budget} minutes",
            self.played, self.failed
        );
        if self.is_terminal {
            output::print(text);
        } else if self.shown.elapsed() >= Self::LOGGED_EVERY {
            self.shown = Instant::now();
            say!("{text}");
        }
    }

    fn clear(&self) {
        if self.is_terminal {
            output::print("\r\x1b[K");
        }
    }
}

/// One line, and how to see more if it failed.
pub fn show(what: What, line: &Line) {
    show_result(line);
    if line.failure.is_some() {
        let mutant = what
            .mutant
            .map(|mutant| format!(" --mutant {}", name(&mutant)))
            .unwrap_or_default();
        let level = what
            .level
            .map(|level| format!(" --level {level}"))
            .unwrap_or_default();
        say!(
            "  {}{mutant}{level}",
            report::replay(&name(&what.scenario), line.seed)
        );
    }
}

/// One line.
pub fn show_result(line: &Line) {
    let (seed, seconds) = (line.seed, line.simulated.as_secs_f64());
    match &line.failure {
        None => {
            let Report {
                runs,
                events,
                tries,
                faults,
                ..
            } = &line.report;
            say!(
                "seed {seed} ok {:016x}: {tries} tries, {runs} runs, {events} events, {faults} faults, {seconds:.1} s",
                line.hash as u64
            );
        }
        Some((_, reason)) => say!("seed {seed} FAILED at {seconds:.3} s: {reason}"),
    }
}
