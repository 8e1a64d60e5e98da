//! One writer: the client and the worker of a workflow that lasts, and the client of some that come and go.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_api::temporal::command::v1::Command;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{EventType, WorkflowExecutionStatus};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::namespace::v1::UpdateNamespaceInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_sim_runtime::draw;
use prost::Message;
use tonic::Code;

use super::Site;
use crate::client::namespace::{back_off, named_queue, once, pick, retry, succeed};
use crate::conventions::workflow_id;
use crate::oracle::Run;
use crate::violation::{Invariant, ensure};
use crate::worker::commands;

/// A task that a fault has swallowed is soon tried again.
const TASK_TIMEOUT: Duration = Duration::from_secs(3);
/// Timers are due during the copy, during the freeze, or after it.
const TIMER_MILLIS: [u64; 5] = [1, 10, 40, 200, 2_000];

pub(super) struct Writer {
    pub(super) site: Site,
    run: WorkflowExecution,
    /// The numbers of the other writers' workflows.
    receivers: Vec<u64>,
    /// Makes names unique.
    turn: u64,
    /// The names of the signals that were acknowledged.
    signals: BTreeSet<String>,
    id_padding: usize,
    /// The workflows that come and go, by how far they are.
    open: Vec<WorkflowExecution>,
    closed: Vec<WorkflowExecution>,
    deleted: Vec<WorkflowExecution>,
}

impl Writer {
    pub(super) async fn prepare(
        site: Site,
        number: u64,
        mut receivers: Vec<u64>,
        id_padding: usize,
    ) -> Self {
        // A workflow cannot signal itself.
        receivers.retain(|receiver| *receiver != number);

        let id = workflow_id(number);
        let namespace = site.any_node();
        let request = api::StartWorkflowExecutionRequest {
            task_queue: named_queue(&id),
            workflow_task_timeout: TASK_TIMEOUT.try_into().ok(),
            ..namespace.start_request(&id)
        };
        let run = namespace.start(request).await;

        let mut writer = Self {
            site,
            run,
            receivers,
            turn: 0,
            signals: BTreeSet::new(),
            id_padding,
            open: Vec::new(),
            closed: Vec::new(),
            deleted: Vec::new(),
        };
        writer.start_others(1).await;
        writer
    }

    pub(super) async fn take_turn(&mut self) {
        self.turn += 1;
        match draw(0..12) {
            0..=3 => self.complete_task().await,
            4 => self.signal().await,
            5 => self.signal_once().await,
            6 => self.change_namespace().await,
            7 | 8 => self.start_and_read().await,
            _ => self.end_another().await,
        }
    }

    async fn signal(&mut self) {
        let name = format!("signal-{}", self.turn);
        let namespace = self.site.any_node();
        let request = namespace.signal_request(&self.run, &name);
        succeed!(namespace, stub.signal_workflow_execution, request);
        self.signals.insert(name);
    }

    /// Without a request id, only the outcome of its command keeps a node that repeats it from applying it twice.
    async fn signal_once(&mut self) {
        let name = format!("signal-{}", self.turn);
        let namespace = self.site.any_node();
        let request = api::SignalWorkflowExecutionRequest {
            request_id: String::new(),
            ..namespace.signal_request(&self.run, &name)
        };

        match once!(namespace, stub.signal_workflow_execution, request) {
            Ok(_) => drop(self.signals.insert(name)),
            Err(status) if namespace.may_retry("signal_workflow_execution", &status) => {}
            Err(status) => namespace.refused("signal_workflow_execution", &status),
        }
    }

    /// Makes rows of timers and of the outbox, and deletes that of a task.
    async fn complete_task(&mut self) {
        // The signal sees to it that there is a task.
        self.signal().await;
        let namespace = self.site.any_node();
        let task_token = loop {
            let request = namespace.poll_request(&self.run.workflow_id);
            let task = succeed!(namespace, stub.poll_workflow_task_queue, request);
            if !task.task_token.is_empty() {
                break task.task_token;
            }
        };

        let request = api::RespondWorkflowTaskCompletedRequest {
            namespace: namespace.name.into(),
            task_token,
            commands: self.commands(),
            ..Default::default()
        };
        match retry!(namespace, stub.respond_workflow_task_completed, request) {
            // An earlier try has completed the task, or it has timed out.
            Err(status) if status.code() != Code::NotFound => {
                namespace.refused("respond_workflow_task_completed", &status)
            }
            _ => {}
        }
    }

    fn commands(&self) -> Vec<Command> {
        let turn = self.turn.to_string();
        let mut commands = vec![commands::start_timer(&turn, pick(&TIMER_MILLIS))];

        for number in 0..draw(0..4) {
            let step = format!("{turn}.{number}");
            let receiver = pick(&self.receivers);
            commands.push(commands::signal_other(
                &self.run.workflow_id,
                &step,
                receiver,
            ));
        }
        if draw(0..3) == 0 {
            commands.push(commands::memo(&turn));
        }
        commands
    }

    /// The old shard keeps its rows for a while, and must not answer from them.
    async fn start_and_read(&mut self) {
        let count = if self.id_padding > 0 { draw(3..10) } else { 1 };
        self.start_others(count as usize).await;
        let run = self.open.last().expect("one was just started");

        let history = self.site.any_node().history(run).await;
        ensure(!history.is_empty(), Invariant::AcknowledgedEffects, || {
            format!("amid splits, {run:?} was started and has no history")
        });
    }

    async fn change_namespace(&self) {
        let namespace = self.site.any_node();
        let request = api::UpdateNamespaceRequest {
            namespace: namespace.name.into(),
            update_info: Some(UpdateNamespaceInfo {
                description: format!("{} at turn {}", self.run.workflow_id, self.turn),
                ..UpdateNamespaceInfo::default()
            }),
            ..Default::default()
        };
        succeed!(namespace, stub.update_namespace, request);
    }

    /// Starts so many workflows on the same side of the split as the writer's own.
    async fn start_others(&mut self, count: usize) {
        let own_id = &self.run.workflow_id;
        let padding = "x".repeat(self.id_padding);
        let ids = (0..).map(|number| format!("{own_id}/{}.{number}{padding}", self.turn));
        let ids = ids.filter(|id| self.site.moves(id) == self.site.moves(own_id));

        let namespace = self.site.any_node();
        let requests = Vec::from_iter(ids.take(count).map(|id| namespace.start_request(&id)));
        let started = join_all(requests.into_iter().map(|it| namespace.start(it))).await;
        self.open.extend(started);
    }

    /// Deletes a closed workflow, or else closes an open one. Both delete rows that may have been copied.
    async fn end_another(&mut self) {
        let namespace = self.site.any_node();

        if let Some(run) = self.closed.pop() {
            let request = api::DeleteWorkflowExecutionRequest {
                namespace: namespace.name.into(),
                workflow_execution: Some(run.clone()),
            };
            match retry!(namespace, stub.delete_workflow_execution, request) {
                // An earlier try may have deleted it.
                Err(status) if status.code() != Code::NotFound => {
                    namespace.refused("delete_workflow_execution", &status)
                }
                _ => self.deleted.push(run),
            }
        } else if let Some(run) = self.open.pop() {
            namespace.terminate(&run).await;
            self.closed.push(run);
        } else {
            self.start_others(1).await;
        }
    }

    /// Waits until all timers have fired, all signals to others have arrived, and the list shows what was acknowledged.
    pub(super) async fn await_effects(&self) {
        let namespace = self.site.any_node();
        let mut looks = 0;
        loop {
            let (history, is_listed) = join(namespace.history(&self.run), self.is_listed()).await;
            if is_settled(&history) && is_listed {
                return;
            }
            back_off(&mut looks).await;
        }
    }

    async fn is_listed(&self) -> bool {
        let filter = format!("WorkflowId STARTS_WITH '{}/'", self.run.workflow_id);
        let listed = self.site.any_node().list(&filter, 100).await;
        let statuses_of = |run: &WorkflowExecution| {
            let rows = listed
                .iter()
                .filter(|it| it.execution.as_ref() == Some(run));
            Vec::from_iter(rows.map(|it| it.status()))
        };
        let all_have = |runs: &[WorkflowExecution], statuses: &[WorkflowExecutionStatus]| {
            runs.iter().all(|run| statuses_of(run) == statuses)
        };

        all_have(&self.open, &[WorkflowExecutionStatus::Running])
            && all_have(&self.closed, &[WorkflowExecutionStatus::Terminated])
            && all_have(&self.deleted, &[])
    }

    /// Closes all workflows, and returns the one that has lasted.
    pub(super) async fn finish(&self) -> Run {
        let namespace = self.site.any_node();
        let open = self.open.iter().chain([&self.run]);
        join_all(open.map(|run| namespace.terminate(run))).await;

        let history = namespace.history(&self.run).await;
        self.check_signals(&history);
        let raw = history.iter().map(|event| event.encode_to_vec().into());
        Run::of(self.run.clone(), raw.collect())
    }

    /// Each acknowledged signal is in the history, and none is there twice.
    fn check_signals(&self, history: &[HistoryEvent]) {
        let mut counts = BTreeMap::from_iter(self.signals.iter().map(|name| (name, 0)));
        for event in history {
            if let Some(Event::WorkflowExecutionSignaledEventAttributes(it)) = &event.attributes {
                *counts.entry(&it.signal_name).or_default() += 1;
            }
        }

        counts.retain(|_, count| *count != 1);
        ensure(counts.is_empty(), Invariant::AcknowledgedEffects, || {
            format!(
                "amid splits, {:?} has signals so often: {counts:?}",
                self.run
            )
        });
    }
}

/// Whether each timer has fired, and each signal to another workflow has arrived.
fn is_settled(history: &[HistoryEvent]) -> bool {
    let count = |kind: EventType| {
        let events = history.iter().filter(|event| event.event_type() == kind);
        events.count()
    };

    count(EventType::TimerStarted) == count(EventType::TimerFired)
        && count(EventType::SignalExternalWorkflowExecutionInitiated)
            == count(EventType::ExternalWorkflowExecutionSignaled)
}
