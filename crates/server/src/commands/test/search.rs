//! The search for the fewest faults with which one symptom shows.

use std::time::{Duration, Instant};

use mainstay_chaos::{Fault, Faults, Kind, masked};
use mainstay_workflow_testing::shrink::{Trial, shrink};
use mainstay_workflow_testing::verdict::Finding;

use super::Runner;
use super::run::Run;
use crate::Failure;
use crate::commands::supervised::counted;
use crate::output::{print, say};

/// A failure that does not show again in so many runs cannot be shrunk.
pub const TRIES_BEFORE_SHRINKING: u16 = 3;

pub(super) struct Search<'a> {
    runner: &'a Runner,
    first: &'a Run,
    /// None for a failure of the command alone.
    wanted: Option<&'a Finding>,
    began: Instant,
    runs: usize,
    error: Option<Failure>,
    /// The last run in which it showed.
    pub last: Option<(Run, Option<Finding>)>,
    /// Whether its time ran out.
    pub is_cut_short: bool,
}

impl<'a> Search<'a> {
    pub fn new(runner: &'a Runner, first: &'a Run, wanted: Option<&'a Finding>) -> Self {
        Self {
            runner,
            first,
            wanted,
            began: Instant::now(),
            runs: 0,
            error: None,
            last: None,
            is_cut_short: false,
        }
    }

    /// Answers few faults, and in how many of how many runs they failed again. Some places exist only in some runs, so if those miss one, the
    /// other faults are shrunk too.
    pub async fn most_reliable(
        &mut self,
        mut rest: Vec<Fault>,
    ) -> Result<(Vec<Fault>, (u16, u16)), Failure> {
        let (repeats, mut best) = (self.runner.suite.flags.repeats, (Vec::new(), 0, None));
        // `again` repeats an activity as `overlap` does, but without a race, so it shrinks reliably.
        let as_again = |it: &Fault| Fault {
            kind: Kind::Again,
            delay_ms: 0,
            ..it.clone()
        };
        let steadier = rest
            .iter()
            .filter(|it| it.kind != Kind::Overlap || !rest.contains(&as_again(it)));
        let steadier: Vec<Fault> = steadier
            .map(|it| {
                if it.kind == Kind::Overlap {
                    as_again(it)
                } else {
                    it.clone()
                }
            })
            .collect();
        let may_replace =
            steadier != rest && self.runner.suite.flags.kinds().contains(&Kind::Again);
        if may_replace
            && self.shows(&steadier).await == Some(true)
            && self.shows(&steadier).await == Some(true)
        {
            rest = steadier;
        }
        loop {
            print(format_args!("shrinking: {}", rest.len()));
            let fewest = shrink(
                rest.clone(),
                self.wanted.map(|it| it.workflow.0.as_str()),
                self,
            )
            .await;
            say(format_args!(" ({})", counted(self.runs, "run")));
            let mut failed = 0;
            for _ in 0..repeats {
                failed += u16::from(self.try_once(&fewest).await?);
            }
            rest.retain(|fault| !fewest.contains(fault));
            if best.0.is_empty() || failed > best.1 {
                best = (fewest, failed, self.last.take());
            }
            if failed == repeats || rest.is_empty() || self.shows(&rest).await != Some(true) {
                self.last = best.2;
                return self
                    .error
                    .take()
                    .map_or(Ok((best.0, (best.1, repeats))), Err);
            }
        }
    }

    pub async fn shows_again(&mut self, faults: &[Fault]) -> Result<bool, Failure> {
        for _ in 0..TRIES_BEFORE_SHRINKING {
            if self.try_once(faults).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn try_once(&mut self, faults: &[Fault]) -> Result<bool, Failure> {
        let Runner {
            suite,
            baseline,
            timeout,
            ..
        } = self.runner;
        let run = Run::of(
            suite,
            Faults::List(faults.iter().cloned().collect()),
            *timeout,
        )
        .await?;
        let is_wanted = |found: &Finding| {
            self.wanted
                .is_some_and(|it| (found.symptom, &found.workflow) == (it.symptom, &it.workflow))
        };
        let finding = baseline.findings(&run.seen).into_iter().find(is_wanted);
        // Another test, or a crash, is another failure.
        let how = |run: &Run| {
            (
                run.has_crashed(),
                run.failed_test.as_ref().map(|test| masked(&test.name)),
            )
        };
        let fails_alike = run.failure().is_some() && how(&run) == how(self.first);
        let shows = if self.wanted.is_some() {
            finding.is_some()
        } else {
            fails_alike
        };
        self.runs += 1;
        if shows {
            self.last = Some((run, finding));
        }
        Ok(shows)
    }
}

impl Trial for Search<'_> {
    async fn shows(&mut self, faults: &[Fault]) -> Option<bool> {
        if self.began.elapsed() >= Duration::from_secs(self.runner.suite.flags.shrink_for) {
            self.is_cut_short = true;
            return None;
        }
        self.try_once(faults)
            .await
            .map_err(|error| self.error = Some(error))
            .ok()
    }

    fn shrunk(&mut self, count: usize) {
        print(format_args!(", {count}"));
    }
}
