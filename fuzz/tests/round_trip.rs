//! What is logged can be read. Requests of every RPC, with values at and around each limit, go through propose, apply, restart, snapshot,
//! backup and restore, and every history is read back as a client would.
//!
//! Each case takes every failure and a sample of the other fields. `PROPTEST_CASES` asks for more cases, `MAINSTAY_SEED` repeats one.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use mainstay_api::temporal::enums::v1::BatchOperationState;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::wire::readable_event;
use mainstay_backup::{Writer, restore, verify};
use mainstay_base::Prng;
use mainstay_base::limits::ROW_SIZE_MAX;
use mainstay_consensus::{read_part, rows};
use mainstay_fuzz::boundary::{self, Route};
use mainstay_fuzz::generate::Generator;
use mainstay_fuzz::server::Server;
use mainstay_node::{FirstNode, Stores};
use mainstay_shard::Shard;
use mainstay_storage::{MemoryLog, MemoryState, StateBatch, StateStore};
use proptest::prelude::*;
use prost::Message;
use prost_reflect::MessageDescriptor;
use tonic::Code;

/// Every run's history, by run id.
fn histories(server: &Server) -> BTreeMap<String, Vec<Bytes>> {
    let mut list = api::ListWorkflowExecutionsRequest {
        namespace: "default".into(),
        ..Default::default()
    };
    let mut found = BTreeMap::new();
    loop {
        let page: api::ListWorkflowExecutionsResponse =
            server.ask("ListWorkflowExecutions", &list).unwrap();
        for execution in page.executions.into_iter().filter_map(|run| run.execution) {
            let (namespace, run_id, execution) = (
                list.namespace.clone(),
                execution.run_id.clone(),
                Some(execution),
            );
            let describe = api::DescribeWorkflowExecutionRequest {
                namespace: namespace.clone(),
                execution: execution.clone(),
            };
            server
                .ask::<api::DescribeWorkflowExecutionResponse>(
                    "DescribeWorkflowExecution",
                    &describe,
                )
                .unwrap();
            found.insert(
                run_id,
                history(
                    server,
                    api::GetWorkflowExecutionHistoryRequest {
                        namespace,
                        execution,
                        ..Default::default()
                    },
                ),
            );
        }
        list.next_page_token = page.next_page_token;
        if list.next_page_token.is_empty() {
            return found;
        }
    }
}

fn history(server: &Server, mut request: api::GetWorkflowExecutionHistoryRequest) -> Vec<Bytes> {
    let mut events = Vec::new();
    while events.is_empty() || !request.next_page_token.is_empty() {
        let page: api::GetWorkflowExecutionHistoryResponse =
            server.ask("GetWorkflowExecutionHistory", &request).unwrap();
        events.extend(page.history.expect("a listed run has a history").events);
        request.next_page_token = page.next_page_token;
    }
    for event in &events {
        HistoryEvent::decode(event.clone()).expect("a client can decode the event");
        assert_eq!(
            readable_event(event.clone()),
            *event,
            "it leaves room for what is around it in a response"
        );
    }
    events
}

/// The rows of each group come whole through the parts of a snapshot.
fn check_snapshots(server: &Server) {
    for group in 0..=1 {
        let (sender, receiver) = (
            Shard::new(group, Arc::clone(&server.stores.state)),
            Arc::new(MemoryState::default()),
        );
        let (store, mut from, to, _) = sender.range();
        let view = store.view();
        while let Some((part, next)) = read_part(&*view, &from, &to).unwrap() {
            assert!(part.len() < ROW_SIZE_MAX);
            let mut batch = StateBatch::new();
            rows(part)
                .unwrap()
                .into_iter()
                .for_each(|(key, value)| batch.put(key, value));
            receiver.write(batch).unwrap();
            from = next;
        }
        let receiver = Shard::new(group, receiver);
        assert_eq!(
            receiver.digest().unwrap(),
            sender.digest_of(&*view).unwrap()
        );
        assert_eq!(receiver.audit(&mut |_| {}).problems, []);
    }
}

fn restored(server: &Server) -> Server {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path().join("backup");
    server.runtime.block_on(async {
        let mut parts = mainstay_node_tokio::back_up(server.node.clone())
            .await
            .unwrap();
        let point = parts.next().await.unwrap().unwrap().point.unwrap();
        let mut writer = Writer::new(&directory, &point, None).unwrap();
        while let Some(part) = parts.next().await {
            writer.take(part.unwrap()).unwrap();
        }
        writer.finish().unwrap();
    });
    verify(&directory, None).unwrap();
    let stores = Stores {
        log: Arc::new(MemoryLog::default()),
        state: Arc::new(MemoryState::default()),
    };
    restore(
        &directory,
        None,
        FirstNode {
            node: 1,
            log: &*stores.log,
            state: Arc::clone(&stores.state),
        },
    )
    .unwrap();
    Server::on(stores).unwrap()
}

/// One may be deleting workflows.
fn await_batch_jobs(server: &Server) {
    let list = api::ListBatchOperationsRequest {
        namespace: "default".into(),
        ..Default::default()
    };
    for _ in 0..1_200 {
        let jobs = server
            .ask::<api::ListBatchOperationsResponse>("ListBatchOperations", &list)
            .unwrap()
            .operation_info;
        if jobs
            .iter()
            .all(|job| job.state() != BatchOperationState::Running)
        {
            return;
        }
        server
            .runtime
            .block_on(async { tokio::time::sleep(Duration::from_millis(50)).await });
    }
    panic!("a batch job does not end");
}

/// Timers may have added events meanwhile.
fn assert_kept(path: &str, before: &BTreeMap<String, Vec<Bytes>>, server: &Server) {
    let after = histories(server);
    let types = |events: &Vec<Bytes>| {
        Vec::from_iter(
            events
                .iter()
                .map(|it| HistoryEvent::decode(it.clone()).unwrap().event_type()),
        )
    };
    for (run_id, events) in before {
        let now = after.get(run_id);
        assert!(
            now.is_some_and(|now| now.starts_with(events)),
            "{path}: {:?}, then {:?}",
            types(events),
            now.map(types)
        );
    }
}

/// Returns how many requests were accepted.
fn round_trip(prng: &mut Prng, path: &str, kind: &MessageDescriptor) -> usize {
    let (all, server) = (boundary::routes(kind), Server::start().unwrap());
    let mut chosen: Vec<&Route> = all
        .iter()
        .filter(|route| boundary::is_deep(route))
        .collect();
    chosen.extend((0..all.len().isqrt()).map(|_| &all[prng.below(all.len() as u64) as usize]));
    let mut accepted = 0;
    for (route, number) in chosen.into_iter().zip(1..) {
        let names: Vec<&str> = route.iter().map(|field| field.name()).collect();
        let request = [
            boundary::request(prng, kind, route),
            server.prepare(kind, number).unwrap(),
        ]
        .concat();
        let (status, _) = server
            .call(path, &request, true)
            .unwrap_or_else(|problem| panic!("{names:?}: {problem}"));
        accepted += usize::from(status.code() == Code::Ok);
    }
    await_batch_jobs(&server);
    let before = histories(&server);
    let server = server
        .restart()
        .unwrap_or_else(|problem| panic!("{path}: {problem}"));
    assert_kept(path, &before, &server);
    check_snapshots(&server);
    assert_kept(path, &before, &restored(&server));
    accepted
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: std::env::var("PROPTEST_CASES").ok().and_then(|cases| cases.parse().ok()).unwrap_or(1),
        max_shrink_iters: 0,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn what_is_logged_can_be_read(seed: u128) {
        let mut prng = Prng::new(std::env::var("MAINSTAY_SEED").map_or(seed, |given| given.parse().unwrap()));
        let accepted: usize = Generator::new().methods().iter().map(|(path, kind)| round_trip(&mut prng, path, kind)).sum();
        prop_assert!(accepted > 50, "only {accepted} requests got as far as being accepted");
    }
}
