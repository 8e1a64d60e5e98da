//! The search for the fewest faults that reproduce one failure.
//!
//! All its runs of the tests, the *trials*, share the time of `--shrink-for`. A trial is stopped when that is over, or
//! earlier if it takes far longer than the tests should.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use mainstay_chaos::{Fault, Faults, Kind, masked};
use mainstay_workflow_testing::shrink::{Trial, shrink};
use mainstay_workflow_testing::verdict::Finding;

use super::Runner;
use super::baseline::DELAY_PER_WORKFLOW;
use super::error::TestError;
use super::report::{Repeats, SearchSummary};
use super::run::Run;
use crate::commands::supervised::counted;
use crate::output::{print, say};

/// A failure that does not show again in so many runs cannot be shrunk.
const TRIES_BEFORE_SHRINKING: u16 = 3;
/// A trial may take this multiple of the tests' usual time, plus [`TRIAL_SLACK`] and the delays of its faults.
const TRIAL_SLOWDOWN_MAX: u32 = 2;
/// More than the default timeout of a workflow task, which a trial may have to wait for.
const TRIAL_SLACK: Duration = Duration::from_secs(15);
/// The longest wait that one fault `timeout` causes.
const DELAY_PER_TIMEOUT: Duration = Duration::from_secs(10);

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
    last: Option<(Run, Option<Finding>)>,
    /// Whether the time of `--shrink-for` has run out.
    is_out_of_time: bool,
    summary: SearchSummary,
}

/// What a search has reached.
pub(super) struct Reached {
    pub faults: Vec<Fault>,
    /// The last trial in which the failure showed, if there was one.
    pub last: Option<(Run, Option<Finding>)>,
    pub summary: SearchSummary,
}

/// How a trial has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Shows,
    /// The tests ended without the failure.
    Absent,
    /// The tests were stopped at the trial's own timeout, and the failure had not shown.
    Endless,
    /// The time of the search is over.
    OutOfTime,
}

/// A set of shrunk faults.
struct Candidate {
    faults: Vec<Fault>,
    repeats: Repeats,
    is_cut_short: bool,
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
            is_out_of_time: false,
            summary: SearchSummary::default(),
        }
    }

    /// Checks that the failure repeats, and then shrinks its faults as far as the time allows.
    pub async fn run(mut self) -> Result<Reached, TestError> {
        let mut faults = self.original.seen.faults.clone();
        self.summary.faults_at_first = faults.len();

        // The faults of a file are reported as they are.
        let may_shrink = self.runner.suite.flags.faults.is_none();
        if may_shrink {
            self.check_flakiness(&faults).await?;
        }

        if may_shrink && !self.summary.is_flaky && !faults.is_empty() {
            let best = self.most_reliable(faults).await?;
            self.summary.repeats = best.repeats;
            self.summary.is_cut_short = best.is_cut_short;
            self.last = best.last;
            faults = best.faults;
        }

        Ok(Reached {
            faults,
            last: self.last,
            summary: self.summary,
        })
    }

    /// Marks the failure as flaky if it does not show in [`TRIES_BEFORE_SHRINKING`] runs with its own faults. A trial that
    /// was stopped proves nothing, and another one would likely use up the time.
    async fn check_flakiness(&mut self, faults: &[Fault]) -> Result<(), TestError> {
        for _ in 0..TRIES_BEFORE_SHRINKING {
            if self.try_once(faults).await? != Outcome::Absent {
                return Ok(());
            }
        }

        self.summary.is_flaky = true;
        self.summary.repeats.tried = TRIES_BEFORE_SHRINKING;
        Ok(())
    }

    /// Shrinks the faults to the fewest that still show the failure, and returns those with how reliably they fail.
    ///
    /// Some places for faults exist only in some runs, so a shrunk set may miss now and then. In that case the remaining
    /// faults are shrunk too, and the more reliable set wins.
    async fn most_reliable(&mut self, faults: Vec<Fault>) -> Result<Candidate, TestError> {
        let mut rest = self.without_overlaps(faults).await;
        let mut best = self.take_fewest(&mut rest).await;

        while best.repeats.failed < best.repeats.tried
            && !rest.is_empty()
            && self.shows(&rest).await == Some(true)
        {
            let next = self.take_fewest(&mut rest).await;
            if next.repeats.failed > best.repeats.failed {
                best = next;
            }
        }

        match self.error.take() {
            Some(error) => Err(error),
            None => Ok(best),
        }
    }

    /// Takes the fewest faults that show the failure out of `faults`, and repeats them while there is time.
    async fn take_fewest(&mut self, faults: &mut Vec<Fault>) -> Candidate {
        print(format_args!("shrinking: {}", faults.len()));
        let workflow = self.wanted.map(|finding| finding.workflow.0.as_str());
        let fewest = shrink(faults.clone(), workflow, self).await;
        say(format_args!(" ({})", counted(self.runs, "run")));

        faults.retain(|fault| !fewest.contains(fault));
        let is_cut_short = self.is_out_of_time && fewest.len() > 1;

        let mut repeats = Repeats::default();
        while repeats.tried < self.runner.suite.flags.repeats {
            let Some(shows) = self.shows(&fewest).await else {
                break;
            };
            repeats.tried += 1;
            repeats.failed += u16::from(shows);
        }

        Candidate {
            faults: fewest,
            repeats,
            is_cut_short,
            last: self.last.take(),
        }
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

    /// How long a trial with these faults may take. The timeout of a seed is so generous that one endless trial would
    /// often take all the time of the search.
    fn trial_timeout(&self, faults: &[Fault]) -> Duration {
        let without_faults = self.runner.baseline_run.as_ref();
        let mut usual = without_faults.map_or(Duration::ZERO, |run| run.took);
        if !self.original.was_stopped() {
            usual = usual.max(self.original.took);
        }

        let mut delays = Duration::ZERO;
        let mut workflows = BTreeSet::new();
        for fault in faults {
            if workflows.insert(&fault.workflow) {
                delays += DELAY_PER_WORKFLOW;
            }
            if fault.kind == Kind::Timeout {
                delays += DELAY_PER_TIMEOUT;
            }
        }

        (usual * TRIAL_SLOWDOWN_MAX + TRIAL_SLACK + delays).min(self.runner.timeout)
    }

    /// Runs the tests with these faults, if there is time left.
    async fn try_once(&mut self, faults: &[Fault]) -> Result<Outcome, TestError> {
        let Runner {
            suite, baseline, ..
        } = self.runner;
        let time_left =
            Duration::from_secs(suite.flags.shrink_for).saturating_sub(self.began.elapsed());
        if time_left.is_zero() {
            self.is_out_of_time = true;
            return Ok(Outcome::OutOfTime);
        }

        let timeout = self.trial_timeout(faults);
        let listed = Faults::List(faults.iter().cloned().collect());
        let run = Run::of(suite, listed, timeout.min(time_left)).await?;
        self.runs += 1;

        // Tests that were stopped are judged like the original only if that did not end either, and if they had their
        // full time. Otherwise they may just have been slow.
        let is_cut_short = run.was_stopped() && time_left < timeout;
        let is_conclusive = !run.was_stopped() || (self.original.was_stopped() && !is_cut_short);

        let finding = run
            .findings(baseline)
            .into_iter()
            .find(|finding| self.is_wanted(finding));
        let shows = match self.wanted {
            Some(wanted) => {
                finding.is_some() && (is_conclusive || !wanted.symptom.may_be_transient())
            }
            None => is_conclusive && fails_alike(&run, self.original),
        };

        if shows {
            self.last = Some((run, finding));
            return Ok(Outcome::Shows);
        }
        if !run.was_stopped() {
            return Ok(Outcome::Absent);
        }

        // A trial that the end of the search has stopped is worth a mention only if the reason is known.
        let cause = run.endless_retries(baseline);
        if !is_cut_short || cause.is_some() {
            self.summary.endless_trials += 1;
        }
        if cause.is_some() {
            self.summary.endless_cause = cause;
        }

        if is_cut_short {
            self.is_out_of_time = true;
            return Ok(Outcome::OutOfTime);
        }
        Ok(Outcome::Endless)
    }

    fn is_wanted(&self, finding: &Finding) -> bool {
        self.wanted.is_some_and(|wanted| {
            finding.symptom == wanted.symptom && finding.workflow == wanted.workflow
        })
    }
}

/// Whether the command has failed in `trial` as it did in `original`. Another test, a crash or a hang is another failure.
fn fails_alike(trial: &Run, original: &Run) -> bool {
    let failed_test = |run: &Run| run.failed_test.as_ref().map(|test| masked(&test.name));

    trial.failure().is_some()
        && trial.was_stopped() == original.was_stopped()
        && trial.has_crashed() == original.has_crashed()
        && failed_test(trial) == failed_test(original)
}

impl Trial for Search<'_> {
    /// Returns `None`, which ends the shrinking, after an error or when its time is over.
    async fn shows(&mut self, faults: &[Fault]) -> Option<bool> {
        if self.error.is_some() {
            return None;
        }

        match self.try_once(faults).await {
            Ok(Outcome::Shows) => Some(true),
            Ok(Outcome::Absent | Outcome::Endless) => Some(false),
            Ok(Outcome::OutOfTime) => None,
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
