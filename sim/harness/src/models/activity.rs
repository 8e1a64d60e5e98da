//! Model of one activity, in a workflow or standalone: attempts, heartbeats, pauses, resets, options and cancellation.

use mainstay_sim_runtime::draw;
use serde_json::{Value, json};
use tonic::Code;

use super::episode::{
    Episode, NEVER, command, events, expect, items, merged, one_in, payloads, unique,
};

#[derive(Default)]
struct State {
    attempt: u64,
    attempts_max: u64,
    /// The running attempt's token, and that of an earlier one.
    token: Option<Value>,
    stale_token: Option<Value>,
    is_paused: bool,
    /// Its next attempt is not due in this run.
    backs_off: bool,
    is_cancel_requested: bool,
    heartbeat: Value,
    last_failure: Value,
    /// How it ended, and with what.
    end: Option<(&'static str, Value)>,
}

struct Activity<'a> {
    episode: &'a Episode<'a>,
    is_standalone: bool,
    input: Value,
    state: State,
}

pub(super) async fn play(episode: &Episode<'_>, is_standalone: bool) -> Option<()> {
    let (state, input) = (
        State {
            attempt: 1,
            attempts_max: draw(2..6),
            ..State::default()
        },
        payloads(),
    );
    let policy = json!({"initial_interval": "0.1s", "maximum_interval": "0.5s", "maximum_attempts": state.attempts_max, "non_retryable_error_types": ["fatal"]});
    let options = json!({
        "activity_id": episode.id, "activity_type": episode.named(), "task_queue": episode.named(), "input": input,
        "start_to_close_timeout": NEVER, "retry_policy": policy,
    });
    if is_standalone {
        episode.call("StartActivityExecution", options).await?;
    } else {
        episode.start(&episode.id).await?;
        episode
            .decide(&[command("schedule_activity_task", options)])
            .await?;
    }
    let mut activity = Activity {
        episode,
        is_standalone,
        input,
        state,
    };
    for _ in 0..25 {
        activity.step().await?;
        if let Some((end, outcome)) = &activity.state.end {
            return activity.compare_end(end, outcome).await;
        }
        activity.compare().await?;
    }
    Some(())
}

impl Activity<'_> {
    fn by_id(&self, more: Value) -> Value {
        merged(
            json!({"workflow_id": if self.is_standalone { "" } else { &self.episode.id }, "activity_id": self.episode.id}),
            more,
        )
    }

    async fn control(&self, method: &str, more: Value) -> Option<Value> {
        self.episode.call(method, self.by_id(more)).await
    }

    /// As the worker of the running attempt, by its token or by the ids.
    async fn report(&self, method: &str, more: Value) -> Option<Value> {
        match one_in(3) {
            true => self.control(&format!("{method}ById"), more).await,
            false => {
                self.episode
                    .call(
                        method,
                        merged(json!({"task_token": self.state.token}), more),
                    )
                    .await
            }
        }
    }

    async fn step(&mut self) -> Option<()> {
        let State {
            is_paused,
            is_cancel_requested,
            ..
        } = self.state;
        match (draw(0..20), self.state.token.is_some()) {
            (0..3, _) if !is_cancel_requested => {
                self.control(
                    if is_paused {
                        "UnpauseActivityExecution"
                    } else {
                        "PauseActivityExecution"
                    },
                    json!({}),
                )
                .await?;
                self.state.is_paused = !is_paused;
                self.dispatch_anew();
            }
            (3, _) if !self.state.backs_off && !is_cancel_requested => {
                self.state.attempts_max = self.state.attempt + draw(0..3);
                let options =
                    json!({"retry_policy": {"maximum_attempts": self.state.attempts_max}});
                let request = json!({"activity_options": options, "update_mask": "retryPolicy.maximumAttempts"});
                expect(
                    &self
                        .control("UpdateActivityExecutionOptions", request)
                        .await?["activity_options"],
                    &options,
                );
                self.dispatch_anew();
            }
            (4, _) if !is_cancel_requested => self.cancel().await?,
            (5, _) if self.state.stale_token.is_some() => {
                let request = json!({"task_token": self.state.stale_token});
                self.episode
                    .expect_refusal("RespondActivityTaskCompleted", request, Code::NotFound)
                    .await?;
            }
            (6..11, false) => {
                let (keep_paused, forgets) = (one_in(2), one_in(2));
                self.control(
                    "ResetActivityExecution",
                    json!({"keep_paused": keep_paused, "reset_heartbeat": forgets}),
                )
                .await?;
                (
                    self.state.attempt,
                    self.state.backs_off,
                    self.state.is_paused,
                ) = (1, false, is_paused && keep_paused);
                self.dispatch_anew();
                if forgets {
                    self.state.heartbeat = Value::Null;
                }
            }
            (_, false) if is_paused || self.state.backs_off => expect(
                &self.episode.poll("Activity").await?,
                &json!({"task_token": null}),
            ),
            (_, false) => {
                let task = self.episode.take("Activity").await?;
                expect(
                    &task,
                    &json!({"attempt": self.state.attempt, "input": self.input, "heartbeat_details": self.state.heartbeat}),
                );
                self.state.token = Some(task["task_token"].clone());
            }
            (6, true) => {
                self.close("Completed", "completed", json!({"result": payloads()}))
                    .await?
            }
            (7..12, true) if is_cancel_requested => {
                self.close("Canceled", "canceled", json!({})).await?
            }
            (7..14, true) => self.fail().await?,
            (_, true) => {
                self.state.heartbeat = payloads();
                let told = self
                    .report(
                        "RecordActivityTaskHeartbeat",
                        json!({"details": self.state.heartbeat}),
                    )
                    .await?;
                expect(
                    &told,
                    &json!({"cancel_requested": is_cancel_requested, "activity_reset": false}),
                );
                if !is_cancel_requested {
                    expect(&told, &json!({"activity_paused": is_paused}));
                }
            }
        }
        Some(())
    }

    /// After an operator's change, a workflow's activity that waits forgets its backoff and its last failure.
    fn dispatch_anew(&mut self) {
        if !self.is_standalone && !self.state.is_paused && self.state.token.is_none() {
            (self.state.backs_off, self.state.last_failure) = (false, Value::Null);
        }
    }

    async fn close(&mut self, method: &str, end: &'static str, outcome: Value) -> Option<()> {
        self.report(&format!("RespondActivityTask{method}"), outcome.clone())
            .await?;
        self.state.end = Some((end, outcome));
        Some(())
    }

    async fn fail(&mut self) -> Option<()> {
        let (is_fatal, is_final, backs_off) = (one_in(15), one_in(15), one_in(4));
        let info = json!({"type": if is_fatal { "fatal" } else { "other" }, "non_retryable": is_final, "next_retry_delay": backs_off.then_some(NEVER)});
        let failure = json!({"message": unique(), "application_failure_info": info});
        self.report("RespondActivityTaskFailed", json!({"failure": failure}))
            .await?;
        let state = &mut self.state;
        // As on Temporal, a workflow's activity that fails while it is paused gets one more attempt.
        let is_last =
            state.attempt >= state.attempts_max && (self.is_standalone || !state.is_paused);
        if is_fatal || is_final || state.is_cancel_requested || is_last {
            state.end = Some(("failed", json!({"failure": failure})));
        }
        (state.attempt, state.backs_off, state.last_failure) =
            (state.attempt + 1, backs_off, failure);
        state.stale_token = state.token.take();
        Some(())
    }

    async fn cancel(&mut self) -> Option<()> {
        let episode = self.episode;
        if self.is_standalone {
            episode
                .call(
                    "RequestCancelActivityExecution",
                    json!({"activity_id": episode.id}),
                )
                .await?;
        } else {
            let history = episode.history(&episode.id).await;
            let scheduled = items(&history)
                .iter()
                .find(|event| event["event_type"] == "EVENT_TYPE_ACTIVITY_TASK_SCHEDULED");
            let attributes =
                json!({"scheduled_event_id": scheduled.map(|event| &event["event_id"])});
            episode.signal("cancel").await?;
            episode
                .decide(&[command("request_cancel_activity_task", attributes)])
                .await?;
        }
        self.state.is_cancel_requested = true;
        self.state.end = self.state.token.is_none().then(|| ("canceled", json!({})));
        Some(())
    }

    async fn describe(&self) -> Value {
        let id = &self.episode.id;
        if self.is_standalone {
            let request = json!({"activity_id": id, "include_outcome": true, "include_heartbeat_details": true, "include_last_failure": true});
            return self
                .episode
                .read("DescribeActivityExecution", &request)
                .await;
        }
        self.episode
            .read(
                "DescribeWorkflowExecution",
                &json!({"execution": {"workflow_id": id}}),
            )
            .await
    }

    async fn compare(&self) -> Option<()> {
        let (state, described) = (&self.state, self.describe().await);
        let name = match (state.token.is_some(), state.is_paused) {
            _ if state.is_cancel_requested => "CANCEL_REQUESTED",
            (true, true) => "PAUSE_REQUESTED",
            (true, false) => "STARTED",
            (false, true) => "PAUSED",
            (false, false) => "SCHEDULED",
        };
        let (shown, key) = if self.is_standalone {
            (&described["info"], "run_state")
        } else {
            (&described["pending_activities"][0], "state")
        };
        if name == "SCHEDULED" && !state.backs_off && shown[key] == "PENDING_ACTIVITY_STATE_STARTED"
        {
            return self
                .episode
                .give_up("a poll that had ended has taken the attempt");
        }
        expect(
            shown,
            &json!({
                key: format!("PENDING_ACTIVITY_STATE_{name}"), "attempt": state.attempt, "heartbeat_details": state.heartbeat,
                "last_failure": state.last_failure,
            }),
        );
        Some(())
    }

    async fn compare_end(&self, end: &str, outcome: &Value) -> Option<()> {
        let (episode, described) = (self.episode, self.describe().await);
        if self.is_standalone {
            let info =
                json!({"status": format!("ACTIVITY_EXECUTION_STATUS_{}", end.to_uppercase())});
            expect(&described, &json!({"info": info, "outcome": outcome}));
            let query = json!({"query": format!("ActivityId = '{}'", episode.id)});
            expect(
                &episode
                    .pages("ListActivityExecutions", query, "/executions")
                    .await,
                &json!([info]),
            );
        } else {
            expect(&described, &json!({"pending_activities": []}));
            // The workflow must hear of it.
            episode.decide(&[]).await?;
            expect(
                &events(
                    &episode.history(&episode.id).await,
                    &format!("activity_task_{end}"),
                ),
                &json!([outcome]),
            );
        }
        let code = if self.is_standalone {
            Code::FailedPrecondition
        } else {
            Code::NotFound
        };
        episode
            .expect_refusal(
                "RespondActivityTaskCompletedById",
                self.by_id(json!({})),
                code,
            )
            .await
    }
}
