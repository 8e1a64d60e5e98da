//! `cluster fence` stops a cluster for a planned switchover, and `cluster release` cancels that.

use std::time::{Duration, Instant};

use clap::Args;
use mainstay_api::admin::{FenceClusterRequest, GetClusterStatusResponse, ReleaseClusterRequest};
use mainstay_api::record::{FenceRecord, fence_record::Phase};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use tonic::Code;

use super::split_brain::SplitBrainFlags;
use super::status;
use crate::client::{ClientFlags, Target};
use crate::commands::backup::archive::written;
use crate::output::say;
use crate::{Failure, durations};

const ARCHIVED_WITHIN: Duration = Duration::from_secs(45);
const REPORTED_WITHIN: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The server first takes a restore point, which may collide with one of its archiver.
const TRIES: u32 = 10;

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
pub fn run(flags: &Fence) -> Result<(), Failure> {
    let target = Target::new(&flags.client.connect, None)?;
    let fence = TokioRuntime::new(1).block_on(async {
        await_archive(&target).await?;
        let request = FenceClusterRequest {
            drain_ms: flags.drain.saturating_mul(1_000),
        };
        let mut tries = 1;
        while let Err(refusal) = target.admin().await?.fence_cluster(request).await {
            if refusal.code() != Code::Aborted || tries == TRIES {
                return Err(target.explain(&refusal));
            }
            tries += 1;
            TokioRuntime::sleep(LOOK_EVERY).await;
        }
        let advice = "run this again to keep waiting, or cancel with mainstay cluster release";
        settled(&target, Duration::from_secs(flags.drain), advice).await
    })?;
    match fence.phase() {
        Phase::Open => return Err("the fence was lifted meanwhile".into()),
        Phase::Superseded => say(mainstay_shard::describe_fence(&fence)),
        _ => say(
            "the cluster is fenced, and its archive has everything. Next: mainstay standby promote; to cancel: mainstay cluster release",
        ),
    }
    Ok(())
}

/// A cluster must not stop if its archive cannot take its last changes. The archiver reports with a short delay.
async fn await_archive(target: &Target) -> Result<(), Failure> {
    let begun = Instant::now();
    loop {
        let status = status::of(target).await?;
        let Some(problem) = archive_problem(&status).filter(|_| active(&status).is_none()) else {
            return Ok(());
        };
        if begun.elapsed() > REPORTED_WITHIN {
            return Err(format!(
                "the cluster was not fenced, since a standby would not get its last changes: {problem}"
            ));
        }
        TokioRuntime::sleep(LOOK_EVERY).await;
    }
}

/// The cluster's fence, unless it is open.
pub fn active(status: &GetClusterStatusResponse) -> Option<&FenceRecord> {
    status
        .fence
        .as_ref()
        .filter(|fence| fence.phase() != Phase::Open)
}

fn archive_problem(status: &GetClusterStatusResponse) -> Option<&str> {
    status.archive.as_ref()?;
    match written(status) {
        Some((_, note)) if !note.problem.is_empty() => Some(&note.problem),
        Some((_, note)) if note.spans.is_empty() => Some("the archive has no full copy yet"),
        Some(_) => None,
        None => Some("the node that writes the archive has not reported yet"),
    }
}

/// Waits until the fence is in a phase that lasts, and the archive says the same.
async fn settled(target: &Target, drain: Duration, advice: &str) -> Result<FenceRecord, Failure> {
    let begun = Instant::now();
    loop {
        let status = status::of(target).await?;
        let fence = status.fence.clone().unwrap_or_default();
        let is_archived =
            written(&status).is_some_and(|(_, note)| note.fenced_epoch == fence.epoch);
        if is_archived || matches!(fence.phase(), Phase::Open | Phase::Superseded) {
            return Ok(fence);
        }
        if begun.elapsed() > drain + ARCHIVED_WITHIN {
            let problem = archive_problem(&status).unwrap_or("see mainstay cluster check");
            return Err(format!(
                "the cluster is fenced, and cannot complete its archive ({problem}); {advice}"
            ));
        }
        TokioRuntime::sleep(LOOK_EVERY).await;
    }
}

/// Lifts a fence, unless a standby was promoted and the flags do not name it.
pub async fn lift(
    target: &Target,
    fence: &FenceRecord,
    flags: &SplitBrainFlags,
    dry_run: bool,
) -> Result<(), Failure> {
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

async fn try_lift(
    target: &Target,
    fence: &FenceRecord,
    flags: &SplitBrainFlags,
    dry_run: bool,
) -> Result<(), Failure> {
    let superseded = |FenceRecord { successor, .. }: &FenceRecord| {
        format!(
            "the standby was promoted to cluster {successor}, and two clusters do everything twice; if that one is gone for \
             good, add --beside {successor}"
        )
    };
    let is_superseded = fence.phase() == Phase::Superseded;
    if is_superseded && !flags.beside.contains(&fence.successor) {
        return Err(superseded(fence));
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
        .map_err(|refusal| target.explain(&refusal))?;
    let advice = "it resumes as soon as it can. If you are sure that no standby is promoted, add --without-archive";
    let fence = settled(target, Duration::ZERO, advice).await?;
    match fence.phase() {
        Phase::Open if is_superseded => say(
            "the fence is lifted. Continuous backup and archival are off, and need new locations",
        ),
        Phase::Open => say("the fence is lifted, and the cluster works again"),
        Phase::Superseded => return Err(superseded(&fence)),
        _ => return Err("the cluster was fenced again meanwhile".into()),
    }
    Ok(())
}
