//! Limits that only a long conversation meets.

use crate::support;

use mainstay_api::log::{self, activity_target::Target, command::Op, reply};
use mainstay_api::record::RunRecord;
use mainstay_api::temporal::command::v1::{
    Command, RecordMarkerCommandAttributes,
    RequestCancelExternalWorkflowExecutionCommandAttributes, ScheduleActivityTaskCommandAttributes,
    SignalExternalWorkflowExecutionCommandAttributes, StartChildWorkflowExecutionCommandAttributes,
    command::Attributes,
};
use mainstay_api::temporal::common::v1::{
    ActivityType, Callback, Payload, Payloads, WorkflowExecution, WorkflowType, callback,
};
use mainstay_api::temporal::enums::v1::{
    CommandType, WorkflowExecutionStatus, WorkflowIdConflictPolicy,
};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::update::v1::Acceptance;
use mainstay_api::temporal::workflow::v1::OnConflictOptions;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{Limits, features, limits};
use mainstay_engine::Table;
use prost::Message;

use support::machine::Machine;
use support::rebuild;

fn command(kind: CommandType, attributes: Attributes) -> Command {
    Command {
        command_type: kind as i32,
        attributes: Some(attributes),
        ..Command::default()
    }
}

fn marker() -> Command {
    let attributes = RecordMarkerCommandAttributes {
        marker_name: "m".into(),
        ..Default::default()
    };
    command(
        CommandType::RecordMarker,
        Attributes::RecordMarkerCommandAttributes(attributes),
    )
}

/// A run whose first task is with a worker.
fn begin(machine: &mut Machine) -> Option<log::TaskToken> {
    let request = api::StartWorkflowExecutionRequest {
        workflow_id: "wf".into(),
        workflow_type: Some(WorkflowType { name: "T".into() }),
        task_queue: Some(TaskQueue {
            name: "tq".into(),
            ..TaskQueue::default()
        }),
        request_eager_execution: true,
        ..Default::default()
    };
    let (reply, _) = machine.apply(
        "wf",
        Op::StartWorkflow(log::StartWorkflow {
            request: Some(request),
        }),
    );
    reply.unwrap().eager_workflow_task.unwrap().token
}

fn activity(id: usize) -> Command {
    let attributes = ScheduleActivityTaskCommandAttributes {
        activity_id: id.to_string(),
        activity_type: Some(ActivityType { name: "A".into() }),
        task_queue: Some(TaskQueue {
            name: "tq".into(),
            ..TaskQueue::default()
        }),
        start_to_close_timeout: Some(prost_types::Duration {
            seconds: 1,
            nanos: 0,
        }),
        ..Default::default()
    };
    command(
        CommandType::ScheduleActivityTask,
        Attributes::ScheduleActivityTaskCommandAttributes(attributes),
    )
}

fn child(id: usize) -> Command {
    let attributes = StartChildWorkflowExecutionCommandAttributes {
        workflow_id: format!("child-{id}"),
        workflow_type: Some(WorkflowType { name: "C".into() }),
        ..Default::default()
    };
    command(
        CommandType::StartChildWorkflowExecution,
        Attributes::StartChildWorkflowExecutionCommandAttributes(attributes),
    )
}

fn signal(_: usize) -> Command {
    let attributes = SignalExternalWorkflowExecutionCommandAttributes {
        execution: Some(WorkflowExecution {
            workflow_id: "other".into(),
            run_id: String::new(),
        }),
        signal_name: "s".into(),
        ..Default::default()
    };
    command(
        CommandType::SignalExternalWorkflowExecution,
        Attributes::SignalExternalWorkflowExecutionCommandAttributes(attributes),
    )
}

fn cancel(_: usize) -> Command {
    let attributes = RequestCancelExternalWorkflowExecutionCommandAttributes {
        workflow_id: "other".into(),
        ..Default::default()
    };
    command(
        CommandType::RequestCancelExternalWorkflowExecution,
        Attributes::RequestCancelExternalWorkflowExecutionCommandAttributes(attributes),
    )
}

#[test]
fn pending_items_are_bounded() {
    type Build = fn(usize) -> Command;
    let kinds: [(Build, &str, &str); 4] = [
        (activity, "PendingActivitiesLimitExceeded", "activities"),
        (
            child,
            "PendingChildWorkflowsLimitExceeded",
            "child workflow executions",
        ),
        (
            signal,
            "PendingSignalsLimitExceeded",
            "signals to external workflows",
        ),
        (
            cancel,
            "PendingRequestCancelLimitExceeded",
            "requests to cancel external workflows",
        ),
    ];
    for (command, cause, items) in kinds {
        let mut machine = Machine::new();
        let token = begin(&mut machine);
        let commands: Vec<Command> = (0..=limits::PENDING_MAX).map(command).collect();
        let request = api::RespondWorkflowTaskCompletedRequest {
            commands,
            ..Default::default()
        };
        let complete = log::CompleteWorkflowTask {
            token,
            request: Some(request),
            ..Default::default()
        };
        let (reply, _) = machine.apply("wf", Op::CompleteWorkflowTask(complete));
        let text = format!(
            "{cause}: the number of pending {items}, 2000, has reached the per-workflow limit of 2000"
        );
        assert_eq!(reply.unwrap_err().to_string(), text);
        assert_eq!(rebuild::check_all(&machine.store), Vec::<String>::new());
    }
}

#[test]
fn a_history_over_its_limit_ends_the_run() {
    let mut machine = Machine::new();
    let mut token = begin(&mut machine);
    for _ in 0..limits::HISTORY_COUNT_MAX {
        let request = api::RespondWorkflowTaskCompletedRequest {
            commands: vec![marker(); 100],
            force_create_new_workflow_task: true,
            return_new_workflow_task: true,
            ..Default::default()
        };
        let complete = log::CompleteWorkflowTask {
            token: token.take(),
            request: Some(request),
            ..Default::default()
        };
        let (reply, _) = machine.apply("wf", Op::CompleteWorkflowTask(complete));
        let Ok(log::Reply {
            reply: Some(reply::Reply::WorkflowTaskCompleted(done)),
            ..
        }) = reply
        else {
            break;
        };
        token = done.workflow_task.unwrap().token;
    }
    let entity = Machine::entity("wf");
    let run = *machine.store.runs(&entity).first().unwrap();
    let record: RunRecord = machine
        .store
        .record(&entity, Table::Run, Some(run), &[])
        .unwrap();
    assert_eq!(record.status(), WorkflowExecutionStatus::Terminated);
    let over = record.next_event_id - limits::HISTORY_COUNT_MAX;
    assert!(
        (1..=110).contains(&over),
        "ended {over} events after the limit"
    );
    assert_eq!(rebuild::check_all(&machine.store), Vec::<String>::new());
}

fn run_status(machine: &Machine) -> WorkflowExecutionStatus {
    let entity = Machine::entity("wf");
    let run = *machine.store.runs(&entity).first().unwrap();
    machine
        .store
        .record::<RunRecord>(&entity, Table::Run, Some(run), &[])
        .unwrap()
        .status()
}

fn payloads(size: usize) -> Option<Payloads> {
    let payload = Payload {
        data: vec![7; size].into(),
        ..Payload::default()
    };
    Some(Payloads {
        payloads: vec![payload],
    })
}

#[test]
fn a_completion_too_large_for_one_write_ends_the_run() {
    let mut machine = Machine::new();
    let token = begin(&mut machine);
    let large = |id| {
        let mut command = activity(id);
        if let Some(Attributes::ScheduleActivityTaskCommandAttributes(a)) = &mut command.attributes
        {
            a.input = payloads(limits::BLOB_SIZE_MAX - 100);
        }
        command
    };
    let request = api::RespondWorkflowTaskCompletedRequest {
        commands: (0..3).map(large).collect(),
        ..Default::default()
    };
    let complete = log::CompleteWorkflowTask {
        token,
        request: Some(request),
        ..Default::default()
    };
    let (reply, _) = machine.apply("wf", Op::CompleteWorkflowTask(complete));
    let text = reply.unwrap_err().to_string();
    assert!(
        text.starts_with("transaction size of 62")
            && text.ends_with("exceeds limit of 4194304 bytes"),
        "{text}"
    );
    assert_eq!(run_status(&machine), WorkflowExecutionStatus::Terminated);
    assert_eq!(rebuild::check_all(&machine.store), Vec::<String>::new());
}

#[test]
fn the_sizes_of_an_entry_decide_what_a_completion_may_write() {
    let raised = Limits {
        blob_size: 16 << 20,
        ..Limits::default()
    };
    let too_large = "exceeds limit of 8388608 bytes";
    for (limits, said, status) in [
        (raised, "", WorkflowExecutionStatus::Running),
        (
            Limits::default(),
            "Input exceeds size limit.",
            WorkflowExecutionStatus::Terminated,
        ),
        (
            Limits {
                transaction_size: 8 << 20,
                ..raised
            },
            too_large,
            WorkflowExecutionStatus::Terminated,
        ),
        (
            Limits {
                history_size: 8 << 20,
                ..raised
            },
            "",
            WorkflowExecutionStatus::Terminated,
        ),
    ] {
        let mut machine = Machine::new();
        machine.limits = limits;
        let token = begin(&mut machine);
        let mut command = activity(0);
        if let Some(Attributes::ScheduleActivityTaskCommandAttributes(a)) = &mut command.attributes
        {
            a.input = payloads((16 << 20) - 100);
        }
        let request = api::RespondWorkflowTaskCompletedRequest {
            commands: vec![command],
            ..Default::default()
        };
        let complete = log::CompleteWorkflowTask {
            token,
            request: Some(request),
            ..Default::default()
        };
        let (reply, _) = machine.apply("wf", Op::CompleteWorkflowTask(complete));
        let text = reply
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default();
        assert!(
            text.ends_with(said) && text.is_empty() == said.is_empty(),
            "{limits:?}: {text}"
        );
        assert_eq!(run_status(&machine), status, "{limits:?}");
    }
}

/// Completes the workflow task; answers what the worker is given with the answer.
fn complete(
    machine: &mut Machine,
    token: Option<log::TaskToken>,
    commands: Vec<Command>,
) -> log::WorkflowTaskCompleted {
    complete_with(
        machine,
        token,
        commands,
        log::CompleteWorkflowTask::default(),
    )
}

fn complete_with(
    machine: &mut Machine,
    token: Option<log::TaskToken>,
    commands: Vec<Command>,
    rest: log::CompleteWorkflowTask,
) -> log::WorkflowTaskCompleted {
    let request = api::RespondWorkflowTaskCompletedRequest {
        commands,
        force_create_new_workflow_task: true,
        return_new_workflow_task: true,
        ..rest.request.unwrap_or_default()
    };
    let complete = log::CompleteWorkflowTask {
        token,
        request: Some(request),
        ..rest
    };
    match machine
        .apply("wf", Op::CompleteWorkflowTask(complete))
        .0
        .unwrap()
        .reply
    {
        Some(reply::Reply::WorkflowTaskCompleted(done)) => done,
        other => panic!("a completion was answered by {other:?}"),
    }
}

/// A run whose worker is busy with a task while it has these activities.
fn with_activities(
    machine: &mut Machine,
    count: usize,
) -> (Option<log::TaskToken>, Vec<log::TaskToken>) {
    let token = begin(machine);
    let eager = |id| {
        let mut command = activity(id);
        if let Some(Attributes::ScheduleActivityTaskCommandAttributes(a)) = &mut command.attributes
        {
            a.request_eager_execution = true;
        }
        command
    };
    let done = complete(machine, token, (0..count).map(eager).collect());
    let tokens = done
        .activity_tasks
        .into_iter()
        .filter_map(|task| task.token)
        .collect();
    (done.workflow_task.unwrap().token, tokens)
}

fn target(token: log::TaskToken) -> Option<log::ActivityTarget> {
    Some(log::ActivityTarget {
        target: Some(Target::Token(token)),
    })
}

#[test]
fn what_others_send_to_a_busy_workflow_does_not_end_it() {
    let mut machine = Machine::new();
    let (token, activities) = with_activities(&mut machine, 12);
    for token in activities {
        let heartbeat = log::HeartbeatActivity {
            target: target(token.clone()),
            details: payloads(limits::BLOB_SIZE_MAX - 100),
            ..Default::default()
        };
        machine
            .apply("wf", Op::HeartbeatActivity(heartbeat))
            .0
            .unwrap();
        let result = payloads(limits::BLOB_SIZE_MAX - 100);
        let done = log::CompleteActivity {
            target: target(token),
            result,
            ..Default::default()
        };
        machine.apply("wf", Op::CompleteActivity(done)).0.unwrap();
    }
    let next = complete(&mut machine, token, vec![marker()])
        .workflow_task
        .unwrap();
    assert_eq!(run_status(&machine), WorkflowExecutionStatus::Running);
    assert_eq!(rebuild::check_all(&machine.store), Vec::<String>::new());
    complete(&mut machine, next.token, vec![marker()]);
    assert_eq!(run_status(&machine), WorkflowExecutionStatus::Running);
    // Each row fits into one message of a client with usual limits.
    let rows = machine.store.rows[&Machine::entity("wf")]
        .iter()
        .filter(|(row, _)| row.table == Table::History);
    assert!(rows.map(|(_, batch)| batch.len()).max().unwrap() < limits::GRPC_MESSAGE_SIZE_MAX);
}

#[test]
fn large_requests_of_updates_do_not_end_the_run_that_accepts_them() {
    let mut machine = Machine::new();
    let token = begin(&mut machine);
    let sent = |at: usize| {
        let mut request = support::updates::request(&format!("u{at}"));
        request.input.get_or_insert_default().args = payloads(limits::BLOB_SIZE_MAX - 100);
        request
    };
    let sent_updates: Vec<_> = (0..4).map(sent).collect();
    // Some workers quote the request that they accept.
    let messages = (0..4).map(|at| support::updates::message("accept", &format!("u{at}")));
    let messages = messages.zip(&sent_updates).map(|(mut message, request)| {
        let accepted_request = Some(request.clone());
        let value = Acceptance {
            accepted_request,
            ..Acceptance::default()
        }
        .encode_to_vec();
        message.body.get_or_insert_default().value = value;
        message
    });
    let request = api::RespondWorkflowTaskCompletedRequest {
        messages: messages.collect(),
        ..Default::default()
    };
    let rest = log::CompleteWorkflowTask {
        request: Some(request),
        sent_updates,
        ..Default::default()
    };
    complete_with(&mut machine, token, Vec::new(), rest);
    assert_eq!(run_status(&machine), WorkflowExecutionStatus::Running);
    assert_eq!(rebuild::check_all(&machine.store), Vec::<String>::new());
}

#[test]
fn signals_cannot_fill_a_history_until_it_ends_the_run() {
    let mut machine = Machine::new();
    let token = begin(&mut machine);
    complete(&mut machine, token, Vec::new());
    let mut send = |at: usize| {
        let signal = api::SignalWorkflowExecutionRequest {
            signal_name: "s".into(),
            input: payloads(limits::BLOB_SIZE_MAX - 100),
            request_id: at.to_string(),
            ..Default::default()
        };
        machine.apply("wf", Op::SignalWorkflow(signal)).0
    };
    let refused = (0..100)
        .find_map(|at| send(at).err())
        .expect("not everything fits");
    assert!(refused.to_string().contains("history is full"), "{refused}");
    assert!(send(0).is_ok(), "one that was accepted before is known");
    assert_eq!(run_status(&machine), WorkflowExecutionStatus::Running);
    assert_eq!(rebuild::check_all(&machine.store), Vec::<String>::new());
}

/// Resets a run to its first workflow task, and returns the id of the new run.
fn reset(machine: &mut Machine, run_id: &str) -> Result<String, String> {
    let request = api::ResetWorkflowExecutionRequest {
        workflow_execution: Some(WorkflowExecution {
            workflow_id: "wf".into(),
            run_id: run_id.into(),
        }),
        workflow_task_finish_event_id: 4,
        request_id: format!("reset-{}", machine.log_index),
        ..Default::default()
    };
    let (reply, _) = machine.apply("wf", Op::Reset(request));
    reply.map_err(|error| error.to_string())?;
    Ok(machine.current("wf").unwrap().run_id)
}

/// Attaches to the current run more than half of the callbacks that it may have.
fn attach_callbacks(machine: &mut Machine, name: &str) {
    let callback = |number| Callback {
        variant: Some(callback::Variant::Nexus(callback::Nexus {
            url: format!("http://localhost/{name}/{number}"),
            ..Default::default()
        })),
        ..Default::default()
    };
    let request = api::StartWorkflowExecutionRequest {
        workflow_id: "wf".into(),
        request_id: name.into(),
        workflow_id_conflict_policy: WorkflowIdConflictPolicy::UseExisting as i32,
        on_conflict_options: Some(OnConflictOptions {
            attach_request_id: true,
            attach_completion_callbacks: true,
            ..Default::default()
        }),
        completion_callbacks: (0..=limits::CALLBACKS_MAX / 2).map(callback).collect(),
        ..Default::default()
    };
    let start = log::StartWorkflow {
        request: Some(request),
    };
    machine.apply("wf", Op::StartWorkflow(start)).0.unwrap();
}

#[test]
fn a_reset_does_not_join_more_callbacks_than_a_run_may_have() {
    for level in [features::LIMITS_ON_EVERY_WAY_IN - 1, features::NEWEST] {
        let mut machine = Machine::at(level);
        let token = begin(&mut machine);
        complete(&mut machine, token, Vec::new());
        let first_run = machine.current("wf").unwrap().run_id;

        // Two branches of the first run get callbacks. The first one ends, so that the second does not take them over.
        let ended_branch = reset(&mut machine, &first_run).unwrap();
        attach_callbacks(&mut machine, "a");
        let terminate = api::TerminateWorkflowExecutionRequest::default();
        machine.apply("wf", Op::Terminate(terminate)).0.unwrap();
        reset(&mut machine, &first_run).unwrap();
        attach_callbacks(&mut machine, "b");

        let joined = reset(&mut machine, &ended_branch);
        let callback_count = machine.current("wf").unwrap().callback_count;
        if level < features::LIMITS_ON_EVERY_WAY_IN {
            assert_eq!((joined.is_ok(), callback_count), (true, 2_002));
        } else {
            assert!(joined.unwrap_err().contains("more than 2000 callbacks"));
            assert_eq!(callback_count, 1_001);
        }
    }
}
