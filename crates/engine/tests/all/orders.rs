//! The commands that a worker gives in random conversations.

use mainstay_api::temporal::command::v1::{self as command, Command, command::Attributes as A};
use mainstay_api::temporal::common::v1::{
    ActivityType, Payload, RetryPolicy, WorkflowExecution, WorkflowType,
};
use mainstay_api::temporal::enums::v1::CommandType;
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use proptest::prelude::*;
use prost_types::Duration;

#[derive(Clone, Debug)]
pub enum Order {
    Activity {
        id: u8,
        start_to_close: i64,
        schedule_to_close: i64,
        heartbeat: i64,
        attempts: i32,
        eager: bool,
    },
    CancelActivity {
        event: i64,
    },
    Timer {
        id: u8,
        ms: i64,
    },
    CancelTimer {
        id: u8,
    },
    Marker,
    Memo {
        key: u8,
        null: bool,
    },
    Close {
        how: u8,
    },
    Child {
        id: u8,
        policy: i32,
        reuse: i32,
        retry: bool,
        run_timeout: i64,
    },
    SignalOther {
        id: u8,
        child_only: bool,
    },
    CancelOther {
        id: u8,
        child_only: bool,
    },
    Operation {
        is_allowed: bool,
        timeouts: [i64; 3],
    },
    CancelOperation {
        event: i64,
    },
}

pub fn order() -> impl Strategy<Value = Order> {
    let activity = (
        0..4_u8,
        1..6_i64,
        0..12_i64,
        0..4_i64,
        0..4_i32,
        any::<bool>(),
    )
        .prop_map(
            |(id, start_to_close, schedule_to_close, heartbeat, attempts, eager)| Order::Activity {
                id,
                start_to_close,
                schedule_to_close,
                heartbeat,
                attempts,
                eager,
            },
        );
    prop_oneof![
        5 => activity,
        2 => (4..20_i64).prop_map(|event| Order::CancelActivity { event }),
        4 => (0..4_u8, 0..5_000_i64).prop_map(|(id, ms)| Order::Timer { id, ms }),
        2 => (0..4_u8).prop_map(|id| Order::CancelTimer { id }),
        1 => Just(Order::Marker),
        1 => (0..3_u8, any::<bool>()).prop_map(|(key, null)| Order::Memo { key, null }),
        2 => (0..4_u8).prop_map(|how| Order::Close { how }),
        5 => (0..4_u8, 0..4_i32, 0..5_i32, any::<bool>(), 0..8_i64)
            .prop_map(|(id, policy, reuse, retry, run_timeout)| Order::Child { id, policy, reuse, retry, run_timeout }),
        1 => (0..5_u8, any::<bool>()).prop_map(|(id, child_only)| Order::SignalOther { id, child_only }),
        1 => (0..5_u8, any::<bool>()).prop_map(|(id, child_only)| Order::CancelOther { id, child_only }),
        5 => (prop::bool::weighted(0.9), [0..12_i64, 0..6_i64, 0..6_i64])
            .prop_map(|(is_allowed, timeouts)| Order::Operation { is_allowed, timeouts }),
        2 => (4..14_i64).prop_map(|event| Order::CancelOperation { event }),
    ]
}

pub fn span(seconds: i64) -> Option<Duration> {
    (seconds > 0).then_some(Duration { seconds, nanos: 0 })
}

pub fn queue(name: &str) -> Option<TaskQueue> {
    Some(TaskQueue {
        name: name.into(),
        ..TaskQueue::default()
    })
}

/// The workflow that an order of a number means; the parent itself is among them.
fn other(id: u8) -> String {
    if id == 4 {
        "wf".into()
    } else {
        format!("kid{id}")
    }
}

pub fn make(order: &Order) -> Command {
    match order {
        Order::Activity {
            id,
            start_to_close,
            schedule_to_close,
            heartbeat,
            attempts,
            eager,
        } => {
            let attributes = command::ScheduleActivityTaskCommandAttributes {
                activity_id: format!("a{id}"),
                activity_type: Some(ActivityType { name: "Act".into() }),
                task_queue: queue("tq"),
                start_to_close_timeout: span(*start_to_close),
                schedule_to_close_timeout: span(*schedule_to_close),
                heartbeat_timeout: span(*heartbeat),
                retry_policy: Some(RetryPolicy {
                    maximum_attempts: *attempts,
                    ..Default::default()
                }),
                request_eager_execution: *eager,
                ..Default::default()
            };
            of(
                CommandType::ScheduleActivityTask,
                A::ScheduleActivityTaskCommandAttributes(attributes),
            )
        }
        Order::CancelActivity { event } => of(
            CommandType::RequestCancelActivityTask,
            A::RequestCancelActivityTaskCommandAttributes(
                command::RequestCancelActivityTaskCommandAttributes {
                    scheduled_event_id: *event,
                },
            ),
        ),
        Order::Timer { id, ms } => of(
            CommandType::StartTimer,
            A::StartTimerCommandAttributes(command::StartTimerCommandAttributes {
                timer_id: format!("t{id}"),
                start_to_fire_timeout: Some(Duration {
                    seconds: ms / 1000,
                    nanos: (ms % 1000 * 1_000_000) as i32,
                }),
            }),
        ),
        Order::CancelTimer { id } => of(
            CommandType::CancelTimer,
            A::CancelTimerCommandAttributes(command::CancelTimerCommandAttributes {
                timer_id: format!("t{id}"),
            }),
        ),
        Order::Marker => of(
            CommandType::RecordMarker,
            A::RecordMarkerCommandAttributes(command::RecordMarkerCommandAttributes {
                marker_name: "m".into(),
                ..Default::default()
            }),
        ),
        Order::Memo { key, null } => {
            let metadata = if *null {
                [("encoding".to_string(), "binary/null".into())].into()
            } else {
                Default::default()
            };
            let value = Payload {
                metadata,
                data: "1".into(),
                ..Payload::default()
            };
            let memo = mainstay_api::temporal::common::v1::Memo {
                fields: [(format!("k{key}"), value)].into(),
            };
            of(
                CommandType::ModifyWorkflowProperties,
                A::ModifyWorkflowPropertiesCommandAttributes(
                    command::ModifyWorkflowPropertiesCommandAttributes {
                        upserted_memo: Some(memo),
                    },
                ),
            )
        }
        Order::Close { how } => make_close(*how),
        Order::Operation {
            is_allowed,
            timeouts,
        } => make_operation(*is_allowed, *timeouts),
        Order::CancelOperation { event } => of(
            CommandType::RequestCancelNexusOperation,
            A::RequestCancelNexusOperationCommandAttributes(
                command::RequestCancelNexusOperationCommandAttributes {
                    scheduled_event_id: *event,
                },
            ),
        ),
        Order::Child { .. } | Order::SignalOther { .. } | Order::CancelOther { .. } => {
            make_other(order)
        }
    }
}

fn make_operation(
    is_allowed: bool,
    [schedule_to_close, schedule_to_start, start_to_close]: [i64; 3],
) -> Command {
    let attributes = command::ScheduleNexusOperationCommandAttributes {
        endpoint: if is_allowed { "ep" } else { "private" }.into(),
        service: "s".into(),
        operation: "o".into(),
        schedule_to_close_timeout: span(schedule_to_close),
        schedule_to_start_timeout: span(schedule_to_start),
        start_to_close_timeout: span(start_to_close),
        ..Default::default()
    };
    of(
        CommandType::ScheduleNexusOperation,
        A::ScheduleNexusOperationCommandAttributes(attributes),
    )
}

#[allow(deprecated)]
fn make_other(order: &Order) -> Command {
    match order {
        Order::SignalOther { id, child_only } => of(
            CommandType::SignalExternalWorkflowExecution,
            A::SignalExternalWorkflowExecutionCommandAttributes(
                command::SignalExternalWorkflowExecutionCommandAttributes {
                    execution: Some(WorkflowExecution {
                        workflow_id: other(*id),
                        run_id: String::new(),
                    }),
                    signal_name: "s".into(),
                    child_workflow_only: *child_only,
                    ..Default::default()
                },
            ),
        ),
        Order::CancelOther { id, child_only } => of(
            CommandType::RequestCancelExternalWorkflowExecution,
            A::RequestCancelExternalWorkflowExecutionCommandAttributes(
                command::RequestCancelExternalWorkflowExecutionCommandAttributes {
                    workflow_id: other(*id),
                    child_workflow_only: *child_only,
                    ..Default::default()
                },
            ),
        ),
        Order::Child {
            id,
            policy,
            reuse,
            retry,
            run_timeout,
        } => {
            let attributes = command::StartChildWorkflowExecutionCommandAttributes {
                workflow_id: other(*id),
                workflow_type: Some(WorkflowType { name: "K".into() }),
                parent_close_policy: *policy,
                workflow_id_reuse_policy: *reuse,
                retry_policy: retry.then(|| RetryPolicy {
                    maximum_attempts: 2,
                    ..Default::default()
                }),
                workflow_run_timeout: span(*run_timeout),
                ..Default::default()
            };
            of(
                CommandType::StartChildWorkflowExecution,
                A::StartChildWorkflowExecutionCommandAttributes(attributes),
            )
        }
        _ => Command::default(),
    }
}

fn of(kind: CommandType, attributes: A) -> Command {
    Command {
        command_type: kind as i32,
        attributes: Some(attributes),
        ..Command::default()
    }
}

fn make_close(how: u8) -> Command {
    match how {
        0 => of(
            CommandType::CompleteWorkflowExecution,
            A::CompleteWorkflowExecutionCommandAttributes(Default::default()),
        ),
        1 => of(
            CommandType::FailWorkflowExecution,
            A::FailWorkflowExecutionCommandAttributes(
                command::FailWorkflowExecutionCommandAttributes {
                    failure: Some(Failure::default()),
                },
            ),
        ),
        2 => of(
            CommandType::CancelWorkflowExecution,
            A::CancelWorkflowExecutionCommandAttributes(Default::default()),
        ),
        _ => of(
            CommandType::ContinueAsNewWorkflowExecution,
            A::ContinueAsNewWorkflowExecutionCommandAttributes(Default::default()),
        ),
    }
}
