//! What the server told its clients and workers. In the end it is compared with the final histories.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_api::temporal::workflowservice::v1::PollActivityTaskQueueResponse;
use mainstay_base::Timestamp;
use mainstay_sim_runtime::{draw, trace};
use prost::Message;

use crate::violation::{Invariant, ensure};

/// What was promised in a run of the simulator. Runs are named by run id.
#[derive(Debug, Default)]
pub struct Promises {
    /// By run: the longest history that a worker acted on.
    pub seen: BTreeMap<String, Vec<Bytes>>,
    /// Run, activity and attempt that a worker was given.
    pub starts: BTreeSet<(String, String, i32)>,
    /// By run and activity: the last attempt that a worker was given.
    pub attempts: BTreeMap<(String, String), Attempt>,
    /// By workflow: the fencing tokens that workers were given, and when, in true time.
    pub fencing_tokens: BTreeMap<String, Vec<(Duration, Bytes)>>,
    /// Tokens of the attempts that were reported as failed in a run with the faults of `mainstay test`.
    pub given_up: BTreeSet<Bytes>,
    /// By the id of a workflow or schedule: how many of its pauses are not known to be over.
    pub open_pauses: BTreeMap<String, u32>,
    /// Run and activity whose completion was acknowledged.
    pub activities: BTreeSet<(String, String)>,
    /// Run and started event of workflow tasks whose completion was acknowledged.
    pub workflow_tasks: BTreeSet<(String, i64)>,
    /// Workflow and name of signals that were acknowledged.
    pub signals: BTreeSet<(String, String)>,
    /// By the name of a signal: how many of its tries were told that they were discarded.
    pub discarded_signals: BTreeMap<String, usize>,
    /// Run and timer, with the true time before which it must not fire.
    pub timers: BTreeMap<(String, String), Duration>,
    /// Tokens of workflow tasks and activities whose completion was acknowledged.
    pub spent_tasks: Vec<Bytes>,
    /// The same of activities.
    pub spent_activities: Vec<Bytes>,
    /// What was said of updates.
    pub updates: Vec<ToldUpdate>,
    /// Workflow and id of updates that were refused because a workflow task failed.
    pub aborted: BTreeSet<(String, String)>,
    /// Workflows that updates were sent to, whatever came of them.
    pub updated: BTreeSet<String>,
    /// Schedules that were made, by id.
    pub schedules: BTreeMap<String, MadeSchedule>,
    /// Batch jobs that were begun.
    pub jobs: BTreeMap<String, BegunJob>,
    /// Runs that a client asked to delete, and whether that was acknowledged.
    pub doomed: BTreeMap<String, bool>,
    /// Shards that clients were told would be split off.
    pub splits: BTreeSet<u32>,
    /// Runs that clients were told they began.
    pub begun: BTreeSet<String>,
    /// Runs whose close was shown.
    pub closed: BTreeSet<String>,
    /// The versions of workers that became current after the first.
    pub promotions: Vec<Promotion>,
    /// What became of versions of workers that nobody needs any more.
    pub ended: Retirements,
    /// What timers may be early.
    pub tolerance: Duration,
    /// How much earlier they may be if they were set by the earlier of two clocks.
    pub clock_behind: Duration,
    /// When the last fault was over.
    pub quiet_since: Duration,
}

/// An attempt of an activity, and what decides when it may time out.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// Its task token.
    pub token: Bytes,
    /// Counted from 1.
    pub number: i32,
    /// Since 1970, in the servers' time.
    pub started: Duration,
    /// When the worker had it, in true time.
    pub received: Duration,
    /// How long it may take.
    pub start_to_close: Duration,
    /// How long it may be silent.
    pub heartbeat_timeout: Option<Duration>,
    /// At least so long after its start came the last heartbeat that was acknowledged.
    pub heartbeat_after: Duration,
    /// Whether the worker has said, or tried to say, that it failed.
    pub has_failed: bool,
}

/// Retired worker versions: what the operator was told, and has done.
#[derive(Clone, Debug, Default)]
pub struct Retirements {
    /// Builds whose workers do not run.
    pub off_duty: BTreeSet<&'static str>,
    /// Builds that were said to be drained.
    pub drained: Vec<DrainedVersion>,
    /// Builds that were deleted, and when each had been made.
    pub deleted: BTreeMap<&'static str, Option<prost_types::Timestamp>>,
}

/// How a version became current.
#[derive(Clone, Copy, Debug)]
pub struct Promotion {
    /// Its build.
    pub build: &'static str,
    /// The largest share of workflows that its ramp was given, in percent.
    pub percentage: u64,
    /// When it became current, by the server's clock.
    pub at: Timestamp,
}

/// A version that was said to have no workflows left.
#[derive(Clone, Copy, Debug)]
pub struct DrainedVersion {
    /// Its build.
    pub build: &'static str,
    /// When others got its place, by the server's clock.
    pub since: Timestamp,
    /// When nothing was found any more.
    pub at: Timestamp,
}

/// What a client was told of an update.
#[derive(Clone, Debug)]
pub struct ToldUpdate {
    /// The run that took it.
    pub execution: WorkflowExecution,
    /// Its id.
    pub id: String,
    /// What was told.
    pub told: Told,
}

/// How far an update is said to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told {
    /// A worker accepted it.
    Accepted,
    /// It was completed, with this answer.
    Completed(String),
    /// It was accepted and failed, or its workflow closed before.
    Failed(String),
    /// It was rejected.
    Rejected,
    /// A reset brought it back, and a worker completed a task without a word of it.
    PassedOver,
}

/// A batch job that a client began.
#[derive(Clone, Debug)]
pub struct BegunJob {
    /// It cancels; else it signals.
    pub cancels: bool,
    /// The workflow that it concerns, or all.
    pub workflow_id: Option<String>,
}

/// A schedule that a client made.
#[derive(Clone, Copy, Debug)]
pub struct MadeSchedule {
    /// Seconds between its times.
    pub interval: u64,
    /// How often it acts.
    pub count: u64,
    /// Whether the client was told that it exists.
    pub acknowledged: bool,
    /// Whether it was paused on the way.
    pub paused: bool,
}

/// Events without what may differ while they are not written: the server's own number of an event, and the name of who
/// took a task, which readers of history are not told before (as in Temporal). No replay looks at either.
#[must_use]
pub fn as_shown(events: &[Bytes]) -> Vec<Bytes> {
    events
        .iter()
        .map(|event| HistoryEvent::decode(event.clone()).map_or(event.clone(), shown))
        .collect()
}

fn shown(mut event: HistoryEvent) -> Bytes {
    event.task_id = 0;
    if let Some(Attributes::WorkflowTaskStartedEventAttributes(started)) = event.attributes.as_mut()
    {
        started.identity.clear();
    }
    event.encode_to_vec().into()
}

/// The first event in which two histories differ.
#[must_use]
pub fn difference(one: &[Bytes], other: &[Bytes]) -> String {
    let shown = |event: &Bytes| {
        HistoryEvent::decode(event.clone())
            .map(|event| format!("{event:?}"))
            .unwrap_or_default()
    };
    let mut pairs = one.iter().zip(other).enumerate();
    let differs = pairs.find(|(_, (one, other))| one != other);
    differs.map_or("one is shorter".into(), |(place, (one, other))| {
        format!(
            "event {} was {} and is {}",
            place + 1,
            shown(one),
            shown(other)
        )
    })
}

/// The promises of one run of the simulator.
#[derive(Debug, Default)]
pub struct Ledger(Mutex<Promises>);

impl Ledger {
    /// What was promised so far.
    pub fn promises(&self) -> MutexGuard<'_, Promises> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What a cluster has to keep that is restored to now, or to a later moment.
    pub fn lasting(&self) -> Self {
        let now = self.promises();
        // Others left nothing that a backup could have.
        let is_in_history =
            |update: &&ToldUpdate| !matches!(update.told, Told::Rejected | Told::PassedOver);
        Self(Mutex::new(Promises {
            seen: now.seen.clone(),
            starts: now.starts.clone(),
            activities: now.activities.clone(),
            workflow_tasks: now.workflow_tasks.clone(),
            signals: now.signals.clone(),
            updates: now.updates.iter().filter(is_in_history).cloned().collect(),
            schedules: now.schedules.clone(),
            jobs: now.jobs.clone(),
            doomed: now.doomed.clone(),
            closed: now.closed.clone(),
            ..Promises::default()
        }))
    }

    /// Adds what a restored cluster may have or lack: all that the old one was asked for until its end.
    pub fn allow(&self, old: &Self) {
        let (mut own, old) = (self.promises(), old.promises());
        for (id, made) in &old.schedules {
            own.schedules.entry(id.clone()).or_insert(MadeSchedule {
                acknowledged: false,
                ..*made
            });
        }
        for run in old.doomed.keys() {
            own.doomed.entry(run.clone()).or_insert(false);
        }
        own.updated.clone_from(&old.updated);

        // Also those given out after the restore point: their workers may still run.
        own.fencing_tokens.clone_from(&old.fencing_tokens);
        own.open_pauses = old.open_pauses.keys().map(|id| (id.clone(), 1)).collect();
    }

    /// A worker was given this history.
    ///
    /// # Panics
    /// If a worker was given another history before.
    pub fn saw(&self, execution: &WorkflowExecution, events: &[Bytes]) {
        let events = &as_shown(events)[..];
        let mut promises = self.promises();
        let seen = promises.seen.entry(execution.run_id.clone()).or_default();
        let common = seen.len().min(events.len());
        let stable = seen[..common] == events[..common];
        ensure(stable, Invariant::HistoryIsStable, || {
            format!(
                "the history of {execution:?} changed under a worker: {}",
                difference(seen, events)
            )
        });
        if events.len() > seen.len() {
            *seen = events.to_vec();
        }
    }

    /// A worker was given this attempt.
    ///
    /// # Panics
    /// If one was given it before.
    pub fn activity_started(&self, execution: &WorkflowExecution, activity: &str, attempt: i32) {
        let new =
            self.promises()
                .starts
                .insert((execution.run_id.clone(), activity.into(), attempt));
        ensure(new, Invariant::SingleStart, || {
            format!("activity {activity} of {execution:?}: attempt {attempt} again")
        });
    }

    /// A worker was given this task token by a poll that it sent at `polled`.
    ///
    /// # Panics
    /// If its fencing token is not above all that workers had for the workflow by then.
    pub fn fenced(&self, execution: &WorkflowExecution, task_token: &Bytes, polled: Duration) {
        let token = task_token.slice(task_token.len() - 16..);
        let mut promises = self.promises();
        let given = promises
            .fencing_tokens
            .entry(execution.workflow_id.clone())
            .or_default();
        let higher = given
            .iter()
            .find(|(received, earlier)| *received <= polled && *earlier >= token);
        ensure(higher.is_none(), Invariant::FencingTokensRise, || {
            format!("an activity of {execution:?} has the token {token:x} after {higher:x?}")
        });
        given.push((trace::now(), token));
    }

    /// Changes what is known of the attempt that this task is, unless a later one has begun.
    pub fn note_attempt(
        &self,
        task: &PollActivityTaskQueueResponse,
        change: impl FnOnce(&mut Attempt),
    ) {
        let key = (
            task.workflow_execution.clone().unwrap_or_default().run_id,
            task.activity_id.clone(),
        );
        self.promises()
            .attempts
            .get_mut(&key)
            .filter(|last| last.number == task.attempt)
            .map(change);
    }

    /// Whether a worker was given a later attempt than this task.
    pub fn has_later_attempt(&self, task: &PollActivityTaskQueueResponse) -> bool {
        let key = (
            task.workflow_execution.clone().unwrap_or_default().run_id,
            task.activity_id.clone(),
        );
        self.promises()
            .attempts
            .get(&key)
            .is_some_and(|last| last.number > task.attempt)
    }

    /// The completion of an activity was acknowledged.
    pub fn activity_completed(&self, execution: &WorkflowExecution, activity: &str, token: Bytes) {
        let mut promises = self.promises();
        promises
            .activities
            .insert((execution.run_id.clone(), activity.into()));
        promises.spent_activities.push(token);
    }

    /// The completion of a workflow task was acknowledged.
    pub fn workflow_task_completed(
        &self,
        execution: &WorkflowExecution,
        started_event_id: i64,
        token: Bytes,
    ) {
        let mut promises = self.promises();
        promises
            .workflow_tasks
            .insert((execution.run_id.clone(), started_event_id));
        promises.spent_tasks.push(token);
    }

    /// A worker is about to ask for this timer: it cannot fire sooner than its span from now.
    pub fn timer_wanted(&self, execution: &WorkflowExecution, timer: &str, span: Duration) {
        let due = trace::now() + span;
        // A first request may have been done although nobody heard of it.
        self.promises()
            .timers
            .entry((execution.run_id.clone(), timer.into()))
            .or_insert(due);
    }

    /// A drawn token of a workflow task, or of an activity, that was spent.
    #[must_use]
    pub fn spent(&self, activity: bool) -> Option<Bytes> {
        let promises = self.promises();
        let tokens = if activity {
            &promises.spent_activities
        } else {
            &promises.spent_tasks
        };
        (!tokens.is_empty()).then(|| tokens[draw(0..tokens.len() as u64) as usize].clone())
    }

    /// A pause of this workflow, its activities or this schedule is about to be sent.
    pub fn pause_begins(&self, id: &str) {
        *self.promises().open_pauses.entry(id.into()).or_default() += 1;
    }

    /// That pause was refused, or it was acknowledged at its first try and so was its end.
    pub fn pause_ends(&self, id: &str) {
        *self.promises().open_pauses.entry(id.into()).or_default() -= 1;
    }

    /// A signal was acknowledged.
    pub fn signaled(&self, workflow_id: &str, name: &str) {
        self.promises()
            .signals
            .insert((workflow_id.into(), name.into()));
    }
}
