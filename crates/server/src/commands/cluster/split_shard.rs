//! `cluster split-shard SHARD`: moves half of a shard's slots to a new shard, and shows the progress.
//! `cluster abort-split SHARD` gives that up.
//!
//! The cluster does it by itself, also if this command is interrupted.

use std::cell::RefCell;

use mainstay_api::admin::{AbortSplitRequest, GetClusterStatusResponse, SplitShardRequest};
use mainstay_api::record::{SplitRecord, split_record::Phase};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use super::flags::SplitShard;
use super::status;
use crate::Failure;
use crate::client::Target;

/// Asks for the split, and waits until it is done or the time is up.
pub fn run(flags: &SplitShard) -> Result<(), Failure> {
    let mut runtime = TokioRuntime::new(1);
    runtime.block_on(split(flags))
}

/// Asks for the abort, and waits until it is done or the time is up.
pub fn abort(flags: &SplitShard) -> Result<(), Failure> {
    let mut runtime = TokioRuntime::new(1);
    runtime.block_on(abort_split(flags))
}

async fn split(flags: &SplitShard) -> Result<(), Failure> {
    let target = Target::new(&flags.client.connect, None)?;
    let decided = target
        .admin()
        .await?
        .split_shard(SplitShardRequest { shard: flags.shard })
        .await;
    let split = decided
        .map_err(|refusal| target.explain(&refusal))?
        .into_inner()
        .split
        .unwrap_or_default();

    let ended = follow(&target, split, flags.wait_s).await?;
    if ended.is_aborted() {
        return Err(format!(
            "the split of shard {} was aborted; run this command again for another attempt",
            ended.source
        ));
    }
    Ok(())
}

async fn abort_split(flags: &SplitShard) -> Result<(), Failure> {
    let target = Target::new(&flags.client.connect, None)?;
    let request = AbortSplitRequest { shard: flags.shard };
    let decided = target.admin().await?.abort_split(request).await;
    let response = decided.map_err(|refusal| target.explain(&refusal))?;

    let split = response.into_inner().split.unwrap_or_default();
    follow(&target, split, flags.wait_s).await.map(drop)
}

/// Shows the progress of a split until it is over, and returns its record as it is then.
async fn follow(target: &Target, split: SplitRecord, wait_s: u64) -> Result<SplitRecord, Failure> {
    let new_shard = split.target;
    let latest = RefCell::new(split);

    let progress = |status: &GetClusterStatusResponse| {
        let mut latest = latest.borrow_mut();
        if let Some(known) = status.splits.iter().find(|known| known.target == new_shard) {
            latest.clone_from(known);
        }
        (latest.is_over(), progress(&latest))
    };
    status::follow(target, wait_s, "mainstay cluster shards", progress).await?;
    Ok(latest.into_inner())
}

/// How far a split is, in a line.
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

/// What ends a line about a split that was aborted. Empty for any other.
pub fn abort_note(split: &SplitRecord) -> String {
    match &split.abort {
        Some(abort) => format!(" (aborted: {})", abort.reason),
        None if split.is_aborted() => " (aborted)".into(),
        None => String::new(),
    }
}
