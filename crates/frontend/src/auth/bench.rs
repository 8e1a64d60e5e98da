//! Microbenchmark of authentication and authorization with a cached API key. Run it with `--release -- --nocapture` to
//! see the figure.

use std::time::Instant;

use http::{HeaderValue, Request, header::AUTHORIZATION};
use mainstay_access::methods;
use mainstay_api::temporal::workflowservice::v1::StartWorkflowExecutionRequest;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use tonic::body::Body;

use super::request::Credentials;
use super::{AuthConfig, CallOrigin, ConnectionCache, Policy};
use crate::Config;
use crate::closing::ShutdownSignal;
use crate::workflow_service::Frontend;

#[path = "../../tests/fake/mod.rs"]
#[allow(
    clippy::disallowed_methods,
    dead_code,
    reason = "other tests use more of it, and run on tokio itself"
)]
mod fake;

const CALLS: u32 = 100_000;

/// Times the cache lookup and the authorization of a call whose API key has been verified once.
#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "a test measures real time")]
async fn a_cached_key_costs_little() {
    let node = fake::Fake::new();
    let key = node.add_key("billing", &["other:read", "default:write"]);
    let config = Config {
        auth: AuthConfig {
            is_required: true,
            ..AuthConfig::default()
        },
        ..Config::default()
    };
    let frontend = Frontend::<TokioRuntime, _>::new(node, config, ShutdownSignal::default());
    let connection = ConnectionCache::new("127.0.0.1:1".parse().unwrap());
    let mut request = Request::new(Body::empty());
    request.headers_mut().insert(
        AUTHORIZATION,
        HeaderValue::from_str(&format!("Bearer {key}")).unwrap(),
    );
    frontend
        .authenticate(
            "WorkflowService",
            "StartWorkflowExecution",
            &mut request,
            Some(&connection),
        )
        .await
        .unwrap();

    const POLICY: Policy = Policy::of(methods::WORKFLOW_SERVICE, "start_workflow_execution");
    let origin = CallOrigin::of(request.extensions());
    let credentials = Credentials {
        authorization: request.headers().get(AUTHORIZATION),
        ..Credentials::default()
    };
    let start = StartWorkflowExecutionRequest {
        namespace: "default".into(),
        ..Default::default()
    };
    let begun = Instant::now();
    for _ in 0..CALLS {
        let found =
            frontend.resolve_cached(credentials, Some(&connection), TokioRuntime::wall_clock());
        assert!(matches!(found, Some(Ok(Some(_)))));
        assert_eq!(frontend.authorize(&POLICY, &origin, &start), Ok(()));
    }
    let each = begun.elapsed() / CALLS;
    println!("{} ns for each call", each.as_nanos());
    assert!(each.as_micros() < 50, "{each:?}");
}
