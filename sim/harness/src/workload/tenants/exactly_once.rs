//! A stream of what only the cluster itself can repeat: signals without request ids and completions of workflow tasks,
//! each sent once, and signals from one workflow to another. A completion that is applied twice is answered with
//! NOT_FOUND, though its commands are in the history.
//!
//! Signals come in bursts, so that a failover meets several, and other entries lie between one and its retry. A run
//! recognises another workflow's signal by its request id. So a second delivery shows only where the first found no
//! run, and receivers start a little after their first signals.
//!
//! The senders' histories grow all the time, so they also show a stale read from a deposed leader.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::command::v1::{Command, StartChildWorkflowExecutionCommandAttributes};
use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::{CommandType, WorkflowIdReusePolicy};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Prng;
use mainstay_base::sync::lock;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use tonic::Code;

use crate::client::WORKFLOW_TYPE;
use crate::client::namespace::{Namespace, named_queue, once};
use crate::conventions::workflow_id;
use crate::violation::{Invariant, ensure};
use crate::worker::commands;
use crate::{coverage, oracle};

/// Each sender has a round so often, on average.
const ROUND_EVERY: Duration = Duration::from_millis(700);
/// Rounds are spread over so many connections, so that the stream goes on while a node does not answer.
const CONNECTIONS: u64 = 5;
const POLL_DEADLINE: Duration = Duration::from_secs(4);
/// Receiver `n` gets signals from second `n` on, and starts so much later: after a failover at that time.
const RECEIVER_STARTS_AFTER: Duration = Duration::from_millis(2_500);

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ExactlyOnce {
    /// Workflows that get the signals of clients, and signal others. At least two.
    pub senders: u64,
    /// For how long they send.
    pub lasts: Duration,
}

/// What the rounds share.
struct Stream {
    begun: Duration,
    connections: Vec<Namespace>,
    senders: Vec<WorkflowExecution>,
    /// The longest history that each sender was described with.
    lengths: Vec<AtomicI64>,
    /// The signals in completions that were answered with NOT_FOUND.
    refused: Mutex<Vec<String>>,
}

impl ExactlyOnce {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        Self {
            senders: 2 + prng.below(2),
            lasts: Duration::from_secs(6 + prng.below(4)),
        }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        let senders = join_all((0..self.senders).map(|number| {
            let id = format!("sender-{number}");
            let task_queue = named_queue(&id);
            namespace.start(api::StartWorkflowExecutionRequest {
                task_queue,
                ..namespace.start_request(&id)
            })
        }));
        let senders = senders.await;
        let connections = (0..CONNECTIONS).map(|_| namespace.reconnected()).collect();
        let lengths = senders.iter().map(|_| AtomicI64::default()).collect();
        let stream = &Stream {
            begun: trace::now(),
            connections,
            senders,
            lengths,
            refused: Mutex::default(),
        };
        let millis = self.lasts.as_millis() as u64;
        let rounds =
            (0..self.senders * millis / ROUND_EVERY.as_millis() as u64).map(|round| async move {
                SimRuntime::sleep(Duration::from_millis(draw(0..millis))).await;
                let reads = join_all((0..stream.senders.len()).map(|sender| stream.read(sender)));
                join(stream.round(round), reads).await.0
            });
        let receivers = (0..self.lasts.saturating_sub(RECEIVER_STARTS_AFTER).as_secs()).map(
            |number| async move {
                SimRuntime::sleep(Duration::from_secs(number) + RECEIVER_STARTS_AFTER).await;
                stream
                    .connection()
                    .start(namespace.start_request(&workflow_id(number)))
                    .await
            },
        );
        let (acknowledged, receivers) = join(join_all(rounds), join_all(receivers)).await;
        let runs = [stream.senders.clone(), receivers].concat();
        join_all(runs.iter().map(|run| namespace.terminate(run))).await;
        let histories = join_all(runs.iter().map(|run| namespace.history(run))).await;
        oracle::exactly_once::check(&acknowledged.concat(), &lock(&stream.refused), &histories);
    }
}

impl Stream {
    fn connection(&self) -> &Namespace {
        &self.connections[draw(0..CONNECTIONS) as usize]
    }

    /// Completes a workflow task of a sender amid a burst of signals to it. Returns the names of those acknowledged.
    async fn round(&self, round: u64) -> Vec<String> {
        let (namespace, sender) = (self.connection(), round as usize % self.senders.len());
        let run = &self.senders[sender];
        let poll = namespace.poll_request(&run.workflow_id);
        let token = match once!(
            namespace,
            stub.poll_workflow_task_queue,
            poll,
            POLL_DEADLINE
        ) {
            Ok(task) => Some(task.task_token).filter(|token| !token.is_empty()),
            Err(status) if namespace.may_retry("poll_workflow_task_queue", &status) => None,
            Err(status) => namespace.refused("poll_workflow_task_queue", &status),
        };
        let completed = async {
            let Some(task_token) = token else { return };
            let commands = self.commands(round, sender);
            let signals: Vec<String> = commands.iter().filter_map(signal_name).collect();
            let request = api::RespondWorkflowTaskCompletedRequest {
                namespace: namespace.name.into(),
                task_token,
                commands,
                force_create_new_workflow_task: true,
                ..Default::default()
            };
            match once!(namespace, stub.respond_workflow_task_completed, request) {
                // The task has timed out, or has failed under too many buffered signals.
                Err(status) if status.code() == Code::NotFound => {
                    lock(&self.refused).extend(signals)
                }
                Err(status) if !namespace.may_retry("respond_workflow_task_completed", &status) => {
                    namespace.refused("respond_workflow_task_completed", &status)
                }
                _ => {}
            }
        };
        let burst =
            (0..draw(1..16)).map(|number| self.signal(run, format!("signal-{round}-{number}")));
        join(completed, join_all(burst))
            .await
            .1
            .into_iter()
            .flatten()
            .collect()
    }

    /// Monotonic reads: none shows less than one that had ended before it began.
    async fn read(&self, sender: usize) {
        let (namespace, execution) = (self.connection(), &self.senders[sender]);
        let request = api::DescribeWorkflowExecutionRequest {
            namespace: namespace.name.into(),
            execution: Some(execution.clone()),
        };
        let seen = self.lengths[sender].load(Ordering::Relaxed);
        let length = match once!(namespace, stub.describe_workflow_execution, request) {
            Ok(described) => {
                described
                    .workflow_execution_info
                    .unwrap_or_default()
                    .history_length
            }
            Err(status) if namespace.may_retry("describe_workflow_execution", &status) => return,
            Err(status) => namespace.refused("describe_workflow_execution", &status),
        };
        ensure(length >= seen, Invariant::Linearizable, || {
            format!("{execution:?} had {seen} events, and then {length}")
        });
        self.lengths[sender].fetch_max(length, Ordering::Relaxed);
    }

    /// Signals to the newest receiver and to an earlier one. Now and then a child whose id is another sender's.
    fn commands(&self, round: u64, sender: usize) -> Vec<Command> {
        let (newest, own) = (
            (trace::now() - self.begun).as_secs(),
            &self.senders[sender].workflow_id,
        );
        let receivers = BTreeSet::from([newest, newest.saturating_sub(draw(1..4))]);
        let signal =
            |receiver| commands::signal_other(own, &format!("{round}.{receiver}"), receiver);
        let other = &self.senders[(sender + 1) % self.senders.len()];
        receivers
            .into_iter()
            .map(signal)
            .chain((draw(0..8) == 0).then(|| duplicate_child(other)))
            .collect()
    }

    /// Returns the name if the signal is acknowledged.
    async fn signal(&self, run: &WorkflowExecution, name: String) -> Option<String> {
        coverage::met("signal-without-request-id");
        let namespace = self.connection();
        let signal = namespace.signal_request(run, &name);
        let request = api::SignalWorkflowExecutionRequest {
            request_id: String::new(),
            ..signal
        };
        match once!(namespace, stub.signal_workflow_execution, request) {
            Ok(_) => Some(name),
            Err(status) if namespace.may_retry("signal_workflow_execution", &status) => None,
            Err(status) => namespace.refused("signal_workflow_execution", &status),
        }
    }
}

fn signal_name(command: &Command) -> Option<String> {
    match &command.attributes {
        Some(Attributes::SignalExternalWorkflowExecutionCommandAttributes(it)) => {
            Some(it.signal_name.clone())
        }
        _ => None,
    }
}

/// A child that cannot start, whether `existing` is open or closed.
fn duplicate_child(existing: &WorkflowExecution) -> Command {
    let attributes = StartChildWorkflowExecutionCommandAttributes {
        workflow_id: existing.workflow_id.clone(),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        workflow_id_reuse_policy: WorkflowIdReusePolicy::RejectDuplicate as i32,
        ..Default::default()
    };
    let attributes = Attributes::StartChildWorkflowExecutionCommandAttributes(attributes);
    commands::command(CommandType::StartChildWorkflowExecution, attributes)
}
