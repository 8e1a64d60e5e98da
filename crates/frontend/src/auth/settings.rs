//! Stored settings as the named values of an audit event, from which it takes those that a call has changed.

use std::collections::BTreeMap;

use mainstay_access::audit::AuditValues;
use mainstay_api::close_rules::{self, NOTICE_PREFIX, RETENTION_PREFIX, SECRET, URL};
use mainstay_api::log::change_deployment::Change;
use mainstay_api::log::{ChangeDeployment, DeploymentChanged};
use mainstay_api::record::{ArchivalRecord, ArchiveRecord, NamespaceRecord};
use mainstay_api::temporal::enums::v1::IndexedValueType;
use mainstay_api::temporal::taskqueue::v1::{RateLimitConfig, TaskQueueConfig};
use mainstay_base::time::NANOS_PER_SECOND;
use mainstay_engine::search_attributes::type_name;

use super::redact;
use super::subject::{duration_text, enum_text, list_text};

/// The settings of a namespace for an audit event. `other` is the record on the other side of the change. Search
/// attributes and rules can be many, so only those are named that `other` lacks or has with another value.
pub(super) fn of_namespace(namespace: &NamespaceRecord, other: &NamespaceRecord) -> AuditValues {
    let duration =
        |nanos: i64| duration_text(u64::try_from(nanos / NANOS_PER_SECOND).unwrap_or_default());
    let archival = match enum_text(namespace.archival().as_str_name(), "ARCHIVAL_STATE_") {
        never_enabled if never_enabled.is_empty() => "disabled".to_owned(),
        state => state,
    };
    let migration = namespace
        .migration
        .as_ref()
        .map(|migration| migration.phase().as_str_name());

    let attributes =
        differing(&namespace.search_attributes, &other.search_attributes).map(|(name, kind)| {
            let kind = IndexedValueType::try_from(*kind).unwrap_or_default();
            format!("{name}:{}", type_name(kind))
        });
    let rules = namespace
        .rules
        .iter()
        .filter(|rule| !other.rules.contains(rule))
        .filter_map(|record| Some(&record.rule.as_ref()?.spec.as_ref()?.id));
    let bad_binaries = namespace
        .bad_binaries
        .iter()
        .flat_map(|bad| bad.binaries.keys());

    let mut values = AuditValues::from([
        ("name", namespace.name.clone()),
        (
            "state",
            enum_text(namespace.state().as_str_name(), "NAMESPACE_STATE_"),
        ),
        ("description", namespace.description.clone()),
        ("owner_email", namespace.owner_email.clone()),
        ("retention", duration(namespace.retention_ns)),
        ("archival", archival),
        (
            "lost_worker_timeout",
            duration(namespace.lost_worker_timeout_ns),
        ),
        (
            "migration",
            enum_text(migration.unwrap_or_default(), "PHASE_"),
        ),
        ("search_attributes", list_text(attributes)),
        ("workflow_rules", list_text(rules)),
        ("bad_binaries", list_text(bad_binaries)),
        (
            "close_notices",
            close_rules_text(namespace, other, NOTICE_PREFIX),
        ),
        (
            "retention_rules",
            close_rules_text(namespace, other, RETENTION_PREFIX),
        ),
    ]);
    if let Some(departure) = namespace.departure() {
        let phase = enum_text(departure.phase().as_str_name(), "PHASE_");
        values.insert("departure", phase);
    }
    values.extend(of_changed_queue(namespace, other));
    values
}

/// The rules under a prefix of the data that `other` lacks or has with another value. The secret shows only among the changed keys.
fn close_rules_text(namespace: &NamespaceRecord, other: &NamespaceRecord, prefix: &str) -> String {
    let rules = close_rules::entries(&namespace.data, prefix)
        .filter(|(key, value)| {
            let is_changed = close_rules::value(&other.data, key) != Some(*value);
            is_changed && !value.is_empty() && *key != SECRET
        })
        .map(|(key, value)| {
            let name = key.strip_prefix(prefix).unwrap_or(key);
            match key {
                URL => format!("{name}={}", mainstay_nexus::redact::url(value)),
                _ => format!("{name}={value}"),
            }
        });
    list_text(rules)
}

/// The keys of a namespace's data that are new or have another value. The values are the user's, and may be secret.
pub(super) fn changed_data_keys(old: &NamespaceRecord, new: &NamespaceRecord) -> String {
    list_text(differing(&new.data, &old.data).map(|(key, _)| key))
}

/// The limits of the task queue in which two records differ. A call changes at most one, which is its subject.
fn of_changed_queue(namespace: &NamespaceRecord, other: &NamespaceRecord) -> AuditValues {
    let limits = &namespace.queue_limits;
    let others = &other.queue_limits;
    let Some((queue, _)) = differing(limits, others)
        .chain(differing(others, limits))
        .next()
    else {
        return AuditValues::new();
    };

    let limit = limits.get(queue).cloned().unwrap_or_default();
    let maximum = |count: u32| {
        if count == 0 {
            String::new()
        } else {
            count.to_string()
        }
    };
    AuditValues::from([
        ("paused", limit.is_paused.to_string()),
        ("max_running", maximum(limit.running_max)),
        ("max_running_per_key", maximum(limit.running_per_key_max)),
    ])
}

/// The rate limits of a task queue for an audit event, and those of its fairness weights that `other` lacks or has with
/// another value. `other` is the configuration on the other side of the change.
pub(super) fn of_task_queue(config: &TaskQueueConfig, other: &TaskQueueConfig) -> AuditValues {
    let rate = |config: Option<&RateLimitConfig>| {
        let limit = config.and_then(|config| config.rate_limit.as_ref());
        limit
            .map(|limit| limit.requests_per_second.to_string())
            .unwrap_or_default()
    };
    let weights = differing(
        &config.fairness_weight_overrides,
        &other.fairness_weight_overrides,
    )
    .map(|(key, weight)| format!("{key}={weight}"));

    AuditValues::from([
        ("rate_limit", rate(config.queue_rate_limit.as_ref())),
        (
            "rate_limit_per_key",
            rate(config.fairness_keys_rate_limit_default.as_ref()),
        ),
        ("fairness_weights", list_text(weights)),
    ])
}

/// The routing of a worker deployment before a change, and after it.
pub(super) fn of_deployment(
    request: &ChangeDeployment,
    result: &DeploymentChanged,
) -> [AuditValues; 2] {
    let version = |build_id: &str| match build_id {
        "" => "unversioned".to_owned(),
        build_id => build_id.to_owned(),
    };
    let current = |build_id: &str| AuditValues::from([("current_version", version(build_id))]);
    let ramp = |build_id: Option<&str>, percentage: f32| match build_id {
        Some(build_id) => AuditValues::from([
            ("ramping_version", version(build_id)),
            ("ramp_percentage", percentage.to_string()),
        ]),
        None => AuditValues::new(),
    };
    let manager = |identity: &str| AuditValues::from([("manager", identity.to_owned())]);

    let previous = result.previous_build_id.as_deref();
    match &request.change {
        Some(Change::SetCurrent(_)) => [
            current(previous.unwrap_or_default()),
            current(&request.build_id),
        ],
        Some(Change::SetRamping(set)) => {
            let ramping = (!set.ends).then_some(request.build_id.as_str());
            [
                ramp(previous, result.previous_percentage),
                ramp(ramping, set.percentage),
            ]
        }
        Some(Change::SetManager(identity)) => {
            [manager(&result.previous_manager), manager(identity)]
        }
        _ => Default::default(),
    }
}

/// The settings of continuous backup; none if it is off.
pub(super) fn of_archive(archive: Option<&ArchiveRecord>) -> AuditValues {
    let Some(archive) = archive.filter(|archive| !archive.address.is_empty()) else {
        return AuditValues::new();
    };

    AuditValues::from([
        ("location", redact::address(&archive.address)),
        ("key_file", archive.key_file.clone()),
        ("keep", duration_text(archive.keep_s)),
        ("every", duration_text(archive.every_s)),
        ("lease", duration_text(archive.lease_s)),
        ("opened", archive.is_open.to_string()),
    ])
}

/// The settings of archival; none if it is off.
pub(super) fn of_archival(archival: Option<&ArchivalRecord>) -> AuditValues {
    let Some(archival) = archival.filter(|archival| !archival.address.is_empty()) else {
        return AuditValues::new();
    };

    AuditValues::from([
        ("location", redact::address(&archival.address)),
        ("key_file", archival.key_file.clone()),
        ("every", duration_text(archival.every_s)),
    ])
}

/// The entries of a map that another one does not have, or has with another value.
fn differing<'a, V: PartialEq>(
    entries: &'a BTreeMap<String, V>,
    others: &'a BTreeMap<String, V>,
) -> impl Iterator<Item = (&'a String, &'a V)> {
    entries
        .iter()
        .filter(|(key, value)| others.get(*key) != Some(*value))
}
