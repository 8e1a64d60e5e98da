//! `mainstay test -- COMMAND`: runs a user's tests twice without faults and then once for each seed, and shrinks what fails.

mod flags;
mod report;
mod run;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use mainstay_chaos::{Fault, Faults, Kind};
use mainstay_workflow_testing::junit::{self, Case};
use mainstay_workflow_testing::shrink::{Trial, shrink};
use mainstay_workflow_testing::verdict::{Baseline, Finding, Symptom};

use super::supervised::{self, Stop, counted};
use crate::Failure;
use crate::output::{print, say};
pub use flags::TestFlags;
use report::Report;
use run::Run;

const CALM_TIMEOUT: Duration = Duration::from_mins(30);
/// The timeout under faults is this multiple of the baseline, plus `SLACK`.
const SLOWER_MAX: u32 = 10;
const SLACK: Duration = Duration::from_secs(30);

/// Faults hold calls, and SDKs back off after them, however fast the tests are without.
const HELD_PER_WORKFLOW: Duration = Duration::from_secs(2);
/// Each dropped answer costs a time-out.
const ROUGH_SLACK: Duration = Duration::from_mins(10);

/// A failure that does not show again in so many runs cannot be shrunk.
const TRIES_BEFORE_SHRINKING: u16 = 3;

const NO_WORKFLOW: &str = "the command passed, but no workflow reached a server of this run. Its tests must connect to \
    TEMPORAL_ADDRESS, or start their server from this binary; the in-process test environments of Go and Java never do";

pub fn run(flags: &TestFlags) -> ExitCode {
    supervised::run(async {
        let mut runner = Runner {
            flags,
            baseline: Baseline::default(),
            timeout: CALM_TIMEOUT,
            reported: BTreeSet::new(),
            cases: Vec::new(),
        };
        // A file that cannot be written is found before the tests, and none of an earlier run stays.
        runner.write_junit()?;
        let verdict = runner.run().await;
        if let Err(Stop::Usage(sentence) | Stop::TooSlow(sentence)) = &verdict {
            runner.cases.push(Case {
                name: "run".into(),
                time: Duration::ZERO,
                failure: Some((supervised::first_line(sentence), sentence.clone())),
            });
        }
        runner.write_junit()?;
        verdict
    })
}

struct Runner<'a> {
    flags: &'a TestFlags,
    baseline: Baseline,
    timeout: Duration,
    /// The types of workflows whose failure is reported already; an empty one for the command.
    reported: BTreeSet<String>,
    cases: Vec<Case>,
}

impl Runner<'_> {
    fn write_junit(&self) -> Result<(), Failure> {
        let Some(file) = &self.flags.junit else { return Ok(()) };
        std::fs::write(file, junit::document("mainstay test", &self.cases))
            .map_err(|error| format!("--junit {}: {error}", file.display()))
    }

    async fn run(&mut self) -> Result<bool, Stop> {
        let flags = self.flags;
        let listed = flags.faults.as_deref().map(flags::read_faults).transpose()?;
        if flags.kinds().is_empty() {
            return Err(Stop::Usage("--except leaves no fault".into()));
        }
        let is_rough =
            flags.kinds().contains(&Kind::Timeout) || listed.iter().flatten().any(|fault| fault.kind == Kind::Timeout);
        if !self.run_without_faults(if is_rough { ROUGH_SLACK } else { SLACK }).await? {
            return Ok(false);
        }
        if let Some(listed) = listed {
            return self.run_listed(listed).await;
        }
        let (timeout, mut failed, mut struck) = (self.timeout, 0, 0);
        let seeds = (u64::from(flags.first_seed)..).take(flags.seeds as usize);
        // In batches: other runs must not go on while a failure is shrunk.
        let mut batches = stream::iter(seeds).chunks(flags.jobs.into());
        while let Some(batch) = batches.next().await {
            let runs = batch.iter().map(|seed| Run::of(flags, Faults::Seed(*seed), timeout));
            for (seed, run) in batch.iter().zip(futures_util::future::try_join_all(runs).await?) {
                struck += run.seen.faults.len();
                failed += usize::from(!self.judge(&format!("seed {seed}"), run).await?);
                if !self.reported.is_empty() && !flags.keep_going {
                    return Ok(false);
                }
            }
        }
        let seeds = counted(flags.seeds as usize, "seed");
        say(if failed == 0 {
            format!("{seeds} passed, with {}", counted(struck, "fault"))
        } else {
            format!("{failed} of {seeds} failed")
        });
        Ok(failed == 0)
    }

    /// Twice, since results that differ by themselves cannot be compared later. Answers whether both passed.
    async fn run_without_faults(&mut self, slack: Duration) -> Result<bool, Stop> {
        let (name, given) = ("without faults", self.flags.timeout.map(Duration::from_secs));
        let mut runs = Vec::new();
        for _ in 0..2 {
            let run = Run::of(self.flags, Faults::List(BTreeSet::new()), given.unwrap_or(CALM_TIMEOUT)).await?;
            let findings = self.baseline.findings(&run.seen);
            if run.status.is_none() {
                let seen = counted(run.seen.workflows.len(), "workflow");
                return Err(Stop::TooSlow(format!(
                    "{name}, {}, and started {seen}{}",
                    run.failure().unwrap_or_default(),
                    run.tail
                )));
            }
            if run.failure().is_some() || !findings.is_empty() {
                let report = Report { run: &run, finding: findings.first(), faults: &[], repeated: (0, 0) };
                let hint = if findings.is_empty() {
                    run.tail.as_str()
                } else {
                    "; --may-fail TYPE allows failed workflow tasks"
                };
                say(crate::output::printable_lines(&format!("{name}: failed{hint}")));
                self.add_report(name, &report, run.took)?;
                return Ok(false);
            }
            if run.seen.workflows.is_empty() {
                return Err(Stop::Usage(NO_WORKFLOW.into()));
            }
            runs.push(run);
        }
        let took = runs.iter().map(|run| run.took).max().unwrap_or_default();
        self.baseline = Baseline::of(&runs[0].seen, &runs[1].seen, &self.flags.may_differ.iter().cloned().collect());
        let held = HELD_PER_WORKFLOW * u32::try_from(runs[0].seen.workflows.len()).unwrap_or(u32::MAX);
        self.timeout = given.unwrap_or(took * (SLOWER_MAX + u32::from(self.flags.jobs) - 1) + held + slack);
        let workflows = counted(runs[0].seen.workflows.len(), "workflow");
        say(format_args!("{name}: passed, {workflows}, {} with the same result twice", self.baseline.compared()));
        self.cases.push(Case { name: name.into(), time: took, failure: None });
        Ok(true)
    }

    async fn run_listed(&mut self, listed: BTreeSet<Fault>) -> Result<bool, Stop> {
        let count = listed.len();
        let run = Run::of(self.flags, Faults::List(listed), self.timeout).await?;
        if run.seen.faults.len() < count {
            say(format_args!(
                "only {} of {} struck: the tests or the code have changed",
                run.seen.faults.len(),
                counted(count, "fault")
            ));
        }
        self.judge("listed faults", run).await
    }

    /// Reports a run with faults. Answers whether it has passed.
    async fn judge(&mut self, name: &str, run: Run) -> Result<bool, Stop> {
        let (findings, faults) = (self.baseline.findings(&run.seen), counted(run.seen.faults.len(), "fault"));
        let wrong = (!findings.is_empty())
            .then(|| format!("{} went wrong", counted(findings.len(), "workflow")))
            .or_else(|| run.failure());
        say(format_args!("{name}: {faults}; {}", wrong.as_deref().unwrap_or("passed")));
        self.cases.push(Case {
            name: name.into(),
            time: run.took,
            failure: wrong.clone().map(|line| (line.clone(), line + &run.tail)),
        });
        if wrong.is_none() {
            return Ok(true);
        }
        let most = if self.flags.keep_going { usize::MAX } else { 1 };
        for finding in findings.iter().map(Some).chain(findings.is_empty().then_some(None)).take(most) {
            let workflow = finding.and_then(|finding| run.seen.workflows.get(&finding.workflow));
            let workflow_type = workflow.map(|it| it.workflow_type.clone()).unwrap_or_default();
            // Another seed may show the same bug with faults that repeat.
            if self.reported.insert(workflow_type.clone()) && !self.report(name, &run, finding).await? {
                self.reported.remove(&workflow_type);
            }
        }
        Ok(false)
    }

    /// Answers false if the same faults passed when they were tried again.
    async fn report(&mut self, name: &str, run: &Run, finding: Option<&Finding>) -> Result<bool, Stop> {
        let began = Instant::now();
        let wanted = finding.map(|finding| (finding.symptom, finding.workflow.clone()));
        let mut search = Search { runner: self, wanted, began, runs: 0, last: None, error: None };
        let (mut faults, mut repeated) = (run.seen.faults.clone(), (0, 0));
        let may_shrink = self.flags.faults.is_none() && !faults.is_empty();
        let is_flaky = may_shrink && !search.shows_again(&faults).await?;
        if is_flaky {
            say(
                "the same faults passed when they were tried again: it depends on timing, or the tests are flaky by themselves",
            );
            repeated = (0, TRIES_BEFORE_SHRINKING);
        } else if may_shrink {
            (faults, repeated) = search.most_reliable(faults, finding.map(|it| it.workflow.0.as_str())).await?;
        }
        search.error.map_or(Ok(()), Err)?;
        let (run, finding) = search.last.as_ref().map_or((run, finding), |(run, finding)| (run, finding.as_ref()));
        self.add_report(name, &Report { run, finding, faults: &faults, repeated }, began.elapsed())?;
        Ok(!is_flaky)
    }

    fn add_report(&mut self, name: &str, report: &Report<'_>, time: Duration) -> Result<(), Failure> {
        let suffix = if self.reported.len() > 1 { format!("-{}", self.reported.len()) } else { String::new() };
        let text = report.write(self.flags, &self.flags.report_dir.join(name.replace(' ', "-") + &suffix))?;
        say(format_args!("\n{text}"));
        let headline = report.headline();
        self.cases.push(Case { name: format!("{name}: {headline}"), time, failure: Some((headline, text)) });
        Ok(())
    }
}

/// The search for the fewest faults with which one symptom shows.
struct Search<'a> {
    runner: &'a Runner<'a>,
    /// None for a failure of the command alone.
    wanted: Option<(Symptom, (String, usize))>,
    began: Instant,
    runs: usize,
    /// The last run in which it showed.
    last: Option<(Run, Option<Finding>)>,
    error: Option<Failure>,
}

impl Search<'_> {
    /// Answers few faults, and in how many of how many runs they failed again. Some places exist only in some runs, so if those miss one, the
    /// other faults are shrunk too.
    async fn most_reliable(
        &mut self,
        mut rest: Vec<Fault>,
        workflow: Option<&str>,
    ) -> Result<(Vec<Fault>, (u16, u16)), Failure> {
        let (repeats, mut best) = (self.runner.flags.repeats, (Vec::new(), 0, None));
        loop {
            print(format_args!("shrinking: {}", rest.len()));
            let fewest = shrink(rest.clone(), workflow, self).await;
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
                return Ok((best.0, (best.1, repeats)));
            }
        }
    }

    async fn shows_again(&mut self, faults: &[Fault]) -> Result<bool, Failure> {
        for _ in 0..TRIES_BEFORE_SHRINKING {
            if self.try_once(faults).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn try_once(&mut self, faults: &[Fault]) -> Result<bool, Failure> {
        let Runner { flags, baseline, timeout, .. } = self.runner;
        let run = Run::of(flags, Faults::List(faults.iter().cloned().collect()), *timeout).await?;
        let is_wanted = |found: &Finding| {
            self.wanted.as_ref().is_some_and(|(symptom, key)| (found.symptom, &found.workflow) == (*symptom, key))
        };
        let finding = baseline.findings(&run.seen).into_iter().find(is_wanted);
        let shows = if self.wanted.is_some() { finding.is_some() } else { run.failure().is_some() };
        self.runs += 1;
        if shows {
            self.last = Some((run, finding));
        }
        Ok(shows)
    }
}

impl Trial for Search<'_> {
    async fn shows(&mut self, faults: &[Fault]) -> Option<bool> {
        if self.began.elapsed() >= Duration::from_secs(self.runner.flags.shrink_for) {
            return None;
        }
        self.try_once(faults).await.map_err(|error| self.error = Some(error)).ok()
    }

    fn shrunk(&mut self, count: usize) {
        print(format_args!(", {count}"));
    }
}
