//! Model of the dynamic configuration of a namespace: its values are set, changed and taken back while the cluster runs.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use mainstay_base::{Limits, features};
use mainstay_frontend::{NamespaceOverrides, NamespaceSettings, Switches};
use serde_json::json;
use tonic::Code;

use super::episode::{Episode, events, expect, merged, one_in};
use crate::client::namespace::pick;

thread_local! {
    /// What all nodes read, and the limits that other tenants have there.
    static FILE: RefCell<(NamespaceOverrides, BTreeMap<String, Limits>)> = RefCell::default();
    static LEVEL: Cell<u32> = const { Cell::new(features::NEWEST) };
}

/// Gives the model the configuration of the run's cluster.
pub fn begin(level: u32, overrides: &NamespaceOverrides, limits: BTreeMap<String, Limits>) {
    LEVEL.set(level);
    overrides.limits.set(limits.clone());
    FILE.set((overrides.clone(), limits));
}

/// Whether the feature level of the run's cluster has a feature.
pub(super) fn has(feature: u32) -> bool {
    LEVEL.get() >= feature
}

/// Turns everything on or off that is off by default. Other namespaces of a simulated cluster have it on.
pub(crate) fn switch_optional_features(namespaces: &[String], is_on: bool) {
    let switches = if is_on {
        Switches::ALL
    } else {
        Switches::default()
    };
    let settings = NamespaceSettings {
        rps: 0,
        deployment_reads: 0,
        workflow_pause: is_on,
        switches,
    };
    FILE.with_borrow(|(overrides, _)| {
        overrides.set(
            namespaces
                .iter()
                .map(|name| (name.clone(), settings))
                .collect(),
        )
    });
}

pub(crate) fn set_limits(namespace: &str, limits: Limits) {
    FILE.with_borrow_mut(|(overrides, all)| {
        all.insert(namespace.into(), limits);
        overrides.limits.set(all.clone());
    });
}

fn configure(namespace: &str, limits: Limits, switches: Switches) {
    set_limits(namespace, limits);
    set_switches(namespace, switches);
}

pub(crate) fn set_switches(namespace: &str, switches: Switches) {
    FILE.with_borrow(|(overrides, _)| {
        overrides.set(
            [(
                namespace.into(),
                NamespaceSettings {
                    rps: 0,
                    deployment_reads: 0,
                    workflow_pause: true,
                    switches,
                },
            )]
            .into(),
        );
    });
}

pub(super) async fn play(episode: &Episode<'_>) -> Option<()> {
    let usual = Limits::default();
    let limits = Limits {
        blob_size: pick(&[usual.blob_size, 100, 5_000]),
        transaction_size: pick(&[0, 1 << 20]),
        history_size: pick(&[usual.history_size, 1 << 20]),
        history_count_suggest: pick(&[usual.history_count_suggest, 1]),
        history_size_suggest: pick(&[usual.history_size_suggest, 1]),
        attribute_size: pick(&[usual.attribute_size, 1]),
        signal_backlinks_size: pick(&[0, 1_000]),
        task_timeout_ns: pick(&[0, 90_000_000_000]),
        operation_timeout_ns: pick(&[0, 90_000_000_000]),
        session_skips: pick(&[0, 7]),
        ..usual
    };
    let mut switches = Switches::ALL;
    let off = &mut switches.disabled;
    (off.schedules, off.batch_jobs, off.eager_starts) = (one_in(2), one_in(2), one_in(2));
    configure(episode.namespace(), limits, switches);
    let ended = check(episode, limits, switches).await;
    configure(episode.namespace(), usual, Switches::ALL);
    ended
}

async fn check(
    episode: &Episode<'_>,
    limits: Limits,
    Switches { disabled, .. }: Switches,
) -> Option<()> {
    for (method, is_off) in [
        ("ListSchedules", disabled.schedules),
        ("ListBatchOperations", disabled.batch_jobs),
    ] {
        expect(
            &episode.read(method, &json!({})).await,
            &json!({"refused": is_off.then_some("PermissionDenied")}),
        );
    }
    let mut start = json!({"workflow_id": episode.id, "workflow_type": episode.named(), "task_queue": episode.named(), "request_eager_execution": true, "time_skipping_config": {"enabled": true}});
    // The JSON text "a".
    let keyword = json!({"metadata": {"encoding": "anNvbi9wbGFpbg=="}, "data": "ImEi"});
    for (more, is_too_large) in [
        (
            json!({"input": {"payloads": [{"data": "a".repeat(400)}]}}),
            limits.blob_size < 300,
        ),
        (
            json!({"search_attributes": {"indexed_fields": {"BatcherUser": keyword}}}),
            limits.attribute_size < 3,
        ),
    ] {
        let larger = merged(start.clone(), more);
        if is_too_large {
            episode
                .expect_refusal("StartWorkflowExecution", larger, Code::InvalidArgument)
                .await?;
        } else {
            start = larger;
        }
    }
    let started = episode.call("StartWorkflowExecution", start).await?;
    if disabled.eager_starts {
        expect(&started, &json!({"eager_workflow_task": null}));
    }
    let execution = json!({"workflow_id": episode.id});
    episode
        .call(
            "SignalWorkflowExecution",
            json!({"workflow_execution": execution, "signal_name": "a", "request_id": "signal"}),
        )
        .await?;
    let backlink = (limits.signal_backlinks_size > 0)
        .then(|| json!({"event_type": "EVENT_TYPE_WORKFLOW_EXECUTION_SIGNALED"}));
    expect(
        &episode
            .read(
                "DescribeWorkflowExecution",
                &json!({"execution": execution}),
            )
            .await,
        &json!({"workflow_extended_info": {"request_id_infos": {"signal": backlink}}}),
    );
    if started["eager_workflow_task"].is_null() {
        episode.take("Workflow").await?;
    }
    let history = episode.history(&episode.id).await;
    let defaults = if has(features::CONFIGURED_DEFAULTS) {
        limits
    } else {
        Limits::default()
    };
    let (timeout, skips) = (
        if defaults.task_timeout_ns == 0 {
            "10s"
        } else {
            "90s"
        },
        if defaults.session_skips == 0 { 200 } else { 7 },
    );
    expect(
        &events(&history, "workflow_execution_started"),
        &json!([{"workflow_task_timeout": timeout, "time_skipping_config": {"max_session_skip_count": skips}}]),
    );
    if disabled.eager_starts {
        let suggests = limits
            .history_count_suggest
            .min(limits.history_size_suggest)
            == 1;
        expect(
            &events(&history, "workflow_task_started")[0],
            &json!({"suggest_continue_as_new": suggests}),
        );
    }
    Some(())
}
