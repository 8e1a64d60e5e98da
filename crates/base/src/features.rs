//! Feature levels: one number decides how entries are applied, what nodes send each other, and what they write to disk.
//!
//! The level of a cluster rises once all its nodes know the next one. Until then every node behaves as the release before it, so that it can
//! go back to that. Each change of behaviour has a constant here that names it and says at which level it begins; the code asks
//! `level >= features::NAME`. What an old level means never changes: old logs and archives are replayed with it.

/// What the first release does. A cluster, group or directory that says nothing is at this level.
pub const FIRST: u32 = 1;

/// The highest level that this binary knows.
pub const NEWEST: u32 = 5;

/// A request that is repeated is known by its workflow, whichever of the workflow's runs did what it asked.
pub const REQUESTS_PER_WORKFLOW: u32 = 2;

/// What a run asked of other workflows happens though the run has closed, and a reset learns what became of it.
pub const MESSAGES_OUTLIVE_RUNS: u32 = 2;

/// A run is ended for its size only by what its own worker adds, not by what others send to it.
pub const LIMITS_SPARE_RECEIVERS: u32 = 2;

/// Cron lines mean what Temporal reads in them, and calendars keep their pace on days on which clocks are changed.
pub const STEADY_CALENDARS: u32 = 2;

/// Priorities and names of task queues in workers' commands are checked as those in requests.
pub const CHECKED_COMMANDS: u32 = 2;

/// A run that follows another has the attempt, priority, result and time-out that Temporal gives it.
pub const FAITHFUL_SUCCESSORS: u32 = 2;

/// Triggers of a schedule that come together start a workflow each, and jitter passes no time over.
pub const EVERY_SCHEDULED_TIME: u32 = 2;

/// An activity whose deadlines pass together has no further attempt if one of them is for the whole activity.
pub const LAST_DEADLINE_FIRST: u32 = 2;

/// A signal with start begins a run at once that waits for its start delay, but not one that waits for its next cron time or attempt.
pub const SIGNALS_KEEP_CRON_TIMES: u32 = 2;

/// A second answer to an update in one completion is refused, in words that tell what is provisional.
pub const UPDATES_ANSWERED_ONCE: u32 = 2;

/// The list of a run's builds is read as the JSON that it is: an id with a line break or a letter written as `\u00e9` stays itself.
pub const BUILDS_READ_AS_JSON: u32 = 2;

/// Workflows stay on a version of their workers' code, or move between versions, as their workers and operators say.
pub const WORKFLOW_VERSIONS: u32 = 2;

/// `RaiseLevel`, the operation that lets the first entry of a level be logged.
pub const OPERATION_RAISE_LEVEL: u32 = 2;

/// `PutAccess`, the operation that sets API keys and other rows of access control.
pub const OPERATION_PUT_ACCESS: u32 = 2;

/// Clusters are backed up and restored: groups have write barriers, schedules can skip what they missed,
/// `ReleaseCluster` lets a restored cluster work, and `ReportBackup` records the last backup.
pub const BACKUPS: u32 = 2;

/// `PutArchive`, the operation that says where the cluster archives itself.
pub const OPERATION_PUT_ARCHIVE: u32 = 2;

/// `ImportWorkflow`, the operation that has an open workflow of the past go on.
pub const OPERATION_IMPORT_WORKFLOW: u32 = 2;

/// Workflows that were told of each other before a majority was lost find each other again in the cluster that is made of what was left.
pub const LOST_MAJORITIES: u32 = 2;

/// `ChangeDeployment`, the operation that changes worker deployments.
pub const OPERATION_CHANGE_DEPLOYMENT: u32 = 2;

/// A node can wait until another has applied the metadata group's log up to an index.
pub const AWAIT_METADATA: u32 = 2;

/// Events name whoever asked for them, where callers are known.
pub const PRINCIPALS: u32 = 2;

/// Only entries change rows: no index is added when a shard is opened.
pub const ROWS_COME_FROM_ENTRIES: u32 = 2;

/// A node tells the others that its disk is full, and they lead its groups meanwhile.
pub const FULL_DISKS_ARE_TOLD: u32 = 2;

/// An entry that fails in apply is discarded by agreement of the replicas, and a workflow whose entries keep failing is set aside.
pub const FAULT_ISOLATION: u32 = 3;

/// Long polls are forwarded under a service number of their own, so that they do not count against the limit of other calls.
pub const LONG_POLL_SERVICE: u32 = 3;

/// A replica that starts asks the other voters what is committed, and helps to elect nobody who lacks that.
pub const COMMIT_QUERIES: u32 = 3;

/// A reset renews the execution time-out, needs no current run, and always applies changes of options again.
pub const RESETS_START_AFRESH: u32 = 3;

/// What operators do to a task that waits takes effect at once: a priority, a time-out during a backoff, a reset, a workflow's pause.
pub const TASKS_OBEY_OPERATORS: u32 = 3;

/// An action of a schedule that waits for its jitter survives an update, a pause that is over by then, and a restore.
/// A repeated update is applied once.
pub const JITTER_SURVIVES_CHANGES: u32 = 3;

/// The least time between the runs of a chain counts from the end of a run's backoff.
pub const RUN_INTERVAL_AFTER_BACKOFF: u32 = 3;

/// A run can be pinned to its own version though the leader had not seen it there yet.
pub const PINNING_IN_PLACE: u32 = 3;

/// Events and descriptions have more of what Temporal's have: rising task ids, no null memo fields, `use_workflow_build_id`,
/// binary checksums, the identity of a heartbeat, the count of external payloads, and attempts and failures across a pause.
pub const FAITHFUL_DETAILS: u32 = 3;

/// Nodes ask a task queue's owner whether it has a rate limit, and tell it of pollers that have shut down.
pub const QUEUE_OWNER_CALLS: u32 = 3;

/// A leader tells its group's time with a read index, so that ordered lists do not depend on the clock of the asked node.
pub const SHARD_TIME_IN_READ_INDEX: u32 = 3;

/// Payloads may be larger than 2 MiB, and operators can set the sizes of a transaction and of a history.
pub const LARGE_PAYLOADS: u32 = 3;

/// An operator's change of a member is a compare-and-set, so that concurrent ones cannot undo each other.
pub const CONDITIONAL_MEMBER_CHANGES: u32 = 3;

/// A sticky poll starts a workflow task that has no schedule-to-start time-out, even if the run no longer names its queue.
pub const STALE_STICKY_POLLS: u32 = 3;

/// The end of an activity is forwarded with a poll of its worker, and the leader returns the workflow task that it starts for that poll.
pub const SPARE_POLLS: u32 = 3;

/// The last level of the state's tables is compressed with Zstandard, which earlier releases cannot read.
pub const ZSTD_TABLES: u32 = 3;

/// Nexus: endpoints, operations, completion callbacks, and task queues of handlers.
pub const NEXUS: u32 = 3;

/// Activities that clients start without a workflow.
pub const STANDALONE_ACTIVITIES: u32 = 3;

/// A namespace can limit and pause its task queues, pause activities by rules, and have the attempts of lost workers retried. Workers are
/// told of cancellations, and lists show how often an activity has failed.
pub const ACTIVITY_CONTROLS: u32 = 3;

/// Nodes pass the heartbeats of workers on to each other.
pub const SHARED_WORKER_HEARTBEATS: u32 = 3;

/// The leader of a shard puts the completion of a workflow task together from pages.
pub const COMPLETION_PAGES: u32 = 3;

/// A leader offers only the first tasks of a long backlog, and tells the queue's owner how many more there are.
pub const TASK_WINDOWS: u32 = 3;

/// A run can have a clock of its own, which skips the time in which nobody works on the run.
pub const TIME_SKIPPING: u32 = 3;

/// An import can be a fork: paused, with its timers as they were at the cut, and without the original's children.
pub const FORKS: u32 = 3;

/// A retried start of a standalone activity gets the run that it started or joined, whichever run is current.
pub const ACTIVITY_START_REQUESTS: u32 = 4;

/// A command with `force` removes only what it names: no other run, and no entity of another kind with the same entity id.
pub const NARROW_FORCE: u32 = 4;
/// A schedule has a window of unanswered starts, an entry fires timers only up to a number of written bytes, and large tasks say their size.
pub const PACED_WORK: u32 = 4;
/// A large input of an activity has a row of its own.
pub const ACTIVITY_INPUT_ROWS: u32 = 4;
/// A shard forgets the lowest valid permit of a task queue whose limit was cleared.
pub const LOWEST_PERMITS_END_WITH_LIMITS: u32 = 4;
/// The deletion of a namespace waits for undelivered callbacks, as that of a workflow does.
pub const CALLBACKS_OUTLIVE_NAMESPACES: u32 = 4;
/// The configurations of task queues are deleted with their namespace.
pub const QUEUE_CONFIGS_END_WITH_NAMESPACES: u32 = 4;
/// Callbacks are attached by the entry that accepts their update, and fail if a reset drops it or has it rejected.
pub const CALLBACKS_COME_WITH_UPDATES: u32 = 4;
/// A search attribute keeps the type that its client has named.
pub const CLIENT_ATTRIBUTE_TYPES: u32 = 4;
/// A large failure that is kept for a retry keeps its causes, its encoded attributes and the beginning of its stack trace.
pub const TRUNCATED_FAILURES: u32 = 4;
/// As on Temporal: the retry state of an activity that times out, a start delay after a reset, a second for each workflow task, no empty memo.
pub const FAITHFUL_TIMEOUTS: u32 = 4;
/// An imported history may have unknown events that workers may ignore.
pub const IGNORABLE_EVENTS: u32 = 4;
/// A leader tells the owners of task queues when it has offered all its tasks.
pub const ORDERED_TAKEOVER: u32 = 4;
/// Entries carry the defaults that operators have set for timeouts and for time skipping.
pub const CONFIGURED_DEFAULTS: u32 = 4;

/// A command is refused if no worker could poll its task queue, whose name has too many bytes.
pub const POLLABLE_QUEUES: u32 = 4;

/// Shards are split automatically, also on a single node and beside backups, and are balanced by weight and load.
pub const AUTO_SCALING: u32 = 4;

/// The owner of a busy task queue lets other nodes match their own tasks and polls.
pub const LOCAL_MATCHING: u32 = 4;

/// A namespace can be held, and takes exact copies of runs and schedules meanwhile.
pub const MIGRATIONS: u32 = 4;

/// A cluster can be fenced and its archive closed. A restored cluster knows all that it descends from.
pub const STANDBY_FENCE: u32 = 4;

/// Histories can move to an object store at the end of their retention.
pub const ARCHIVAL: u32 = 4;

/// A message below its low-water mark is answered as such, and not as done. A sender that still holds it sends it under a new id.
pub const BELOW_MARK_OUTCOME: u32 = 5;

/// The entry that fires timers starts the workflow tasks of all its runs for reserved polls.
pub const TIMERS_START_TASKS: u32 = 5;

/// A cluster can hold a lease on its archive, which nodes pass on to each other.
pub const ARCHIVE_LEASE: u32 = 5;

/// `RepairRelation`, the operation that makes up for a lost message between workflows.
pub const OPERATION_REPAIR_RELATION: u32 = 5;

/// A start of a child or an action that is repeated after a quorum loss is answered with the first run of its own chain. A
/// schedule stops waiting for a lost workflow that cannot begin again.
pub const REPEATED_STARTS: u32 = 5;

/// A child's close reaches every run that a reset has made of its parent, also if the parent's own run has expired.
pub const CLOSES_REACH_RESET_RUNS: u32 = 5;

/// Only a completion without commands and messages counts as a heartbeat of its workflow task, and can be timed out for that.
pub const PROGRESS_ENDS_HEARTBEATS: u32 = 5;

/// A shard creates no entity in a namespace that it knows as deleted, or has removed.
pub const NO_STARTS_AFTER_DELETION: u32 = 5;

/// A replica that starts also asks the other nodes for their votes, and does not lead again in a term that it may have forgotten.
pub const VOTE_QUERIES: u32 = 5;

/// A split compares its copy with a majority of the old replicas before the new shard serves.
pub const VERIFIED_SPLITS: u32 = 5;

/// A split can be aborted until it is committed: the operations `AbortSplit`, `CommitSplit` and `UndoSplit`.
pub const ABORTABLE_SPLITS: u32 = 5;

/// A lost member is replaced in both shards of a split that is under way.
pub const REPLACEMENTS_DURING_SPLITS: u32 = 5;

/// A started Nexus operation records which handler gave its token.
pub const TOKEN_SOURCES: u32 = 5;

/// A recovery from quorum loss may have a started Nexus operation send its start or its cancellation again.
pub const REPEATED_NEXUS_CALLS: u32 = 5;

/// The grants of API keys for a namespace end with its deletion, and do not pass to the next namespace of that name.
pub const GRANTS_END_WITH_NAMESPACES: u32 = 5;

/// A login link that was made with an API key, and its session, end when the key's secret is rotated out.
pub const LINKS_END_WITH_SECRETS: u32 = 5;

/// Log entries carry the limits of a run (`Limits::run`) and those of search attributes, as an operator has set them.
pub const CONFIGURED_RUN_LIMITS: u32 = 5;

/// Commands of workers, imports and migrations meet the limits that requests of clients meet.
pub const LIMITS_ON_EVERY_WAY_IN: u32 = 5;

/// A search attribute of any type may hold a list, and filters find each of its items.
pub const LISTS_IN_ANY_ATTRIBUTE: u32 = 5;

/// A migration can store a run that its cutover has missed, and its record tells such a run from one that was deleted.
pub const MISSED_RUNS: u32 = 5;

/// A namespace can choose the rules of its filters. Earlier releases would ignore the choice, and find other rows.
pub const FILTER_RULES: u32 = 5;

/// A migration copies worker deployments whole, the last result of a schedule, and the state of a run that no event records.
/// Replay reads the deprecated fields in which Temporal 1.27 named versions.
pub const COMPLETE_COPIES: u32 = 5;

/// A namespace can be held for its way back to Temporal, and its shards say whether that has stopped a message.
pub const DEPARTURES: u32 = 5;

/// The fields that Temporal's API gained for server 1.33 are stored and obeyed.
pub const API_1_33: u32 = 5;

/// A namespace's data can ask for a notice when a run closes, and set the retention by status and type. A run can be kept.
pub const CLOSE_RULES: u32 = 5;

/// A completion callback can go to a Nexus handler on a worker.
pub const HANDLER_CALLBACKS: u32 = 5;

/// The leader of a shard tells another node whether one workflow is set aside.
pub const SET_ASIDE_LOOKUP: u32 = 5;

/// An entry that erases many runs, at the end of their retention or with their namespace, stops at a number of bytes.
pub const PACED_ERASURE: u32 = 5;

/// A leader that takes a task out of its queue and keeps its row names its load, so that it cannot undo a later load's offer.
pub const WITHDRAWALS: u32 = 5;

/// Which release was the first to know each level.
const RELEASES: [(u32, &str); 5] = [
    (1, "0.1.0"),
    (2, "0.1.1"),
    (3, "0.1.2"),
    (4, "0.2.0"),
    (5, "0.3.0"),
];

/// The oldest release that knows a level, if this binary has heard of it.
#[must_use]
pub fn first_release_with(level: u32) -> Option<&'static str> {
    RELEASES
        .iter()
        .find(|(known, _)| *known == level)
        .map(|(_, release)| *release)
}

/// How a binary describes itself to other nodes: its release, and the newest level that it knows, as `0.1.1+2`.
#[must_use]
pub fn describe_binary(release: &str, newest: u32) -> String {
    format!("{release}+{newest}")
}

/// The release in such a description.
#[must_use]
pub fn release_of(binary: &str) -> &str {
    binary
        .split_once('+')
        .map_or(binary, |(release, _)| release)
}

/// The newest level that a binary knows, by its description. The first release did not tell.
#[must_use]
pub fn newest_of(binary: &str) -> u32 {
    binary
        .split_once('+')
        .and_then(|(_, level)| level.parse().ok())
        .unwrap_or(FIRST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_level_has_its_release() {
        let levels: Vec<u32> = RELEASES.iter().map(|(level, _)| *level).collect();
        assert_eq!(levels, (FIRST..=NEWEST).collect::<Vec<_>>());
        assert_eq!(first_release_with(NEWEST + 1), None);
    }

    #[test]
    fn a_binary_tells_what_it_knows() {
        assert_eq!(newest_of(&describe_binary("0.1.5", 3)), 3);
        assert_eq!(release_of("0.1.5+3"), "0.1.5");
        assert_eq!(newest_of("0.1.0"), FIRST);
        assert_eq!(newest_of(""), FIRST);
    }
}
