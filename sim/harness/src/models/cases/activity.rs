//! The activity of a case, in a workflow or standalone, behind one set of calls.

use serde_json::{Value, json};

use super::trial::{Sight, Trial};
use crate::models::episode::{NEVER, command, merged};

/// What an activity belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Home {
    Workflow,
    Standalone,
}

pub(super) struct Activity<'a> {
    trial: &'a Trial<'a>,
    home: Home,
}

/// The options of an activity of a trial, with further fields.
pub(super) fn options(trial: &Trial<'_>, more: Value) -> Value {
    let usual = json!({"activity_id": trial.id, "activity_type": trial.named(), "task_queue": trial.named(), "start_to_close_timeout": NEVER});
    merged(usual, more)
}

/// Options by which every retry waits for the same time.
pub(super) fn retried_after(interval: &str) -> Value {
    json!({"retry_policy": {"initial_interval": interval, "maximum_interval": interval, "backoff_coefficient": 1.0}})
}

impl<'a> Activity<'a> {
    pub(super) async fn schedule(trial: &'a Trial<'a>, home: Home, more: Value) -> Option<Self> {
        let options = options(trial, more);
        match home {
            Home::Standalone => trial.call("StartActivityExecution", options).await?,
            Home::Workflow => {
                trial.start(&trial.id).await?;
                trial
                    .decide(&[command("schedule_activity_task", options)])
                    .await?
            }
        };
        Some(Self { trial, home })
    }

    /// A request that names the activity by its ids.
    pub(super) fn request(&self, more: Value) -> Value {
        let workflow_id = match self.home {
            Home::Workflow => &self.trial.id[..],
            Home::Standalone => "",
        };
        merged(
            json!({"workflow_id": workflow_id, "activity_id": self.trial.id}),
            more,
        )
    }

    pub(super) async fn call(&self, method: &str, more: Value) -> Option<Value> {
        self.trial.call(method, self.request(more)).await
    }

    /// Changes the options that the mask names, in the spelling of JSON.
    pub(super) async fn update(&self, options: Value, mask: &str) -> Option<Value> {
        let request = json!({"activity_options": options, "update_mask": mask});
        self.call("UpdateActivityExecutionOptions", request).await
    }

    /// Fails the running attempt, so that it may be retried.
    pub(super) async fn fail(&self) -> Option<Value> {
        let failure = json!({"message": "failed", "application_failure_info": {}});
        self.call("RespondActivityTaskFailedById", json!({"failure": failure}))
            .await
    }

    pub(super) fn has_timed_out(&self) -> Sight {
        match self.home {
            // No case ends it in another way.
            Home::Workflow => self
                .trial
                .workflow_shows(json!({"pending_activities": [], "refused": null})),
            Home::Standalone => Sight {
                method: "DescribeActivityExecution",
                request: json!({"activity_id": self.trial.id}),
                pattern: json!({"info": {"status": "ACTIVITY_EXECUTION_STATUS_TIMED_OUT"}}),
            },
        }
    }

    /// What is shown of the open activity. Both homes have `state`, `attempt`, `heartbeat_details` and `heartbeat_timeout`.
    pub(super) async fn describe(&self) -> Value {
        match self.home {
            Home::Workflow => {
                let shown = self.trial.describe_workflow().await["pending_activities"][0].take();
                let options = shown["activity_options"].clone();
                merged(shown, options)
            }
            Home::Standalone => {
                let request =
                    json!({"activity_id": self.trial.id, "include_heartbeat_details": true});
                let shown =
                    self.trial.read("DescribeActivityExecution", &request).await["info"].take();
                let state = json!({"state": shown["run_state"]});
                merged(shown, state)
            }
        }
    }
}
