//! Rate limits, and throttling of key guessing.

use std::time::{Duration, Instant};

use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_deployments::Settings;
use mainstay_frontend::{Config, Router};
use mainstay_runtime_tokio::TokioRuntime;
use tonic::Code;

use crate::ask::{Server, WORKFLOW, Who, ask, closed, open, refusal};
use crate::fake::Fake;

const EXHAUSTED: &str = "namespace rate limit exceeded";

async fn count(
    server: &Server,
    who: &Who,
    namespace: &str,
) -> Result<CountWorkflowExecutionsResponse, tonic::Status> {
    let request = CountWorkflowExecutionsRequest {
        namespace: namespace.into(),
        query: String::new(),
    };
    ask(server, who, WORKFLOW, "CountWorkflowExecutions", &request).await
}

/// A worker's heartbeat, which rate limits never reject.
async fn beat(server: &Server, who: &Who) -> Result<RecordWorkerHeartbeatResponse, tonic::Status> {
    let request = RecordWorkerHeartbeatRequest {
        namespace: "default".into(),
        ..Default::default()
    };
    ask(server, who, WORKFLOW, "RecordWorkerHeartbeat", &request).await
}

#[tokio::test]
async fn a_key_has_a_limit_of_its_own() {
    let node = Fake::new();
    let server = closed(&node);
    let slow = Who::Key(node.add_key_as("slow", &["default:write"], |record| {
        record.calls_per_second = 1
    }));
    let other = Who::Key(node.add_key("other", &["default:write"]));
    let (first, second) = (
        count(&server, &slow, "default").await,
        count(&server, &slow, "default").await,
    );
    assert!(first.is_ok() && second.is_ok());
    let refused = count(&server, &slow, "default").await;
    let expected = format!("{EXHAUSTED}: the limit is that of the API key slow");
    assert_eq!(refusal(refused), (Code::ResourceExhausted, expected));
    beat(&server, &slow).await.unwrap();
    count(&server, &other, "default").await.unwrap();
}

#[tokio::test]
async fn a_namespace_has_a_limit_if_one_is_set() {
    let config = Config {
        namespace_rps: 1.into(),
        ..Config::default()
    };
    let server = Router::<TokioRuntime, _>::new(Fake::new(), config);
    for _ in 0..2 {
        count(&server, &Who::Nobody, "default").await.unwrap();
    }
    let refused = count(&server, &Who::Nobody, "default").await;
    assert_eq!(
        refusal(refused),
        (Code::ResourceExhausted, EXHAUSTED.into())
    );
    beat(&server, &Who::Nobody).await.unwrap();
    assert_eq!(
        refusal(count(&server, &Who::Nobody, "other").await).0,
        Code::NotFound
    );
    let free = open(&Fake::new());
    for _ in 0..100 {
        count(&free, &Who::Nobody, "default").await.unwrap();
    }
}

#[tokio::test]
async fn descriptions_of_worker_deployments_have_a_limit() {
    let deployments = Settings {
        reads_per_second: 1,
        ..Settings::default()
    };
    let server = Router::<TokioRuntime, _>::new(
        Fake::new(),
        Config {
            deployments: deployments.into(),
            ..Config::default()
        },
    );
    let request = DescribeWorkerDeploymentRequest {
        namespace: "default".into(),
        deployment_name: "d".into(),
    };
    let describe = async || {
        let answer = ask(
            &server,
            &Who::Nobody,
            WORKFLOW,
            "DescribeWorkerDeployment",
            &request,
        )
        .await;
        refusal::<DescribeWorkerDeploymentResponse>(answer)
    };
    for _ in 0..10 {
        assert_eq!(describe().await.0, Code::NotFound);
    }
    let expected = "Worker Deployment Read API rate limit exceeded for namespace \"default\"";
    assert_eq!(describe().await, (Code::ResourceExhausted, expected.into()));
}

#[tokio::test]
async fn versions_of_workers_can_be_switched_off() {
    let deployments = Settings {
        enabled: false,
        ..Settings::default()
    };
    let server = Router::<TokioRuntime, _>::new(
        Fake::new(),
        Config {
            deployments: deployments.into(),
            ..Config::default()
        },
    );
    let request = ListWorkerDeploymentsRequest {
        namespace: "default".into(),
        ..Default::default()
    };
    let answer = ask(
        &server,
        &Who::Nobody,
        WORKFLOW,
        "ListWorkerDeployments",
        &request,
    )
    .await;
    let expected = "Worker Deployment Versions are disabled on this namespace.";
    assert_eq!(
        refusal::<ListWorkerDeploymentsResponse>(answer),
        (Code::PermissionDenied, expected.into())
    );
}

#[tokio::test]
async fn nodes_share_the_limits() {
    let node = Fake::new();
    node.has_others(2);
    let key = node.add_key_as("slow", &["default:write"], |record| {
        record.calls_per_second = 3
    });
    let limited = Router::<TokioRuntime, _>::new(
        node.clone(),
        Config {
            namespace_rps: 3.into(),
            ..Config::default()
        },
    );
    for (server, who) in [(open(&node), Who::Key(key)), (limited, Who::Nobody)] {
        for _ in 0..2 {
            count(&server, &who, "default").await.unwrap();
        }
        assert_eq!(
            refusal(count(&server, &who, "default").await).0,
            Code::ResourceExhausted
        );
    }
}

#[tokio::test]
async fn key_guessing_is_throttled() {
    let server = closed(&Fake::new());
    let begun = Instant::now();
    for n in 0..11 {
        let key = mainstay_access::ApiKey::new([1, 2, n]).reveal();
        assert_eq!(
            refusal(count(&server, &Who::Key(key), "default").await).0,
            Code::PermissionDenied
        );
    }
    assert!(
        begun.elapsed() >= Duration::from_secs(1),
        "{:?}",
        begun.elapsed()
    );
}
