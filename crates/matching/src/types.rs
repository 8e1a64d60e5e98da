//! The types in the interface of [`crate::Matching`]: queues, tasks, pollers, events and outputs.

use std::hash::{DefaultHasher, Hash, Hasher};

use mainstay_base::{Duration, Knob, Timestamp};

/// A task's number: unique among all tasks held, chosen by the caller.
pub type TaskId = u64;
/// A poller's number: unique among all pollers waiting, chosen by the caller.
pub type PollerId = u64;

/// The hash of a worker deployment version. 0 means unversioned.
pub type VersionKey = u64;

/// Hashes a deployment name and a build id. The result is never 0.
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

/// A task that waits for a poller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Task {
    /// The task's number.
    pub id: TaskId,
    /// 1 is the highest priority, and 0 means the default of 3.
    pub priority: i32,
    /// When the task was created. Older tasks go first within a priority and a fair turn.
    pub created: Timestamp,
    /// Orders tasks that were created at the same time. Unlike the id, it is the same when the task is offered again.
    pub sequence: u64,
    /// Whether the task is in a worker's sticky queue, where it must not wait for a worker that is gone.
    pub sticky: bool,
    /// Whether the task is a query. A query has no row, so it is no part of the backlog.
    pub query: bool,
    /// The key and weight by which the task takes turns within its priority.
    pub fairness: Fairness,
    /// The worker version that may get the task. 0 means unversioned workers.
    pub version: VersionKey,
}

/// A task's fairness key and weight. Keys share a queue in proportion to their weights.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fairness {
    /// The key's hash; 0 is no key.
    pub key: u64,
    /// The key's weight in thousandths; the default weight is 1,000.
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
    /// The worker's identity, for `DescribeTaskQueue`.
    pub identity: String,
    /// The rate limit that the worker requests for the whole queue. The latest poll decides, and 0 pauses the queue.
    pub rate_per_second: Option<f64>,
    /// The worker's build id, for `DescribeTaskQueue`.
    pub build_id: Option<String>,
    /// The worker's deployment, if it reports one.
    pub deployed: Option<WorkerDeployment>,
    /// Not used by matching. The caller needs it to start a task for the poll.
    pub worker: Option<Box<WorkerDetails>>,
}

/// What else a poll for activities says about its worker.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WorkerDetails {
    /// The key that identifies the worker in its heartbeats.
    pub instance_key: String,
    /// The task queue on which the worker polls for commands.
    pub control_queue: String,
    /// The name of its SDK.
    pub sdk_name: String,
    /// The version of its SDK.
    pub sdk_version: String,
}

/// How many tasks of a queue may run at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Concurrency {
    /// The limit of the whole queue. Without it no permits are counted, so `per_key` has no effect.
    pub total: Option<u32>,
    /// The limit of each fairness key.
    pub per_key: Option<u32>,
    /// Whether the queue dispatches no task at all.
    pub is_stopped: bool,
}

impl Poller {
    /// The version whose tasks the poller takes, or 0 if it is unversioned.
    pub(crate) fn version(&self) -> VersionKey {
        match &self.deployed {
            Some(deployed) if deployed.is_versioned => {
                version_key(&deployed.deployment, &deployed.build)
            }
            _ => 0,
        }
    }
}

/// What a worker reports about its deployment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WorkerDeployment {
    /// The deployment's name.
    pub deployment: String,
    /// The id of the build.
    pub build: String,
    /// Whether the worker takes only tasks of this version. Otherwise the names are only displayed, and it takes unversioned tasks.
    pub is_versioned: bool,
}

/// An input of [`crate::Matching::handle`].
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// Queues a task. A task that is already queued is ignored.
    Offer {
        /// The queue.
        queue: QueueKey,
        /// The task.
        task: Task,
    },
    /// Removes a task from its queue. Unknown tasks are ignored.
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
    /// The queue's worker shut down: its pollers and their history are forgotten, and its sticky tasks become unavailable.
    Unload {
        /// The queue.
        queue: QueueKey,
    },
    /// An operator set or removed the queue's rate limit. Without one, the rate that its workers request applies.
    SetRate {
        /// The queue.
        queue: QueueKey,
        /// Tasks per second; 0 means pause.
        per_second: Option<f64>,
    },
    /// An operator set or removed the rate limit of each fairness key.
    SetKeyRate {
        /// The queue.
        queue: QueueKey,
        /// Tasks per second of a key of weight 1; 0 means pause.
        per_second: Option<f64>,
    },
    /// Sets or removes the queue's concurrency limit. While it has one, each match takes a permit, and the queue is not forgotten.
    SetConcurrency {
        /// The queue.
        queue: QueueKey,
        /// The limit.
        limit: Option<Concurrency>,
        /// The fairness key of each permit in use, which replaces the counts. With `None` the counts stay.
        held: Option<Vec<u64>>,
    },
    /// A dispatched task no longer runs, so its permit is free.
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

/// How long pollers and idle queues are remembered. [`Default`] has Temporal's values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// A sticky queue whose last poller left longer ago than this is unavailable.
    pub sticky_window: Duration,
    /// A poller stays in the queue's description this long after its last poll.
    pub poller_history: Duration,
    /// An empty queue without pollers is forgotten after this.
    pub queue_idle: Duration,
    /// The most worker identities that one queue remembers. The oldest is dropped first.
    pub identities_max: usize,
}

/// The default of [`Limits::queue_idle`]. It must exceed the sticky window, because a forgotten queue has no recent poller.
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

/// A recent poller of a queue. There is one for each worker identity and version.
#[derive(Clone, PartialEq, Debug)]
pub struct PollerInfo {
    /// The worker's identity.
    pub identity: String,
    /// When one of its polls last began, ended or was answered.
    pub last_access: Timestamp,
    /// The rate limit that it last requested.
    pub rate_per_second: Option<f64>,
    /// Its build id.
    pub build_id: Option<String>,
    /// Its deployment.
    pub deployed: Option<WorkerDeployment>,
}

/// A queue's state, for `DescribeTaskQueue`.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct QueueInfo {
    /// The pollers of the last five minutes, latest first.
    pub pollers: Vec<PollerInfo>,
    /// The number of waiting tasks, without queries.
    pub backlog_count: i64,
    /// The age of the oldest task in the backlog, or zero without a backlog.
    pub backlog_age: Duration,
    /// Each priority that has a backlog, with the number of its tasks and the age of the oldest.
    pub backlog_by_priority: Vec<(i32, i64, Duration)>,
    /// Tasks offered per second, over the last 30 s.
    pub add_rate: f64,
    /// Tasks matched per second, over the last 30 s.
    pub dispatch_rate: f64,
    /// The rate limit in force.
    pub rate_limit: Option<f64>,
    /// Whether an operator set the rate limit. Otherwise it is that of the latest poll.
    pub rate_set_by_people: bool,
    /// Whether a rate limit has kept a task from a poller in the last 30 s.
    pub is_limiting: bool,
}
