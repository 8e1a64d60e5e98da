//! Describes task queues (pollers, backlog, rates) and changes their configuration, which every node keeps in memory.

use std::collections::BTreeMap;

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, reply};
use mainstay_api::peer::{self, call};
use mainstay_api::temporal::common::v1::WorkerVersionCapabilities;
use mainstay_api::temporal::enums::v1::{
    BuildIdTaskReachability, DescribeTaskQueueMode, RateLimitSource, TaskQueueKind, TaskQueueType,
};
use mainstay_api::temporal::taskqueue::v1::{
    PollerInfo, TaskQueueConfig, TaskQueueStats, TaskQueueStatus, TaskQueueTypeInfo,
    TaskQueueVersionInfo, TaskQueueVersioningInfo,
};
use mainstay_api::temporal::workflowservice::v1::describe_task_queue_response::EffectiveRateLimit;
use mainstay_api::temporal::workflowservice::v1::{
    DescribeTaskQueueRequest, DescribeTaskQueueResponse, UpdateTaskQueueConfigRequest,
    UpdateTaskQueueConfigResponse,
};
use mainstay_api::time::duration;
use mainstay_base::Timestamp;
use mainstay_deployments::{QueueRouting, Version, old_string};
use mainstay_engine::Error;
use mainstay_matching::{QueueInfo, QueueKey, QueueKind};
use mainstay_runtime::Runtime;
use prost_types::{Duration, Timestamp as ProtoTimestamp};

use crate::metrics::Role;
use crate::node::Node;
use crate::peer_messages::options_of;
use crate::routing::queue_calls::OWNER_CALL_TIMEOUT;
use crate::routing::{leader_calls, metadata};
use crate::service::Namespace;

/// What Temporal shows for a poller without a rate.
const POLLER_RATE: f64 = 100_000.0;

/// The rate that is shown for a queue without a limit.
const SYSTEM_RATE: f32 = 4_000.0;

/// Stores a queue's rate limits and fairness weights in the metadata group, and waits until the live nodes have them.
pub(crate) async fn update_queue_configuration<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    request: UpdateTaskQueueConfigRequest,
) -> Result<UpdateTaskQueueConfigResponse, Error> {
    let op = Some(Op::UpdateTaskQueueConfig(request));
    let command = Command {
        namespace_id: namespace.id.clone(),
        workflow_id: String::new(),
        op,
        ..Command::default()
    };
    match metadata::commit(node, command).await?.reply {
        Some(reply::Reply::TaskQueueConfig(response)) => Ok(response),
        _ => Err(Error::Internal(
            "unexpected response to a task queue configuration".into(),
        )),
    }
}

/// What this node knows of the requested queue of one type, without the pollers that have been away for too long.
fn queue_info<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    request: &DescribeTaskQueueRequest,
    kind: TaskQueueType,
) -> QueueInfo {
    let key = key_of(namespace, name_of(request), kind);
    let mut info = node.state().dispatch.describe(&key, node.now());

    let retention = node.config().deployments.get().pollers_kept;
    info.pollers.retain(|poller| {
        let age = crate::metrics::span((node.now() - poller.last_access).as_nanos());
        age.is_none_or(|age| age <= retention)
    });
    info
}

fn name_of(request: &DescribeTaskQueueRequest) -> &str {
    request.task_queue.as_ref().map_or("", |queue| &queue.name)
}

/// Describes a queue that this node owns.
#[allow(deprecated)]
pub(crate) fn queue_description<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    request: &DescribeTaskQueueRequest,
) -> DescribeTaskQueueResponse {
    if request.api_mode() == DescribeTaskQueueMode::Enhanced {
        return by_version(node, namespace, request);
    }

    let state = node.state();
    let queue = request.task_queue.clone().unwrap_or_default();
    let info = queue_info(node, namespace, request, request.task_queue_type());
    let config = state
        .configured
        .get(&namespace.id, request.task_queue_type, &queue.name);
    let rate_limit = effective_rate_limit(&info, config.as_ref());

    let mut response = DescribeTaskQueueResponse {
        pollers: info.pollers.iter().map(poller).collect(),
        effective_rate_limit: Some(rate_limit),
        ..DescribeTaskQueueResponse::default()
    };
    if request.report_stats {
        let stats = stats(&info);
        response.stats = Some(stats);
        // Priority 0 stands for the default priority.
        response.stats_by_priority_key = by_priority(&info, stats, state.dispatch.priority(0));
    }
    if queue.kind() != TaskQueueKind::Sticky {
        let routing =
            state
                .deployments
                .routing(&namespace.id, &queue.name, request.task_queue_type());
        response.versioning_info = Some(versioning_info(&routing));
    }
    if request.report_config {
        response.config = config;
    }
    if request.include_task_queue_status {
        response.task_queue_status = Some(TaskQueueStatus {
            backlog_count_hint: info.backlog_count,
            rate_per_second: f64::from(rate_limit.requests_per_second),
            ..TaskQueueStatus::default()
        });
    }
    response
}

/// The rate limit that a description shows: the configured one, else the one that the queue obeys, else Temporal's default.
fn effective_rate_limit(info: &QueueInfo, config: Option<&TaskQueueConfig>) -> EffectiveRateLimit {
    let (requests_per_second, source) = match (configured_rate(config), info.rate_limit) {
        (Some(rate), _) => (rate, RateLimitSource::Api),
        (None, Some(rate)) if info.rate_set_by_people => (rate as f32, RateLimitSource::Api),
        (None, Some(rate)) => (rate as f32, RateLimitSource::Worker),
        (None, None) => (SYSTEM_RATE, RateLimitSource::System),
    };
    EffectiveRateLimit {
        requests_per_second,
        rate_limit_source: source as i32,
    }
}

/// Where the queue's workflows go that are not pinned.
#[allow(deprecated)]
fn versioning_info(routing: &QueueRouting) -> TaskQueueVersioningInfo {
    let ramp = routing.ramping.as_ref();
    TaskQueueVersioningInfo {
        current_deployment_version: routing.current.as_ref().map(Version::message),
        current_version: old_string(routing.current.as_ref()),
        ramping_deployment_version: ramp.and_then(|ramp| ramp.to.as_ref()).map(Version::message),
        ramping_version: ramp
            .map(|ramp| old_string(ramp.to.as_ref()))
            .unwrap_or_default(),
        ramping_version_percentage: ramp.map_or(0.0, |ramp| ramp.percentage),
        update_time: Some(
            routing
                .changed_ns
                .map_or(NEVER, |nanos| proto_time(Timestamp::from_nanos(nanos))),
        ),
    }
}

/// A queue as the API names it.
pub(crate) fn key_of(namespace: &Namespace, name: &str, kind: TaskQueueType) -> QueueKey {
    let kind = match kind {
        TaskQueueType::Activity => QueueKind::Activity,
        TaskQueueType::Nexus => QueueKind::Nexus,
        TaskQueueType::Workflow | TaskQueueType::Unspecified => QueueKind::Workflow,
    };
    QueueKey {
        namespace_id: namespace.id.clone(),
        name: name.to_string(),
        kind,
    }
}

/// Go's clients read this time as "none".
const NEVER: prost_types::Timestamp = prost_types::Timestamp {
    seconds: -62_135_596_800,
    nanos: 0,
};

fn configured_rate(config: Option<&TaskQueueConfig>) -> Option<f32> {
    let limit = config?.queue_rate_limit.as_ref()?;
    limit
        .rate_limit
        .as_ref()
        .map(|rate| rate.requests_per_second)
}

/// The older form of the answer, by version. It names a version `DEPLOYMENT:BUILD`, and unversioned workers by the empty text.
#[allow(deprecated)]
fn by_version<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    request: &DescribeTaskQueueRequest,
) -> DescribeTaskQueueResponse {
    let types = if request.task_queue_types.is_empty() {
        vec![
            TaskQueueType::Workflow as i32,
            TaskQueueType::Activity as i32,
        ]
    } else {
        request.task_queue_types.clone()
    };

    let mut response = DescribeTaskQueueResponse::default();
    for version in requested_versions(node, namespace, request, &types) {
        let reachability = if !request.report_task_reachability {
            BuildIdTaskReachability::Unspecified
        } else if version.is_empty() {
            BuildIdTaskReachability::Reachable
        } else {
            BuildIdTaskReachability::Unreachable
        };
        let types_info = types
            .iter()
            .map(|kind| (*kind, type_info(node, namespace, request, &version, *kind)))
            .collect();

        let info = TaskQueueVersionInfo {
            types_info,
            task_reachability: reachability as i32,
        };
        response.versions_info.insert(version, info);
    }
    response
}

/// The names of the versions that a request in the older form selects, sorted. Without a selection that is only the unversioned one.
#[allow(deprecated)]
fn requested_versions<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    request: &DescribeTaskQueueRequest,
    types: &[i32],
) -> Vec<String> {
    let Some(selection) = &request.versions else {
        return vec![String::new()];
    };

    let mut versions = selection.build_ids.clone();
    if selection.unversioned || selection.all_active {
        versions.push(String::new());
    }
    if selection.all_active {
        for kind in types {
            let kind = (*kind).try_into().unwrap_or_default();
            let pollers = queue_info(node, namespace, request, kind).pollers;
            versions.extend(pollers.iter().map(version_name_of));
        }
    }

    versions.sort_unstable();
    versions.dedup();
    versions
}

/// The pollers and the backlog of one version in the requested queue of one type, in the older form.
#[allow(deprecated)]
fn type_info<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    request: &DescribeTaskQueueRequest,
    version: &str,
    kind: i32,
) -> TaskQueueTypeInfo {
    let kind = kind.try_into().unwrap_or_default();
    let key = key_of(namespace, name_of(request), kind);

    // A name that is neither empty nor that of a deployment's version has no tasks.
    let parsed = Version::of_string(version);
    let backlog = if parsed.is_some() || version.is_empty() {
        node.state()
            .dispatch
            .describe_version(&key, parsed.as_ref(), node.now())
    } else {
        QueueInfo::default()
    };

    let pollers = queue_info(node, namespace, request, kind).pollers;
    TaskQueueTypeInfo {
        pollers: pollers
            .iter()
            .filter(|seen| request.report_pollers && version_name_of(seen) == version)
            .map(poller)
            .collect(),
        stats: request.report_stats.then(|| stats(&backlog)),
    }
}

/// The version of a poller as the older form names it.
fn version_name_of(poller: &mainstay_matching::PollerInfo) -> String {
    match &poller.deployed {
        Some(deployed) if deployed.is_versioned => {
            format!("{}:{}", deployed.deployment, deployed.build)
        }
        _ => String::new(),
    }
}

fn stats(info: &QueueInfo) -> TaskQueueStats {
    TaskQueueStats {
        approximate_backlog_count: info.backlog_count,
        approximate_backlog_age: duration(info.backlog_age.as_nanos()),
        tasks_add_rate: info.add_rate as f32,
        tasks_dispatch_rate: info.dispatch_rate as f32,
        rate_limiting_active: info.is_limiting,
    }
}

/// The statistics of a queue by priority. The `default` priority is always shown. Rates are not counted by priority, so it gets all of them.
fn by_priority(
    info: &QueueInfo,
    all: TaskQueueStats,
    default: i32,
) -> BTreeMap<i32, TaskQueueStats> {
    let rates = TaskQueueStats {
        approximate_backlog_count: 0,
        approximate_backlog_age: Some(Duration::default()),
        ..all
    };
    let mut shown = BTreeMap::from([(default, rates)]);
    for (priority, count, age) in &info.backlog_by_priority {
        let stats = shown.entry(*priority).or_default();
        stats.approximate_backlog_count = *count;
        stats.approximate_backlog_age = duration(age.as_nanos());
    }
    shown
}

fn proto_time(at: Timestamp) -> ProtoTimestamp {
    let (seconds, nanos) = at.to_parts();
    ProtoTimestamp { seconds, nanos }
}

#[allow(deprecated)]
fn poller(seen: &mainstay_matching::PollerInfo) -> PollerInfo {
    let build = seen.build_id.clone();
    PollerInfo {
        last_access_time: Some(proto_time(seen.last_access)),
        identity: seen.identity.clone(),
        rate_per_second: seen.rate_per_second.unwrap_or(POLLER_RATE),
        worker_version_capabilities: build.map(|build_id| WorkerVersionCapabilities {
            build_id,
            ..WorkerVersionCapabilities::default()
        }),
        deployment_options: seen.deployed.as_ref().map(options_of),
    }
}

/// What waits in a queue for workers of one version, and how fast that grows and shrinks.
fn version_backlog<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    request: &DescribeTaskQueueRequest,
    version: &Version,
) -> DescribeTaskQueueResponse {
    let key = key_of(namespace, name_of(request), request.task_queue_type());
    let info = node
        .state()
        .dispatch
        .describe_version(&key, Some(version), node.now());
    let stats = stats(&info);
    DescribeTaskQueueResponse {
        stats: Some(stats),
        stats_by_priority_key: by_priority(&info, stats, node.state().dispatch.priority(0)),
        ..DescribeTaskQueueResponse::default()
    }
}

/// Describes a queue of this node, or the backlog of one version's workers.
pub(crate) fn describe_here<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    describe: &peer::DescribeQueue,
) -> DescribeTaskQueueResponse {
    let request = describe.request.clone().unwrap_or_default();
    match describe.version.as_ref().and_then(Version::of) {
        Some(version) => version_backlog(node, namespace, &request, &version),
        None => queue_description(node, namespace, &request),
    }
}

/// Describes a queue, at the node that owns it. With a `version`, only the backlog of that version is described.
pub(crate) async fn describe_queue<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    request: DescribeTaskQueueRequest,
    version: Option<&Version>,
) -> Result<DescribeTaskQueueResponse, Error> {
    // All types of a queue have the same owner.
    let name = request.task_queue.clone().unwrap_or_default().name;
    let key = QueueKey {
        namespace_id: namespace.id.clone(),
        name,
        kind: QueueKind::Workflow,
    };
    let owner = node.state().dispatch.owners().of(&key);

    let version = version.map(Version::message);
    let describe = peer::DescribeQueue {
        namespace_id: namespace.id.clone(),
        request: Some(request),
        version,
    };
    if owner == node.id() {
        return Ok(describe_here(node, namespace, &describe));
    }

    let answer = leader_calls::call_node(
        node,
        owner,
        ("DescribeTaskQueue", Role::Matching),
        call::Call::DescribeQueue(describe),
        OWNER_CALL_TIMEOUT.get(),
    )
    .await;
    answer
        .map_err(|error| Error::Unavailable(error.to_string()))?
        .result()
}
