//! `mainstay cluster …`: runs a cluster on this machine, shows a cluster's status, and changes its members and shards.
//!
//! Except for `cluster dev` and `cluster recover`, each command is a client of a running node, and can be interrupted
//! without harm.

pub mod check;
mod clear_alarm;
mod dev;
mod error;
mod fence;
pub mod flags;
pub mod json;
mod members;
mod move_shard;
pub mod recover;
pub mod release;
mod split_brain;
mod split_shard;
pub mod status;
mod upgrade;

use mainstay_api::admin::MemberChange;

pub use self::error::ClusterError;
use crate::global_flags::Global;
use flags::ClusterCommand;

/// Runs a `cluster` command.
pub fn run(global: &Global, command: ClusterCommand) -> Result<(), ClusterError> {
    match command {
        ClusterCommand::Dev(flags) => Ok(dev::run(global, &flags)?),
        // `status` is `nodes` without `--watch`.
        ClusterCommand::Status(flags) => status::run(global, &flags, false, status::nodes),
        ClusterCommand::Nodes(flags) => {
            status::run(global, &flags.client, flags.watch, status::nodes)
        }
        ClusterCommand::Shards(flags) => {
            status::run(global, &flags.client, flags.watch, status::shards)
        }
        ClusterCommand::Check(flags) => check::run(global, &flags),
        ClusterCommand::ClearAlarm(flags) => Ok(clear_alarm::run(&flags)?),
        // The last two arguments are the replacing node of `replace`, and the cluster id of a forced `remove`.
        ClusterCommand::Add(flags) => members::run(MemberChange::Add, &flags, None, None),
        ClusterCommand::Promote(flags) => members::run(MemberChange::Promote, &flags, None, None),
        ClusterCommand::Remove(flags) => {
            let forced_cluster = flags.cluster.as_deref().filter(|_| flags.force_quorum_loss);
            members::run(MemberChange::Remove, &flags.member, None, forced_cluster)
        }
        ClusterCommand::Replace(flags) => {
            members::run(MemberChange::Replace, &flags.member, Some(&flags.by), None)
        }
        ClusterCommand::Drain(flags) => members::run(MemberChange::Drain, &flags, None, None),
        ClusterCommand::Resume(flags) => members::run(MemberChange::Resume, &flags, None, None),
        ClusterCommand::Upgrade(flags) => Ok(upgrade::run(global, &flags)?),
        ClusterCommand::Fence(flags) => Ok(fence::run(&flags)?),
        ClusterCommand::Release(flags) => release::run(&flags),
        ClusterCommand::Recover(flags) => Ok(recover::run(&flags)?),
        ClusterCommand::SplitShard(flags) => split_shard::run(&flags),
        ClusterCommand::AbortSplit(flags) => split_shard::abort(&flags),
        ClusterCommand::MoveShard(flags) => move_shard::run(&flags),
    }
}
