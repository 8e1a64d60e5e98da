//! The subcommands of `mainstay cluster` and their flags.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::recover::Recover;
use super::release::Release;
use crate::client::Asked;
use crate::serve::flags::NewCluster;

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Runs a cluster on this machine, one process for each node, until Ctrl-C.
    Dev(ClusterDev),
    /// Shows the nodes of a cluster and what each of them leads.
    Status(Asked),
    /// The same, as a table that is kept up to date with --watch.
    Nodes(Watched),
    /// Shows the shards of a cluster: who leads, who votes, how far each replica is.
    Shards(Watched),
    /// Says what is wrong with a cluster, and what to do about it. Fails if something is.
    Check(Asked),
    /// Waits until a node that was started has a replica of everything.
    Add(MemberFlags),
    /// Waits until a node votes, or says why it cannot.
    Promote(MemberFlags),
    /// Takes a node out of the cluster for good.
    Remove(Remove),
    /// Takes a node out of the cluster, and another gets its votes.
    Replace(Replace),
    /// Hands over everything that a node leads, and keeps it so.
    Drain(MemberFlags),
    /// Ends a drain.
    Resume(MemberFlags),
    /// Makes a new shard that takes over half of a shard's slots, while both serve.
    SplitShard(SplitShard),
    /// Moves a shard's replica from one node to another, while the shard serves.
    MoveShard(MoveShard),
    /// Shows which releases the nodes run, and when the cluster begins to use what the newest one brings.
    Upgrade(Upgrade),
    /// Lets a cluster that was restored from a backup begin to work.
    Release(Release),
    /// Makes a backup of what is left when the majority of a cluster's nodes is lost for good. Without --accept-loss it only says what that is.
    Recover(Recover),
}

/// Flags of `cluster upgrade`.
#[derive(Debug, Args)]
pub struct Upgrade {
    /// Begins now. No node can go back to the release before.
    #[arg(long, conflicts_with_all = ["hold", "resume"])]
    pub finalize: bool,
    /// Keeps the way back to the release before until --resume or --finalize.
    #[arg(long, conflicts_with = "resume")]
    pub hold: bool,
    /// Ends --hold.
    #[arg(long)]
    pub resume: bool,
    #[command(flatten)]
    pub asked: Asked,
}

/// Flags of the commands about one member.
#[derive(Debug, Args)]
pub struct MemberFlags {
    /// The node's name.
    pub node: String,
    /// How many seconds to wait until it is done.
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    pub wait_s: u64,
    #[command(flatten)]
    pub asked: Asked,
}

/// Flags of `cluster split-shard`.
#[derive(Debug, Args)]
pub struct SplitShard {
    /// The shard's number, as `cluster shards` shows it.
    pub shard: u32,
    /// How many seconds to wait until it is done.
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    pub wait_s: u64,
    #[command(flatten)]
    pub asked: Asked,
}

/// Flags of `cluster move-shard`.
#[derive(Debug, Args)]
pub struct MoveShard {
    /// The shard's number, as `cluster shards` shows it.
    pub shard: u32,
    /// The node that has a replica now.
    #[arg(long, value_name = "NODE")]
    pub from: String,
    /// The node that is to have it.
    #[arg(long, value_name = "NODE")]
    pub to: String,
    /// How many seconds to wait until it is done.
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    pub wait_s: u64,
    #[command(flatten)]
    pub asked: Asked,
}

/// Flags of `cluster remove`.
#[derive(Debug, Args)]
pub struct Remove {
    /// Removes it though the rest cannot lose another node. Needs --cluster.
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
    /// The node that takes its place; it is part of the cluster already.
    #[arg(long, value_name = "NODE")]
    pub by: String,
    #[command(flatten)]
    pub member: MemberFlags,
}

/// Flags of `cluster nodes` and `cluster shards`.
#[derive(Debug, Args)]
pub struct Watched {
    /// Shows it again every second until Ctrl-C.
    #[arg(long, short = 'w')]
    pub watch: bool,
    #[command(flatten)]
    pub asked: Asked,
}

/// Flags of `cluster dev`.
#[derive(Debug, Args)]
pub struct ClusterDev {
    /// How many nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// The directory that keeps the data of all nodes. Without it, everything is gone when the cluster stops.
    #[arg(long, value_name = "DIRECTORY")]
    pub data_dir: Option<PathBuf>,
    /// Port of the first node's gRPC API. The others have the next ones; for each other nodes use ports 100 above,
    /// for metrics 300 above.
    #[arg(long, short = 'p', default_value_t = 7233)]
    pub port: u16,
    /// No web interface. Otherwise each node has one, on a port 1000 above that of its gRPC API.
    #[arg(long)]
    pub headless: bool,
    /// With TLS on every port and between the nodes. Callers need a key; the first one is made and shown.
    #[arg(long)]
    pub secure: bool,
    #[command(flatten)]
    pub new: NewCluster,
}
