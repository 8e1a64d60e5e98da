//! The workflows around an engine bug, the calls to them, and what each caller is told.
//!
//! The engine panics for one workflow id. Two namespaces have a workflow of that id, so that several entries wait for a
//! verdict at once. The first *victim* is a child, and its parent also signals it and a *neighbour*, which must not suffer.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join, join3};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Reason;
use mainstay_base::sync::lock;
use mainstay_sim_runtime::{draw, trace};
use tonic::{Code, Status};

use crate::client::namespace::{Namespace, back_off, once, retry, succeed};
use crate::conventions::workflow_id;
use crate::engine_panic;
use crate::oracle;
use crate::play::focus::driving;
use crate::violation::{Invariant, ensure};
use crate::worker::commands;

/// The numbers of the workflows. The usual workload has lower ones. The neighbour comes first, since the first
/// entity of an entry is blamed when no culprit is found.
const NEIGHBOUR: u64 = 1_000;
pub(super) const VICTIM: u64 = 1_001;
const PARENT: u64 = 1_002;

/// Longer than a leader waits for a verdict, so that its answer is heard.
const DEADLINE: Duration = Duration::from_secs(12);

/// A workflow that gets calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Victim,
    /// The workflow of the victim's id in the other namespace.
    Namesake,
    Neighbour,
}

/// What a caller knows of its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Told {
    Applied,
    /// INTERNAL: the caller may send it again under a new id.
    Discarded,
    /// The workflow was closed.
    Refused,
    /// The workflow waits for a verdict. An earlier proposal of the same command may still take effect.
    Isolated,
    Nothing,
}

/// One try of a signal without a request id, or of a termination.
#[derive(Clone, Debug)]
struct Call {
    target: Target,
    /// The name of the signal, or the reason of the termination.
    name: String,
    told: Told,
}

/// The clients of this workload. All clones share the record of calls.
#[derive(Clone)]
pub(super) struct Callers {
    namespace: Namespace,
    other_namespace: Namespace,
    calls: Arc<Mutex<Vec<Call>>>,
}

fn current_run(number: u64) -> WorkflowExecution {
    WorkflowExecution {
        workflow_id: workflow_id(number),
        run_id: String::new(),
    }
}

fn count(history: &[HistoryEvent], event_type: EventType) -> usize {
    history
        .iter()
        .filter(|event| event.event_type() == event_type)
        .count()
}

impl Callers {
    pub(super) fn new(addresses: Vec<SocketAddr>) -> Self {
        let namespace = Namespace::new("discards", addresses);
        Self {
            other_namespace: namespace.sibling("discards-too"),
            namespace,
            calls: Arc::default(),
        }
    }

    /// Starts all workflows. Returns the id of the victim's namespace.
    pub(super) async fn begin(self) -> String {
        let Self {
            namespace,
            other_namespace,
            ..
        } = &self;
        join(namespace.register(), other_namespace.register()).await;

        let [victim, neighbour, parent] = [VICTIM, NEIGHBOUR, PARENT].map(workflow_id);
        join3(
            driving::start(other_namespace, &victim),
            driving::start(namespace, &neighbour),
            driving::start(namespace, &parent),
        )
        .await;

        // If an earlier try has started the child, a later start fails.
        driving::give_commands(namespace, &parent, |_| vec![driving::start_child(&victim)]).await;
        driving::give_commands(namespace, &victim, |_| Vec::new()).await;

        let request = api::DescribeNamespaceRequest {
            namespace: namespace.name.into(),
            ..Default::default()
        };
        let described = succeed!(namespace, stub.describe_namespace, request);
        described.namespace_info.unwrap_or_default().id
    }

    /// The victim and its neighbour get timers that are due together, so that one entry may name both.
    pub(super) async fn start_timers(self, duration: Duration) {
        let start_timer = async |number| {
            let timer = |attempt: u32| {
                vec![commands::start_timer(
                    &attempt.to_string(),
                    duration.as_millis() as u64,
                )]
            };
            driving::give_commands(&self.namespace, &workflow_id(number), timer).await;
        };
        join(start_timer(VICTIM), start_timer(NEIGHBOUR)).await;
    }

    /// The parent signals the victim and its neighbour in one task, so that one delivery names both.
    pub(super) async fn send_messages(self) {
        let parent = workflow_id(PARENT);
        let signals = |attempt| {
            let signal = |step| {
                let receiver = if (step + u64::from(attempt)) % 2 == 0 {
                    NEIGHBOUR
                } else {
                    VICTIM
                };
                commands::signal_other(&parent, &format!("{attempt}.{step}"), receiver)
            };
            let first = draw(0..2);
            (first..first + 4).map(signal).collect()
        };
        driving::give_commands(&self.namespace.reconnected(), &parent, signals).await;
    }

    /// A worker asks for the victim's task. If it gets that, it signals the neighbour.
    pub(super) async fn poll_victim(self) {
        let victim = workflow_id(VICTIM);
        let signal = commands::signal_other(&victim, "1", NEIGHBOUR);
        driving::try_commands(&self.namespace.reconnected(), &victim, vec![signal]).await;
    }

    fn place_of(&self, target: Target) -> (&Namespace, WorkflowExecution) {
        match target {
            Target::Victim => (&self.namespace, current_run(VICTIM)),
            Target::Namesake => (&self.other_namespace, current_run(VICTIM)),
            Target::Neighbour => (&self.namespace, current_run(NEIGHBOUR)),
        }
    }

    /// Records a call before it is made, and returns its place and its name.
    fn begin_call(&self, target: Target) -> (usize, String) {
        let mut calls = lock(&self.calls);
        let place = calls.len();
        let name = format!("call-{place}");
        calls.push(Call {
            target,
            name: name.clone(),
            told: Told::Nothing,
        });
        (place, name)
    }

    fn end_call(&self, place: usize, method: &str, answer: Result<(), Status>) -> Told {
        let told = match &answer {
            Ok(()) => Told::Applied,
            Err(status) if engine_panic::explains(status) => Told::Discarded,
            Err(status) if status.message().contains(Reason::DiscardPending.text()) => {
                Told::Isolated
            }
            Err(status) if self.namespace.may_retry(method, status) => Told::Nothing,
            Err(status) if status.code() == Code::NotFound => Told::Refused,
            Err(status) => self.namespace.refused(method, status),
        };

        let call = &mut lock(&self.calls)[place];
        call.told = told;
        trace::event(format!(
            "{method}: {call:?} {:?}",
            answer.err().map(|status| status.message().to_owned())
        ));
        ensure(
            told != Told::Discarded || call.target != Target::Neighbour,
            Invariant::VerdictsAgree,
            || format!("{call:?} is for a workflow without the bug"),
        );
        told
    }

    /// Sends a signal once, through this node.
    pub(super) async fn signal(self, target: Target, node: usize) -> Told {
        let (place, name) = self.begin_call(target);
        let (namespace, run) = self.place_of(target);
        let request = api::SignalWorkflowExecutionRequest {
            request_id: String::new(),
            ..namespace.signal_request(&run, &name)
        };

        let namespace = namespace.at_node(node as u8);
        let answer = once!(namespace, stub.signal_workflow_execution, request, DEADLINE);
        self.end_call(place, "signal_workflow_execution", answer.map(drop))
    }

    /// Asks once to terminate the victim, through this node.
    pub(super) async fn terminate(self, node: usize) -> Told {
        let (place, reason) = self.begin_call(Target::Victim);
        let request = api::TerminateWorkflowExecutionRequest {
            namespace: self.namespace.name.into(),
            workflow_execution: Some(current_run(VICTIM)),
            reason,
            ..Default::default()
        };

        let namespace = self.namespace.at_node(node as u8);
        let answer = once!(
            namespace,
            stub.terminate_workflow_execution,
            request,
            DEADLINE
        );
        self.end_call(place, "terminate_workflow_execution", answer.map(drop))
    }

    /// Deletes the victim, and insists on it.
    pub(super) async fn delete_victim(self) {
        let request = api::DeleteWorkflowExecutionRequest {
            namespace: self.namespace.name.into(),
            workflow_execution: Some(current_run(VICTIM)),
        };
        match retry!(self.namespace, stub.delete_workflow_execution, request) {
            // An earlier try may have deleted it.
            Err(status) if status.code() != Code::NotFound => {
                self.namespace.refused("delete_workflow_execution", &status)
            }
            _ => {}
        }
    }

    /// Waits until the timers of these workflows have fired, unless they are closed.
    pub(super) async fn await_timers(self, targets: Vec<Target>) {
        for target in targets {
            let (namespace, run) = self.place_of(target);
            let mut looks = 0;
            loop {
                let history = namespace.history(&run).await;
                let have_fired = count(&history, EventType::TimerFired)
                    == count(&history, EventType::TimerStarted);
                if have_fired || count(&history, EventType::WorkflowExecutionTerminated) > 0 {
                    break;
                }
                back_off(&mut looks).await;
            }
        }
    }

    /// Waits until the neighbour has all signals that the parent has sent to it.
    pub(super) async fn await_messages_of_neighbour(self) {
        let neighbour = current_run(NEIGHBOUR);
        let is_for_neighbour = |event: &&HistoryEvent| {
            matches!(&event.attributes, Some(Event::SignalExternalWorkflowExecutionInitiatedEventAttributes(sent))
                if sent.workflow_execution.as_ref() == Some(&neighbour))
        };
        let sent = self.namespace.history(&current_run(PARENT)).await;
        let sent = sent.iter().filter(is_for_neighbour).count();

        let is_from_parent = |event: &&HistoryEvent| {
            matches!(&event.attributes, Some(Event::WorkflowExecutionSignaledEventAttributes(signal))
                if signal.external_workflow_execution.as_ref().is_some_and(|sender| sender.workflow_id == workflow_id(PARENT)))
        };
        let mut looks = 0;
        while self
            .namespace
            .history(&neighbour)
            .await
            .iter()
            .filter(is_from_parent)
            .count()
            < sent
        {
            back_off(&mut looks).await;
        }
    }

    /// Holds what each caller was told against the histories.
    pub(super) async fn check_answers(self, targets: Vec<Target>, may_lose_acknowledged: bool) {
        for target in targets {
            let (namespace, run) = self.place_of(target);
            let history = namespace.history(&run).await;
            let names = Vec::from_iter(history.iter().filter_map(name_of_call));

            for call in lock(&self.calls)
                .iter()
                .filter(|call| call.target == target)
            {
                let times = names.iter().filter(|name| **name == call.name).count();
                let may_be_lost = may_lose_acknowledged && target != Target::Neighbour;
                let is_true = match call.told {
                    Told::Applied if !may_be_lost => times == 1,
                    Told::Applied | Told::Isolated | Told::Nothing => times <= 1,
                    Told::Discarded | Told::Refused => times == 0,
                };
                ensure(is_true, Invariant::VerdictsAgree, || {
                    format!("{call:?} is in the history {times} times")
                });
            }
        }
    }

    /// Ends all workflows. Each signal between them has arrived once, and the parent knows if its child has ended.
    pub(super) async fn finish(self, is_victim_deleted: bool, may_lose_acknowledged: bool) {
        let namespace = &self.namespace;
        let is_victim_closed = is_victim_deleted || {
            let history = namespace.history(&current_run(VICTIM)).await;
            count(&history, EventType::WorkflowExecutionTerminated) > 0
        };

        let mut runs = Vec::new();
        for number in [PARENT, NEIGHBOUR, VICTIM] {
            let run = current_run(number);
            namespace.terminate(&run).await;
            if number != VICTIM || !is_victim_deleted {
                // The oracle tells runs apart by this field.
                let mut read = driving::read_run(namespace, &run).await;
                read.execution.run_id = run.workflow_id;
                runs.push(read);
            }
        }
        self.other_namespace.terminate(&current_run(VICTIM)).await;

        // The messages that a lost entry has sent stay delivered.
        if may_lose_acknowledged {
            return;
        }

        let parent_is_told =
            count(&runs[0].events, EventType::ChildWorkflowExecutionTerminated) > 0;
        ensure(
            parent_is_told == is_victim_closed,
            Invariant::ChildrenFollowParents,
            || {
                format!(
                    "the victim is closed: {is_victim_closed}; its parent was told so: {parent_is_told}"
                )
            },
        );
        if !is_victim_deleted {
            oracle::external::check(&runs);
        }
    }
}

fn name_of_call(event: &HistoryEvent) -> Option<&str> {
    match event.attributes.as_ref()? {
        Event::WorkflowExecutionSignaledEventAttributes(signal) => Some(&signal.signal_name),
        Event::WorkflowExecutionTerminatedEventAttributes(end) => Some(&end.reason),
        _ => None,
    }
}
