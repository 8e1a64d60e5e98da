//! An attempt of an activity goes to one worker, an activity closes once, and no more attempts are live than the
//! concurrency limits allow.
//!
//! The evidence is what workers and clients report here. An attempt is certainly live from its arrival until the
//! sending of its last successful heartbeat, so the oracle needs no clock of the cluster. Outside that span it is not
//! counted, since the server may have timed it out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use mainstay_api::temporal::common::v1::Payloads;
use mainstay_api::temporal::workflowservice::v1::PollActivityTaskQueueResponse as Task;
use mainstay_base::sync::lock;

use crate::coverage;
use crate::violation::{Invariant, ensure};

/// An interval of [logical time](Ledger::now) in which an attempt was certainly live.
#[derive(Debug)]
struct Span {
    /// The activity id and the number of the attempt.
    attempt: (String, i32),
    /// The activity's fairness key.
    key: String,
    from: u64,
    to: u64,
}

/// What workers and clients have reported so far.
#[derive(Default)]
struct Seen {
    /// The logical clock.
    now: u64,
    /// The activity id and number of each attempt that a worker has received.
    given: BTreeSet<(String, i32)>,
    live: Vec<Span>,
    /// By activity: the result of the completion that was acknowledged.
    completed: BTreeMap<String, Payloads>,
    /// By activity: its result, if it has closed with one.
    closed: BTreeMap<String, Option<Payloads>>,
    is_rule_lifted: bool,
}

/// Collects and judges the attempts of one task queue with concurrency limits.
pub(crate) struct Ledger {
    max_running: usize,
    max_running_per_key: Option<usize>,
    /// The activity type that a workflow rule pauses until [`Self::lift_rule`].
    ruled_type: String,
    seen: Mutex<Seen>,
}

impl Ledger {
    pub(crate) fn new(
        max_running: usize,
        max_running_per_key: Option<usize>,
        ruled_type: String,
    ) -> Self {
        Self {
            max_running,
            max_running_per_key,
            ruled_type,
            seen: Mutex::default(),
        }
    }

    /// Advances the logical clock, and returns a time that is later than all earlier ones.
    pub(crate) fn now(&self) -> u64 {
        let mut seen = lock(&self.seen);
        seen.now += 1;
        seen.now
    }

    /// Records that a worker has received an attempt of an activity. The attempt must be new, and not of the activity
    /// type that a workflow rule pauses, unless that rule has been lifted.
    pub(crate) fn given(&self, task: &Task) {
        coverage::met("limited-attempt");

        let mut seen = lock(&self.seen);
        let is_new = seen.given.insert((task.activity_id.clone(), task.attempt));
        ensure(is_new, Invariant::AttemptsEndOnce, || {
            format!(
                "attempt {} of {} was given twice",
                task.attempt, task.activity_id
            )
        });

        let is_ruled = task
            .activity_type
            .as_ref()
            .is_some_and(|kind| kind.name == self.ruled_type);
        ensure(
            !is_ruled || seen.is_rule_lifted,
            Invariant::ConcurrencyLimitsHold,
            || format!("{} runs against a rule", task.activity_id),
        );
    }

    /// Allows attempts of the ruled type from now on. Call it before the request that lifts the rule.
    pub(crate) fn lift_rule(&self) {
        lock(&self.seen).is_rule_lifted = true;
    }

    /// Records that an attempt was live between two logical times. This replaces its earlier span.
    pub(crate) fn was_live(&self, task: &Task, from: u64, to: u64) {
        let attempt = (task.activity_id.clone(), task.attempt);
        let key = task.priority.clone().unwrap_or_default().fairness_key;

        let live = &mut lock(&self.seen).live;
        live.retain(|span| span.attempt != attempt);
        live.push(Span {
            attempt,
            key,
            from,
            to,
        });
    }

    /// Records an acknowledged completion, of which an activity may have only one.
    pub(crate) fn completed(&self, activity_id: &str, result: Payloads) {
        let mut seen = lock(&self.seen);
        let earlier = seen.completed.insert(activity_id.into(), result);
        ensure(earlier.is_none(), Invariant::AttemptsEndOnce, || {
            format!("{activity_id} was completed twice")
        });
        seen.check_outcome(activity_id);
    }

    /// Records the outcome that a client has received.
    pub(crate) fn closed(&self, activity_id: &str, result: Option<&Payloads>) {
        let mut seen = lock(&self.seen);
        seen.closed.insert(activity_id.into(), result.cloned());
        seen.check_outcome(activity_id);
    }

    /// Whether the activities that hold their permits have had all of them at one moment.
    pub(crate) fn was_saturated(&self) -> bool {
        let seen = lock(&self.seen);
        let holding = |span: &&Span| span.attempt.0.starts_with("hold-");
        seen.live
            .iter()
            .filter(holding)
            .any(|span| seen.live_at(span.from).filter(holding).count() >= self.max_running)
    }

    /// Checks the number of live attempts at the start of each span, which is where it can rise.
    pub(crate) fn check_limits(&self) {
        let seen = lock(&self.seen);
        for span in &seen.live {
            let live: Vec<&Span> = seen.live_at(span.from).collect();
            let of_key = live.iter().filter(|other| other.key == span.key).count();
            let holds = live.len() <= self.max_running
                && self.max_running_per_key.is_none_or(|most| of_key <= most);
            ensure(holds, Invariant::ConcurrencyLimitsHold, || {
                format!(
                    "the limits are {} and {:?} per key, and live at once were {live:?}",
                    self.max_running, self.max_running_per_key
                )
            });
        }
    }
}

impl Seen {
    fn live_at(&self, moment: u64) -> impl Iterator<Item = &Span> {
        self.live
            .iter()
            .filter(move |span| (span.from..=span.to).contains(&moment))
    }

    /// Once both are known, an activity's outcome must be the result of its acknowledged completion.
    fn check_outcome(&self, activity_id: &str) {
        if let (Some(acknowledged), Some(outcome)) = (
            self.completed.get(activity_id),
            self.closed.get(activity_id),
        ) {
            ensure(
                outcome.as_ref() == Some(acknowledged),
                Invariant::AttemptsEndOnce,
                || {
                    format!(
                        "{activity_id} was completed with {acknowledged:?}, and its outcome is {outcome:?}"
                    )
                },
            );
        }
    }
}
