//! What workers have seen of attempts. An attempt is certainly live from its arrival until a heartbeat is sent that succeeds, so the oracle
//! needs no clock of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use mainstay_api::temporal::common::v1::Payloads;
use mainstay_api::temporal::workflowservice::v1::PollActivityTaskQueueResponse as Task;
use mainstay_base::sync::lock;

use crate::coverage;
use crate::violation::{Invariant, ensure};

/// From one moment to another, an attempt was live.
#[derive(Debug)]
struct Span {
    attempt: (String, i32),
    key: String,
    from: u64,
    to: u64,
}

#[derive(Default)]
struct Seen {
    /// Counts the moments.
    now: u64,
    given: BTreeSet<(String, i32)>,
    live: Vec<Span>,
    /// By activity: the result of the completion that was acknowledged.
    completed: BTreeMap<String, Payloads>,
    /// By activity: its result, if it has closed with one.
    closed: BTreeMap<String, Option<Payloads>>,
    is_rule_lifted: bool,
}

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

    pub(crate) fn now(&self) -> u64 {
        let mut seen = lock(&self.seen);
        seen.now += 1;
        seen.now
    }

    /// A worker has got an attempt.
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

    pub(crate) fn lift_rule(&self) {
        lock(&self.seen).is_rule_lifted = true;
    }

    pub(crate) fn was_live(&self, task: &Task, from: u64, to: u64) {
        let (attempt, key) = (
            (task.activity_id.clone(), task.attempt),
            task.priority.clone().unwrap_or_default().fairness_key,
        );
        let live = &mut lock(&self.seen).live;
        live.retain(|span| span.attempt != attempt);
        live.push(Span {
            attempt,
            key,
            from,
            to,
        });
    }

    /// A completion was acknowledged.
    pub(crate) fn completed(&self, activity_id: &str, result: Payloads) {
        let mut seen = lock(&self.seen);
        let earlier = seen.completed.insert(activity_id.into(), result);
        ensure(earlier.is_none(), Invariant::AttemptsEndOnce, || {
            format!("{activity_id} was completed twice")
        });
        seen.check_outcome(activity_id);
    }

    /// A client has got an outcome.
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
