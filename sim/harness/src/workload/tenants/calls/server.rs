//! What the servers of a scripted run have beyond the usual, and what a script changes there: settings, and the clock of a test server.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use mainstay_base::time::NANOS_PER_SECOND;
use mainstay_base::{Limits, Live, Timestamp};
use mainstay_deployments::Settings;
use mainstay_frontend::auth::{AuditEvent, AuditSink, MethodKind};
use mainstay_node::TestClock;
use mainstay_runtime::Runtime;
use mainstay_sim_node::Preparation;
use mainstay_sim_runtime::{SimRuntime, trace};
use serde_json::{Value, json};

use super::identity_provider::IdentityProvider;
use super::{Mistake, number};
use crate::observations;
use crate::workload::tenants::generated::small_limits;
use crate::workload::tenants::models::configuration;

thread_local! {
    static CLOCK: RefCell<Option<Arc<TestClock>>> = const { RefCell::new(None) };
    static DEPLOYMENTS: RefCell<Live<Settings>> = RefCell::default();
    static CALLS_PER_SECOND: Live<u32> = Live::default();
}

struct AuditLog;

impl AuditSink for AuditLog {
    fn record(&self, event: &AuditEvent<'_>) {
        observations::count(&format!("audit events: {:?}", event.kind), 1);
        if event.kind == MethodKind::Change || event.refusal.is_some() {
            let AuditEvent { method, namespace, subject, change, workflow_id, run_id, refusal, failure, .. } = event;
            let (caller, has_address) = (event.caller.map(|it| (it.kind, &it.name)), event.address.is_some());
            let texts = [method, namespace, subject, change, workflow_id, run_id];
            observations::note(&format!("audit: {caller:?} {has_address} {texts:?} {refusal:?} {failure:?}"));
        }
    }
}

/// `script`: that of the run's calls, if it has one.
pub(crate) fn preparation(script: &str, deployments: &Live<Settings>) -> Preparation {
    let has_test_clock = script.contains("\nclock ");
    DEPLOYMENTS.set(deployments.clone());
    Arc::new(move |node, settings| {
        settings.auth.authenticator = Some(Arc::new(IdentityProvider));
        settings.auth.audit = Some(Arc::new(AuditLog));
        settings.protected_namespaces = vec!["protected".to_owned()].into();
        settings.namespace_rps = CALLS_PER_SECOND.with(Live::clone);
        settings.deployments = DEPLOYMENTS.with_borrow(Live::clone);
        settings.slow_call = Some(Duration::from_secs(1)).into();
        (settings.ui_address, settings.compress_responses) = ("http://mainstay/".into(), true);
        CLOCK.set(has_test_clock.then(|| TestClock::start(node, 1)));
    })
}

/// It must not outlive the run.
pub(super) fn forget_clock() {
    CLOCK.take();
}

pub(super) fn set(namespace: &str, name: &str, value: &str) -> Result<(), Mistake> {
    let deployments = |settings| DEPLOYMENTS.with_borrow(|live| live.set(settings));
    let usual = Settings::default();
    match (name, value) {
        ("limits", "small") => configuration::set_limits(namespace, small_limits()),
        ("limits", "usual") => configuration::set_limits(namespace, Limits::default()),
        ("features", "on" | "off") => configuration::switch_optional_features(&[namespace.into()], value == "on"),
        ("deployments", "small") => {
            deployments(Settings {
                deployments_max: 2,
                versions_max: 2,
                queues_max: 2,
                versions_of_queue_max: 2,
                ..usual
            });
        }
        ("deployments", "off") => deployments(Settings { enabled: false, ..usual }),
        ("deployment-reads", reads) => deployments(Settings { reads_per_second: number(reads)?, ..usual }),
        ("calls-per-second", calls) => CALLS_PER_SECOND.with(|live| number(calls).map(|calls| live.set(calls)))?,
        _ => return Err(format!("there is no setting {name} {value}")),
    }
    Ok(())
}

/// Answers how many whole minutes the clock has skipped, and how many whole seconds the action took.
pub(super) async fn use_clock(action: &str, seconds: &str) -> Result<Value, Mistake> {
    let (clock, began) = (CLOCK.with_borrow(Clone::clone).ok_or("there is no test clock")?, trace::now());
    match action {
        "lock" => clock.lock(),
        "unlock" => clock.unlock(),
        "now" => {}
        "sleep" | "skip" => {
            let end_ns =
                clock.now().as_nanos().saturating_add(number::<i64>(seconds)?.saturating_mul(NANOS_PER_SECOND));
            match clock.sleep_until(Timestamp::from_nanos(end_ns), action == "skip") {
                Ok(ended) => ended.await.map_err(|error| error.to_string())?,
                Err(error) => return Ok(json!({"refused": "InvalidArgument", "message": error.to_string()})),
            }
        }
        _ => return Err(format!("the clock cannot {action}")),
    }
    let skipped_ns = clock.now().as_nanos() - SimRuntime::wall_clock().as_nanos();
    Ok(json!({"minutes": (skipped_ns / NANOS_PER_SECOND + 30) / 60, "took": (trace::now() - began).as_secs()}))
}
