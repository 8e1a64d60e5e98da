//! The line `set` of a script: what an operator changes in the dynamic configuration.

use std::cell::RefCell;
use std::sync::Arc;

use mainstay_base::{Limits, Live};
use mainstay_deployments::Settings;
use mainstay_frontend::Switches;
use mainstay_node::Config;

use super::{Mistake, number, parse};
use crate::conventions::small_limits;
use crate::models::configuration;

thread_local! {
    static CONFIG: RefCell<Config> = RefCell::default();
    static CALLS_PER_SECOND: Live<u32> = Live::default();
}

/// The settings with the fields that the JSON object has. Their types are not `Deserialize`.
macro_rules! changed {
    ($settings:expr, $json:expr, [$($field:ident),*]) => {{
        let mut settings = $settings;
        for (name, value) in parse($json)?.as_object().ok_or("settings must be an object")? {
            let wrong = |error: serde_json::Error| format!("{name}: {error}");
            match name.as_str() {
                $(stringify!($field) => settings.$field = serde_json::from_value(value.clone()).map_err(wrong)?,)*
                _ => return Err(format!("there is no setting {name}")),
            }
        }
        settings
    }};
}

/// Takes the configuration of the run's nodes. Returns the rate limit for their frontends.
pub(super) fn begin(config: &Config) -> Live<u32> {
    CONFIG.set(config.clone());
    CALLS_PER_SECOND.with(Live::clone)
}

pub(super) fn set(namespace: &str, name: &str, value: &str) -> Result<(), Mistake> {
    let deployments = |settings| CONFIG.with_borrow(|config| config.deployments.set(settings));
    let usual = Settings::default();
    match (name, value) {
        ("limits", "small") => configuration::set_limits(namespace, small_limits()),
        ("limits", "usual") => configuration::set_limits(namespace, Limits::default()),
        ("run-limits", fields) => {
            let usual = Limits::default();
            let run = changed!(usual.run, fields, [history_count]);
            configuration::set_limits(namespace, Limits { run, ..usual });
        }
        ("limits", fields) => configuration::set_limits(
            namespace,
            changed!(
                Limits::default(),
                fields,
                [
                    blob_size,
                    transaction_size,
                    history_size,
                    history_count_suggest,
                    history_size_suggest,
                    priority_levels,
                    attribute_count,
                    attribute_size,
                    attributes_size,
                    summary_size,
                    details_size,
                    batch_jobs,
                    signal_backlinks_size,
                    task_timeout_ns,
                    operation_timeout_ns,
                    session_skips
                ]
            ),
        ),
        ("disabled", fields) => {
            let disabled = changed!(
                Switches::ALL.disabled,
                fields,
                [
                    schedules,
                    batch_jobs,
                    queries,
                    updates,
                    eager_starts,
                    eager_activities
                ]
            );
            configuration::set_switches(
                namespace,
                Switches {
                    disabled,
                    ..Switches::ALL
                },
            );
        }
        ("nexus", fields) => {
            let live = CONFIG.with_borrow(|config| config.nexus.settings.clone());
            live.set(Arc::new(changed!(
                (*live.get()).clone(),
                fields,
                [
                    allowed_addresses,
                    callback_template,
                    uses_system_callback,
                    operations_max,
                    has_standalone,
                    has_system_endpoint,
                    hidden_headers
                ]
            )));
        }
        ("features", "on" | "off") => {
            configuration::switch_optional_features(&[namespace.into()], value == "on")
        }
        ("deployments", "small") => {
            deployments(Settings {
                deployments_max: 2,
                versions_max: 2,
                queues_max: 2,
                versions_of_queue_max: 2,
                ..usual
            });
        }
        ("deployments", "off") => deployments(Settings {
            enabled: false,
            ..usual
        }),
        ("deployment-reads", reads) => deployments(Settings {
            reads_per_second: number(reads)?,
            ..usual
        }),
        ("calls-per-second", calls) => {
            CALLS_PER_SECOND.with(|live| number(calls).map(|calls| live.set(calls)))?
        }
        _ => return Err(format!("there is no setting {name} {value}")),
    }
    Ok(())
}
