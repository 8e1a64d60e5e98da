//! `cluster move-shard SHARD --from NODE --to NODE`: moves a replica of a shard, and shows the progress.
//!
//! The cluster does it by itself, also if this command is interrupted.

use mainstay_api::admin::{GetClusterStatusResponse, MoveShardRequest};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use super::flags::MoveShard;
use super::status;
use crate::Failure;
use crate::client::Target;

/// Asks for the move, and waits until it is done or the time is up.
pub fn run(flags: &MoveShard) -> Result<(), Failure> {
    let mut runtime = TokioRuntime::new(1);
    runtime.block_on(move_replica(flags))
}

async fn move_replica(flags: &MoveShard) -> Result<(), Failure> {
    let MoveShard {
        shard,
        from,
        to,
        client,
        wait_s,
    } = flags;
    let request = MoveShardRequest {
        shard: *shard,
        from: from.clone(),
        to: to.clone(),
    };
    let target = Target::new(&client.connect, None)?;
    let decided = target.admin().await?.move_shard(request).await;
    let decided = decided
        .map_err(|refusal| target.explain(&refusal))?
        .into_inner()
        .replicas
        .unwrap_or_default();
    let progress = |status: &GetClusterStatusResponse| {
        let known = status
            .replicas
            .iter()
            .find(|known| known.group == decided.group)
            .unwrap_or(&decided);
        let is_done = known.version > decided.version || known.placed;
        let line = if is_done {
            format!("{to} has the replica of shard {shard} that {from} had")
        } else {
            let behind = status::behind_of(status, to, *shard);
            let behind = behind.map_or("nothing of it yet".to_owned(), |behind| {
                format!("it, {behind} entries behind")
            });
            format!("the replica of shard {shard} moves from {from} to {to}, which has {behind}")
        };
        (is_done, line)
    };
    status::follow(&target, *wait_s, "mainstay cluster shards", progress).await
}
