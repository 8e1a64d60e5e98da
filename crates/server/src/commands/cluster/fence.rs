//! `cluster fence` stops a cluster for a planned switchover, and `cluster release` cancels that.

use std::time::{Duration, Instant};

use clap::Args;
use mainstay_api::admin::{FenceClusterRequest, GetClusterStatusResponse, ReleaseClusterRequest};
use mainstay_api::record::{FenceRecord, fence_record::Phase};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use tonic::Code;

use super::error::FenceError;
use super::split_brain::SplitBrainFlags;
use super::status;
use crate::client::{ClientFlags, Target};
use crate::commands::backup::archive::reported_archive;
use crate::durations;
use crate::output::say;

/// How long a fenced cluster may take to complete its archive, after the drain.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(45);
/// How long the archiver may take to report a usable archive.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The request to fence is retried: the server first takes a restore point, which may collide with one of its archiver.
const ATTEMPTS_MAX: u32 = 10;

/// Flags of `cluster fence`.
#[derive(Debug, Args)]
pub struct Fence {
    /// How long running tasks may still report their results. No task is dispatched meanwhile.
    #[arg(long, value_name = "SPAN", default_value = "5s", value_parser = durations::seconds)]
    pub drain: u64,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Fences the cluster, and waits until its archive has everything.
///
/// A fenced cluster starts no new work. Running tasks may still report their results for the time of `--drain`.
pub fn run(flags: &Fence) -> Result<(), FenceError> {
    let target = Target::new(&flags.client.connect, None)?;
    let fence = TokioRuntime::new(1).block_on(async {
        // A cluster must not stop unless its archive can take its last changes.
        await_archive(&target).await?;

        let request = FenceClusterRequest {
            drain_ms: flags.drain.saturating_mul(1_000),
        };
        // The server first takes a restore point, and answers `Aborted` if that collides with one of its archiver.
        let mut attempts = 1;
        while let Err(status) = target.admin().await?.fence_cluster(request).await {
            if status.code() != Code::Aborted || attempts == ATTEMPTS_MAX {
                return Err(target.call_error(&status).into());
            }
            attempts += 1;
            TokioRuntime::sleep(POLL_INTERVAL).await;
        }

        let advice = "run this again to keep waiting, or cancel with mainstay cluster release";
        await_settled(&target, Duration::from_secs(flags.drain), advice).await
    })?;

    match fence.phase() {
        Phase::Open => return Err(FenceError::LiftedMeanwhile),
        // A standby has been promoted already.
        Phase::Superseded => say(mainstay_shard::describe_fence(&fence)),
        _ => say(
            "the cluster is fenced, and its archive has everything. Next: mainstay standby promote; to cancel: mainstay cluster release",
        ),
    }
    Ok(())
}

/// Waits until the archive is usable, since a cluster must not stop if its archive cannot take its last changes. The
/// archiver reports with a short delay. A cluster that is fenced already passes at once.
async fn await_archive(target: &Target) -> Result<(), FenceError> {
    let begun = Instant::now();
    loop {
        let status = status::of(target).await?;
        let Some(problem) = archive_problem(&status).filter(|_| active(&status).is_none()) else {
            return Ok(());
        };

        if begun.elapsed() > REPORT_TIMEOUT {
            return Err(FenceError::ArchiveNotReady {
                reason: problem.to_owned(),
            });
        }
        TokioRuntime::sleep(POLL_INTERVAL).await;
    }
}

/// The cluster's fence, unless it is open.
pub fn active(status: &GetClusterStatusResponse) -> Option<&FenceRecord> {
    status
        .fence
        .as_ref()
        .filter(|fence| fence.phase() != Phase::Open)
}

/// Why the archive is not usable. `None` also if continuous backup is off.
fn archive_problem(status: &GetClusterStatusResponse) -> Option<&str> {
    status.archive.as_ref()?;
    match reported_archive(status) {
        Some((_, report)) if !report.problem.is_empty() => Some(&report.problem),
        Some((_, report)) if report.spans.is_empty() => Some("the archive has no full copy yet"),
        Some(_) => None,
        None => Some("the node that writes the archive has not reported yet"),
    }
}

/// Waits until the cluster's fence, which stops it for a switchover, is lifted (`Open`), a standby is promoted
/// (`Superseded`), or the archiver reports a restore point that was taken behind this fence. `drain` extends the wait,
/// and `advice` ends the message if it takes too long.
async fn await_settled(
    target: &Target,
    drain: Duration,
    advice: &'static str,
) -> Result<FenceRecord, FenceError> {
    let begun = Instant::now();
    loop {
        let status = status::of(target).await?;
        let fence = status.fence.clone().unwrap_or_default();
        let is_archived =
            reported_archive(&status).is_some_and(|(_, report)| report.fenced_epoch == fence.epoch);
        if is_archived || matches!(fence.phase(), Phase::Open | Phase::Superseded) {
            return Ok(fence);
        }

        if begun.elapsed() > drain + ARCHIVE_TIMEOUT {
            let problem = archive_problem(&status).unwrap_or("see mainstay cluster check");
            return Err(FenceError::ArchiveIncomplete {
                reason: problem.to_owned(),
                advice,
            });
        }
        TokioRuntime::sleep(POLL_INTERVAL).await;
    }
}

/// Lifts a fence, which has stopped the cluster for a switchover. If a standby was promoted, which makes the fence
/// `Superseded`, that is refused unless `--beside` names the promoted cluster.
pub async fn lift(
    target: &Target,
    fence: &FenceRecord,
    flags: &SplitBrainFlags,
    dry_run: bool,
) -> Result<(), FenceError> {
    let lifted = try_lift(target, fence, flags, dry_run).await;
    if lifted.is_ok() || fence.phase() == Phase::Superseded {
        return lifted;
    }

    // The cluster learns of a promotion from its archive, and may have done so since `fence` was read.
    match status::of(target)
        .await
        .ok()
        .and_then(|status| status.fence)
    {
        Some(fence) if fence.phase() == Phase::Superseded => {
            try_lift(target, &fence, flags, dry_run).await
        }
        _ => lifted,
    }
}

/// One attempt to lift the cluster's fence, which assumes that `fence` is current. It waits until the cluster works
/// again.
///
/// A fence is superseded once a standby was promoted. Lifting it lets two clusters serve the same workflows, so the
/// operator must name the promoted one with `--beside`.
async fn try_lift(
    target: &Target,
    fence: &FenceRecord,
    flags: &SplitBrainFlags,
    dry_run: bool,
) -> Result<(), FenceError> {
    let is_superseded = fence.phase() == Phase::Superseded;
    if is_superseded && !flags.beside.contains(&fence.successor) {
        return Err(FenceError::Superseded {
            successor: fence.successor.clone(),
        });
    }

    if dry_run {
        say("the fence would be lifted; nothing was changed");
        return Ok(());
    }

    let request = ReleaseClusterRequest {
        force: is_superseded,
        without_archive: flags.without_archive,
        ..Default::default()
    };
    target
        .admin()
        .await?
        .release_cluster(request)
        .await
        .map_err(|status| target.call_error(&status))?;

    let advice = "it resumes as soon as it can. If you are sure that no standby is promoted, add --without-archive";
    let fence = await_settled(target, Duration::ZERO, advice).await?;
    match fence.phase() {
        Phase::Open if is_superseded => say(
            "the fence is lifted. Continuous backup and archival are off, and need new locations",
        ),
        Phase::Open => say("the fence is lifted, and the cluster works again"),
        Phase::Superseded => {
            return Err(FenceError::Superseded {
                successor: fence.successor,
            });
        }
        _ => return Err(FenceError::FencedMeanwhile),
    }
    Ok(())
}
