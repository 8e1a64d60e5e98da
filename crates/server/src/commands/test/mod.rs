//! `mainstay test -- COMMAND`: runs a user's tests twice without faults and then once for each seed, and shrinks what fails.

mod advice;
mod baseline;
mod error;
mod exceptions;
mod flags;
mod other_servers;
mod project_file;
pub mod report;
mod run;
mod sdk_cache;
mod search;
mod sources;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use mainstay_chaos::{Fault, Faults, Kind, Profile};
use mainstay_workflow_testing::failed_test::FailedTest;
use mainstay_workflow_testing::junit::{self, Case};
use mainstay_workflow_testing::verdict::{Baseline, Finding};

use super::supervised::{self, counted};
use crate::output::{printable, say};
use error::TestError;
pub use flags::TestFlags;
use other_servers::RunningServers;
use report::Report;
use run::{Run, Suite};
use sdk_cache::SdkCache;
use search::Search;
use sources::Sources;

/// Extra time for a run in which workers' answers are dropped, since each of those costs a timeout.
const ROUGH_SLACK: Duration = Duration::from_mins(10);

const NOTHING_COMPARED: &str = "no result was compared, so only your assertions and failed workflow tasks could show a bug. \
    A workflow or update is compared if it ends, gets the same calls, and has the same result twice without faults";

/// Runs the tests, and returns the exit code.
pub fn run(flags: &TestFlags) -> ExitCode {
    supervised::run(test(flags))
}

/// Runs the tests, and prints the verdict as the last line of stdout. Returns whether all runs have passed.
async fn test(flags: &TestFlags) -> Result<bool, TestError> {
    let verdict = run_and_record(flags).await;
    match &verdict {
        Ok(verdict) => say(format_args!("verdict: {}", printable(&verdict.text))),
        // The error follows on stderr.
        Err(_) => say("verdict: none"),
    }
    verdict.map(|verdict| verdict.has_passed)
}

/// Runs the tests, prints the warnings, and writes the JUnit file.
async fn run_and_record(flags: &TestFlags) -> Result<Verdict, TestError> {
    // An unwritable file is noticed before the tests run, and the results of an earlier command do not stay.
    write_junit(flags, &[])?;

    let mut runner = Runner::new(flags.clone())?;
    let verdict = runner.run().await;

    for warning in &runner.warnings {
        say(format_args!("warning: {}", printable(warning)));
    }
    if let Err(error) = &verdict {
        let message = error.to_string();
        runner.cases.push(Case {
            name: "run".into(),
            time: Duration::ZERO,
            failure: Some((supervised::first_line(&message), message)),
        });
    }

    write_junit(flags, &runner.cases)?;
    verdict.map(|has_passed| runner.verdict(has_passed))
}

fn write_junit(flags: &TestFlags, cases: &[Case]) -> Result<(), TestError> {
    let Some(path) = &flags.junit else {
        return Ok(());
    };
    std::fs::write(path, junit::document("mainstay test", cases)).map_err(|source| {
        TestError::WriteJunit {
            path: path.clone(),
            source,
        }
    })
}

/// The result of all runs.
struct Verdict {
    has_passed: bool,
    text: String,
}

/// Runs the test command again and again, and collects the results.
struct Runner {
    suite: Suite,
    sources: Sources,
    /// The first run without faults.
    baseline_run: Option<Run>,
    baseline: Baseline,
    /// How long one run with faults may take.
    timeout: Duration,
    /// The workflow types whose failure is already reported. The empty string stands for a failure of the command alone.
    reported: BTreeSet<String>,
    /// The results for the JUnit file.
    cases: Vec<Case>,
    /// The directory of the latest report.
    last_report: Option<PathBuf>,
    /// These are printed just before the verdict, where the user sees them.
    warnings: Vec<String>,
}

impl Runner {
    /// Completes the flags by the project's file, and prepares the temporary directory for the SDKs.
    fn new(mut flags: TestFlags) -> Result<Self, TestError> {
        project_file::apply(&mut flags)?;
        let sources = Sources::scan();
        let cache = SdkCache::create(&sources.versions, &flags.server).map_err(|source| {
            TestError::SdkCache {
                path: std::env::temp_dir(),
                source,
            }
        })?;

        let mut warnings = Vec::new();
        if let Some(first) = sources.in_process.first() {
            let files = counted(sources.in_process.len(), "file");
            let first = first.display();
            warnings.push(format!("no fault reaches the in-process test environment in {files}, first {first}; start a dev server there instead"));
        }

        Ok(Self {
            suite: Suite {
                flags,
                cache,
                profile: Profile::default(),
                running_servers: RunningServers::find(),
            },
            sources,
            baseline_run: None,
            baseline: Baseline::default(),
            timeout: Duration::ZERO,
            reported: BTreeSet::new(),
            cases: Vec::new(),
            last_report: None,
            warnings,
        })
    }

    /// Sums up all runs. A pass says what it does not cover.
    fn verdict(&self, has_passed: bool) -> Verdict {
        let mut text = String::from(if has_passed { "passed" } else { "failed" });

        if let Some(directory) = &self.last_report {
            text += &format!("; see {}", directory.display());
        }
        if has_passed && !self.warnings.is_empty() {
            text += &format!(", with {}", counted(self.warnings.len(), "warning"));
        }
        if has_passed && !self.sources.in_process.is_empty() {
            let files = counted(self.sources.in_process.len(), "file");
            text += &format!("; not checked: the in-process tests in {files}");
        }

        Verdict { has_passed, text }
    }

    /// Runs the tests without faults, and then with the seeds or the listed faults. Returns whether all have passed.
    async fn run(&mut self) -> Result<bool, TestError> {
        let flags = &self.suite.flags;
        let listed = match &flags.faults {
            Some(path) => flags::read_faults(path).map_err(|source| TestError::FaultsFile {
                path: path.clone(),
                source,
            })?,
            None => BTreeSet::new(),
        };
        if flags.kinds().is_empty() {
            return Err(TestError::NoFaultKinds);
        }

        // A `timeout` fault drops a worker's answer, and each one costs a task's timeout, so such runs get more time.
        let is_rough = flags.kinds().contains(&Kind::Timeout)
            || listed.iter().any(|fault| fault.kind == Kind::Timeout);
        let more_time = if is_rough {
            ROUGH_SLACK
        } else {
            Duration::ZERO
        };
        if !self.run_without_faults(&listed, more_time).await? {
            return Ok(false);
        }

        if listed.is_empty() {
            self.run_seeds().await
        } else {
            self.run_listed(listed).await
        }
    }

    /// Runs the tests once for each seed, and prints a summary. Returns whether all have passed.
    async fn run_seeds(&mut self) -> Result<bool, TestError> {
        let TestFlags {
            first_seed,
            seeds,
            jobs,
            keep_going,
            ..
        } = self.suite.flags;
        let mut failed = 0;
        let mut injected = 0;
        let mut results = 0;
        let mut updates = 0;

        // Seeds run in batches of `--jobs`, since other runs must not go on while a failure is shrunk.
        let end = u64::from(first_seed) + u64::from(seeds);
        for first in (first_seed.into()..end).step_by(jobs.into()) {
            let batch = (first..end)
                .take(jobs.into())
                .map(|seed| Run::of(&self.suite, Faults::Seed(seed), self.timeout));
            let runs = futures_util::future::try_join_all(batch).await?;

            for (seed, run) in (first..).zip(runs) {
                let (run_results, run_updates) = self.baseline.compared(&run.seen);
                injected += run.seen.faults.len();
                results += run_results;
                updates += run_updates;

                let has_passed = self
                    .judge(&format!("seed {seed}"), Faults::Seed(seed), run)
                    .await?;
                if !has_passed {
                    failed += 1;
                }
                // Stop at the first reported failure. One that did not repeat does not count, so the search goes on.
                if !self.reported.is_empty() && !keep_going {
                    return Ok(false);
                }
            }
        }

        if results + updates == 0 {
            self.warnings.push(NOTHING_COMPARED.into());
        }

        let seeds = counted(seeds as usize, "seed");
        let faults = counted(injected, "fault");
        let compared = format!(
            "compared the results of {} and {}",
            counted(results, "workflow"),
            counted(updates, "update")
        );
        say(if failed == 0 {
            format!("{seeds} passed, with {faults}; {compared}")
        } else {
            format!("{failed} of {seeds} failed")
        });
        Ok(failed == 0)
    }

    /// Runs the tests with the faults of `--faults`. Returns whether they have passed.
    async fn run_listed(&mut self, listed: BTreeSet<Fault>) -> Result<bool, TestError> {
        let count = listed.len();
        let faults = Faults::List(listed);
        let run = Run::of(&self.suite, faults.clone(), self.timeout).await?;

        if run.seen.faults.len() < count {
            say(format_args!(
                "only {} of {} struck: the tests or the code have changed",
                run.seen.faults.len(),
                counted(count, "fault")
            ));
        }

        self.judge("listed faults", faults, run).await
    }

    /// Prints the result of a run with faults, and reports its failures. Returns whether it has passed.
    ///
    /// The run is repeated first if it has failed for a reason that says nothing about the user's code.
    async fn judge(&mut self, name: &str, faults: Faults, mut run: Run) -> Result<bool, TestError> {
        if run.has_crashed() && run.findings(&self.baseline).is_empty() {
            self.warn_of_crash(name, &run);
            run = Run::of(&self.suite, faults.clone(), self.timeout).await?;
        }
        // Activities that the failed test mocks are exempted from being run twice, and the tests run again.
        while self.spare_mocks(&run) {
            run = Run::of(&self.suite, faults.clone(), self.timeout).await?;
        }

        if run.failure().is_none() && run.seen.workflows.is_empty() {
            return Err(TestError::NoWorkflow);
        }

        let findings = run.findings(&self.baseline);
        let faults = counted(run.seen.faults.len(), "fault");
        let failure = if findings.is_empty() {
            run.failure()
        } else {
            Some(format!(
                "{} went wrong",
                counted(findings.len(), "workflow")
            ))
        };
        say(format_args!(
            "{name}: {faults}; {}",
            failure.as_deref().unwrap_or("passed")
        ));
        self.cases.push(Case {
            name: name.into(),
            time: run.took,
            failure: failure.clone().map(|line| (line.clone(), line + &run.tail)),
        });

        if failure.is_none() {
            return Ok(true);
        }

        // Without a finding about a workflow, the failure of the test command itself is reported.
        if findings.is_empty() {
            self.report_once(name, &run, None).await?;
        }
        let findings_max = if self.suite.flags.keep_going {
            usize::MAX
        } else {
            1
        };
        for finding in findings.iter().take(findings_max) {
            self.report_once(name, &run, Some(finding)).await?;
        }
        Ok(false)
    }

    /// Reports a failure, unless one of the same workflow type is already reported. `finding` is what went wrong with a
    /// workflow, or `None` if only the test command has failed; that counts under the empty type.
    async fn report_once(
        &mut self,
        name: &str,
        run: &Run,
        finding: Option<&Finding>,
    ) -> Result<(), TestError> {
        let workflow = finding.and_then(|finding| run.seen.workflows.get(&finding.workflow));
        let workflow_type = workflow
            .map(|workflow| workflow.workflow_type.clone())
            .unwrap_or_default();
        if !self.reported.insert(workflow_type.clone()) {
            return Ok(());
        }

        let has_repeated = self.report(name, run, finding).await?;
        if !has_repeated {
            // Another seed may show the same bug with faults that repeat it.
            self.reported.remove(&workflow_type);
        }
        Ok(())
    }

    /// Exempts activities from being repeated if the failed test mocks them, and returns whether `run` had repeated any.
    ///
    /// A workflow cannot tell that an attempt was repeated, so repeating a mock tests only the mock. A user who chooses
    /// the faults with `--only` or `--faults` gets them all.
    fn spare_mocks(&mut self, run: &Run) -> bool {
        let has_chosen_faults =
            !self.suite.flags.only.is_empty() || self.suite.flags.faults.is_some();
        if has_chosen_faults {
            return false;
        }
        let Some(FailedTest { name: test, .. }) = &run.failed_test else {
            return false;
        };

        let mut mocks = BTreeSet::new();
        for (fault, site) in run
            .seen
            .workflows
            .values()
            .flat_map(|workflow| &workflow.faults)
        {
            if fault.kind.repeats()
                && let Some((_, activity_type)) = &site.activity
            {
                mocks.insert(activity_type);
            }
        }
        mocks.retain(|activity_type| self.sources.is_mocked(test, activity_type));

        for &mock in &mocks {
            let is_new = self.suite.profile.mocks.insert(mock.clone());
            if is_new {
                self.warnings.push(format!("`{mock}` is not checked for idempotency: {test} failed when it ran twice, and its file mocks it"));
            }
        }
        !mocks.is_empty()
    }

    fn warn_of_crash(&mut self, name: &str, run: &Run) {
        let failure = run.failure().unwrap_or_default();
        self.warnings.push(format!(
            "{name}: {failure} although no test failed, and was run again"
        ));
    }

    /// Shrinks the faults of a failure to the fewest that still show it, and writes its report. `finding` is `None` if
    /// only the test command has failed. Returns false if the same faults passed when they were tried again.
    async fn report(
        &mut self,
        name: &str,
        run: &Run,
        finding: Option<&Finding>,
    ) -> Result<bool, TestError> {
        let began = Instant::now();
        let reached = Search::new(self, run, finding).run().await?;
        let is_flaky = reached.summary.is_flaky;

        // The report shows the run with the shrunk faults, if there is one.
        let (run, finding) = reached
            .last
            .as_ref()
            .map_or((run, finding), |(run, finding)| (run, finding.as_ref()));
        let report = Report {
            run,
            finding,
            faults: &reached.faults,
            search: reached.summary,
        };
        self.add_report(name, &report, began.elapsed())?;
        Ok(!is_flaky)
    }

    /// Writes a report into a directory named after the run, prints it, and adds it to the JUnit cases.
    fn add_report(
        &mut self,
        name: &str,
        report: &Report<'_>,
        time: Duration,
    ) -> Result<(), TestError> {
        // One run may show failures of several workflow types.
        let suffix = if self.reported.len() > 1 {
            format!("-{}", self.reported.len())
        } else {
            String::new()
        };
        let directory = self
            .suite
            .flags
            .report_dir
            .join(name.replace(' ', "-") + &suffix);

        let text = report.write(&self.suite.flags, self.baseline_run.as_ref(), &directory)?;
        say(format_args!("\n{text}"));
        self.last_report = Some(directory);

        let headline = report.headline();
        self.cases.push(Case {
            name: format!("{name}: {headline}"),
            time,
            failure: Some((headline, text)),
        });
        Ok(())
    }
}
