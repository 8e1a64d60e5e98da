//! The subcommands of `mainstay cluster` and their flags.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::clear_alarm::ClearAlarm;
use super::fence::Fence;
use super::recover::Recover;
use super::release::Release;
use crate::client::ClientFlags;
use crate::serve::flags::NewCluster;

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Runs a cluster on this machine, one process for each node, until Ctrl-C.
    Dev(ClusterDev),
    /// Shows the nodes of a cluster, their state and how many shards each leads.
    Status(ClientFlags),
    /// Shows the nodes as `cluster status` does; --watch keeps the table up to date.
    Nodes(WatchFlags),
    /// Shows the shards of a cluster: leader, voters, and the progress of each replica.
    Shards(WatchFlags),
    /// Checks the health of a cluster, and says what to do about each problem. Exits with 1 if there is one.
    Check(ClientFlags),
    /// Clears an alarm that `cluster check` reports, once its cause is dealt with.
    ClearAlarm(ClearAlarm),
    /// Waits until a newly started node has caught up on all its replicas.
    Add(MemberFlags),
    /// Waits until a node is a voter, or says why it cannot become one.
    Promote(MemberFlags),
    /// Removes a node from the cluster permanently.
    Remove(Remove),
    /// Removes a node, and moves its votes to another node.
    Replace(Replace),
    /// Drains a node for maintenance: transfers all its leaderships, and keeps it from leading.
    Drain(MemberFlags),
    /// Ends a drain, so that the node can lead again.
    Resume(MemberFlags),
    /// Splits a shard online: a new shard takes over half of its slots.
    SplitShard(SplitShard),
    /// Aborts the split of a shard before the new shard serves. The old shard keeps all its slots.
    AbortSplit(SplitShard),
    /// Moves a shard's replica to another node, online.
    MoveShard(MoveShard),
    /// Shows and controls a rolling upgrade: the release of each node, and when the new feature level takes effect.
    Upgrade(Upgrade),
    /// Stops all changes and completes the archive, for a planned switchover to a standby.
    Fence(Fence),
    /// Releases a restored, promoted or fenced cluster, so that its workflows, timers and schedules run.
    Release(Release),
    /// Recovers from permanent quorum loss: writes the surviving replicas as a backup. Without --accept-loss it only
    /// reports what is left.
    Recover(Recover),
}

/// Flags of `cluster upgrade`.
#[derive(Debug, Args)]
pub struct Upgrade {
    /// Raises the feature level now. After that no node can be downgraded.
    #[arg(long, conflicts_with_all = ["hold", "resume"])]
    pub finalize: bool,
    /// Keeps the feature level, so that a downgrade stays possible, until --resume or --finalize.
    #[arg(long, conflicts_with = "resume")]
    pub hold: bool,
    /// Ends --hold.
    #[arg(long)]
    pub resume: bool,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Flags of the commands about one member.
#[derive(Debug, Args)]
pub struct MemberFlags {
    /// The node's name.
    pub node: String,
    /// How long to wait until it is done: seconds, or a duration such as 10m.
    #[arg(long, value_name = "SECONDS", default_value_t = 600, value_parser = crate::durations::seconds_or_number)]
    pub wait_s: u64,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Flags of `cluster split-shard` and `cluster abort-split`.
#[derive(Debug, Args)]
pub struct SplitShard {
    /// The shard's number, as `cluster shards` shows it.
    pub shard: u32,
    /// How long to wait until it is done: seconds, or a duration such as 10m.
    #[arg(long, value_name = "SECONDS", default_value_t = 600, value_parser = crate::durations::seconds_or_number)]
    pub wait_s: u64,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Flags of `cluster move-shard`.
#[derive(Debug, Args)]
pub struct MoveShard {
    /// The shard's number, as `cluster shards` shows it.
    pub shard: u32,
    /// The node that has a replica now.
    #[arg(long, value_name = "NODE")]
    pub from: String,
    /// The node that receives it.
    #[arg(long, value_name = "NODE")]
    pub to: String,
    /// How long to wait until it is done: seconds, or a duration such as 10m.
    #[arg(long, value_name = "SECONDS", default_value_t = 600, value_parser = crate::durations::seconds_or_number)]
    pub wait_s: u64,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Flags of `cluster remove`.
#[derive(Debug, Args)]
pub struct Remove {
    /// Removes the node even if one more failure would then lose the quorum. Needs --cluster.
    #[arg(long, requires = "cluster")]
    pub force_quorum_loss: bool,
    /// The id of the cluster, as `cluster status` shows it.
    #[arg(long, value_name = "ID")]
    pub cluster: Option<String>,
    #[command(flatten)]
    pub member: MemberFlags,
}

/// Flags of `cluster replace`.
#[derive(Debug, Args)]
pub struct Replace {
    /// The replacement node, which must have joined the cluster already.
    #[arg(long, value_name = "NODE")]
    pub by: String,
    #[command(flatten)]
    pub member: MemberFlags,
}

/// Flags of `cluster nodes` and `cluster shards`.
#[derive(Debug, Args)]
pub struct WatchFlags {
    /// Refreshes every second until Ctrl-C.
    #[arg(long, short = 'w')]
    pub watch: bool,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Flags of `cluster dev`.
#[derive(Debug, Args)]
pub struct ClusterDev {
    /// How many nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Persists the data of all nodes in this directory. Without it, the data is deleted when the cluster stops.
    #[arg(long, value_name = "DIRECTORY")]
    pub data_dir: Option<PathBuf>,
    /// The gRPC port of the first node; the others use the following ports. A node's peer port is 100 higher, and its
    /// metrics port 300.
    #[arg(long, short = 'p', default_value_t = 7233)]
    pub port: u16,
    /// Disables the web interface. Otherwise each node serves it on its gRPC port plus 1000.
    #[arg(long)]
    pub headless: bool,
    /// Enables TLS on every port, mTLS between nodes, and authentication. Creates the certificates and prints the first
    /// API key.
    #[arg(long)]
    pub secure: bool,
    #[command(flatten)]
    pub new: NewCluster,
}
