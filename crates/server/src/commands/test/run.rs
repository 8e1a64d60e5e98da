//! One run of the test command, with a server and a directory of its own.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use mainstay_chaos::{Faults, Mask, Profile};
use mainstay_workflow_testing::failed_test::FailedTest;
use mainstay_workflow_testing::journal::{self, Observation};
use mainstay_workflow_testing::verdict::{Baseline, Finding, Symptom};

use super::error::TestError;
use super::flags::TestFlags;
use super::other_servers::{RunningServers, Watch};
use super::sdk_cache::SdkCache;
use crate::child::{self, Child};
use crate::commands::supervised::first_line;
use crate::output::printable;
use crate::serve::test_server::{RUN_VARIABLE, TestServer, chaos};

/// How much of the output's end is searched for a failed test.
const SEARCHED_BYTES: u64 = 8 << 20;
/// SIGABRT and SIGSEGV.
const CRASH_SIGNALS: [i32; 2] = [6, 11];
/// How often a run without faults is checked for other servers. An SDK takes longer than this to start one.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);
/// The same for runs with faults. They repeat tests that were checked, and many may run at once.
const WATCH_INTERVAL_WITH_FAULTS: Duration = Duration::from_secs(1);

/// What all runs share.
pub struct Suite {
    pub flags: TestFlags,
    pub cache: SdkCache,
    pub profile: Profile,
    pub running_servers: RunningServers,
}

/// A finished run of the test command. Its directory is removed when this is dropped.
pub struct Run {
    /// `None` if the command was stopped at its timeout.
    pub status: Option<ExitStatus>,
    pub took: Duration,
    /// The workflows and faults that its servers have recorded.
    pub seen: Observation,
    /// The last lines of its output, to be appended to a message.
    pub tail: String,
    pub failed_test: Option<FailedTest>,
    directory: ScratchDirectory,
}

/// Removes a run's directory when it is dropped, and the report directory too if that is then empty.
struct ScratchDirectory(PathBuf);

impl Drop for ScratchDirectory {
    fn drop(&mut self) {
        let _left = fs::remove_dir_all(&self.0);
        // This fails if there is a report, or another run.
        let _in_use = self.0.parent().map(fs::remove_dir);
    }
}

impl Run {
    /// Runs the test command once against a new server that injects `faults`. It is stopped, with an error, as
    /// soon as it uses another server.
    pub async fn of(
        Suite {
            flags,
            cache,
            profile,
            running_servers,
        }: &Suite,
        faults: Faults,
        timeout: Duration,
    ) -> Result<Self, TestError> {
        static RUNS: AtomicU32 = AtomicU32::new(0);
        let unusable = |source| TestError::ReportDirectory {
            path: flags.report_dir.clone(),
            source,
        };
        let watch_interval = match &faults {
            Faults::List(listed) if listed.is_empty() => WATCH_INTERVAL,
            _ => WATCH_INTERVAL_WITH_FAULTS,
        };

        // The directory has the plan of faults, and the journal in which servers record what they see. Servers that the
        // tests start themselves find it by a variable.
        let name = format!(
            "run-{}-{}",
            std::process::id(),
            RUNS.fetch_add(1, Ordering::Relaxed)
        );
        let directory =
            ScratchDirectory(std::path::absolute(flags.report_dir.join(name)).map_err(unusable)?);
        journal::create(&directory.0, &flags.plan(faults, profile.clone())).map_err(unusable)?;
        let output = File::options()
            .read(true)
            .append(true)
            .create(true)
            .open(directory.0.join("output"))
            .map_err(unusable)?;

        // The server starts with one lock on time skipping. It takes its faults from the plan, and stores no histories.
        let server = TestServer::start(
            flags.port.unwrap_or(0),
            &flags.server,
            1,
            chaos(None, Some(&directory.0), false)?,
        )
        .await?;

        let mut watch = Watch::new(running_servers, &directory.0);
        let began = Instant::now();
        let mut command = child::command(&flags.command, server.address);
        cache.apply(&mut command);
        let mut child = Child::spawn(command.env(RUN_VARIABLE, &directory.0), output)?;

        let other_server = watch.other_server(child.group(), watch_interval);
        let ending = tokio::select! {
            status = tokio::time::timeout(timeout, child.ended()) => Ok(status.ok()),
            other_server = other_server => Err(other_server),
        };
        let status = match ending {
            Ok(status) => status,
            Err(other_server) => {
                drop(child);
                server.stop().await;
                return Err(other_server.into());
            }
        };

        let took = began.elapsed();
        let tail = child.tail();
        let has_succeeded = status.is_some_and(|status| status.success());
        let failed_test = if has_succeeded {
            None
        } else {
            FailedTest::find(&child.output(SEARCHED_BYTES))
        };

        // The journal is complete only when all processes and the server have ended.
        drop(child);
        drop(watch);
        server.stop().await;
        let seen = Observation::read(&directory.0, None).map_err(unusable)?;
        Ok(Self {
            status,
            took,
            seen,
            tail,
            failed_test,
            directory,
        })
    }

    /// Reads the journal again, with the workflow names that the servers would have given with `mask`.
    pub fn renamed(&self, mask: &Mask) -> Result<Observation, TestError> {
        Observation::read(&self.directory.0, Some(mask)).map_err(|source| TestError::ReadJournal {
            path: self.directory.0.clone(),
            source,
        })
    }

    /// Whether the command was stopped at its timeout.
    pub fn was_stopped(&self) -> bool {
        self.status.is_none()
    }

    /// What is wrong with its workflows, the gravest first.
    pub fn findings(&self, baseline: &Baseline) -> Vec<Finding> {
        if self.was_stopped() {
            baseline.findings_of_stopped(&self.seen)
        } else {
            baseline.findings(&self.seen)
        }
    }

    /// Names a workflow whose activity keeps failing, if the command was stopped and there is one.
    pub fn endless_retries(&self, baseline: &Baseline) -> Option<String> {
        let finding = self
            .findings(baseline)
            .into_iter()
            .find(|finding| finding.symptom == Symptom::EndlessRetries)?;
        let workflow = self.seen.workflows.get(&finding.workflow)?;

        Some(first_line(&format!(
            "{} {} {}",
            workflow.workflow_type, workflow.workflow_id, finding.text
        )))
    }

    /// Whether the command crashed without a failed test, as Python does now and then when its SDK's threads outlive it.
    pub fn has_crashed(&self) -> bool {
        // A shell in between reports a signal as 128 plus its number.
        let signal = self
            .status
            .and_then(|status| status.signal().or(status.code().map(|code| code - 128)));
        self.failed_test.is_none() && signal.is_some_and(|signal| CRASH_SIGNALS.contains(&signal))
    }

    /// Says how the command has failed, if it has.
    pub fn failure(&self) -> Option<String> {
        match self.status {
            Some(status) if status.success() => None,
            Some(status) => Some(match &self.failed_test {
                Some(test) => format!("{} failed", printable(&first_line(&test.name))),
                None => format!("the command failed ({status})"),
            }),
            None => Some(format!(
                "the command did not end within {} s",
                self.took.as_secs()
            )),
        }
    }

    /// Returns the file with what the command printed.
    pub fn output(&self) -> PathBuf {
        self.directory.0.join("output")
    }
}
