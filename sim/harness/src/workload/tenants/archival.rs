//! Runs expire while faults strike and the object store loses writes. Each history must be readable at all times, and in
//! the end be listed once among the archived runs.

use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::admin::PutArchivalRequest;
use mainstay_api::record::ArchivalRecord;
use mainstay_api::temporal::common::v1::{SearchAttributes, WorkflowExecution};
use mainstay_api::temporal::enums::v1::{ArchivalState, EventType, IndexedValueType};
use mainstay_api::temporal::namespace::v1::NamespaceConfig;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};

use crate::client::namespace::{Namespace, json, nanos, retry, succeed};
use crate::conventions::key_file;
use crate::violation::{Invariant, ensure};

const RETENTION: Duration = Duration::from_secs(2);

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
    ] {
        let listed = list(namespace, query).await;
        let is_right =
            listed.len() == expected.len() && expected.iter().all(|run| listed.contains(run));
        ensure(is_right, Invariant::HistoriesAreArchived, || {
            format!("expected {expected:?}, got {listed:?}")
        });
    }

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
    let request = api::DescribeWorkflowExecutionRequest {
        namespace: namespace.name.into(),
        execution: Some(run.clone()),
    };
    retry!(namespace, stub.describe_workflow_execution, request).is_ok()
}

/// Closes a run, and reads its history until it has left the cluster.
async fn expire(namespace: &Namespace, number: u64) -> WorkflowExecution {
    SimRuntime::sleep(Duration::from_millis(draw(0..8_000))).await;
    let mut request = namespace.start_request(&format!("run-{number}"));
    request.search_attributes = Some(SearchAttributes {
        indexed_fields: [("Number".into(), json(number.to_string()))].into(),
    });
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
        if !is_kept {
            return run;
        }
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
