//! The keys that are obeyed, and what each of them sets.

use Scope::{Namespace, Server};
use mainstay_base::RunLimits;
use mainstay_base::limits::{
    HISTORY_COUNT_SUGGEST, HISTORY_SIZE_CEILING, HISTORY_SIZE_MAX, HISTORY_SIZE_SUGGEST,
    NEXUS_OPERATIONS_CEILING, PRIORITY_LEVELS_CEILING, TRANSACTION_SIZE_CEILING,
};
use mainstay_nexus::Settings as Nexus;

use super::values::{blob_size, boolean, bytes, count, duration, nanos, parsed, texts};
use super::{DynamicConfig, ValueError};

/// Parses a value and stores it. Its arguments are the configuration, the key as it was written, and the value.
type Setter = fn(&mut DynamicConfig, &str, &str) -> Result<(), ValueError>;

/// Whether a key has one value for the server, or can have one for each namespace.
#[derive(Clone, Copy)]
pub enum Scope {
    Server,
    Namespace,
}

/// A key of the dynamic configuration that is obeyed.
pub struct Key {
    pub name: &'static str,
    pub scope: Scope,
    /// The newest feature level of the first release that obeyed it. Earlier ones start with any value, so a wrong one is only reported.
    pub since: u32,
    pub set: Setter,
}

const fn key(name: &'static str, scope: Scope, since: u32, set: Setter) -> Key {
    Key {
        name,
        scope,
        since,
        set,
    }
}

const CEILINGS: RunLimits = RunLimits::CEILINGS;

pub const TIME_SKIPPING: &str = "frontend.WorkflowTimeSkippingEnabled";

pub const KEYS: &[Key] = &[
    key(
        "frontend.WorkflowPauseEnabled",
        Namespace,
        2,
        |config, key, value| {
            config.workflow_pause = boolean(key, value)?;
            Ok(())
        },
    ),
    // The rate limit of a namespace over all nodes, in calls per second; 0 for no limit.
    key(
        "frontend.namespaceRPS",
        Namespace,
        2,
        |config, key, value| {
            config.namespace_rps = parsed(key, value, "a number of calls a second")?;
            Ok(())
        },
    ),
    // The same limit. It takes precedence unless it is 0, as in Temporal.
    key(
        "frontend.globalNamespaceRPS",
        Namespace,
        3,
        |config, key, value| {
            config.global_namespace_rps = parsed(key, value, "a number of calls a second")?;
            Ok(())
        },
    ),
    key(
        "frontend.keepAliveMaxConnectionAge",
        Server,
        4,
        |config, key, value| duration(key, value).map(|age| config.connection_age = Some(age)),
    ),
    key(
        "system.namespaceMinRetentionLocal",
        Server,
        4,
        |config, key, value| {
            let minimum = duration(key, value)?;
            // Earlier releases ignored the key, and what they accepted stays accepted.
            if minimum.as_secs() > 3_600 {
                return Err(ValueError::AboveOneHour {
                    key: key.to_owned(),
                    value: value.to_owned(),
                });
            }
            config.retention_min = Some(minimum);
            Ok(())
        },
    ),
    // Events and bytes of a history from which its worker is told to continue as new.
    key(
        "limit.historyCount.suggestContinueAsNew",
        Namespace,
        2,
        |config, key, value| {
            let count: i64 = parsed(key, value, "a number")?;
            config.limits.history_count_suggest = if count > 0 {
                count
            } else {
                HISTORY_COUNT_SUGGEST
            };
            Ok(())
        },
    ),
    key(
        "limit.historySize.suggestContinueAsNew",
        Namespace,
        2,
        |config, key, value| {
            let size = bytes(key, value)?;
            config.limits.history_size_suggest = if size > 0 { size } else { HISTORY_SIZE_SUGGEST };
            Ok(())
        },
    ),
    // Payloads, headers and failures that are larger are refused.
    key(
        "limit.blobSize.error",
        Namespace,
        2,
        |config, key, value| {
            config.limits.blob_size = blob_size(key, value)?;
            Ok(())
        },
    ),
    // Bytes of events that one completion of a workflow task may write.
    key(
        "system.transactionSizeLimit",
        Namespace,
        3,
        |config, key, value| {
            config.limits.transaction_size = config
                .capped(key, value, TRANSACTION_SIZE_CEILING as i64)?
                .unsigned_abs();
            Ok(())
        },
    ),
    // Bytes of a history beyond which its run is terminated.
    key(
        "limit.historySize.error",
        Namespace,
        3,
        |config, key, value| {
            let size = config.capped(key, value, HISTORY_SIZE_CEILING)?;
            config.limits.history_size = if size > 0 { size } else { HISTORY_SIZE_MAX };
            Ok(())
        },
    ),
    // Whether workers register versions and operators route workflows to them.
    key(
        "system.enableDeploymentVersions",
        Server,
        2,
        |config, key, value| {
            config.deployments.enabled = boolean(key, value)?;
            Ok(())
        },
    ),
    // How often a second all nodes together describe the worker deployments of a namespace; 0 for no limit.
    key(
        "frontend.globalNamespaceWorkerDeploymentReadRPS",
        Namespace,
        2,
        |config, key, value| {
            config.deployments.reads_per_second = parsed(key, value, "a number of calls a second")?;
            Ok(())
        },
    ),
    // For how long after its last poll a worker keeps its version from being deleted.
    key(
        "matching.PollerHistoryTTL",
        Server,
        2,
        |config, key, value| {
            config.deployments.pollers_kept = duration(key, value)?;
            Ok(())
        },
    ),
    // The next four limit the worker deployments of a namespace, the versions of a deployment, the task queues of a
    // version, and the versions of a task queue.
    key(
        "matching.maxDeployments",
        Server,
        2,
        |config, key, value| {
            config.deployments.deployments_max = count(key, value)?;
            Ok(())
        },
    ),
    key(
        "matching.maxVersionsInDeployment",
        Server,
        2,
        |config, key, value| {
            config.deployments.versions_max = count(key, value)?;
            Ok(())
        },
    ),
    key(
        "matching.maxTaskQueuesInDeploymentVersion",
        Server,
        2,
        |config, key, value| {
            config.deployments.queues_max = count(key, value)?;
            Ok(())
        },
    ),
    key(
        "matching.maxVersionsInTaskQueue",
        Server,
        2,
        |config, key, value| {
            config.deployments.versions_of_queue_max = count(key, value)?;
            Ok(())
        },
    ),
    // When the drainage of a version that gets no more workflows is first checked, and how often after that.
    key(
        "matching.wv.VersionDrainageStatusVisibilityGracePeriod",
        Server,
        2,
        |config, key, value| {
            config.deployments.drainage_grace = duration(key, value)?;
            Ok(())
        },
    ),
    key(
        "matching.wv.VersionDrainageStatusRefreshInterval",
        Server,
        2,
        |config, key, value| {
            config.deployments.drainage_interval = duration(key, value)?;
            Ok(())
        },
    ),
    // Where completion callbacks may go, under the key's new name and its old one.
    key("callback.allowedAddresses", Server, 3, allowed_addresses),
    key(
        "component.callbacks.allowedAddresses",
        Server,
        3,
        allowed_addresses,
    ),
    // Where other servers send the results of this cluster's Nexus operations. "unset" is Temporal's default.
    key(
        "component.nexusoperations.callback.endpoint.template",
        Server,
        3,
        |config, key, value| {
            let template = serde_json::from_str(value).unwrap_or_else(|_| value.trim().to_owned());
            config.nexus.callback_template = if matches!(template.as_str(), "" | "unset") {
                String::new()
            } else {
                Nexus::check_template(&template)
                    .map(|()| template)
                    .map_err(|reason| ValueError::InvalidTemplate {
                        key: key.to_owned(),
                        value: value.to_owned(),
                        reason,
                    })?
            };
            Ok(())
        },
    ),
    key(
        "component.nexusoperations.useSystemCallbackURL",
        Server,
        3,
        |config, key, value| {
            config.nexus.uses_system_callback = boolean(key, value)?;
            Ok(())
        },
    ),
    // Pending Nexus operations of one run.
    key(
        "component.nexusoperations.limit.operation.concurrency",
        Server,
        3,
        |config, key, value| {
            let count = count(key, value)?;
            if count > NEXUS_OPERATIONS_CEILING {
                config
                    .capped
                    .push((key.to_owned(), NEXUS_OPERATIONS_CEILING.into()));
            }
            config.nexus.operations_max = count.min(NEXUS_OPERATIONS_CEILING);
            Ok(())
        },
    ),
    key(
        "nexusoperation.enableStandalone",
        Server,
        3,
        |config, key, value| {
            config.nexus.has_standalone = boolean(key, value)?;
            Ok(())
        },
    ),
    key(
        "history.enableSignalWithStartFromWorkflow",
        Server,
        3,
        |config, key, value| {
            config.nexus.has_system_endpoint = boolean(key, value)?;
            Ok(())
        },
    ),
    key(
        "activity.enableStandalone",
        Namespace,
        3,
        |config, key, value| {
            boolean(key, value).map(|on| config.switches.standalone_activities = on)
        },
    ),
    key(
        "activity.enableCallbacks",
        Namespace,
        3,
        |config, key, value| boolean(key, value).map(|on| config.switches.activity_callbacks = on),
    ),
    key(
        "history.enableUpdateCallbacks",
        Namespace,
        3,
        |config, key, value| boolean(key, value).map(|on| config.switches.update_callbacks = on),
    ),
    key(
        "frontend.workflowRulesAPIsEnabled",
        Namespace,
        3,
        |config, key, value| boolean(key, value).map(|on| config.switches.workflow_rules = on),
    ),
    key(TIME_SKIPPING, Namespace, 3, |config, key, value| {
        boolean(key, value).map(|on| config.switches.time_skipping = on)
    }),
    // Temporal needs both of the next two keys for worker commands. Here either one sets the switch.
    key(
        "system.enableCancelActivityWorkerCommand",
        Namespace,
        3,
        |config, key, value| boolean(key, value).map(|on| config.switches.worker_commands = on),
    ),
    key(
        "frontend.WorkerCommandsEnabled",
        Namespace,
        3,
        |config, key, value| boolean(key, value).map(|on| config.switches.worker_commands = on),
    ),
    // Pagination is for completions that do not fit into one message, so it raises the limit on their size unless that is set.
    key(
        "history.enableWorkflowTaskCompletionPagination",
        Namespace,
        3,
        |config, key, value| {
            config.switches.completion_pages = boolean(key, value)?;
            if config.switches.completion_pages && config.limits.transaction_size == 0 {
                config.limits.transaction_size = TRANSACTION_SIZE_CEILING as u64;
            }
            Ok(())
        },
    ),
    key(
        "worker.protectedNamespaces",
        Server,
        4,
        |config, key, value| texts(key, value).map(|names| config.protected_namespaces = names),
    ),
    key(
        "frontend.nexusRequestHeadersBlacklist",
        Server,
        4,
        |config, key, value| {
            texts(key, &value.to_lowercase()).map(|patterns| config.nexus.hidden_headers = patterns)
        },
    ),
    key(
        "frontend.enableSchedules",
        Namespace,
        4,
        |config, key, value| boolean(key, value).map(|on| config.switches.disabled.schedules = !on),
    ),
    key(
        "frontend.enableBatcher",
        Namespace,
        4,
        |config, key, value| {
            boolean(key, value).map(|on| config.switches.disabled.batch_jobs = !on)
        },
    ),
    key(
        "frontend.enableUpdateWorkflowExecution",
        Namespace,
        4,
        |config, key, value| boolean(key, value).map(|on| config.switches.disabled.updates = !on),
    ),
    key(
        "system.enableEagerWorkflowStart",
        Namespace,
        4,
        |config, key, value| {
            boolean(key, value).map(|on| config.switches.disabled.eager_starts = !on)
        },
    ),
    key(
        "system.enableActivityEagerExecution",
        Namespace,
        4,
        |config, key, value| {
            boolean(key, value).map(|on| config.switches.disabled.eager_activities = !on)
        },
    ),
    key(
        "system.disallowQuery",
        Namespace,
        4,
        |config, key, value| boolean(key, value).map(|off| config.switches.disabled.queries = off),
    ),
    key(
        "history.enableCHASMSignalBacklinks",
        Namespace,
        4,
        |config, key, value| {
            boolean(key, value).map(|on| config.limits.signal_backlinks_size = u32::from(on) << 20)
        },
    ),
    key(
        "matching.priorityLevels",
        Server,
        4,
        |config, key, value| {
            config
                .limit(key, value, PRIORITY_LEVELS_CEILING.into())
                .map(|levels| config.limits.priority_levels = levels as i32)
        },
    ),
    key(
        "frontend.searchAttributesNumberOfKeysLimit",
        Namespace,
        4,
        |config, key, value| {
            config
                .limit(key, value, 1_000)
                .map(|max| config.limits.attribute_count = max)
        },
    ),
    key(
        "frontend.searchAttributesSizeOfValueLimit",
        Namespace,
        4,
        |config, key, value| {
            config
                .limit(key, value, 256 << 10)
                .map(|max| config.limits.attribute_size = max)
        },
    ),
    key(
        "frontend.searchAttributesTotalSizeLimit",
        Namespace,
        4,
        |config, key, value| {
            config
                .limit(key, value, 256 << 10)
                .map(|max| config.limits.attributes_size = max)
        },
    ),
    key(
        "limit.userMetadataSummarySize",
        Namespace,
        4,
        |config, key, value| {
            config
                .limit(key, value, 256 << 10)
                .map(|max| config.limits.summary_size = max)
        },
    ),
    key(
        "limit.userMetadataDetailsSize",
        Namespace,
        4,
        |config, key, value| {
            config
                .limit(key, value, 256 << 10)
                .map(|max| config.limits.details_size = max)
        },
    ),
    key(
        "frontend.MaxConcurrentBatchOperationPerNamespace",
        Namespace,
        4,
        |config, key, value| {
            config
                .limit(key, value, 100)
                .map(|max| config.limits.batch_jobs = max)
        },
    ),
    key(
        "frontend.WorkflowTimeSkippingMaxSkipPerSession",
        Namespace,
        4,
        |config, key, value| {
            config
                .limit(key, value, i32::MAX.into())
                .map(|skips| config.limits.session_skips = skips as i32)
        },
    ),
    key(
        "history.defaultWorkflowTaskTimeout",
        Namespace,
        4,
        |config, key, value| nanos(key, value).map(|ns| config.limits.task_timeout_ns = ns),
    ),
    key(
        "component.nexusoperations.limit.scheduleToCloseTimeout",
        Namespace,
        4,
        |config, key, value| nanos(key, value).map(|ns| config.limits.operation_timeout_ns = ns),
    ),
    key(
        "nexusoperation.callback.endpoint.template",
        Server,
        4,
        by_other_name,
    ),
    key(
        "system.workflowTimeSkippingEnabled",
        Namespace,
        5,
        by_other_name,
    ),
    key(
        "system.timeSkippingMaxSkipPerSession",
        Namespace,
        5,
        by_other_name,
    ),
    key("chasm.callback.allowedAddresses", Server, 5, by_other_name),
    key(
        "nexusoperation.limit.operation.concurrency",
        Server,
        5,
        by_other_name,
    ),
    key(
        "nexusoperation.useSystemCallbackURL",
        Server,
        4,
        by_other_name,
    ),
    key(
        "nexusoperation.limit.scheduleToCloseTimeout",
        Namespace,
        4,
        by_other_name,
    ),
    key(
        "nexusoperation.limit.operation.concurrencyPerWorkflow.max",
        Server,
        4,
        by_other_name,
    ),
    // The ten limits of a run.
    key(
        "limit.memoSize.error",
        Namespace,
        5,
        |config, key, value| {
            config.limits.run.memo_size = config.limit(key, value, CEILINGS.memo_size.into())?;
            Ok(())
        },
    ),
    key("limit.maxIDLength", Namespace, 5, |config, key, value| {
        config.limits.run.id_length = config.limit(key, value, CEILINGS.id_length.into())?;
        Ok(())
    }),
    key(
        "limit.historyCount.error",
        Namespace,
        5,
        |config, key, value| {
            config.limits.run.history_count =
                config.limit(key, value, CEILINGS.history_count.into())?;
            Ok(())
        },
    ),
    key(
        "limit.numPendingActivities.error",
        Namespace,
        5,
        |config, key, value| {
            config.limits.run.pending_activities =
                count_limit(config, key, value, CEILINGS.pending_activities)?;
            Ok(())
        },
    ),
    key(
        "limit.numPendingChildExecutions.error",
        Namespace,
        5,
        |config, key, value| {
            config.limits.run.pending_children =
                count_limit(config, key, value, CEILINGS.pending_children)?;
            Ok(())
        },
    ),
    key(
        "limit.numPendingSignals.error",
        Namespace,
        5,
        |config, key, value| {
            config.limits.run.pending_signals =
                count_limit(config, key, value, CEILINGS.pending_signals)?;
            Ok(())
        },
    ),
    key(
        "limit.numPendingCancelRequests.error",
        Namespace,
        5,
        |config, key, value| {
            config.limits.run.pending_cancels =
                count_limit(config, key, value, CEILINGS.pending_cancels)?;
            Ok(())
        },
    ),
    key(
        "history.maximumSignalsPerExecution",
        Namespace,
        5,
        |config, key, value| {
            config.limits.run.signals = count_limit(config, key, value, CEILINGS.signals)?;
            Ok(())
        },
    ),
    key(
        "history.maxInFlightUpdates",
        Namespace,
        5,
        |config, key, value| {
            config.limits.run.updates_in_flight =
                count_limit(config, key, value, CEILINGS.updates_in_flight)?;
            Ok(())
        },
    ),
    key(
        "history.maxTotalUpdates",
        Namespace,
        5,
        |config, key, value| {
            config.limits.run.updates = count_limit(config, key, value, CEILINGS.updates)?;
            Ok(())
        },
    ),
];

/// Settings with several names, as pairs of an alias and the canonical name.
const ALIASES: [(&str, &str); 10] = [
    ("system.workflowTimeSkippingEnabled", TIME_SKIPPING),
    (
        "system.timeSkippingMaxSkipPerSession",
        "frontend.WorkflowTimeSkippingMaxSkipPerSession",
    ),
    (
        "system.enableCancelActivityWorkerCommand",
        "frontend.WorkerCommandsEnabled",
    ),
    (
        "chasm.callback.allowedAddresses",
        "callback.allowedAddresses",
    ),
    (
        "nexusoperation.limit.operation.concurrency",
        "component.nexusoperations.limit.operation.concurrency",
    ),
    (
        "component.callbacks.allowedAddresses",
        "callback.allowedAddresses",
    ),
    (
        "nexusoperation.callback.endpoint.template",
        "component.nexusoperations.callback.endpoint.template",
    ),
    (
        "nexusoperation.useSystemCallbackURL",
        "component.nexusoperations.useSystemCallbackURL",
    ),
    (
        "nexusoperation.limit.scheduleToCloseTimeout",
        "component.nexusoperations.limit.scheduleToCloseTimeout",
    ),
    (
        "nexusoperation.limit.operation.concurrencyPerWorkflow.max",
        "component.nexusoperations.limit.operation.concurrency",
    ),
];

/// Looks up a key, ignoring case as Temporal does.
pub fn key_of(written: &str) -> Option<&'static Key> {
    KEYS.iter()
        .find(|key| written.eq_ignore_ascii_case(key.name))
}

/// The canonical name of a key, which is the same for both names of a setting.
pub fn setting_of(written: &str) -> Option<&'static str> {
    let name = key_of(written)?.name;
    Some(
        ALIASES
            .iter()
            .find(|(alias, _)| *alias == name)
            .map_or(name, |(_, other)| other),
    )
}

/// The setter of an alias: it calls that of the canonical name.
fn by_other_name(config: &mut DynamicConfig, key: &str, value: &str) -> Result<(), ValueError> {
    setting_of(key)
        .and_then(key_of)
        .map_or(Ok(()), |other| (other.set)(config, key, value))
}

/// Whether the value of a key is a list.
pub fn takes_list(key: &str) -> bool {
    key_of(key).is_some_and(|key| {
        ["Addresses", "Namespaces", "Blacklist"]
            .iter()
            .any(|end| key.name.ends_with(end))
    })
}

/// Parses a limit that Temporal turns off for 0 or less. That asks for more than the ceiling, which then applies.
fn count_limit(
    config: &mut DynamicConfig,
    key: &str,
    value: &str,
    ceiling: u32,
) -> Result<u32, ValueError> {
    let count: i64 = parsed(key, value, "a number")?;
    match u32::try_from(count) {
        Ok(count) if (1..=ceiling).contains(&count) => Ok(count),
        _ => {
            config.capped.push((key.to_owned(), ceiling.into()));
            Ok(ceiling)
        }
    }
}

fn allowed_addresses(config: &mut DynamicConfig, key: &str, value: &str) -> Result<(), ValueError> {
    config.nexus.allowed_addresses =
        serde_json::from_str(value).map_err(|error| ValueError::InvalidAddressRules {
            key: key.to_owned(),
            reason: error.to_string(),
        })?;
    Ok(())
}
