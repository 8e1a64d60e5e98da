//! The search for the fewest faults that reproduce one failure.

use std::time::{Duration, Instant};

use mainstay_chaos::{Fault, Faults, Kind, masked};
use mainstay_workflow_testing::shrink::{Trial, shrink};
use mainstay_workflow_testing::verdict::Finding;

use super::Runner;
use super::error::TestError;
use super::report::Repeats;
use super::run::Run;
use crate::commands::supervised::counted;
use crate::output::{print, say};

/// A failure that does not show again in so many runs cannot be shrunk.
pub const TRIES_BEFORE_SHRINKING: u16 = 3;

/// Reruns the tests with subsets of a failed run's faults.
pub(super) struct Search<'a> {
    runner: &'a Runner,
    /// The run in which the failure was found.
    original: &'a Run,
    /// The finding to reproduce. `None` for a failure of the command alone.
    wanted: Option<&'a Finding>,
    began: Instant,
    runs: usize,
    /// An error during shrinking, which [`Trial::shows`] cannot return.
    error: Option<TestError>,
    /// The last run in which the failure showed.
    pub last: Option<(Run, Option<Finding>)>,
    /// Whether the time of `--shrink-for` ran out.
    pub is_cut_short: bool,
}

/// The most reliable set of shrunk faults so far.
#[derive(Default)]
struct Candidate {
    faults: Vec<Fault>,
    /// How many of its repeats have failed.
    failed: u16,
    last: Option<(Run, Option<Finding>)>,
}

impl<'a> Search<'a> {
    pub fn new(runner: &'a Runner, original: &'a Run, wanted: Option<&'a Finding>) -> Self {
        Self {
            runner,
            original,
            wanted,
            began: Instant::now(),
            runs: 0,
            error: None,
            last: None,
            is_cut_short: false,
        }
    }

    /// Shrinks the faults to the fewest that still show the failure, and returns those with how reliably they fail.
    ///
    /// Some places for faults exist only in some runs, so a shrunk set may miss now and then. In that case the remaining
    /// faults are shrunk too, and the more reliable set wins.
    pub async fn most_reliable(
        &mut self,
        faults: Vec<Fault>,
    ) -> Result<(Vec<Fault>, Repeats), TestError> {
        let tried = self.runner.suite.flags.repeats;
        let mut rest = self.without_overlaps(faults).await;
        let mut best = Candidate::default();

        loop {
            print(format_args!("shrinking: {}", rest.len()));
            let workflow = self.wanted.map(|finding| finding.workflow.0.as_str());
            let fewest = shrink(rest.clone(), workflow, self).await;
            say(format_args!(" ({})", counted(self.runs, "run")));

            let mut failed = 0;
            for _ in 0..tried {
                failed += u16::from(self.try_once(&fewest).await?);
            }

            rest.retain(|fault| !fewest.contains(fault));
            if best.faults.is_empty() || failed > best.failed {
                best = Candidate {
                    faults: fewest,
                    failed,
                    last: self.last.take(),
                };
            }

            // Stop if this set failed every time, or if the remaining faults do not show the failure by themselves.
            if failed == tried || rest.is_empty() || self.shows(&rest).await != Some(true) {
                break;
            }
        }

        self.last = best.last;
        if let Some(error) = self.error.take() {
            return Err(error);
        }
        Ok((
            best.faults,
            Repeats {
                failed: best.failed,
                tried,
            },
        ))
    }

    /// Replaces each `overlap` by `again` if the failure then still shows twice. Both repeat an activity, but `again`
    /// does so without a race, and so shrinks reliably.
    async fn without_overlaps(&mut self, faults: Vec<Fault>) -> Vec<Fault> {
        let mut replaced = Vec::new();
        for fault in &faults {
            if fault.kind != Kind::Overlap {
                replaced.push(fault.clone());
                continue;
            }

            let again = Fault {
                kind: Kind::Again,
                delay_ms: 0,
                ..fault.clone()
            };
            if !faults.contains(&again) {
                replaced.push(again);
            }
        }

        let may_replace =
            replaced != faults && self.runner.suite.flags.kinds().contains(&Kind::Again);
        if may_replace
            && self.shows(&replaced).await == Some(true)
            && self.shows(&replaced).await == Some(true)
        {
            replaced
        } else {
            faults
        }
    }

    /// Returns whether the failure shows in one of up to [`TRIES_BEFORE_SHRINKING`] runs with these faults.
    pub async fn shows_again(&mut self, faults: &[Fault]) -> Result<bool, TestError> {
        for _ in 0..TRIES_BEFORE_SHRINKING {
            if self.try_once(faults).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Runs the tests with these faults, and returns whether the same failure shows.
    async fn try_once(&mut self, faults: &[Fault]) -> Result<bool, TestError> {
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

        // `wanted` is the finding about a workflow that is to be reproduced, or `None` if only the command has failed.
        let is_wanted = |finding: &Finding| {
            self.wanted.is_some_and(|wanted| {
                finding.symptom == wanted.symptom && finding.workflow == wanted.workflow
            })
        };
        let finding = baseline.findings(&run.seen).into_iter().find(is_wanted);

        // Another test, or a crash, is another failure.
        let signature = |run: &Run| {
            (
                run.has_crashed(),
                run.failed_test.as_ref().map(|test| masked(&test.name)),
            )
        };
        let fails_alike = run.failure().is_some() && signature(&run) == signature(self.original);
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
    /// Returns `None`, which ends the shrinking, after an error or when its time is over.
    async fn shows(&mut self, faults: &[Fault]) -> Option<bool> {
        if self.began.elapsed() >= Duration::from_secs(self.runner.suite.flags.shrink_for) {
            self.is_cut_short = true;
            return None;
        }

        match self.try_once(faults).await {
            Ok(shows) => Some(shows),
            Err(error) => {
                self.error = Some(error);
                None
            }
        }
    }

    fn shrunk(&mut self, count: usize) {
        print(format_args!(", {count}"));
    }
}
