//! The two runs without faults, which make the baseline that all other runs are compared with.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mainstay_chaos::{Fault, Faults, Mask, is_deadlock};
use mainstay_workflow_testing::journal::Observation;
use mainstay_workflow_testing::junit::Case;
use mainstay_workflow_testing::profile;
use mainstay_workflow_testing::verdict::Baseline;

use super::error::TestError;
use super::report::Report;
use super::run::Run;
use super::{Runner, exceptions, project_file};
use crate::commands::supervised::{counted, first_line};
use crate::output::{printable_lines, say};

const NAME: &str = "without faults";
/// The timeout of a run without faults, unless `--timeout` is given.
const BASELINE_TIMEOUT: Duration = Duration::from_mins(30);
/// The timeout under faults is this multiple of the baseline's time, plus [`SLACK`].
const SLOWDOWN_MAX: u32 = 10;
const SLACK: Duration = Duration::from_secs(30);
/// Extra time under faults. They hold calls, and SDKs back off after them, however fast the tests are otherwise.
pub(super) const DELAY_PER_WORKFLOW: Duration = Duration::from_secs(2);

/// A run is repeated at most so often for downloaded servers. It is stopped at the first, so each takes a run.
const DOWNLOADS_MAX: usize = 5;
const DOWNLOADED: &str =
    "an SDK downloaded Temporal's server; the run was repeated with this one in its place";

impl Runner {
    /// Runs the tests twice, and derives the baseline, the profile and the timeout for runs with faults. Returns whether
    /// both runs passed.
    ///
    /// The second run shows which results differ by themselves, and so cannot be compared later. The profile is what
    /// later runs know of the tests when they place faults. `listed` are the faults of `--faults`, and `more_time` is
    /// added to the default timeout.
    pub(super) async fn run_without_faults(
        &mut self,
        listed: &BTreeSet<Fault>,
        more_time: Duration,
    ) -> Result<bool, TestError> {
        let Some(mut first) = self.passing_run().await? else {
            return Ok(false);
        };
        let Some(mut second) = self.passing_run().await? else {
            return Ok(false);
        };

        // The mask removes the parts of workflow names that differ between runs, such as random ids.
        let mask = apply_mask(&mut first, &mut second, listed)?;
        let flags = &self.suite.flags;
        self.warnings
            .extend(exceptions::warnings(flags, &first.seen));

        let may_differ = flags.may_differ.iter().cloned().collect();
        let exceptions = flags
            .may_differ
            .iter()
            .chain(&flags.may_fail)
            .cloned()
            .collect();
        self.baseline = Baseline::of(&first.seen, &second.seen, &may_differ, mask.clone());
        self.suite.profile = profile::of(&first.seen, mask, &exceptions);

        // Each further job slows the others down.
        let took = first.took.max(second.took);
        let count = first.seen.workflows.len();
        let slowdown = SLOWDOWN_MAX + u32::from(flags.jobs) - 1;
        let delays = DELAY_PER_WORKFLOW * u32::try_from(count).unwrap_or(u32::MAX);
        let default_timeout = took * slowdown + delays + SLACK + more_time;
        self.timeout = flags.timeout.map_or(default_timeout, Duration::from_secs);

        let (results, updates) = self.baseline.compared(&second.seen);
        let updates = if updates == 0 {
            String::new()
        } else {
            format!(", and {}", counted(updates, "update"))
        };
        say(format_args!(
            "{NAME}: passed, {}, {results} with the same result twice{updates}",
            counted(count, "workflow")
        ));

        self.cases.push(Case {
            name: NAME.into(),
            time: took,
            failure: None,
        });
        self.baseline_run = Some(first);
        Ok(true)
    }

    /// Runs the tests without faults. If they fail, it reports that and returns `None`.
    async fn passing_run(&mut self) -> Result<Option<Run>, TestError> {
        let run = self.run_once_without_faults(BASELINE_TIMEOUT).await?;
        // If workflow tasks have failed, the tests run again with that allowed. That run counts instead if it passes.
        let run = self.with_failing_tasks_allowed(&run).await?.unwrap_or(run);

        if run.was_stopped() {
            let cause = run
                .endless_retries(&self.baseline)
                .map(|cause| format!("; {cause}"));
            return Err(TestError::BaselineTimedOut {
                seconds: run.took.as_secs(),
                workflows: run.seen.workflows.len(),
                details: cause.unwrap_or_default() + &run.tail,
            });
        }

        let findings = run.findings(&self.baseline);
        if run.failure().is_some() || !findings.is_empty() {
            let hint = if findings.is_empty() {
                &run.tail
            } else {
                "; --may-fail TYPE allows failed workflow tasks"
            };
            say(printable_lines(&format!("{NAME}: failed{hint}")));
            self.add_report(NAME, &Report::of(&run, findings.first()), run.took)?;
            return Ok(None);
        }

        if run.seen.workflows.is_empty() {
            return Err(TestError::NoWorkflow);
        }
        Ok(Some(run))
    }

    /// Runs the tests without faults, and repeats that once if they crashed.
    async fn run_once_without_faults(&mut self, timeout: Duration) -> Result<Run, TestError> {
        let timeout = self
            .suite
            .flags
            .timeout
            .map_or(timeout, Duration::from_secs);

        let run = self.run_replacing_downloads(timeout).await?;
        if !run.has_crashed() {
            return Ok(run);
        }

        self.warn_of_crash(NAME, &run);
        self.run_replacing_downloads(timeout).await
    }

    /// Runs the tests without faults. An SDK that does not find this binary in its cache downloads Temporal's server.
    /// Then that is replaced, and the tests run again.
    async fn run_replacing_downloads(&mut self, timeout: Duration) -> Result<Run, TestError> {
        let no_faults = || Faults::List(BTreeSet::new());

        for _ in 0..DOWNLOADS_MAX {
            // If the download was started, this is an error, which the next run does not have.
            let outcome = Run::of(&self.suite, no_faults(), timeout).await;
            let has_replaced = self
                .suite
                .cache
                .replace_downloads()
                .map_err(TestError::ReplaceDownload)?;
            if !has_replaced {
                return outcome;
            }

            if !self.warnings.iter().any(|warning| warning == DOWNLOADED) {
                self.warnings.push(DOWNLOADED.into());
            }
        }

        Run::of(&self.suite, no_faults(), timeout).await
    }

    /// Finds out whether the workflow tasks that failed in `run` do so on purpose.
    ///
    /// The test server terminates such a workflow, and a usual server does not. So their types are added to
    /// `--may-fail`, and the tests are run again. That run is returned if they pass in it.
    async fn with_failing_tasks_allowed(&mut self, run: &Run) -> Result<Option<Run>, TestError> {
        let mut failed = BTreeMap::new();
        for workflow in run.seen.workflows.values() {
            // Non-determinism and deadlocks are never on purpose.
            if let Some((message, is_nondeterminism)) = &workflow.failure
                && !is_nondeterminism
                && !is_deadlock(message)
            {
                failed.insert(&workflow.workflow_type, message);
            }
        }
        if failed.is_empty() {
            return Ok(None);
        }

        self.suite
            .flags
            .may_fail
            .extend(failed.keys().map(|workflow_type| (*workflow_type).clone()));
        let repeated = self.run_once_without_faults(run.took * 2 + SLACK).await?;
        if repeated.failure().is_some() {
            return Ok(None);
        }

        for (workflow_type, message) in failed {
            let message = first_line(message);
            let file = project_file::NAME;
            let line = project_file::line("may-fail", workflow_type, "on purpose");
            self.warnings.push(format!(
                "tasks of {workflow_type} fail {NAME} ({message}), and are not checked. To confirm it in {file}: {line}"
            ));
        }

        Ok(Some(repeated))
    }
}

/// Learns which parts of workflow names differ between the two runs, and renames their workflows without those parts.
/// Returns the mask with which later runs must name theirs.
fn apply_mask(
    first: &mut Run,
    second: &mut Run,
    listed: &BTreeSet<Fault>,
) -> Result<Mask, TestError> {
    let mask = profile::mask(&first.seen, &second.seen);
    let renamed = first.renamed(&mask)?;

    // The 0 in a key selects the first server that had a workflow of that name.
    let count_found = |seen: &Observation| {
        listed
            .iter()
            .filter(|fault| seen.workflows.contains_key(&(fault.workflow.clone(), 0)))
            .count()
    };
    // A file of faults from an earlier release names workflows without a learned mask. If more of its names are found
    // that way, no mask is used.
    if count_found(&first.seen) > count_found(&renamed) {
        return Ok(Mask::default());
    }

    first.seen = renamed;
    second.seen = second.renamed(&mask)?;
    Ok(mask)
}
