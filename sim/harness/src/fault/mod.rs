//! The faults of a run: what breaks, when, and for how long. They are drawn before the run begins, so that a failing
//! run can be repeated with fewer of them.

pub mod delays;
mod draw;
pub mod outbox_mistakes;
pub mod recent;
pub mod timeline;

use std::time::Duration;

use mainstay_sim_runtime::Crash;

/// What breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Kind {
    /// A node dies, and starts again afterwards. A machine without power answers nothing meanwhile.
    Crash(Crash),
    /// A node dies in the middle of a disk operation, this many from now.
    CrashInDisk(u64, Crash),
    /// A node dies, starts, dies again while it starts (after so many microseconds), and starts again.
    CrashInStart(u64),
    /// Every operation on a disk takes up to seconds.
    StalledDisk,
    /// Every operation on a disk takes some tens of milliseconds.
    SlowDisk,
    /// An operation of a disk fails, this many from now.
    DiskError(u64),
    /// A disk has so little room left that no command is admitted.
    FullDisk,
    /// A node is cut off, and comes back with no room for what its leaders send.
    FullLaggard,
    /// A bit of a stored entry changes. A single node cannot repair that.
    DamagedLog,
    /// A bit of a stored row changes. A single node cannot repair that.
    DamagedState,
    /// Packets between a node and all others are held back: from it, to it, or both ways.
    Partition {
        /// From the node.
        from: bool,
        /// To the node.
        to: bool,
    },
    /// Packets between a node and one other node, so many places further, are held back.
    NodeLink(usize),
    /// Packets between the workers and a node are held back.
    WorkerLink,
    /// Packets are lost, so many in a thousand.
    Loss(u64),
    /// Packets take up to half a second.
    SlowNetwork,
    /// Connections of a node are reset again and again, this share in percent.
    Resets(u64),
    /// A node applies entries, and its peers' connections are reset before it answers, this share of the times in percent.
    LostAnswers(u64),
    /// A node's process stands still.
    Pause,
    /// A node's wall clock jumps by this many milliseconds and stays there.
    ClockJump(i64),
    /// The workers die, and others start afterwards.
    WorkersDie,
    /// A machine dies with its disk, and comes back with an empty one, as another member of its cluster. The next
    /// one waits until the cluster has replaced it.
    LostDisk,
    /// So many rows of a member's state are damaged, and stay so when they are written again. Later it is a `LostDisk`.
    FailingDisk(u64),
    /// A block of a member's state is damaged. The node is restarted if it has not stopped by itself, and salvages the rest.
    DamagedBlock,
    /// A node that was not there before joins its cluster.
    Join,
    /// A node is stopped in order, as for an upgrade, and starts again afterwards.
    PlannedStop,
    /// A node is stopped and started with another release, one that knows feature levels up to this one.
    Release(u32),
    /// The engine panics for the workflow of this number, on all nodes.
    EngineBug(u64),
    /// No write or sync of a disk returns.
    HungDisk,
    /// No write or sync of a node's log returns, while its state is written as usual.
    HungLog,
    /// The apply of so many groups hangs on a node, whichever apply next. Their logs and heartbeats go on.
    HungApply(u64),
    /// A firewall drops what comes to a node's port for peers, or what the node sends to theirs.
    ClosedPort {
        /// Its own port; else those of the others.
        inbound: bool,
    },
    /// Packets between a node and all other nodes take so many milliseconds longer, each way.
    DistantNode(u64),
    /// The same between a node and one other node, so many places further.
    SlowLink(usize, u64),
    /// Any partition graph: if bit `8 * a + b` is set, packets from node `a` to node `b` are dropped.
    Graph(u64),
    /// Whichever node next reaches the coverage mark `TARGETS[.0]` is struck there.
    Aimed(usize, Blow),
    /// The same, but only when another node reaches that mark, too: a leader whose entry has just arrived at a follower.
    AimedAtFirst(usize, Blow),
    /// As `Aimed`, at any mark: the one whose name has this `seed_of`.
    AimedAtMark(u64, Blow),
    /// A node's directory is copied. In the end the node dies, and starts from the copy.
    OldCopy,
    /// As `OldCopy`, while the next node is behind, and the others, which have all entries, answer but call nobody.
    OldCopyBesideLaggard,
    /// As `OldCopyBesideLaggard`, and those others have just been restarted: they listen, and have not opened their groups.
    OldCopyDuringRestarts,
    /// A node dies, and starts again at another address for peers.
    NewAddress,
    /// An operator drains a node, and resumes it afterwards.
    Drain,
    /// An operator moves a replica of this shard away from a node.
    Move(u32),
    /// An operator removes a node for good.
    Remove,
    /// The object store fails every request.
    StoreOutage,
    /// The archiver's task stands still in the middle of a restore point, while its node runs on.
    StalledArchiver,
    /// An operator fences the cluster for a switchover, and cancels that.
    Fence,
    /// An operator aborts the next split that reaches this moment.
    AbortSplit(Moment),
}

/// When a split is aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Moment {
    /// All rows have been copied once. The abort races with the freeze.
    BeforeFreeze,
    /// The slots are frozen. The abort races with the commit.
    DuringFreeze,
}

/// What happens to a node at a coverage mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Blow {
    /// It dies at its next wait.
    Crash(Crash),
    /// It dies in its next write or sync.
    CrashInDisk(Crash),
    /// It stands still.
    Stall,
}

/// The coverage marks at which faults are aimed: moments of a few milliseconds, which a drawn time hardly ever hits.
/// Stored shapes have places in this list, so new ones go at the end.
pub const TARGETS: &[&str] = &[
    "log: about to sync",
    "log: synced",
    "apply: about to apply committed entries",
    "apply: applied but not yet answered",
    "snapshot: install begins",
    "snapshot: part installed",
    "snapshot: install about to finish",
    "membership: joint configuration entered",
    "flush: state flushed but log not yet purged",
    "split: slots frozen",
    "split: about to hand over",
    "outbox: delivered but not yet acknowledged",
    "barrier: writes are held",
    "election: became leader",
    "quarantine: leader hands over its group",
    "outbox: about to deliver",
    "nexus: call made but its result not yet proposed",
];

/// All names that [`Kind::name`] gives.
pub const NAMES: &[&str] = &[
    "crash",
    "crash-in-disk",
    "crash-in-start",
    "stalled-disk",
    "slow-disk",
    "disk-error",
    "full-disk",
    "damage",
    "partition",
    "node-link",
    "worker-link",
    "loss",
    "slow-network",
    "resets",
    "pause",
    "clock-jump",
    "workers-die",
    "lost-disk",
    "join",
    "planned-stop",
    "release",
    "engine-bug",
    "hung-disk",
    "hung-apply",
    "closed-port",
    "slow-link",
    "graph",
    "aimed",
    "old-copy",
    "new-address",
    "drain",
    "move",
    "remove",
    "store-outage",
    "stalled-archiver",
    "fence",
    "abort-split",
];

/// A fault: from a moment on, for some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Fault {
    /// When.
    pub at: Duration,
    /// How long it lasts.
    pub lasts: Duration,
    /// Which node.
    pub node: usize,
    /// What breaks.
    pub kind: Kind,
}

impl Kind {
    /// The [`TARGETS`] that are reached when a group gets a new replica.
    pub const AT_NEW_REPLICAS: std::ops::Range<usize> = 4..8;
    /// That of a change of voters.
    pub const AT_NEW_VOTERS: std::ops::Range<usize> = 7..8;
    /// The one at which a message between workflows is delivered, and its sender does not know that yet.
    pub const AT_ACKNOWLEDGEMENT: std::ops::Range<usize> = 11..12;
    /// That of a damaged replica.
    pub const AT_QUARANTINE: std::ops::Range<usize> = 14..15;
    /// Those of a split.
    pub const AT_SPLITS: std::ops::Range<usize> = 9..11;
    /// The one between a commit and its answer.
    pub const AT_ANSWER: usize = 3;
    /// The one at which a message between workflows is read from the outbox, and not yet sent.
    pub const AT_DELIVERY: usize = 15;
    /// The last one, which only runs with Nexus reach: a handler has responded, and no log has that yet.
    pub const AT_NEXUS_RESULT: usize = 16;

    /// Whether a disk is full during it.
    #[must_use]
    pub fn fills_disk(self) -> bool {
        matches!(self, Self::FullDisk | Self::FullLaggard)
    }

    /// As the coverage table names it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Crash(_) => "crash",
            Self::CrashInDisk(..) => "crash-in-disk",
            Self::CrashInStart(_) => "crash-in-start",
            Self::StalledDisk => "stalled-disk",
            Self::SlowDisk => "slow-disk",
            Self::DiskError(_) => "disk-error",
            Self::FullDisk | Self::FullLaggard => "full-disk",
            Self::DamagedLog | Self::DamagedState | Self::FailingDisk(_) | Self::DamagedBlock => {
                "damage"
            }
            Self::Partition { .. } => "partition",
            Self::NodeLink(_) => "node-link",
            Self::WorkerLink => "worker-link",
            Self::Loss(_) => "loss",
            Self::SlowNetwork => "slow-network",
            Self::Resets(_) | Self::LostAnswers(_) => "resets",
            Self::Pause => "pause",
            Self::ClockJump(_) => "clock-jump",
            Self::WorkersDie => "workers-die",
            Self::LostDisk => "lost-disk",
            Self::Join => "join",
            Self::PlannedStop => "planned-stop",
            Self::Release(_) => "release",
            Self::EngineBug(_) => "engine-bug",
            Self::HungDisk | Self::HungLog => "hung-disk",
            Self::HungApply(_) => "hung-apply",
            Self::ClosedPort { .. } => "closed-port",
            Self::DistantNode(_) | Self::SlowLink(..) => "slow-link",
            Self::Graph(_) => "graph",
            Self::Aimed(..) | Self::AimedAtFirst(..) | Self::AimedAtMark(..) => "aimed",
            Self::OldCopy | Self::OldCopyBesideLaggard | Self::OldCopyDuringRestarts => "old-copy",
            Self::NewAddress => "new-address",
            Self::Drain => "drain",
            Self::Move(_) => "move",
            Self::Remove => "remove",
            Self::StoreOutage => "store-outage",
            Self::StalledArchiver => "stalled-archiver",
            Self::Fence => "fence",
            Self::AbortSplit(_) => "abort-split",
        }
    }
}
