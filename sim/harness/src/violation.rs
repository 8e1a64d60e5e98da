//! How a run says which invariant did not hold.
//!
//! A violation is a panic of the task that saw it: that ends the simulation at the very moment. Its text begins with
//! the invariant's name in brackets, so that a minimised run can be held against the first one.

use std::fmt;

/// What must hold in every run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// What the server acknowledged is in the final histories, once.
    AcknowledgedEffects,
    /// Every history obeys the grammar of events.
    EventGrammar,
    /// A worker never acts on events that are later different.
    HistoryIsStable,
    /// An attempt of an activity is handed out once.
    SingleStart,

    /// The fencing token of a workflow's activities rises.
    FencingTokensRise,
    /// A workflow that skips time lands on what is due next, and its clock never goes back.
    SkipsAreExact,
    /// A fork keeps the events of its original, waits while it is paused, ends alike, and leaves the original alone.
    ForksFollowOriginals,
    /// A held namespace changes only by imports. After a migration, all that the source had accepted is done once.
    CopiesFollowOriginals,
    /// Nothing fires before its time.
    NeverEarly,
    /// A token of the past is refused.
    StaleTokensRefused,
    /// Client operations on one workflow id have an order that explains every answer.
    Linearizable,
    /// Mutable state is what its history says, and every index row has an owner.
    StateFollowsHistory,
    /// Checks of stored data find what is lost, and repairs change only what they are asked to.
    RepairsAreExact,
    /// Lists and counts say what the histories say.
    ListsFollowHistories,
    /// A query sees every signal that was acknowledged before it was asked.
    FreshQueries,
    /// An update is accepted behind every signal that was acknowledged before it was sent.
    FreshUpdates,
    /// A run's result is what its history says.
    ResultFollowsHistory,
    /// After the last fault everything completes.
    EverythingCompletes,
    /// While a healthy majority is connected, it serves within a bound, however long a fault lasts.
    MajorityServes,
    /// A node that cannot serve does not report that it is ready, and `cluster check` names a problem. One that can does.
    HealthIsTrue,
    /// A task meets a waiting poll promptly.
    PromptDispatch,
    /// A long poll never ends with an answer that an SDK takes for the end of a history that goes on.
    LongPollsGoOn,
    /// Every time-out was due.
    TimeoutsAreDue,
    /// No timer is late without a fault that explains it.
    TimersAreOnTime,
    /// After recovery every group has its full set of voters.
    GroupsHaveAllVoters,
    /// A drained node stays drained until an operator resumes it.
    DrainsLast,
    /// A closed workflow is deleted after its retention, and not before.
    RetentionHolds,
    /// The target of a namespace's notices hears of each close that the rules name, before the run is deleted.
    ClosesAreTold,
    /// A notice is signed, tells a close that has happened and that the rules name, and is the same when it is repeated.
    NoticesAreTrue,
    /// A restore point has all that was committed by its time, and an archive offers no other state as one.
    RestorePointsAreWhole,
    /// Soon after the last fault an archive has a restore point.
    ArchiveCanBeRestored,
    /// A standby can be promoted at any time without its archive, and has then the rows of a fresh restore.
    StandbyFollows,
    /// A fenced cluster changes no workflow, and of a primary and its standbys only one goes on.
    OnePrimary,
    /// A run whose retention has ended is in the cluster or in the object store.
    HistoriesAreArchived,
    /// A restore has nothing that happened after its time.
    RestoreEndsInTime,
    /// What was shown is shown again after a power loss.
    NothingForgotten,
    /// The server never answers what tells of a fault inside it.
    NoInternalErrors,
    /// Without a fault, no call fails with a retryable error.
    CalmCallsSucceed,
    /// Responses are those that were recorded from Temporal.
    ResponsesAsRecorded,
    /// Responses are those of a reference model, and what it says must happen does.
    ModelsHold,
    /// A message is acknowledged only after its delivery, and a replica is read only when it is up to date.
    ContractsHold,
    /// No entry fails in apply, unless a fault makes it.
    EntriesApply,
    /// A node stops itself only for a reason that the disk gave.
    NoNeedlessStop,
    /// A full disk refuses new work. It accepts results, and does not stop the node.
    FullDiskRefuses,
    /// What a node caches is what its rows say, and exactly the tasks that leaders offer are in queues.
    MemoryFollowsRows,
    /// Nothing stays in a node's memory or in its shares when all callers have gone.
    MemoryIsReleased,
    /// Entries, batches, logs and reads of logs stay within their limits in bytes.
    WorkIsBounded,
    /// Replicas are equal at equal positions.
    ReplicasAgree,
    /// The rows of a replica are those that its log gives, whatever the batches and caches.
    StateFollowsLog,
    /// An operation whose read or write fails says so, or ends as it would have without.
    IoErrorsAreReported,
    /// A child starts once, ends as its parent is told, and its parent's end does to it what was agreed.
    ChildrenFollowParents,
    /// A signal or cancel request from one workflow to another arrives once if its sender is told so, and else never.
    ExternalRequestsArriveOnce,
    /// A Nexus operation ends once, as its own handler says, and that handler works once.
    OperationsEndOnce,
    /// An attempt goes to one worker, and an activity closes once, as was acknowledged.
    AttemptsEndOnce,
    /// No more attempts are live than a task queue's limits allow, and none starts against a workflow rule.
    ConcurrencyLimitsHold,
    /// Every permit returns, and no task waits while its permit and a poll are free.
    PermitsAreUsed,
    /// An acknowledged update is in the history, once, as it was told; a rejected one is not.
    UpdatesAreKept,
    /// A schedule acts at each of its times, once, and not early.
    SchedulesActOnce,
    /// Retries and cron schedules begin runs in order, not early, and no more often than they may.
    ChainsFollowPolicies,
    /// Each slot is one shard's, by the table, by what shards say, and by their rows.
    SlotsHaveOneShard,
    /// A batch job ends, and does to each workflow once what it says.
    JobsEnd,
    /// A pinned workflow stays on its version, and no other one goes back.
    VersionsHold,
    /// A version that is drained has no pinned workflow, and one that was deleted is gone.
    VersionsEnd,
    /// No call succeeds that its caller's roles forbid.
    RolesHold,
    /// No good key is denied what it may do.
    GoodKeysOpen,
    /// No node accepts a key long after its end.
    EndedKeysClose,
    /// No team changes another's workflows, except through a Nexus endpoint that it may call.
    TeamsStayApart,
    /// A valid request is refused only with a status that allows a retry.
    ValidRequestsSucceed,
    /// No node says of a namespace whose registration was acknowledged that it does not exist.
    NamespacesAreKnown,
    /// Filtered, sorted and grouped lists and counts say what the search attributes say.
    ListsFollowAttributes,
    /// A task goes only to a poll of its own namespace and task queue.
    TasksStayInTheirQueue,
    /// Without a failover, a backlog is dispatched by priority, then in fair turns between fairness keys.
    DispatchFollowsPriority,
    /// Without a failover, a task queue dispatches no faster than its rate limit and one second's burst allow.
    RateLimitsHold,
    /// A request that is refused changes nothing.
    RefusalsHaveNoEffect,
    /// A long poll for a close event ends with that event, or with a token to go on.
    WaitersSeeTheClose,
    /// What is at a limit is stored whole, and what is beyond it is refused.
    LimitsAreExact,
    /// Nothing of a deleted namespace is shown or dispatched in a later one of its name.
    DeletedNamespacesLeaveNothing,
    /// What an operator must not do is refused, with the status for it.
    InvalidOperationsAreRefused,
    /// Metrics agree with each other, with the rows, and with what clients and histories say.
    MetricsAreTrue,
    /// A calm cluster spreads its replicas and leaders evenly.
    LoadIsBalanced,
    /// No shard is split automatically without a trigger, or beyond the limit.
    SplitsHaveCauses,
    /// A calm cluster does no more work than was recorded.
    CostsStayWithinBudget,

    /// A replica that has forgotten a commit helps to elect no leader that lacks it, if a node that it reaches knows of it.
    CommitFloorHolds,
    /// A replica whose rows or log differ from those of the majority is found, and no other one is blamed.
    DivergenceIsFound,
    /// A quarantined replica serves nothing and copies its rows to no other, until it is rebuilt from a sound one.
    QuarantineHolds,
    /// All replicas end with the same verdict on an entry that failed, and its caller is told that one.
    VerdictsAgree,
    /// A low-water mark passes only messages that their sender has settled, and passes all of those in the end.
    LowWaterMarksAreExact,
    /// A split moves exactly the rows of its slots, and one shard at most accepts writes for a slot at any time.
    SplitsKeepRows,
    /// After a quorum loss the shards fit each other, and have all that the surviving node knew to be committed.
    ShardsAreReconciled,
    /// A primary commits no change of a workflow behind its fence or after the end of its lease.
    FenceHolds,
    /// A wrong clock that a majority contradicts dates no entry, and keeps no node with a right clock from serving.
    WrongClocksAreOutvoted,
    /// After a change of a due time, its effect comes at the new time without any further call, and not at the old one.
    ChangesTakeEffect,
    /// A guard refuses exactly what it must, and each boolean of a request decides what it says.
    GuardsAreExact,
    /// A node that was away has in its caches exactly the metadata of its rows.
    MetadataCachesAreFresh,
    /// In a calm cluster, a policy makes each decision that is due.
    DueDecisionsAreMade,
    /// Work that reaches a limit in bytes is split, paged or refused, and nothing of it is lost.
    ByteLimitsHold,
}

impl Invariant {
    /// As printed.
    #[must_use]
    pub fn name(self) -> String {
        let mut name = String::new();
        for letter in format!("{self:?}").chars() {
            if letter.is_uppercase() && !name.is_empty() {
                name.push('-');
            }
            name.push(letter.to_ascii_lowercase());
        }
        name
    }
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())
    }
}

/// Ends the run.
///
/// # Panics
/// Always.
pub fn violated(invariant: Invariant, detail: impl fmt::Display) -> ! {
    panic!("[{invariant}] {detail}")
}

/// Ends the run if something does not hold.
///
/// # Panics
/// If it does not.
pub fn ensure(holds: bool, invariant: Invariant, detail: impl FnOnce() -> String) {
    if !holds {
        violated(invariant, detail());
    }
}

/// The invariant that a run's last words name, or `panic` for other ones.
#[must_use]
pub fn kind(reason: &str) -> &str {
    let named = reason
        .strip_prefix('[')
        .and_then(|rest| rest.split_once(']'));
    match named {
        Some((name, _)) => name,
        None if reason.starts_with("no end after") => "over-time",
        None => "panic",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_names_its_invariant() {
        assert_eq!(Invariant::NeverEarly.name(), "never-early");
        assert_eq!(kind("[never-early] a timer"), "never-early");
        assert_eq!(kind("index out of bounds"), "panic");
    }
}
