//! Senders that signal other workflows and start children, in rounds.
//!
//! A run recognises a repeated signal by its request id. So a second execution shows in the histories only where the first
//! found no run, and some receivers start late.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::temporal::command::v1::Command;
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_sim_runtime::draw;

use crate::client::namespace::{Namespace, pick};
use crate::conventions::{payloads, workflow_id};
use crate::fault::outbox_mistakes;
use crate::oracle::{self, Run};
use crate::play::focus::driving;
use crate::violation::{Invariant, ensure};
use crate::worker::commands;

pub(super) const NAMESPACE: &str = "low-water-marks";
/// Workflows are numbered: first the receivers that are there from the beginning, then the late ones, then the senders.
const EARLY_RECEIVERS: u64 = 5;
const RECEIVERS: u64 = 8;
/// With the small value of its knob, the entry of a delivery has room for two such signals.
const LARGE_INPUT_BYTES: usize = 17 << 10;

/// The clients of this workload. All clones share the count of rounds.
#[derive(Clone)]
pub(super) struct Traffic {
    namespace: Namespace,
    senders: u64,
    rounds: Arc<AtomicU64>,
}

impl Traffic {
    pub(super) fn new(addresses: Vec<SocketAddr>) -> Self {
        Self {
            namespace: Namespace::new(NAMESPACE, addresses),
            senders: draw(1..4),
            rounds: Arc::default(),
        }
    }

    pub(super) fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    pub(super) fn any_sender(&self) -> u64 {
        RECEIVERS + draw(0..self.senders)
    }

    pub(super) fn any_early_receiver() -> u64 {
        draw(0..EARLY_RECEIVERS)
    }

    /// Starts the senders and the early receivers.
    pub(super) async fn begin(self) {
        self.namespace.register().await;
        self.start((0..EARLY_RECEIVERS).chain(self.sender_numbers()))
            .await;
    }

    pub(super) async fn start_late_receivers(self) {
        self.start(EARLY_RECEIVERS..RECEIVERS).await;
    }

    /// A start may be repeated, which tells its run again.
    async fn start(&self, numbers: impl Iterator<Item = u64>) -> Vec<WorkflowExecution> {
        let ids = Vec::from_iter(numbers.map(workflow_id));
        join_all(ids.iter().map(|id| driving::start(&self.namespace, id))).await
    }

    pub(super) fn sender_numbers(&self) -> impl Iterator<Item = u64> + use<> {
        RECEIVERS..RECEIVERS + self.senders
    }

    /// One try of a sender to send some messages. It has a new connection, so that a node which stands still stops few rounds.
    pub(super) async fn round(self, sender: u64) {
        self.slow_round(sender, Duration::ZERO).await;
    }

    /// The same with a worker that holds its task for some time.
    pub(super) async fn slow_round(self, sender: u64, think_time: Duration) {
        let round = self.rounds.fetch_add(1, Ordering::Relaxed);
        let sender = workflow_id(sender);

        let signal = |number| {
            commands::signal_other(&sender, &format!("{round}.{number}"), draw(0..RECEIVERS))
        };
        let mut commands = Vec::from_iter((0..pick(&[1, 2, 4, 9])).map(signal));
        if draw(0..3) == 0 {
            let place = draw(0..commands.len() as u64) as usize;
            let child = commands::child_id(&sender, &round.to_string());
            commands.insert(place, driving::start_child(&child));
        }
        let namespace = self.namespace.reconnected();
        driving::try_commands_slowly(&namespace, &sender, commands, think_time).await;
    }

    /// Each sender signals some receivers, and insists on it. Large signals do not all fit into the entry that delivers them.
    pub(super) async fn last_round(self) {
        let input_bytes = pick(&[0, 0, LARGE_INPUT_BYTES]);
        let round = self.rounds.fetch_add(1, Ordering::Relaxed);
        for sender in self.sender_numbers().map(workflow_id) {
            let signals = |attempt: u32| -> Vec<Command> {
                let signal = |receiver| {
                    let step = format!("{round}.{attempt}.{receiver}");
                    with_input(
                        commands::signal_other(&sender, &step, receiver),
                        input_bytes,
                    )
                };
                (0..EARLY_RECEIVERS).map(signal).collect()
            };
            driving::give_commands(&self.namespace, &sender, signals).await;
        }
    }

    /// Ends all workflows, and holds their histories against each other. All outboxes must be empty.
    pub(super) async fn finish(self) {
        let executions = self
            .start((0..RECEIVERS).chain(self.sender_numbers()))
            .await;
        join_all(executions.iter().map(|run| self.namespace.terminate(run))).await;
        let mut runs = self.read_runs(&executions).await;

        let events = runs.iter().flat_map(|run| &run.events);
        let children = Vec::from_iter(events.filter_map(|event| match &event.attributes {
            Some(Event::ChildWorkflowExecutionStartedEventAttributes(started)) => {
                started.workflow_execution.clone()
            }
            _ => None,
        }));
        runs.extend(self.read_runs(&children).await);

        oracle::external::check(&runs);
        oracle::children::check(&runs, None);
        runs.iter().for_each(check_all_answered);

        // A message that a leader was made to forget is overtaken.
        if !outbox_mistakes::has_hit_any() {
            check_order(&runs);
        }
    }

    async fn read_runs(&self, executions: &[WorkflowExecution]) -> Vec<Run> {
        let read = |execution| driving::read_run(&self.namespace, execution);
        join_all(executions.iter().map(read)).await
    }
}

fn with_input(mut signal: Command, bytes: usize) -> Command {
    if let Some(Attributes::SignalExternalWorkflowExecutionCommandAttributes(attributes)) =
        &mut signal.attributes
    {
        attributes.input = payloads(&"x".repeat(bytes));
    }
    signal
}

/// A sender that is never told the outcome of a message would wait for ever.
fn check_all_answered(sender: &Run) {
    let mut unanswered = 0;
    for event in &sender.events {
        match event.event_type() {
            EventType::SignalExternalWorkflowExecutionInitiated
            | EventType::StartChildWorkflowExecutionInitiated => unanswered += 1,
            EventType::ExternalWorkflowExecutionSignaled
            | EventType::SignalExternalWorkflowExecutionFailed
            | EventType::ChildWorkflowExecutionStarted => unanswered -= 1,
            _ => {}
        }
    }
    ensure(unanswered == 0, Invariant::EverythingCompletes, || {
        format!(
            "{:?} still waits for {unanswered} outcomes",
            sender.execution
        )
    });
}

/// The signals of one sender reach a receiver in the order in which they were sent.
fn check_order(runs: &[Run]) {
    let mut origins = BTreeMap::new();
    for sender in runs {
        for event in &sender.events {
            if let Some(Event::SignalExternalWorkflowExecutionInitiatedEventAttributes(sent)) =
                &event.attributes
            {
                origins.insert(
                    &sent.signal_name,
                    (&sender.execution.run_id, event.event_id),
                );
            }
        }
    }

    for receiver in runs {
        let mut last_of_sender = BTreeMap::new();
        for event in &receiver.events {
            if let Some(Event::WorkflowExecutionSignaledEventAttributes(signal)) = &event.attributes
                && let Some((sender, sent_at)) = origins.get(&signal.signal_name)
            {
                let last = last_of_sender.insert(sender, sent_at);
                ensure(
                    last < Some(sent_at),
                    Invariant::ExternalRequestsArriveOnce,
                    || format!("{} was overtaken by a later signal", signal.signal_name),
                );
            }
        }
    }
}
