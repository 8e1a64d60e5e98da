//! The words in which callers speak to [`crate::Matching`]: queues, tasks, pollers, events, outputs.

use std::hash::{DefaultHasher, Hash, Hasher};

use mainstay_base::{Duration, Knob, Timestamp};

/// A task's number: unique among all tasks held, chosen by the caller.
pub type TaskId = u64;
/// A poller's number: unique among all pollers waiting, chosen by the caller.
pub type PollerId = u64;

/// Stands for a version of the workers' code. 0: none.
pub type VersionKey = u64;

/// The key of a version.
#[must_use]
pub fn version_key(deployment: &str, build: &str) -> VersionKey {
    let mut hasher = DefaultHasher::new();
    (deployment, build).hash(&mut hasher);
    hasher.finish().max(1)
}

/// What a queue's tasks are for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum QueueKind {
    /// Workflow tasks and queries.
    Workflow,
    /// Activity tasks; only these queues obey the rate that pollers ask for.
    Activity,
    /// Requests to start or cancel Nexus operations.
    Nexus,
}

/// Names one queue.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct QueueKey {
    /// The namespace's id, not its name.
    pub namespace_id: String,
    /// The queue's name, normal or sticky.
    pub name: String,
    /// Workflow and activity queues of one name are two queues.
    pub kind: QueueKind,
}

/// Something a poller can be given.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Task {
    /// The task's number.
    pub id: TaskId,
    /// 1 is first, and 0 means the default of 3.
    pub priority: i32,
    /// When it was created: its place among tasks of one priority.
    pub created: Timestamp,
    /// Its place among tasks that were created together. Unlike the id, it is the same when the task is offered again.
    pub sequence: u64,
    /// Its queue is one worker's sticky queue: it must not wait for a worker that is gone.
    pub sticky: bool,
    /// A query: it has no row, so it is no part of the backlog.
    pub query: bool,
    /// Whose turn it takes among tasks of one priority.
    pub fairness: Fairness,
    /// The version whose workers may have it. 0: workers without one.
    pub version: VersionKey,
}

/// Among whom a queue is shared fairly.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fairness {
    /// The key's hash; 0 is no key.
    pub key: u64,
    /// The key's share, in thousandths of the usual one.
    pub weight_thousandths: u32,
}

impl Default for Fairness {
    fn default() -> Self {
        Self {
            key: 0,
            weight_thousandths: 1_000,
        }
    }
}

/// One waiting poll of a worker.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Poller {
    /// The poll's number.
    pub id: PollerId,
    /// The worker's identity, as shown to people.
    pub identity: String,
    /// The rate that the worker asks for the whole queue; the last poll decides, and 0 means pause.
    pub rate_per_second: Option<f64>,
    /// The worker's build id, as shown to people.
    pub build_id: Option<String>,
    /// The deployment that the worker is of, if it tells one.
    pub deployed: Option<WorkerDeployment>,
    /// Only kept for the caller, who may start a task for the poll.
    pub worker: Option<Box<WorkerDetails>>,
}

/// What else a poll for activities says about its worker.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WorkerDetails {
    /// The key of its heartbeats.
    pub instance_key: String,
    /// Where it polls for commands.
    pub control_queue: String,
    /// The name of its SDK.
    pub sdk_name: String,
    /// The version of its SDK.
    pub sdk_version: String,
}

/// How many tasks of a queue may run at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Concurrency {
    /// In all. Without it no permits are counted.
    pub total: Option<u32>,
    /// For each fairness key.
    pub per_key: Option<u32>,
    /// No task is handed out.
    pub is_stopped: bool,
}

impl Poller {
    /// The version whose tasks it takes.
    pub(crate) fn version(&self) -> VersionKey {
        let versioned = self
            .deployed
            .as_ref()
            .filter(|deployed| deployed.is_versioned);
        versioned.map_or(0, |deployed| {
            version_key(&deployed.deployment, &deployed.build)
        })
    }
}

/// What a worker tells of its deployment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WorkerDeployment {
    /// The deployment's name.
    pub deployment: String,
    /// The id of the build.
    pub build: String,
    /// It takes tasks of this version only. Otherwise the names are just shown, and it takes tasks without a version.
    pub is_versioned: bool,
}

/// What happened.
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// A task wants a poller. A task that is already held is ignored.
    Offer {
        /// The queue.
        queue: QueueKey,
        /// The task.
        task: Task,
    },
    /// A task no longer wants a poller. Unknown tasks are ignored.
    Retract {
        /// The task.
        task: TaskId,
    },
    /// A poll arrived. A poller that already waits is ignored.
    Poll {
        /// The queue.
        queue: QueueKey,
        /// The poller.
        poller: Poller,
    },
    /// A poll ended unanswered. Unknown pollers are ignored.
    EndPoll {
        /// The poller.
        poller: PollerId,
    },
    /// The queue's worker shut down: its pollers and their traces are forgotten, its sticky tasks become unavailable.
    Unload {
        /// The queue.
        queue: QueueKey,
    },
    /// The queue's rate was set by people, or is no longer: then that of its workers counts.
    SetRate {
        /// The queue.
        queue: QueueKey,
        /// Tasks per second; 0 means pause.
        per_second: Option<f64>,
    },
    /// The rate of each fairness key was set, or is no longer.
    SetKeyRate {
        /// The queue.
        queue: QueueKey,
        /// Tasks per second of a key of weight 1; 0 means pause.
        per_second: Option<f64>,
    },
    /// The queue has a concurrency limit, or no longer. From now on each match takes a permit, and the queue is not forgotten.
    SetConcurrency {
        /// The queue.
        queue: QueueKey,
        /// The limit.
        limit: Option<Concurrency>,
        /// The fairness keys of all permits in use, if they replace what was counted.
        held: Option<Vec<u64>>,
    },
    /// A task that was handed out runs no more.
    ReturnPermit {
        /// The queue.
        queue: QueueKey,
        /// The task's fairness key.
        key: u64,
    },
    /// Time passed.
    Tick,
}

/// What the caller must do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Output {
    /// Give the task to the poller; neither is held any more.
    Match {
        /// The task.
        task: TaskId,
        /// The poller.
        poller: PollerId,
    },
    /// The worker of a sticky queue is gone; the task is held no more and should be offered to its normal queue.
    StickyUnavailable {
        /// The task.
        task: TaskId,
    },
}

/// How long things are remembered. [`Default`] is Temporal's choice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// A sticky queue whose last poller left longer ago than this is unavailable.
    pub sticky_window: Duration,
    /// A poller is described this long after its last poll.
    pub poller_history: Duration,
    /// An empty queue without pollers is forgotten after this.
    pub queue_idle: Duration,
    /// Identities remembered for one queue; the oldest is dropped first.
    pub identities_max: usize,
}

/// Longer than the sticky window: a queue that is forgotten has no recent poller.
const QUEUE_IDLE: Knob<Duration> = Knob::new(
    "matching: idle time before a queue is forgotten",
    Duration::from_secs(300),
    &[Duration::from_secs(15)],
);

impl Default for Limits {
    fn default() -> Self {
        Self {
            sticky_window: Duration::from_secs(10),
            poller_history: Duration::from_secs(300),
            queue_idle: QUEUE_IDLE.get(),
            identities_max: 1_000,
        }
    }
}

/// One worker identity that polled a queue, with workers of one version.
#[derive(Clone, PartialEq, Debug)]
pub struct PollerInfo {
    /// The worker's identity.
    pub identity: String,
    /// When it last began, ended or was answered a poll.
    pub last_access: Timestamp,
    /// The rate it last asked for.
    pub rate_per_second: Option<f64>,
    /// Its build id.
    pub build_id: Option<String>,
    /// Its deployment.
    pub deployed: Option<WorkerDeployment>,
}

/// A queue as shown to people.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct QueueInfo {
    /// Who polled in the last five minutes, latest first.
    pub pollers: Vec<PollerInfo>,
    /// Tasks waiting, without queries.
    pub backlog_count: i64,
    /// Age of the oldest of them; zero without backlog.
    pub backlog_age: Duration,
    /// Count and age of the backlog of each priority that has one.
    pub backlog_by_priority: Vec<(i32, i64, Duration)>,
    /// Tasks offered per second, over the last 30 s.
    pub add_rate: f64,
    /// Tasks matched per second, over the last 30 s.
    pub dispatch_rate: f64,
    /// The rate limit in force.
    pub rate_limit: Option<f64>,
    /// Whether people set it; else the last worker did.
    pub rate_set_by_people: bool,
    /// Whether a rate limit has kept a task from a poller in the last 30 s.
    pub is_limiting: bool,
}
