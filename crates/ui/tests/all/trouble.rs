//! The panel of a stuck run, on a server that is made up. So no case has to wait until a task is overdue.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode, header};
use futures_util::StreamExt;
use mainstay_api::RawHistory;
use mainstay_api::admin::{
    GetSuspensionsRequest, GetSuspensionsResponse, GetTaskQueueLimitsRequest, SetAsideWorkflow,
    TaskQueueLimits,
};
use mainstay_api::temporal::activity::v1::ActivityOptions;
use mainstay_api::temporal::common::v1::{ActivityType, Callback, WorkflowExecution, callback};
use mainstay_api::temporal::deployment::v1::{WorkerDeploymentOptions, WorkerDeploymentVersion};
use mainstay_api::temporal::enums::v1::{
    CallbackState, EventType, PendingActivityState, PendingNexusOperationState,
    PendingWorkflowTaskState, VersioningBehavior, WorkerVersioningMode, WorkflowExecutionStatus,
    WorkflowTaskFailedCause,
};
use mainstay_api::temporal::failure::v1::{
    Failure, NexusHandlerFailureInfo, TimeoutFailureInfo, failure::FailureInfo,
};
use mainstay_api::temporal::history::v1::{
    HistoryEvent, WorkflowTaskFailedEventAttributes, history_event::Attributes,
};
use mainstay_api::temporal::namespace::v1::{NamespaceInfo, namespace_info::Capabilities};
use mainstay_api::temporal::taskqueue::v1::{
    PollerInfo, RateLimit, RateLimitConfig, TaskQueue, TaskQueueConfig, TaskQueueStats,
};
use mainstay_api::temporal::workflow::v1::{
    CallbackInfo, PendingActivityInfo, PendingChildExecutionInfo, PendingNexusOperationInfo,
    PendingWorkflowTaskInfo, WorkflowExecutionInfo, WorkflowExecutionVersioningInfo,
};
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_ui::{Call, Config, ResponseFuture, Server, router};
use prost::Message;
use prost_types::Timestamp;
use tonic::{Response, Status};
use tower_service::Service;

const RUN: &str = "/namespaces/default/workflows/order/0b9e9a4e-5c5b-4f9e-8f6c-7d0c2a1b3c4d";
const HOSTILE: &str = "<script>alert(1)</script>";
const ESCAPED: &str = "&lt;script&gt;alert(1)&lt;/script&gt;";

/// A server with one run and one task queue.
#[derive(Clone, Default)]
struct Fake {
    run: DescribeWorkflowExecutionResponse,
    /// The newest first.
    events: Vec<HistoryEvent>,
    queue: DescribeTaskQueueResponse,
    limits: TaskQueueLimits,
    suspensions: GetSuspensionsResponse,
    /// The paths of the calls so far.
    calls: Arc<Mutex<Vec<String>>>,
}

impl Fake {
    /// A run that waits for nothing, in a queue that an unversioned worker polls.
    fn healthy() -> Self {
        let mut fake = Self::default();
        fake.info().status = WorkflowExecutionStatus::Running as i32;
        fake.info().task_queue = "shop".into();
        fake.queue.pollers.push(PollerInfo::default());
        fake
    }

    /// The same with an activity that has waited so long for its first attempt.
    fn waiting(seconds: u64) -> Self {
        let mut fake = Self::healthy();
        fake.run
            .pending_activities
            .push(activity("charge", seconds));
        fake
    }

    fn info(&mut self) -> &mut WorkflowExecutionInfo {
        self.run.workflow_execution_info.get_or_insert_default()
    }

    /// How often a method was called.
    fn count(&self, method: &str) -> usize {
        let calls = self.calls.lock().unwrap();
        calls.iter().filter(|path| path.ends_with(method)).count()
    }

    /// Any id gets the same run, so its children look like it.
    async fn describe_workflow_execution(
        &self,
        _: tonic::Request<DescribeWorkflowExecutionRequest>,
    ) -> Result<Response<DescribeWorkflowExecutionResponse>, Status> {
        Ok(Response::new(self.run.clone()))
    }

    async fn get_workflow_execution_history(
        &self,
        _: tonic::Request<GetWorkflowExecutionHistoryRequest>,
    ) -> Result<Response<GetWorkflowExecutionHistoryResponse>, Status> {
        Ok(Response::new(Default::default()))
    }

    async fn get_workflow_execution_history_reverse(
        &self,
        _: tonic::Request<GetWorkflowExecutionHistoryReverseRequest>,
    ) -> Result<Response<GetWorkflowExecutionHistoryReverseResponse>, Status> {
        let events = self
            .events
            .iter()
            .map(|event| event.encode_to_vec().into())
            .collect();
        Ok(Response::new(GetWorkflowExecutionHistoryReverseResponse {
            history: Some(RawHistory { events }),
            ..Default::default()
        }))
    }

    async fn describe_task_queue(
        &self,
        _: tonic::Request<DescribeTaskQueueRequest>,
    ) -> Result<Response<DescribeTaskQueueResponse>, Status> {
        Ok(Response::new(self.queue.clone()))
    }

    async fn get_task_queue_limits(
        &self,
        _: tonic::Request<GetTaskQueueLimitsRequest>,
    ) -> Result<Response<TaskQueueLimits>, Status> {
        Ok(Response::new(self.limits.clone()))
    }

    async fn get_suspensions(
        &self,
        request: tonic::Request<GetSuspensionsRequest>,
    ) -> Result<Response<GetSuspensionsResponse>, Status> {
        let mut suspensions = self.suspensions.clone();
        suspensions
            .set_aside
            .take_if(|workflow| workflow.workflow_id != request.get_ref().workflow_id);
        Ok(Response::new(suspensions))
    }

    /// The namespace has no optional feature.
    async fn describe_namespace(
        &self,
        _: tonic::Request<DescribeNamespaceRequest>,
    ) -> Result<Response<DescribeNamespaceResponse>, Status> {
        let info = NamespaceInfo {
            capabilities: Some(Capabilities::default()),
            ..Default::default()
        };
        Ok(Response::new(DescribeNamespaceResponse {
            namespace_info: Some(info),
            ..Default::default()
        }))
    }

    async fn get(&self, path: &str) -> Body {
        let request = Request::get(path)
            .header(header::HOST, "localhost")
            .body(Body::empty())
            .unwrap();
        let Ok(response) = router(Arc::new(self.clone()), Config::default())
            .call(request)
            .await;
        assert_eq!(response.status(), StatusCode::OK, "{path}");
        response.into_body()
    }

    async fn page(&self, path: &str) -> String {
        let body = to_bytes(self.get(path).await, usize::MAX).await.unwrap();
        let page = String::from_utf8(body.to_vec()).unwrap();
        assert!(!page.contains(HOSTILE), "{page}");
        page
    }

    /// The text of the run's panel, without its tags.
    async fn panel(&self) -> String {
        let page = self.page(RUN).await;
        let (_, rest) = page.split_once("id=\"trouble\"").unwrap();
        let (panel, _) = rest.split_once("<section class=\"summary\"").unwrap();
        panel
            .split('<')
            .filter_map(|part| Some(part.split_once('>')?.1))
            .collect()
    }

    async fn assert_says(&self, phrases: &[&str]) {
        let panel = self.panel().await;
        for phrase in phrases {
            assert!(panel.contains(phrase), "{phrase}: {panel}");
        }
    }
}

impl Server for Fake {
    fn call(&self, request: Call) -> ResponseFuture {
        let path = request.uri().path().to_owned();
        self.calls.lock().unwrap().push(path);

        let fake = self.clone();
        Box::pin(async move {
            crate::grpc::serve!(
                fake,
                request,
                [
                    describe_workflow_execution,
                    get_workflow_execution_history,
                    get_workflow_execution_history_reverse,
                    describe_task_queue,
                    get_task_queue_limits,
                    get_suspensions,
                    describe_namespace
                ]
            )
        })
    }
}

/// The address of the event stream that a page opens.
fn stream_address(page: &str) -> &str {
    let (_, rest) = page.split_once("data-events=\"").unwrap();
    rest.split('"').next().unwrap()
}

fn ago(seconds: u64) -> Option<Timestamp> {
    Some((SystemTime::now() - Duration::from_secs(seconds)).into())
}

fn ahead(seconds: u64) -> Option<Timestamp> {
    Some((SystemTime::now() + Duration::from_secs(seconds)).into())
}

fn failure() -> Option<Failure> {
    Some(Failure {
        message: HOSTILE.into(),
        ..Default::default()
    })
}

fn activity(name: &str, waited_seconds: u64) -> PendingActivityInfo {
    let queue = TaskQueue {
        name: "shop".into(),
        ..Default::default()
    };
    PendingActivityInfo {
        activity_type: Some(ActivityType { name: name.into() }),
        state: PendingActivityState::Scheduled as i32,
        attempt: 1,
        scheduled_time: ago(waited_seconds),
        activity_options: Some(ActivityOptions {
            task_queue: Some(queue),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// An activity in the backoff before this attempt.
fn failing(name: &str, attempt: i32) -> PendingActivityInfo {
    PendingActivityInfo {
        attempt,
        last_failure: failure(),
        last_attempt_complete_time: ago(600),
        next_attempt_schedule_time: ahead(9_000),
        ..activity(name, 0)
    }
}

/// A run with 50 children and a failing activity in each of 50 queues, none of which is polled.
fn large_family() -> Fake {
    let mut fake = Fake::healthy();
    fake.queue.pollers.clear();
    fake.info().execution = Some(WorkflowExecution::default());

    for number in 0..50 {
        let mut pending = failing("charge", 3);
        let options = pending.activity_options.get_or_insert_default();
        options.task_queue.get_or_insert_default().name = format!("queue-{number}");
        fake.run.pending_activities.push(pending);

        fake.run.pending_children.push(PendingChildExecutionInfo {
            workflow_id: format!("child-{number}"),
            ..Default::default()
        });
    }
    fake
}

#[tokio::test]
async fn a_task_that_has_just_been_scheduled_is_no_trouble() {
    assert_eq!(Fake::healthy().panel().await, "");
    assert_eq!(Fake::waiting(0).panel().await, "");
}

#[tokio::test]
async fn failing_activities_are_told_once_for_each_type() {
    let mut fake = Fake::healthy();
    fake.run.pending_activities = vec![
        failing("ship", 2),
        failing("charge", 3),
        failing("charge", 9),
    ];
    let phrases = [
        "The activity charge has failed 8 times in a row. The same goes for 1 more of its type.",
        "It last failed 10m ago",
        "Attempt 9 is due in 2h",
        "The activity ship has failed once.",
        ESCAPED,
    ];
    fake.assert_says(&phrases).await;
    assert!(
        !fake.panel().await.contains("is behind"),
        "a backoff is no wait in the queue"
    );

    for tab in ["", "/queries"] {
        assert!(
            fake.page(&format!("{RUN}{tab}"))
                .await
                .contains("Failing ×8"),
            "{tab}"
        );
    }
}

#[tokio::test]
async fn a_timeout_is_not_dated_by_an_earlier_failure() {
    let mut pending = failing("charge", 3);
    pending.current_retry_interval = Some(prost_types::Duration {
        seconds: 9_600,
        nanos: 0,
    });
    let mut fake = Fake::healthy();
    fake.run.pending_activities = vec![pending];
    fake.assert_says(&["It last failed 10m ago", "retry interval of 2h 40m"])
        .await;

    // A timeout leaves the end of the last attempt as it was, and the interval counts from that.
    let timeout = FailureInfo::TimeoutFailureInfo(TimeoutFailureInfo::default());
    fake.run.pending_activities[0].last_failure = Some(Failure {
        failure_info: Some(timeout),
        ..Default::default()
    });
    let page = fake.page(RUN).await;
    assert!(
        !page.contains("It last failed") && !page.contains("retry interval"),
        "{page}"
    );
    fake.assert_says(&["has failed 2 times", "Attempt 3 is due in 2h"])
        .await;
}

#[tokio::test]
async fn an_activity_still_fails_when_new_options_have_dropped_its_failure() {
    let mut fake = Fake::healthy();
    fake.run.pending_activities = vec![PendingActivityInfo {
        last_failure: None,
        ..failing("charge", 9)
    }];
    fake.assert_says(&[
        "The activity charge has failed 8 times in a row.",
        "Its last failure is no longer known",
        "Attempt 9 is due in 2h",
    ])
    .await;
}

#[tokio::test]
async fn the_panel_is_bounded() {
    let mut fake = Fake::healthy();
    fake.run.pending_activities = (0..50)
        .map(|number| failing(&format!("step{number}"), 2))
        .collect();

    let panel = fake.panel().await;
    assert_eq!(panel.matches("has failed once").count(), 5);
    assert!(panel.contains("More is stuck"), "{panel}");
}

#[tokio::test]
async fn a_failing_workflow_task_is_explained_by_its_streak() {
    let failed = |event_id, seconds_ago, cause: WorkflowTaskFailedCause| HistoryEvent {
        event_id,
        event_time: ago(seconds_ago),
        event_type: EventType::WorkflowTaskFailed as i32,
        attributes: Some(Attributes::WorkflowTaskFailedEventAttributes(
            WorkflowTaskFailedEventAttributes {
                cause: cause as i32,
                failure: failure(),
                ..Default::default()
            },
        )),
        ..Default::default()
    };
    let completed = HistoryEvent {
        event_id: 7,
        event_type: EventType::WorkflowTaskCompleted as i32,
        ..Default::default()
    };

    let mut fake = Fake::healthy();
    fake.events = vec![
        failed(13, 60, WorkflowTaskFailedCause::NonDeterministicError),
        failed(10, 600, WorkflowTaskFailedCause::NonDeterministicError),
        completed,
        failed(4, 9_000, WorkflowTaskFailedCause::BadSearchAttributes),
    ];
    fake.run.pending_workflow_task = Some(PendingWorkflowTaskInfo {
        state: PendingWorkflowTaskState::Started as i32,
        attempt: 4,
        ..Default::default()
    });
    fake.assert_says(&[
        "It first failed 10m ago.",
        ESCAPED,
        "in event 13",
        "Attempt 4 began",
        "no longer matches the history",
    ])
    .await;
}

#[tokio::test]
async fn an_overdue_task_names_what_holds_its_queue_back() {
    let mut fake = Fake::waiting(600);
    fake.assert_says(&[
        "shop is behind with its activity tasks",
        "began to wait 10m ago",
        "busy or gone",
    ])
    .await;

    fake.queue.stats = Some(TaskQueueStats {
        rate_limiting_active: true,
        ..Default::default()
    });
    fake.assert_says(&["A rate limit holds"]).await;

    fake.limits.max_running = Some(3);
    fake.limits.running = Some(3);
    fake.assert_says(&["at its concurrency limit: 3 at once"])
        .await;
}

#[tokio::test]
async fn a_queue_that_hands_out_nothing_is_named_at_once() {
    let mut fake = Fake::waiting(0);
    fake.queue.pollers.clear();
    fake.assert_says(&["No worker polls the task queue shop for activity tasks"])
        .await;

    let zero = RateLimitConfig {
        rate_limit: Some(RateLimit::default()),
        metadata: None,
    };
    fake.queue.config = Some(TaskQueueConfig {
        queue_rate_limit: Some(zero),
        ..Default::default()
    });
    fake.assert_says(&["shop has a rate limit of 0"]).await;

    fake.limits.paused = true;
    fake.limits.reason = HOSTILE.into();
    fake.assert_says(&["shop is paused", ESCAPED]).await;
}

#[tokio::test]
async fn a_version_without_workers_is_named() {
    let mut fake = Fake::waiting(600);
    fake.queue.pollers[0].deployment_options = Some(WorkerDeploymentOptions {
        deployment_name: "shop".into(),
        build_id: "2".into(),
        worker_versioning_mode: WorkerVersioningMode::Versioned as i32,
    });
    fake.assert_says(&["No unversioned worker polls"]).await;

    let pinned_to = |build_id: &str| WorkflowExecutionVersioningInfo {
        behavior: VersioningBehavior::Pinned as i32,
        deployment_version: Some(WorkerDeploymentVersion {
            deployment_name: "shop".into(),
            build_id: build_id.into(),
        }),
        ..Default::default()
    };
    fake.info().versioning_info = Some(pinned_to("1"));
    fake.assert_says(&["No worker of the version shop:1 polls"])
        .await;

    fake.info().versioning_info = Some(pinned_to("2"));
    fake.assert_says(&["busy or gone"]).await;
}

#[tokio::test]
async fn what_the_server_suspends_comes_first() {
    let mut fake = Fake::waiting(600);
    let set_aside = |workflow_id: &str| SetAsideWorkflow {
        workflow_id: workflow_id.into(),
        reason: HOSTILE.into(),
        ..Default::default()
    };
    fake.suspensions.set_aside = Some(set_aside("another"));
    assert!(!fake.panel().await.contains("aside"));

    fake.suspensions.set_aside = Some(set_aside("order"));
    assert!(
        fake.panel()
            .await
            .starts_with("The server has set this workflow aside.")
    );

    fake.suspensions.hold = "namespace default is held: it can be read".into();
    fake.assert_says(&["The namespace default is held"]).await;
    assert!(
        !fake.panel().await.contains("is behind"),
        "no worker could help"
    );
}

#[tokio::test]
async fn a_closed_run_tells_of_its_callback_and_not_of_its_operation() {
    let target = callback::Nexus {
        url: "https://shop.example".into(),
        ..Default::default()
    };
    let mut fake = Fake::healthy();
    fake.run
        .pending_nexus_operations
        .push(PendingNexusOperationInfo {
            endpoint: "bank".into(),
            state: PendingNexusOperationState::Blocked as i32,
            blocked_reason: "The circuit breaker is open.".into(),
            ..Default::default()
        });
    fake.assert_says(&[
        "at the endpoint bank is blocked",
        "The circuit breaker is open.",
    ])
    .await;

    fake.info().status = WorkflowExecutionStatus::Completed as i32;
    fake.info().close_time = ago(600);
    fake.run.callbacks.push(CallbackInfo {
        callback: Some(Callback {
            variant: Some(callback::Variant::Nexus(target)),
            ..Default::default()
        }),
        state: CallbackState::BackingOff as i32,
        attempt: 7,
        last_attempt_failure: failure(),
        next_attempt_schedule_time: ahead(9_000),
        ..Default::default()
    });
    fake.assert_says(&[
        "https://shop.example has failed 7 times",
        "became due 10m ago",
        "is due in 2h",
    ])
    .await;
    assert!(!fake.panel().await.contains("bank"));
}

#[tokio::test]
async fn an_upstream_timeout_is_explained() {
    let timeout = NexusHandlerFailureInfo {
        r#type: "UPSTREAM_TIMEOUT".into(),
        ..Default::default()
    };
    let mut fake = Fake::healthy();
    fake.run
        .pending_nexus_operations
        .push(PendingNexusOperationInfo {
            state: PendingNexusOperationState::BackingOff as i32,
            last_attempt_failure: Some(Failure {
                failure_info: Some(FailureInfo::NexusHandlerFailureInfo(timeout)),
                ..Default::default()
            }),
            ..Default::default()
        });
    fake.assert_says(&["no worker polls its task queue"]).await;

    fake.run.pending_nexus_operations[0].last_attempt_failure = failure();
    assert!(!fake.panel().await.contains("did not answer"));
}

#[tokio::test]
async fn the_stream_reports_a_change_that_only_the_queue_shows() {
    let mut fake = Fake::waiting(0);
    let page = fake.page(RUN).await;
    let address = stream_address(&page);

    let mut unchanged = fake.get(address).await.into_data_stream();
    assert!(
        tokio::time::timeout(Duration::from_millis(500), unchanged.next())
            .await
            .is_err()
    );

    fake.queue.pollers.clear();
    let mut changed = fake.get(address).await.into_data_stream();
    let event = changed.next().await.unwrap().unwrap();
    assert!(String::from_utf8_lossy(&event).contains("change"));
}

#[tokio::test]
async fn a_large_family_costs_few_calls() {
    let fake = large_family();
    fake.page(RUN).await;

    // These are ten queues of the run, and one for each of ten children.
    assert_eq!(fake.count("/DescribeTaskQueue"), 20);
    assert_eq!(fake.count("/GetSuspensions"), 11);
}

#[tokio::test]
async fn the_stream_reads_no_events_and_agrees_with_the_page() {
    const REVERSE: &str = "/GetWorkflowExecutionHistoryReverse";
    let fake = large_family();

    // This stream has seen nothing, so its first examination ends with an event.
    let mut first = fake.get(&format!("{RUN}/events")).await.into_data_stream();
    first.next().await.unwrap().unwrap();
    assert_eq!(fake.count(REVERSE), 0);

    let page = fake.page(RUN).await;
    assert_eq!(fake.count(REVERSE), 11);
    let mut unchanged = fake.get(stream_address(&page)).await.into_data_stream();
    let event = tokio::time::timeout(Duration::from_millis(500), unchanged.next()).await;
    assert!(event.is_err());
}

#[tokio::test]
async fn a_child_that_is_set_aside_is_named() {
    let mut fake = Fake::healthy();
    fake.info().execution = Some(WorkflowExecution::default());
    fake.run.pending_children.push(PendingChildExecutionInfo {
        workflow_id: HOSTILE.into(),
        ..Default::default()
    });
    fake.suspensions.set_aside = Some(SetAsideWorkflow {
        workflow_id: HOSTILE.into(),
        ..Default::default()
    });

    let finding = format!("In the child {ESCAPED}: The server has set this workflow aside.");
    fake.assert_says(&[finding.as_str(), "users with a role in the cluster"])
        .await;
}

#[tokio::test]
async fn the_pause_dialog_names_the_setting_that_is_off() {
    let page = Fake::healthy().page(RUN).await;
    assert!(
        page.contains("frontend.WorkflowPauseEnabled") && !page.contains("/pause\""),
        "{page}"
    );
}
