//! What the servers of a scripted run have beyond the usual: an identity provider, a journal of injected faults, and the clock of a test server.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstay_base::Timestamp;
use mainstay_base::time::NANOS_PER_SECOND;
use mainstay_chaos::{Chaos, Journal, Note, Plan};
use mainstay_node::{Config, TestClock};
use mainstay_runtime::Runtime;
use mainstay_sim_node::Preparation;
use mainstay_sim_runtime::{SimRuntime, trace};
use serde_json::{Value, json};

use super::identity_provider::IdentityProvider;
use super::{Mistake, number};
use crate::observations;

thread_local! {
    static CLOCK: RefCell<Option<Arc<TestClock>>> = const { RefCell::new(None) };
}

/// Counts the notes by their kind, as `journal: Fault`.
#[derive(Debug)]
struct ChaosJournal;

impl Journal for ChaosJournal {
    fn note(&self, note: &Note) {
        let text = format!("{note:?}");
        let kind = text.split([' ', '(']).next().unwrap_or_default();

        observations::count(&format!("journal: {kind}"));
        trace::event(format!("journal: {text}"));
    }

    fn events(&self, _run_id: &str, _events: Vec<Bytes>) {}
}

/// `script`: that of the run's calls, if it has one.
pub(crate) fn preparation(script: &str, config: &Config, chaos: Option<Plan>) -> Preparation {
    let has_test_clock = script.contains("\nclock ");
    let (deployments, calls_per_second) =
        (config.deployments.clone(), super::settings::begin(config));
    Arc::new(move |node, settings| {
        settings.auth.authenticator = Some(Arc::new(IdentityProvider));
        settings.protected_namespaces = vec!["protected".to_owned()].into();
        settings.namespace_rps = calls_per_second.clone();
        settings.deployments = deployments.clone();
        settings.slow_call = Some(Duration::from_secs(1)).into();
        (settings.ui_address, settings.compress_responses) = ("http://mainstay/".into(), true);
        if let Some(plan) = chaos.clone() {
            settings
                .interceptors
                .push(Arc::new(Chaos::<SimRuntime>::new(
                    plan,
                    Some(Arc::new(ChaosJournal)),
                )));
        }
        CLOCK.set(has_test_clock.then(|| TestClock::start(node, 1)));
    })
}

/// It must not outlive the run.
pub(super) fn forget_clock() {
    CLOCK.take();
}

/// Answers how many whole minutes the clock has skipped, and how many whole seconds the action took.
pub(super) async fn use_clock(action: &str, seconds: &str) -> Result<Value, Mistake> {
    let (clock, began) = (
        CLOCK
            .with_borrow(Clone::clone)
            .ok_or("there is no test clock")?,
        trace::now(),
    );
    match action {
        "lock" => clock.lock(),
        "unlock" => clock.unlock(),
        "now" => {}
        "sleep" | "skip" => {
            let end_ns = clock
                .now()
                .as_nanos()
                .saturating_add(number::<i64>(seconds)?.saturating_mul(NANOS_PER_SECOND));
            match clock.sleep_until(Timestamp::from_nanos(end_ns), action == "skip") {
                Ok(ended) => ended.await.map_err(|error| error.to_string())?,
                Err(error) => {
                    return Ok(json!({"refused": "InvalidArgument", "message": error.to_string()}));
                }
            }
        }
        _ => return Err(format!("the clock cannot {action}")),
    }
    let skipped_ns = clock.now().as_nanos() - SimRuntime::wall_clock().as_nanos();
    Ok(
        json!({"minutes": (skipped_ns / NANOS_PER_SECOND + 30) / 60, "took": (trace::now() - began).as_secs()}),
    )
}
