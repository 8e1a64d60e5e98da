//! The log of a signal between two workflows that is first taken for an old message, then lost, and at last repaired. Every limit of
//! their namespace differs from its default.

use std::path::Path;

use mainstay_api::log::{
    AcknowledgeMessages, AcknowledgedMessage, Command, CompleteWorkflowTask, ConfiguredLimits,
    DeliverMessages, Entry, MessageFloor, PutNamespace, ReceiverLimits, RepairRelation, Reply,
    StartWorkflow, TaskToken, command::Op, repair_relation::Kind, reply,
};
use mainstay_api::record::{
    Done, EntityMessage, MessageOutcome, NamespaceRecord, message_outcome::Outcome,
};
use mainstay_api::temporal::command::v1::{self as commands, command::Attributes};
use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::CommandType;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1::{
    RespondWorkflowTaskCompletedRequest, StartWorkflowExecutionRequest,
};
use mainstay_engine::{EntityKey, is_below_mark};

use crate::composer::Composer;

const NAMESPACE: &str = "n";
const SENDER: &str = "sender";
const RECEIVER: &str = "receiver";
/// It follows the start and the three events of the first workflow task.
const SIGNAL_EVENT_ID: i64 = 5;

const BLOB_SIZE: u64 = 1_000_000;
const HISTORY_SIZE: i64 = 30_000_000;
const LIMITS: ConfiguredLimits = ConfiguredLimits {
    memo_size: 100_000,
    id_length: 500,
    history_count: 40_000,
    pending_activities: 101,
    pending_children: 102,
    pending_signals: 103,
    pending_cancels: 104,
    signals: 105,
    updates_in_flight: 5,
    updates: 106,
    attribute_count: 50,
    attribute_size: 1_000,
    attributes_size: 20_000,
};

fn at_workflow(log: &mut Composer, workflow_id: &str, op: Op) -> Reply {
    log.append(Command {
        namespace_id: NAMESPACE.into(),
        workflow_id: workflow_id.into(),
        op: Some(op),
        ..Command::default()
    })
}

/// Starts a workflow, and returns the token of its first task.
fn start(log: &mut Composer, workflow_id: &str) -> Option<TaskToken> {
    let request = Some(StartWorkflowExecutionRequest {
        workflow_id: workflow_id.into(),
        workflow_type: Some(WorkflowType { name: "t".into() }),
        task_queue: Some(TaskQueue {
            name: "q".into(),
            ..TaskQueue::default()
        }),
        request_id: workflow_id.into(),
        request_eager_execution: true,
        ..StartWorkflowExecutionRequest::default()
    });

    let op = Op::StartWorkflow(StartWorkflow { request });
    let started = at_workflow(log, workflow_id, op);
    started.eager_workflow_task.expect("is eager").token
}

fn send_signal(log: &mut Composer, token: Option<TaskToken>) {
    let signal = commands::SignalExternalWorkflowExecutionCommandAttributes {
        execution: Some(WorkflowExecution {
            workflow_id: RECEIVER.into(),
            run_id: String::new(),
        }),
        signal_name: "s".into(),
        ..Default::default()
    };
    let command = commands::Command {
        command_type: CommandType::SignalExternalWorkflowExecution as i32,
        attributes: Some(Attributes::SignalExternalWorkflowExecutionCommandAttributes(signal)),
        ..commands::Command::default()
    };

    let completion = CompleteWorkflowTask {
        token,
        request: Some(RespondWorkflowTaskCompletedRequest {
            commands: vec![command],
            ..RespondWorkflowTaskCompletedRequest::default()
        }),
        ..CompleteWorkflowTask::default()
    };
    at_workflow(log, SENDER, Op::CompleteWorkflowTask(completion));
}

fn run_id(log: &Composer, workflow_id: &str) -> String {
    let entity = EntityKey {
        namespace_id: NAMESPACE.into(),
        workflow_id: workflow_id.into(),
    };
    let execution = log.shard.execution(&entity).expect("reads");
    execution.expect("the workflow exists").current_run_id
}

fn waiting_message(log: &Composer) -> EntityMessage {
    let mut first = None;
    let mut take = |message: EntityMessage| {
        first = Some(message);
        false
    };
    log.shard.messages(&mut take).expect("scans");
    first.expect("the outbox has a message")
}

/// Executes a message as the oldest of its slot, and returns its outcome.
fn deliver(log: &mut Composer, message: &EntityMessage) -> MessageOutcome {
    let delivery = DeliverMessages {
        floors: vec![MessageFloor {
            source_slot: message.source_slot,
            sequence: message.sequence,
        }],
        messages: vec![message.clone()],
        receiver_limits: vec![ReceiverLimits {
            namespace_id: NAMESPACE.into(),
            configured: Some(LIMITS),
            blob_size: BLOB_SIZE,
            history_size: HISTORY_SIZE,
        }],
    };

    match log.at_group(Op::DeliverMessages(delivery)).reply {
        Some(reply::Reply::MessageOutcomes(mut answered)) => answered.outcomes.remove(0),
        other => panic!("there is no outcome: {other:?}"),
    }
}

fn acknowledge(log: &mut Composer, message: &EntityMessage, outcome: Option<Outcome>) {
    let messages = vec![AcknowledgedMessage {
        source_slot: message.source_slot,
        sequence: message.sequence,
        outcome: Some(MessageOutcome { outcome }),
    }];
    log.at_group(Op::AcknowledgeMessages(AcknowledgeMessages { messages }));
}

/// Writes it beside the other logs of its level.
pub fn write(logs: &Path) {
    let mut log = Composer::new(1);
    log.template = Entry {
        blob_size_max: BLOB_SIZE,
        history_size_max: HISTORY_SIZE,
        configured_limits: Some(LIMITS),
        ..Entry::default()
    };

    let namespace = Some(NamespaceRecord {
        id: NAMESPACE.into(),
        name: NAMESPACE.into(),
        revision: 1,
        ..NamespaceRecord::default()
    });
    log.at_group(Op::PutNamespace(PutNamespace { namespace }));
    start(&mut log, RECEIVER);
    let token = start(&mut log, SENDER);
    send_signal(&mut log, token);

    // The receiver takes the message for an old one, so the sender gives it a new id.
    let original = waiting_message(&log);
    acknowledge(&mut log, &original, Some(Outcome::BelowMark(Done {})));
    let renumbered = waiting_message(&log);
    assert!(renumbered.sequence > original.sequence);

    // That one is acknowledged without a delivery, and an operator has it sent again.
    acknowledge(&mut log, &renumbered, Some(Outcome::Done(Done {})));
    let repair = RepairRelation {
        kind: Kind::ResendRequest as i32,
        run_id: run_id(&log, SENDER),
        number: SIGNAL_EVENT_ID,
        receiver_run_id: run_id(&log, RECEIVER),
    };
    at_workflow(&mut log, SENDER, Op::RepairRelation(repair));

    let repaired = waiting_message(&log);
    let delivered = deliver(&mut log, &repaired);
    acknowledge(&mut log, &repaired, delivered.outcome);

    // A late copy of the original is not executed.
    assert!(is_below_mark(&deliver(&mut log, &original)));
    log.write(logs, "messages");
}
