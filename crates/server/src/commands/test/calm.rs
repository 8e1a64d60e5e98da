//! The two runs without faults, with which all others are compared.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mainstay_chaos::{Fault, Faults, Mask, is_deadlock};
use mainstay_workflow_testing::journal::Observation;
use mainstay_workflow_testing::junit::Case;
use mainstay_workflow_testing::profile;
use mainstay_workflow_testing::verdict::Baseline;

use super::report::Report;
use super::run::Run;
use super::{Runner, project_file};
use crate::commands::supervised::{Stop, counted, first_line};
use crate::output::{printable_lines, say};

const NAME: &str = "without faults";
const CALM_TIMEOUT: Duration = Duration::from_mins(30);
/// The timeout under faults is this multiple of the baseline, plus `SLACK`.
const SLOWER_MAX: u32 = 10;
const SLACK: Duration = Duration::from_secs(30);
/// Faults hold calls, and SDKs back off after them, however fast the tests are without.
const HELD_PER_WORKFLOW: Duration = Duration::from_secs(2);

const NO_WORKFLOW: &str = "the command passed, but no workflow reached a server of this run. Its tests must connect to \
    TEMPORAL_ADDRESS, or start their server through the SDK, without a path or directory of their own; the in-process \
    test environments of Go and Java never do";

impl Runner {
    /// Twice, since results that differ by themselves cannot be compared later. Answers whether both passed.
    pub(super) async fn run_without_faults(
        &mut self,
        listed: &BTreeSet<Fault>,
        more_time: Duration,
    ) -> Result<bool, Stop> {
        let Some(mut first) = self.passing_run().await? else {
            return Ok(false);
        };
        let Some(mut second) = self.passing_run().await? else {
            return Ok(false);
        };
        let mut mask = profile::mask(&first.seen, &second.seen);
        let renamed = first.renamed(&mask)?;
        let named = |seen: &Observation| {
            listed
                .iter()
                .filter(|it| seen.workflows.contains_key(&(it.workflow.clone(), 0)))
                .count()
        };
        // The files of earlier releases have names that were masked by their looks alone.
        if named(&first.seen) > named(&renamed) {
            mask = Mask::default();
        } else {
            (first.seen, second.seen) = (renamed, second.renamed(&mask)?);
        }
        let (flags, took, count) = (
            &self.suite.flags,
            first.took.max(second.took),
            first.seen.workflows.len(),
        );
        self.baseline = Baseline::of(
            &first.seen,
            &second.seen,
            &flags.may_differ.iter().cloned().collect(),
            mask.clone(),
        );
        self.suite.profile = profile::of(
            &first.seen,
            mask,
            &flags
                .may_differ
                .iter()
                .chain(&flags.may_fail)
                .cloned()
                .collect(),
        );
        let held = HELD_PER_WORKFLOW * u32::try_from(count).unwrap_or(u32::MAX);
        let default = took * (SLOWER_MAX + u32::from(flags.jobs) - 1) + held + SLACK + more_time;
        self.timeout = flags.timeout.map_or(default, Duration::from_secs);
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
        self.calm = Some(first);
        Ok(true)
    }

    /// None after the report of a failure.
    async fn passing_run(&mut self) -> Result<Option<Run>, Stop> {
        let run = self.calm_run(CALM_TIMEOUT).await?;
        let run = self.with_failing_tasks_allowed(&run).await?.unwrap_or(run);
        let findings = self.baseline.findings(&run.seen);
        if run.status.is_none() {
            let (failure, seen) = (
                run.failure().unwrap_or_default(),
                counted(run.seen.workflows.len(), "workflow"),
            );
            return Err(Stop::TooSlow(format!(
                "{NAME}, {failure}, and started {seen}{}",
                run.tail
            )));
        }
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
            Err(Stop::Usage(NO_WORKFLOW.into()))
        } else {
            Ok(Some(run))
        }
    }

    async fn calm_run(&mut self, timeout: Duration) -> Result<Run, Stop> {
        let timeout = self
            .suite
            .flags
            .timeout
            .map_or(timeout, Duration::from_secs);
        let run = Run::of(&self.suite, Faults::List(BTreeSet::new()), timeout).await?;
        if self
            .suite
            .cache
            .replace_downloads()
            .map_err(|error| format!("a downloaded server cannot be replaced: {error}"))?
        {
            self.warnings
                .push("an SDK downloaded Temporal's server; the run was repeated with this one in its place".into());
        } else if run.has_crashed() {
            self.warn_of_crash(NAME, &run);
        } else {
            return Ok(run);
        }
        Ok(Run::of(&self.suite, Faults::List(BTreeSet::new()), timeout).await?)
    }

    /// A plain server terminates no workflow whose tasks fail. Answers a run like that, if the tests pass in it.
    async fn with_failing_tasks_allowed(&mut self, run: &Run) -> Result<Option<Run>, Stop> {
        let failed = run.seen.workflows.values().filter_map(|it| {
            Some((
                &it.workflow_type,
                &it.failure
                    .as_ref()
                    .filter(|(_, is_nondeterminism)| !is_nondeterminism)?
                    .0,
            ))
        });
        let failed: BTreeMap<_, _> = failed
            .filter(|(_, message)| !is_deadlock(message))
            .collect();
        if failed.is_empty() {
            return Ok(None);
        }
        self.suite
            .flags
            .may_fail
            .extend(failed.keys().map(|kind| (*kind).clone()));
        let plain = self.calm_run(run.took * 2 + SLACK).await?;
        if plain.failure().is_some() {
            return Ok(None);
        }
        for (kind, message) in failed {
            let (message, file, line) = (
                first_line(message),
                project_file::NAME,
                project_file::line("may-fail", kind, "on purpose"),
            );
            self.warnings.push(format!(
                "tasks of {kind} fail {NAME} ({message}), and are not checked. To confirm it in {file}: {line}"
            ));
        }
        Ok(Some(plain))
    }
}
