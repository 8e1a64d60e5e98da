//! One run of the test command, with a server and a directory of its own.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use mainstay_chaos::Faults;
use mainstay_workflow_testing::journal::{self, Observation};

use super::flags::TestFlags;
use crate::Failure;
use crate::child::{self, Child};
use crate::serve::test_server::{RUN_VARIABLE, TestServer, chaos};

/// What has happened. Its directory is removed with it.
pub struct Run {
    /// None if the command was stopped for its time.
    pub status: Option<ExitStatus>,
    pub took: Duration,
    pub seen: Observation,
    pub tail: String,
    directory: Scratch,
}

struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        let _left = fs::remove_dir_all(&self.0);
        // This fails if there is a report, or another run.
        let _in_use = self.0.parent().map(fs::remove_dir);
    }
}

impl Run {
    pub async fn of(flags: &TestFlags, faults: Faults, timeout: Duration) -> Result<Self, Failure> {
        static RUNS: AtomicU32 = AtomicU32::new(0);
        let unusable = |error: std::io::Error| format!("--report-dir {}: {error}", flags.report_dir.display());
        let name = format!("run-{}-{}", std::process::id(), RUNS.fetch_add(1, Ordering::Relaxed));
        let directory = Scratch(std::path::absolute(flags.report_dir.join(name)).map_err(unusable)?);
        journal::create(&directory.0, &flags.plan(faults)).map_err(unusable)?;
        let output =
            File::options().read(true).append(true).create(true).open(directory.0.join("output")).map_err(unusable)?;
        let server =
            TestServer::start(flags.port.unwrap_or(0), &flags.server, 1, chaos(None, Some(&directory.0), false)?)
                .await?;
        let began = Instant::now();
        let mut child =
            Child::spawn(child::command(&flags.command, server.address).env(RUN_VARIABLE, &directory.0), output)?;
        let status = tokio::time::timeout(timeout, child.ended()).await.ok();
        let (took, tail) = (began.elapsed(), child.tail());
        drop(child);
        server.stop().await;
        Ok(Self { status, took, seen: Observation::read(&directory.0).map_err(unusable)?, tail, directory })
    }

    /// How the command has failed, if it has.
    pub fn failure(&self) -> Option<String> {
        match self.status {
            Some(status) if status.success() => None,
            Some(status) => Some(format!("the command failed ({status})")),
            None => Some(format!("the command did not end within {} s", self.took.as_secs())),
        }
    }

    /// The file with what the command printed.
    pub fn output(&self) -> PathBuf {
        self.directory.0.join("output")
    }
}
