//! `mainstay test -- COMMAND`: runs a user's tests twice without faults and then once for each seed, and shrinks what fails.

mod advice;
mod calm;
mod flags;
mod project_file;
pub mod report;
mod run;
mod sdk_cache;
mod search;
mod sources;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use mainstay_chaos::{Fault, Faults, Kind, Profile};
use mainstay_workflow_testing::failed_test::FailedTest;
use mainstay_workflow_testing::junit::{self, Case};
use mainstay_workflow_testing::verdict::{Baseline, Finding};

use super::supervised::{self, Stop, counted};
use crate::Failure;
use crate::output::{printable, say};
pub use flags::TestFlags;
use report::Report;
use run::{Run, Suite};
use sdk_cache::SdkCache;
use search::{Search, TRIES_BEFORE_SHRINKING};
use sources::Sources;

/// Each dropped answer costs a time-out.
const ROUGH_SLACK: Duration = Duration::from_mins(10);

const NOTHING_COMPARED: &str = "no result was compared, so only your assertions and failed workflow tasks could show a bug. \
    A workflow or update is compared if it ends, gets the same calls, and has the same result twice without faults";

pub fn run(flags: &TestFlags) -> ExitCode {
    supervised::run(async {
        // A file that cannot be written is found before the tests, and none of an earlier run stays.
        write_junit(flags, &[])?;
        let mut runner = Runner::new(flags.clone())?;
        let verdict = runner.run().await;
        runner
            .warnings
            .iter()
            .for_each(|warning| say(format_args!("warning: {}", printable(warning))));
        if let Err(Stop::Usage(sentence) | Stop::TooSlow(sentence)) = &verdict {
            runner.cases.push(Case {
                name: "run".into(),
                time: Duration::ZERO,
                failure: Some((supervised::first_line(sentence), sentence.clone())),
            });
        }
        write_junit(flags, &runner.cases)?;
        verdict
    })
}

fn write_junit(flags: &TestFlags, cases: &[Case]) -> Result<(), Failure> {
    let Some(file) = &flags.junit else {
        return Ok(());
    };
    std::fs::write(file, junit::document("mainstay test", cases))
        .map_err(|error| format!("--junit {}: {error}", file.display()))
}

struct Runner {
    suite: Suite,
    sources: Sources,
    /// The first run without faults.
    calm: Option<Run>,
    baseline: Baseline,
    timeout: Duration,
    /// The types of workflows whose failure is reported already; an empty one for the command.
    reported: BTreeSet<String>,
    cases: Vec<Case>,
    /// They are printed last, where they are seen.
    warnings: Vec<String>,
}

impl Runner {
    fn new(mut flags: TestFlags) -> Result<Self, Failure> {
        project_file::apply(&mut flags)?;
        let sources = Sources::scan();
        let cache = SdkCache::create(&sources.versions, &flags.server).map_err(|error| {
            format!(
                "the temporary directory {}: {error}",
                std::env::temp_dir().display()
            )
        })?;
        let unreached = sources.in_process.first().map(|file| {
            let (files, first) = (counted(sources.in_process.len(), "file"), file.display());
            format!("no fault reaches the in-process test environment in {files}, first {first}; start a dev server there instead")
        });
        Ok(Self {
            suite: Suite {
                flags,
                cache,
                profile: Profile::default(),
            },
            sources,
            calm: None,
            baseline: Baseline::default(),
            timeout: Duration::ZERO,
            reported: BTreeSet::new(),
            cases: Vec::new(),
            warnings: unreached.into_iter().collect(),
        })
    }

    async fn run(&mut self) -> Result<bool, Stop> {
        let flags = &self.suite.flags;
        let listed = flags
            .faults
            .as_deref()
            .map(flags::read_faults)
            .transpose()?
            .unwrap_or_default();
        if flags.kinds().is_empty() {
            return Err(Stop::Usage("--except leaves no fault".into()));
        }
        let is_rough = flags.kinds().contains(&Kind::Timeout)
            || listed.iter().any(|fault| fault.kind == Kind::Timeout);
        if !self
            .run_without_faults(
                &listed,
                if is_rough {
                    ROUGH_SLACK
                } else {
                    Duration::ZERO
                },
            )
            .await?
        {
            return Ok(false);
        }
        if listed.is_empty() {
            self.run_seeds().await
        } else {
            self.run_listed(listed).await
        }
    }

    async fn run_seeds(&mut self) -> Result<bool, Stop> {
        let TestFlags {
            first_seed,
            seeds,
            jobs,
            keep_going,
            ..
        } = self.suite.flags;
        let (mut failed, mut struck, mut results, mut updates) = (0, 0, 0, 0);
        let end = u64::from(first_seed) + u64::from(seeds);
        // In batches: other runs must not go on while a failure is shrunk.
        for first in (first_seed.into()..end).step_by(jobs.into()) {
            let runs = (first..end)
                .take(jobs.into())
                .map(|seed| Run::of(&self.suite, Faults::Seed(seed), self.timeout));
            for (seed, run) in (first..).zip(futures_util::future::try_join_all(runs).await?) {
                let compared = self.baseline.compared(&run.seen);
                (struck, results, updates) = (
                    struck + run.seen.faults.len(),
                    results + compared.0,
                    updates + compared.1,
                );
                failed += usize::from(
                    !self
                        .judge(&format!("seed {seed}"), Faults::Seed(seed), run)
                        .await?,
                );
                if !self.reported.is_empty() && !keep_going {
                    return Ok(false);
                }
            }
        }
        self.warnings
            .extend((results + updates == 0).then(|| NOTHING_COMPARED.into()));
        let (seeds, faults) = (counted(seeds as usize, "seed"), counted(struck, "fault"));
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

    async fn run_listed(&mut self, listed: BTreeSet<Fault>) -> Result<bool, Stop> {
        let (count, faults) = (listed.len(), Faults::List(listed));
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

    /// Reports a run with faults. Answers whether it has passed.
    async fn judge(&mut self, name: &str, faults: Faults, mut run: Run) -> Result<bool, Stop> {
        if run.has_crashed() && self.baseline.findings(&run.seen).is_empty() {
            self.warn_of_crash(name, &run);
            run = Run::of(&self.suite, faults.clone(), self.timeout).await?;
        }
        while self.spare_mocks(&run) {
            run = Run::of(&self.suite, faults.clone(), self.timeout).await?;
        }
        let (findings, faults) = (
            self.baseline.findings(&run.seen),
            counted(run.seen.faults.len(), "fault"),
        );
        let wrong = (!findings.is_empty())
            .then(|| format!("{} went wrong", counted(findings.len(), "workflow")))
            .or_else(|| run.failure());
        say(format_args!(
            "{name}: {faults}; {}",
            wrong.as_deref().unwrap_or("passed")
        ));
        self.cases.push(Case {
            name: name.into(),
            time: run.took,
            failure: wrong.clone().map(|line| (line.clone(), line + &run.tail)),
        });
        if wrong.is_none() {
            return Ok(true);
        }
        let most = if self.suite.flags.keep_going {
            usize::MAX
        } else {
            1
        };
        for finding in findings
            .iter()
            .map(Some)
            .chain(findings.is_empty().then_some(None))
            .take(most)
        {
            let workflow = finding.and_then(|finding| run.seen.workflows.get(&finding.workflow));
            let workflow_type = workflow
                .map(|it| it.workflow_type.clone())
                .unwrap_or_default();
            // Another seed may show the same bug with faults that repeat.
            if self.reported.insert(workflow_type.clone())
                && !self.report(name, &run, finding).await?
            {
                self.reported.remove(&workflow_type);
            }
        }
        Ok(false)
    }

    /// A workflow cannot tell that an attempt was repeated, so repeating a mock tests only the mock. Answers whether
    /// that happened to the failed test. Whoever names the faults gets them all.
    fn spare_mocks(&mut self, run: &Run) -> bool {
        let is_default = self.suite.flags.only.is_empty() && self.suite.flags.faults.is_none();
        let Some(FailedTest { name: test, .. }) = run.failed_test.as_ref().filter(|_| is_default)
        else {
            return false;
        };
        let repeats = run
            .seen
            .workflows
            .values()
            .flat_map(|it| &it.faults)
            .filter(|(fault, _)| fault.kind.repeats());
        let mut mocks: BTreeSet<&String> = repeats
            .filter_map(|(_, site)| Some(&site.activity.as_ref()?.1))
            .collect();
        mocks.retain(|activity| self.sources.is_mocked(test, activity));
        for mock in mocks
            .iter()
            .filter(|mock| self.suite.profile.mocks.insert((**mock).clone()))
        {
            self.warnings.push(format!(
                "`{mock}` is not checked for idempotency: {test} failed when it ran twice, and its file mocks it"
            ));
        }
        !mocks.is_empty()
    }

    fn warn_of_crash(&mut self, name: &str, run: &Run) {
        let failure = run.failure().unwrap_or_default();
        self.warnings.push(format!(
            "{name}: {failure} although no test failed, and was run again"
        ));
    }

    /// Answers false if the same faults passed when they were tried again.
    async fn report(
        &mut self,
        name: &str,
        run: &Run,
        finding: Option<&Finding>,
    ) -> Result<bool, Stop> {
        let (began, mut search) = (Instant::now(), Search::new(self, run, finding));
        let (mut faults, mut repeated) = (run.seen.faults.clone(), (0, 0));
        let may_shrink = self.suite.flags.faults.is_none();
        let is_flaky = may_shrink && !search.shows_again(&faults).await?;
        if is_flaky {
            repeated = (0, TRIES_BEFORE_SHRINKING);
        } else if may_shrink && !faults.is_empty() {
            (faults, repeated) = search.most_reliable(faults).await?;
        }
        let (last, is_cut_short) = (search.last.take(), search.is_cut_short && faults.len() > 1);
        let (run, finding) = last
            .as_ref()
            .map_or((run, finding), |(run, finding)| (run, finding.as_ref()));
        let report = Report {
            run,
            finding,
            faults: &faults,
            repeated,
            is_flaky,
            is_cut_short,
        };
        self.add_report(name, &report, began.elapsed())?;
        Ok(!is_flaky)
    }

    fn add_report(
        &mut self,
        name: &str,
        report: &Report<'_>,
        time: Duration,
    ) -> Result<(), Failure> {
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
        let text = report.write(&self.suite.flags, self.calm.as_ref(), &directory)?;
        say(format_args!("\n{text}"));
        let headline = report.headline();
        self.cases.push(Case {
            name: format!("{name}: {headline}"),
            time,
            failure: Some((headline, text)),
        });
        Ok(())
    }
}
