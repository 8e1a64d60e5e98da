//! The table that says whether a command may run now: a row for each condition of the cluster, a column for each kind of command.
//!
//! `node::routing::command_gate` finds out which conditions hold, and enforces the verdicts. The table is here because apply reads the
//! rows of the fence, too. So those two rows are part of the state machine, and changing them needs a feature level.

use crate::record::fence_record::Phase;

/// What a command does, as far as the gate cares. [`crate::operations`] gives each operation its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandKind {
    /// A call that needs a worker and is no log entry yet: a query, an update or a Nexus request.
    Call,
    /// Starts something or moves it on: a start, a signal, a timer, a message, a setting of a namespace.
    Work,
    /// Hands a task to a worker.
    Dispatch,
    /// Changes how a workflow will go on: a cancellation, a reset, new options.
    Steer,
    /// Terminates, deletes or pauses.
    Stop,
    /// Reports on work that was handed out: a result or a heartbeat.
    Report,
    /// Starts a batch job that terminates or deletes.
    Cleanup,
    /// Starts or stops continuous backup.
    Archive,
    /// Changes API keys or access settings.
    Access,
    /// Only keeps this cluster running, so that a standby loses nothing without it: members, replicas, splits, the fence.
    Upkeep,
}

/// A state of the cluster or of a node in which not every command may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// A switchover has begun, and workers may still report.
    Draining,
    /// The cluster is fenced for a switchover, or the fence is being lifted.
    Fenced,
    /// A standby was promoted.
    Superseded,
    /// The node has not found the archive open for as long as its lease lasts, so a standby may have been promoted.
    LeaseExpired,
    /// A shard on the node has a later epoch of the fence than the node's metadata, so the node may have missed a fence or a lease.
    MetadataBehind,
    /// A starting node has not ruled out yet that a standby was promoted.
    PromotionUnchecked,
    /// The cluster was restored and not released, or the node does not know yet that it was not.
    Restored,
    /// The command's namespace is held for a migration. Apply enforces this for entries, and exempts the migration's own.
    NamespaceHeld,
    /// A split is handing the command's slot to another shard. The search for the leader enforces this, as it does for reads.
    SlotFrozen,
    /// The command's shard has no majority with room on the disk.
    DiskFull,
    /// The leader's disk is full, and the command is large new work.
    LargeWorkOnFullDisk,
    /// The leader's disk has only the reserve for deletions left, and the command is large and no new work.
    LargeResultInReserve,
    /// The leader's disk has no room even for deletions.
    DiskExhausted,
    /// The command is large, and such commands have used their share of the leader's memory.
    MemoryShort,
}

/// A cell of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The condition does not stop it.
    Run,
    /// It is refused where it enters. A leader still proposes it, so that what has entered before can finish.
    RefuseAtEntry,
    /// The leader refuses it too.
    Refuse,
    /// It is delayed until the condition ends.
    Wait,
}

impl Condition {
    /// What becomes of a command of this kind while the condition holds.
    ///
    /// The columns are the variants of [`CommandKind`], in their order: `Steer` cancels, resets or changes options, and
    /// `Stop` terminates, deletes or pauses. `Entry` refuses a command only where it enters,
    /// so one that has entered before can finish. `Refuse` makes the leader refuse it too. `Wait` delays it until the
    /// condition ends.
    ///
    /// The first six rows keep a primary from working beside a standby that is, or may be, promoted in its place. A
    /// *fence* stops the primary for that, and a *lease* limits how long it works without finding the archive open.
    #[must_use]
    #[rustfmt::skip]
    pub const fn verdict(self, kind: CommandKind) -> Verdict {
        use Verdict::{Refuse, RefuseAtEntry as Entry, Run, Wait};

        let row = match self {
            //                             Call    Work    Dispatch Steer   Stop    Report  Cleanup Archive Access  Upkeep
            Self::Draining =>             [Entry,  Entry,  Refuse,  Entry,  Run,    Run,    Run,    Refuse, Run,    Run],
            Self::Fenced =>               [Refuse, Refuse, Refuse,  Refuse, Refuse, Refuse, Refuse, Refuse, Refuse, Run],
            // A standby was promoted. The keys of a cluster that stays readable must be revocable.
            Self::Superseded =>           [Refuse, Refuse, Refuse,  Refuse, Refuse, Refuse, Refuse, Refuse, Run,    Run],
            // Stopping the backup is the way out if the bucket stays unreachable.
            Self::LeaseExpired =>         [Refuse, Refuse, Refuse,  Refuse, Refuse, Refuse, Refuse, Run,    Run,    Run],
            // The node may have missed a fence, or has just started and has not yet looked for a promoted standby.
            Self::MetadataBehind =>       [Refuse, Refuse, Refuse,  Refuse, Refuse, Refuse, Refuse, Run,    Run,    Run],
            Self::PromotionUnchecked =>   [Entry,  Entry,  Entry,   Entry,  Entry,  Entry,  Entry,  Run,    Run,    Run],
            // A restored cluster is held until an operator releases it. Operators can already say what must not resume.
            Self::Restored =>             [Entry,  Entry,  Entry,   Run,    Run,    Entry,  Entry,  Run,    Run,    Run],
            // A namespace is held during its migration from another cluster.
            Self::NamespaceHeld =>        [Refuse, Refuse, Refuse,  Refuse, Refuse, Refuse, Refuse, Run,    Run,    Run],
            // A split is handing the command's slot, its range of entities, to another shard.
            Self::SlotFrozen =>           [Wait,   Wait,   Wait,    Wait,   Wait,   Wait,   Wait,   Run,    Run,    Run],
            // What frees space, or ends work that was handed out, goes on.
            Self::DiskFull =>             [Run,    Entry,  Entry,   Entry,  Run,    Run,    Run,    Run,    Run,    Run],
            Self::LargeWorkOnFullDisk =>  [Run,    Refuse, Run,     Refuse, Run,    Run,    Run,    Run,    Run,    Run],
            Self::LargeResultInReserve => [Run,    Run,    Run,     Run,    Refuse, Refuse, Run,    Run,    Run,    Run],
            Self::DiskExhausted =>        [Run,    Refuse, Refuse,  Refuse, Refuse, Refuse, Refuse, Refuse, Refuse, Refuse],
            Self::MemoryShort =>          [Run,    Wait,   Wait,    Wait,   Wait,   Wait,   Wait,   Wait,   Wait,   Wait],
        };
        row[kind as usize]
    }

    /// Whether the node at which a command enters refuses it.
    #[must_use]
    pub const fn refuses_at_entry(self, kind: CommandKind) -> bool {
        matches!(self.verdict(kind), Verdict::RefuseAtEntry | Verdict::Refuse)
    }

    /// Whether a leader keeps a command out of the log.
    #[must_use]
    pub const fn refuses_at_leader(self, kind: CommandKind) -> bool {
        matches!(self.verdict(kind), Verdict::Refuse)
    }

    /// The condition that holds in this phase of the fence. None while the fence is open.
    #[must_use]
    pub const fn of_fence(phase: Phase) -> Option<Self> {
        match phase {
            Phase::Open => None,
            Phase::Draining => Some(Self::Draining),
            Phase::Fenced | Phase::Lifting => Some(Self::Fenced),
            Phase::Superseded => Some(Self::Superseded),
        }
    }
}
