//! `cluster split-shard SHARD`: moves half of a shard's slots to a new shard, and shows the progress.
//! `cluster abort-split SHARD` aborts such a split.
//!
//! The cluster completes either by itself, even if the command is interrupted.

use mainstay_api::admin::{AbortSplitRequest, GetClusterStatusResponse, SplitShardRequest};
use mainstay_api::record::{SplitRecord, split_record::Phase};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use super::ClusterError;
use super::flags::SplitShard;
use super::status::{self, Progress};
use crate::client::Target;

/// Requests the split, and waits until it is done or `--wait-s` has passed.
pub fn run(flags: &SplitShard) -> Result<(), ClusterError> {
    let mut runtime = TokioRuntime::new(1);
    runtime.block_on(split(flags))
}

/// Requests the abort, and waits until it is done or `--wait-s` has passed.
pub fn abort(flags: &SplitShard) -> Result<(), ClusterError> {
    let mut runtime = TokioRuntime::new(1);
    runtime.block_on(abort_split(flags))
}

async fn split(flags: &SplitShard) -> Result<(), ClusterError> {
    let target = Target::new(&flags.client.connect, None)?;
    let request = SplitShardRequest { shard: flags.shard };
    let response = target.admin().await?.split_shard(request).await;
    let response = response.map_err(|status| target.call_error(&status))?;

    let split = response.into_inner().split.unwrap_or_default();
    let ended = follow(&target, split, flags.wait_s).await?;
    if ended.is_aborted() {
        return Err(ClusterError::SplitAborted {
            shard: ended.source,
        });
    }
    Ok(())
}

async fn abort_split(flags: &SplitShard) -> Result<(), ClusterError> {
    let target = Target::new(&flags.client.connect, None)?;
    let request = AbortSplitRequest { shard: flags.shard };
    let response = target.admin().await?.abort_split(request).await;
    let response = response.map_err(|status| target.call_error(&status))?;

    let split = response.into_inner().split.unwrap_or_default();
    follow(&target, split, flags.wait_s).await.map(drop)
}

/// Shows the progress of a split until it is over, and returns its record as it is then.
async fn follow(
    target: &Target,
    split: SplitRecord,
    wait_s: u64,
) -> Result<SplitRecord, ClusterError> {
    let new_shard = split.target;
    let mut latest = split;

    let progress = |status: &GetClusterStatusResponse| {
        if let Some(split) = status.splits.iter().find(|split| split.target == new_shard) {
            latest.clone_from(split);
        }
        Progress {
            is_done: latest.is_over(),
            line: progress(&latest),
        }
    };
    status::follow(target, wait_s, "mainstay cluster shards", progress).await?;
    Ok(latest)
}

/// Describes in one line the progress of a split, which moves a range of hash slots to a new shard, the target.
pub fn progress(split: &SplitRecord) -> String {
    let SplitRecord {
        source,
        target,
        from,
        ..
    } = split;
    let last = split.to.saturating_sub(1);

    match split.phase() {
        Phase::Copying | Phase::Unspecified => {
            format!("slots {from} to {last} are copied from shard {source} to shard {target}")
        }
        Phase::Served => {
            format!("shard {target} serves slots {from} to {last}; shard {source} forgets them")
        }
        Phase::Done => format!("shard {target} serves slots {from} to {last}"),
        Phase::Aborting => format!(
            "shard {source} keeps slots {from} to {last}; shard {target} forgets its copy{}",
            abort_note(split)
        ),
        Phase::Aborted => format!(
            "shard {source} keeps slots {from} to {last}{}",
            abort_note(split)
        ),
    }
}

/// The suffix for a line about an aborted split, with the reason. Empty for any other split.
pub fn abort_note(split: &SplitRecord) -> String {
    match &split.abort {
        Some(abort) => format!(" (aborted: {})", abort.reason),
        None if split.is_aborted() => " (aborted)".into(),
        None => String::new(),
    }
}
