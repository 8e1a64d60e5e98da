//! Runs expire while faults strike and the object store loses writes. Each run must be described and read in both
//! directions at all times, as it was in the cluster. In the end it must be listed once among the archived runs.

use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::admin::PutArchivalRequest;
use mainstay_api::record::ArchivalRecord;
use mainstay_api::temporal::common::v1::{Memo, SearchAttributes, WorkflowExecution};
use mainstay_api::temporal::enums::v1::{ArchivalState, EventType, IndexedValueType};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::namespace::v1::NamespaceConfig;
use mainstay_api::temporal::sdk::v1::UserMetadata;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::knob;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};
use tonic::Code;

use crate::client::namespace::{Namespace, json, nanos, retry, succeed};
use crate::client::{WORKFLOW_TYPE, decode};
use crate::conventions::key_file;
use crate::violation::{Invariant, ensure};

const RETENTION: Duration = Duration::from_secs(2);
/// No run reaches it, whatever the clocks do.
const RUN_TIMEOUT: Duration = Duration::from_hours(30 * 24);
/// With this knob no description is stored, as in the archival of release 0.2.0.
const DESCRIPTION_KNOB: &str = "archival: bytes of a description";

pub(super) async fn work(namespace: &Namespace) {
    set_location(namespace, "sim://histories").await;
    namespace
        .add_search_attributes(&[("Number", IndexedValueType::Int)])
        .await;
    switch(namespace, ArchivalState::Enabled).await;
    let runs = join_all((0..draw(4..12)).map(|number| expire(namespace, number))).await;
    let least = draw(0..runs.len() as u64) as usize;
    for (query, expected) in [
        (String::new(), &runs[..]),
        (format!("Number >= {least}"), &runs[least..]),
        (
            format!("WorkflowTypeName = '{WORKFLOW_TYPE}' AND ExecutionStatus = 'terminated'"),
            &runs[..],
        ),
    ] {
        let listed = list(namespace, query).await;
        let is_right =
            listed.len() == expected.len() && expected.iter().all(|run| listed.contains(run));
        ensure(is_right, Invariant::HistoriesAreArchived, || {
            format!("expected {expected:?}, got {listed:?}")
        });
    }

    // A run id counts only with its own workflow id.
    let stranger = WorkflowExecution {
        workflow_id: "never-started".into(),
        run_id: runs[0].run_id.clone(),
    };
    let described = describe(namespace, stranger).await;
    ensure(described.is_none(), Invariant::HistoriesAreArchived, || {
        format!("a run that never existed is described: {described:?}")
    });

    // Without a location a run stays, until its namespace no longer archives.
    set_location(namespace, "").await;
    let run = namespace.start(namespace.start_request("last")).await;
    namespace.terminate(&run).await;
    SimRuntime::sleep(2 * RETENTION).await;
    if is_kept(namespace, &run).await {
        switch(namespace, ArchivalState::Disabled).await;
        while is_kept(namespace, &run).await {}
    } else {
        // A node that lags still had the location.
        set_location(namespace, "sim://histories").await;
        namespace.history(&run).await;
    }
}

async fn set_location(namespace: &Namespace, address: &str) {
    let archival = Some(ArchivalRecord {
        address: address.into(),
        key_file: key_file(),
        every_s: draw(1..4),
    });
    while let Err(status) = retry!(
        namespace,
        admin.put_archival,
        PutArchivalRequest {
            archival: archival.clone()
        }
    ) {
        if !status.message().starts_with("sim://") {
            namespace.refused("put_archival", &status);
        }
    }
}

async fn switch(namespace: &Namespace, state: ArchivalState) {
    let config = Some(NamespaceConfig {
        workflow_execution_retention_ttl: RETENTION.try_into().ok(),
        history_archival_state: state as i32,
        ..NamespaceConfig::default()
    });
    succeed!(
        namespace,
        stub.update_namespace,
        api::UpdateNamespaceRequest {
            namespace: namespace.name.into(),
            config,
            ..Default::default()
        }
    );
}

/// After a pause.
async fn is_kept(namespace: &Namespace, run: &WorkflowExecution) -> bool {
    SimRuntime::sleep(Duration::from_millis(draw(500..3_000))).await;
    describe_in_cluster(namespace, run).await.is_some()
}

/// Describes a workflow's only run by the workflow id, with which archival is not searched.
async fn describe_in_cluster(
    namespace: &Namespace,
    run: &WorkflowExecution,
) -> Option<api::DescribeWorkflowExecutionResponse> {
    let workflow = WorkflowExecution {
        workflow_id: run.workflow_id.clone(),
        run_id: String::new(),
    };
    describe(namespace, workflow).await
}

/// `None` if the run is not found.
async fn describe(
    namespace: &Namespace,
    run: WorkflowExecution,
) -> Option<api::DescribeWorkflowExecutionResponse> {
    let request = api::DescribeWorkflowExecutionRequest {
        namespace: namespace.name.into(),
        execution: Some(run),
    };
    match retry!(namespace, stub.describe_workflow_execution, request) {
        Ok(description) => Some(description),
        Err(status) if status.code() == Code::NotFound => None,
        Err(status) => namespace.refused("describe_workflow_execution", &status),
    }
}

/// Closes a run, and describes it and reads its history until it has left the cluster.
async fn expire(namespace: &Namespace, number: u64) -> WorkflowExecution {
    SimRuntime::sleep(Duration::from_millis(draw(0..8_000))).await;
    let mut request = namespace.start_request(&format!("run-{number}"));
    request.search_attributes = Some(SearchAttributes {
        indexed_fields: [("Number".into(), json(number.to_string()))].into(),
    });
    request.memo = Some(Memo {
        fields: [("note".into(), json(number.to_string()))].into(),
    });
    request.user_metadata = Some(UserMetadata {
        summary: Some(json(number.to_string())),
        ..UserMetadata::default()
    });
    request.workflow_run_timeout = RUN_TIMEOUT.try_into().ok();
    let run = namespace.start(request).await;
    for signal in 0..draw(0..3) {
        succeed!(
            namespace,
            stub.signal_workflow_execution,
            namespace.signal_request(&run, &signal.to_string())
        );
    }
    let open = namespace.history(&run).await;
    namespace.terminate(&run).await;

    // After a long fault the run may have left already. Then nothing says what its description was.
    let live = describe_in_cluster(namespace, &run).await;
    loop {
        let is_kept = is_kept(namespace, &run).await;
        check_is_found(namespace, &run).await;

        let events = namespace.history(&run).await;
        let is_whole = events.split_last().is_some_and(|(last, rest)| {
            rest == open && last.event_type() == EventType::WorkflowExecutionTerminated
        });
        ensure(is_whole, Invariant::HistoriesAreArchived, || {
            format!("{run:?} had {open:?}, and has {events:?}")
        });

        let backwards = history_backwards(namespace, &run).await;
        ensure(
            backwards.iter().rev().eq(&events),
            Invariant::HistoriesAreArchived,
            || format!("{run:?} has {events:?}, and backwards {backwards:?}"),
        );
        check_description(namespace, &run, live.as_ref()).await;

        if !is_kept {
            return run;
        }
    }
}

/// A closed run is described as it was in the cluster, wherever it is now.
async fn check_description(
    namespace: &Namespace,
    run: &WorkflowExecution,
    live: Option<&api::DescribeWorkflowExecutionResponse>,
) {
    let described = describe(namespace, run.clone()).await;
    let may_be_rebuilt = knob::changed().contains_key(DESCRIPTION_KNOB);

    let is_right = match (&described, live) {
        (None, _) => false,
        (Some(_), None) => true,
        (Some(described), Some(live)) => {
            described == live || (may_be_rebuilt && *described == recorded_part(live.clone()))
        }
    };
    ensure(is_right, Invariant::HistoriesAreArchived, || {
        format!("{run:?} was described as {live:?}, and is described as {described:?}")
    });
}

/// The part of a description that the run's history and list row tell.
fn recorded_part(
    mut description: api::DescribeWorkflowExecutionResponse,
) -> api::DescribeWorkflowExecutionResponse {
    description.pending_workflow_task = None;
    if let Some(extended_info) = &mut description.workflow_extended_info {
        extended_info.request_id_infos.clear();
    }
    description
}

/// Reads a history from its end. It pauses between pages, so that the run may move to archival meanwhile.
async fn history_backwards(namespace: &Namespace, run: &WorkflowExecution) -> Vec<HistoryEvent> {
    let mut request = api::GetWorkflowExecutionHistoryReverseRequest {
        namespace: namespace.name.into(),
        execution: Some(run.clone()),
        maximum_page_size: draw(0..3) as i32,
        ..Default::default()
    };

    let mut events = Vec::new();
    loop {
        let page = succeed!(
            namespace,
            stub.get_workflow_execution_history_reverse,
            request.clone()
        );
        events.extend(decode(page.history.as_ref()));
        if page.next_page_token.is_empty() {
            return events;
        }
        request.next_page_token = page.next_page_token;
        SimRuntime::sleep(Duration::from_millis(draw(0..1_000))).await;
    }
}

/// The history of a closed run is in the cluster or in the object store.
async fn check_is_found(namespace: &Namespace, run: &WorkflowExecution) {
    let request = api::GetWorkflowExecutionHistoryRequest {
        namespace: namespace.name.into(),
        execution: Some(run.clone()),
        ..Default::default()
    };
    let refusal = retry!(namespace, stub.get_workflow_execution_history, request).err();

    ensure(refusal.is_none(), Invariant::HistoriesAreArchived, || {
        format!("the history of {run:?} is lost: {refusal:?}")
    });
}

async fn list(namespace: &Namespace, query: String) -> Vec<WorkflowExecution> {
    let (page_size, mut listed) = (draw(1..6) as i32, Vec::new());
    let mut request = api::ListArchivedWorkflowExecutionsRequest {
        namespace: namespace.name.into(),
        query,
        page_size,
        ..Default::default()
    };
    loop {
        let page = succeed!(
            namespace,
            stub.list_archived_workflow_executions,
            request.clone()
        );
        listed.extend(page.executions);
        if page.next_page_token.is_empty() {
            break;
        }
        request.next_page_token = page.next_page_token;
    }
    ensure(
        listed.is_sorted_by_key(|info| -nanos(info.close_time)),
        Invariant::HistoriesAreArchived,
        || format!("out of order: {listed:?}"),
    );
    listed
        .into_iter()
        .filter_map(|info| info.execution)
        .collect()
}
