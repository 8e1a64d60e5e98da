//! `cluster split-shard SHARD`: moves half of a shard's slots to a new shard, and shows the progress.
//!
//! The cluster does it by itself, also if this command is interrupted.

use mainstay_api::admin::{GetClusterStatusResponse, SplitShardRequest};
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
    let progress = |status: &GetClusterStatusResponse| {
        let known = status
            .splits
            .iter()
            .find(|known| known.target == split.target)
            .unwrap_or(&split);
        (known.phase() == Phase::Done, progress(known))
    };
    status::follow(&target, flags.wait_s, "mainstay cluster shards", progress).await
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
    }
}
