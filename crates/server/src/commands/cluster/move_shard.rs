//! `cluster move-shard SHARD --from NODE --to NODE`: moves a replica of a shard, and shows the progress.
//!
//! The cluster completes the move by itself, even if this command is interrupted.

use mainstay_api::admin::{GetClusterStatusResponse, MoveShardRequest};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use super::ClusterError;
use super::flags::MoveShard;
use super::status::{self, Progress};
use crate::client::Target;

/// Requests the move, and waits until it is done or `--wait-s` has passed.
pub fn run(flags: &MoveShard) -> Result<(), ClusterError> {
    let mut runtime = TokioRuntime::new(1);
    runtime.block_on(move_replica(flags))
}

/// Requests the move of a shard's replica, and prints its progress until it is done or the time to wait has passed.
async fn move_replica(flags: &MoveShard) -> Result<(), ClusterError> {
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
    let response = target.admin().await?.move_shard(request).await;
    let response = response.map_err(|status| target.call_error(&status))?;
    let requested = response.into_inner().replicas.unwrap_or_default();

    let progress = |status: &GetClusterStatusResponse| {
        // The move is done when the group has exactly its assigned members (`placed`). A newer version means that the
        // cluster has gone on to another assignment.
        let current = status
            .replicas
            .iter()
            .find(|replicas| replicas.group == requested.group)
            .unwrap_or(&requested);
        if current.version > requested.version || current.placed {
            return Progress::done(format!(
                "{to} has the replica of shard {shard} that {from} had"
            ));
        }

        let copied = match status::behind_of(status, to, *shard) {
            Some(behind) => format!("it, {behind} entries behind"),
            None => "nothing of it yet".to_owned(),
        };
        Progress::pending(format!(
            "the replica of shard {shard} moves from {from} to {to}, which has {copied}"
        ))
    };
    status::follow(&target, *wait_s, "mainstay cluster shards", progress).await
}
