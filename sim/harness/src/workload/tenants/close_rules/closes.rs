//! The runs of the tenant: how each ends, which retention it must get, and the worker that ends it.

use std::time::Duration;

use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::command::v1::{
    Command, ContinueAsNewWorkflowExecutionCommandAttributes,
};
use mainstay_api::temporal::common::v1::WorkflowType;
use mainstay_api::temporal::enums::v1::CommandType;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_sim_runtime::draw;

use super::target::Inbox;
use crate::client::namespace::{Namespace, named_queue, retry, succeed};
use crate::worker::commands;

/// The task queue of the runs that a worker ends. The others wait in one without a worker.
const QUEUE: &str = "closes";
/// The workflow types. One has rules of its own, one has none, and one is that of the runs that continue others.
const LONG: &str = "Long";
const PLAIN: &str = "Plain";
const SUCCESSOR: &str = "Successor";
/// The last part of the id of the workflow whose notice the target refuses.
pub(super) const REFUSED: &str = "refused";

/// How a run ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Complete,
    Fail,
    Terminate,
    TimeOut,
    Continue,
}

impl Ending {
    const ALL: [Self; 5] = [
        Self::Complete,
        Self::Fail,
        Self::Terminate,
        Self::TimeOut,
        Self::Continue,
    ];

    /// The status that the run gets. Its workflow id begins with it.
    pub(super) fn status(self) -> &'static str {
        match self {
            Self::Complete => "Completed",
            Self::Fail => "Failed",
            Self::Terminate => "Terminated",
            Self::TimeOut => "TimedOut",
            Self::Continue => "ContinuedAsNew",
        }
    }

    /// How a run of one of the tenant's workflows ends. `None` for any other workflow.
    pub(super) fn of(workflow_id: &str, workflow_type: &str) -> Option<Self> {
        if workflow_type == SUCCESSOR {
            return Some(Self::Complete);
        }
        let mut all = Self::ALL.into_iter();
        all.find(|ending| workflow_id.starts_with(ending.status()))
    }
}

/// The entries of the namespace's data that [`Plan::retention`] follows from.
pub(super) fn retention_rules() -> [(String, String); 7] {
    [
        ("Completed", "10s"),
        ("Failed", "12s"),
        ("Terminated", "10s"),
        ("TimedOut", "10s"),
        ("ContinuedAsNew", "14s"),
        ("type.Long", "20s"),
        ("Failed.type.Long", "16s"),
    ]
    .map(|(key, period)| (format!("mainstay.retention.{key}"), period.to_owned()))
}

/// One run of the tenant.
#[derive(Debug)]
pub(super) struct Plan {
    workflow_id: String,
    workflow_type: &'static str,
    pub(super) ending: Ending,
    /// Whether an operator keeps it, before its close or after it.
    pub(super) is_kept: bool,
}

impl Plan {
    /// A run for each ending and type, and one whose notice is refused.
    pub(super) fn all(inbox: &Inbox) -> Vec<Self> {
        let plan = |ending: Ending, workflow_type: &'static str, name: &str| Self {
            workflow_id: format!("{}-{name}", ending.status()),
            workflow_type,
            ending,
            is_kept: false,
        };

        let mut plans = Vec::new();
        for ending in Ending::ALL {
            plans.push(plan(ending, PLAIN, "plain"));
            plans.push(plan(ending, LONG, "long"));
        }

        let kept = Ending::ALL[draw(0..Ending::ALL.len() as u64) as usize];
        plans.push(Self {
            is_kept: true,
            ..plan(kept, PLAIN, "kept")
        });
        let mut endings = Ending::ALL.into_iter();
        let told = endings.find(|ending| inbox.wants(ending.status()));
        plans.extend(told.map(|ending| plan(ending, PLAIN, REFUSED)));
        plans
    }

    pub(super) fn is_refused(&self) -> bool {
        self.workflow_id.ends_with(REFUSED)
    }

    /// How long it stays after its close, by [`retention_rules`].
    pub(super) fn retention(&self) -> Duration {
        Duration::from_secs(match (self.ending, self.workflow_type) {
            (Ending::Fail, LONG) => 16,
            (_, LONG) => 20,
            (Ending::Fail, _) => 12,
            (Ending::Continue, _) => 14,
            (Ending::Complete | Ending::Terminate | Ending::TimeOut, _) => 10,
        })
    }

    pub(super) fn start_request(
        &self,
        namespace: &Namespace,
    ) -> api::StartWorkflowExecutionRequest {
        let mut request = namespace.start_request(&self.workflow_id);
        request.workflow_type = Some(WorkflowType {
            name: self.workflow_type.into(),
        });

        match self.ending {
            Ending::Complete | Ending::Fail | Ending::Continue => {
                request.task_queue = named_queue(QUEUE);
            }
            Ending::TimeOut => {
                let timeout = Duration::from_millis(draw(1_000..3_000));
                request.workflow_run_timeout = timeout.try_into().ok();
            }
            Ending::Terminate => {}
        }
        request
    }
}

/// Ends each run at its first workflow task. Never returns.
pub(super) async fn work(namespace: &Namespace) {
    loop {
        let task = succeed!(
            namespace,
            stub.poll_workflow_task_queue,
            namespace.poll_request(QUEUE)
        );
        let Some(run) = task.workflow_execution else {
            continue;
        };

        let workflow_type = task.workflow_type.unwrap_or_default().name;
        let command = match Ending::of(&run.workflow_id, &workflow_type) {
            Some(Ending::Fail) => commands::fail_without_cause(),
            Some(Ending::Continue) => continue_as_new(),
            _ => commands::complete("done"),
        };
        let request = api::RespondWorkflowTaskCompletedRequest {
            namespace: namespace.name.into(),
            task_token: task.task_token,
            commands: vec![command],
            ..Default::default()
        };
        // The task may have timed out, or an earlier try has ended it.
        let _late = retry!(namespace, stub.respond_workflow_task_completed, request);
    }
}

fn continue_as_new() -> Command {
    let attributes = ContinueAsNewWorkflowExecutionCommandAttributes {
        workflow_type: Some(WorkflowType {
            name: SUCCESSOR.into(),
        }),
        task_queue: named_queue(QUEUE),
        ..Default::default()
    };
    commands::command(
        CommandType::ContinueAsNewWorkflowExecution,
        Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(attributes),
    )
}
