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
use crate::routing::queue_calls::ASK_WITHIN;
use crate::routing::{leader_calls, metadata};
use crate::service::Namespace;

/// What Temporal shows for a poller without a rate.
const POLLER_RATE: f64 = 100_000.0;

/// The rate that is shown for a queue without a limit.
const SYSTEM_RATE: f32 = 4_000.0;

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

fn queue_info<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    request: &DescribeTaskQueueRequest,
    kind: TaskQueueType,
) -> QueueInfo {
    let name = request
        .task_queue
        .as_ref()
        .map(|queue| queue.name.as_str())
        .unwrap_or_default();
    let mut info = node
        .state()
        .dispatch
        .describe(&key_of(namespace, name, kind), node.now());
    let kept = node.config().deployments.get().pollers_kept;
    info.pollers.retain(|seen| {
        crate::metrics::span((node.now() - seen.last_access).as_nanos())
            .is_none_or(|age| age <= kept)
    });
    info
}

#[allow(deprecated)]
pub(crate) fn queue_description<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    request: &DescribeTaskQueueRequest,
) -> DescribeTaskQueueResponse {
    if request.api_mode() == DescribeTaskQueueMode::Enhanced {
        return by_version(node, namespace, request);
    }
    let queue = request.task_queue.clone().unwrap_or_default();
    let info = queue_info(node, namespace, request, request.task_queue_type());
    let stats = stats(&info);
    let source = if info.rate_set_by_people {
        RateLimitSource::Api
    } else {
        RateLimitSource::Worker
    };
    let rate = info
        .rate_limit
        .map_or((SYSTEM_RATE, RateLimitSource::System), |rate| {
            (rate as f32, source)
        });
    let config = node
        .state()
        .configured
        .get(&namespace.id, request.task_queue_type, &queue.name);
    let rate = configured_rate(config.as_ref()).map_or(rate, |rate| (rate, RateLimitSource::Api));
    let routed = queue.kind() != TaskQueueKind::Sticky;
    DescribeTaskQueueResponse {
        pollers: info.pollers.iter().map(poller).collect(),
        stats: request.report_stats.then_some(stats),
        stats_by_priority_key: if request.report_stats {
            by_priority(&info, stats, node.state().dispatch.priority(0))
        } else {
            BTreeMap::new()
        },
        versioning_info: routed.then(|| {
            let deployments = &node.state().deployments;
            versioning_info(&deployments.routing(
                &namespace.id,
                &queue.name,
                request.task_queue_type(),
            ))
        }),
        config: config.filter(|_| request.report_config),
        effective_rate_limit: Some(EffectiveRateLimit {
            requests_per_second: rate.0,
            rate_limit_source: rate.1 as i32,
        }),
        task_queue_status: request.include_task_queue_status.then(|| TaskQueueStatus {
            backlog_count_hint: info.backlog_count,
            rate_per_second: f64::from(rate.0),
            ..TaskQueueStatus::default()
        }),
        ..DescribeTaskQueueResponse::default()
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
    let name = request.task_queue.as_ref().map_or("", |queue| &queue.name);
    let version_of = |seen: &mainstay_matching::PollerInfo| {
        let deployed = seen.deployed.as_ref().filter(|it| it.is_versioned);
        deployed
            .map(|it| format!("{}:{}", it.deployment, it.build))
            .unwrap_or_default()
    };
    let pollers = |kind: i32| {
        queue_info(
            node,
            namespace,
            request,
            kind.try_into().unwrap_or_default(),
        )
        .pollers
    };
    let asked = request.versions.clone();
    let mut versions = asked
        .as_ref()
        .map(|asked| asked.build_ids.clone())
        .unwrap_or_default();
    if asked
        .as_ref()
        .is_none_or(|asked| asked.unversioned || asked.all_active)
    {
        versions.push(String::new());
    }
    let types = if request.task_queue_types.is_empty() {
        vec![
            TaskQueueType::Workflow as i32,
            TaskQueueType::Activity as i32,
        ]
    } else {
        request.task_queue_types.clone()
    };
    if asked.is_some_and(|asked| asked.all_active) {
        versions.extend(
            types
                .iter()
                .flat_map(|kind| pollers(*kind))
                .map(|seen| version_of(&seen)),
        );
    }
    versions.sort_unstable();
    versions.dedup();
    let of_type = |version: &str, kind: i32| {
        let (key, parsed) = (
            key_of(namespace, name, kind.try_into().unwrap_or_default()),
            Version::of_string(version),
        );
        let backlog = (parsed.is_some() || version.is_empty()).then(|| {
            node.state()
                .dispatch
                .describe_version(&key, parsed.as_ref(), node.now())
        });
        TaskQueueTypeInfo {
            pollers: pollers(kind)
                .iter()
                .filter(|seen| request.report_pollers && version_of(seen) == version)
                .map(poller)
                .collect(),
            stats: request
                .report_stats
                .then(|| stats(&backlog.unwrap_or_default())),
        }
    };
    let info = |version: &str| {
        let reachable = match (request.report_task_reachability, version.is_empty()) {
            (false, _) => BuildIdTaskReachability::Unspecified,
            (true, true) => BuildIdTaskReachability::Reachable,
            (true, false) => BuildIdTaskReachability::Unreachable,
        };
        TaskQueueVersionInfo {
            types_info: types
                .iter()
                .map(|kind| (*kind, of_type(version, *kind)))
                .collect(),
            task_reachability: reachable as i32,
        }
    };
    let versions_info = versions
        .into_iter()
        .map(|version| (version.clone(), info(&version)))
        .collect();
    DescribeTaskQueueResponse {
        versions_info,
        ..DescribeTaskQueueResponse::default()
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

/// The default priority is always shown. Rates are not counted by priority, so it gets all of them.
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
    let name = request.task_queue.as_ref().map_or("", |queue| &queue.name);
    let key = key_of(namespace, name, request.task_queue_type());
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
    asked: &peer::DescribeQueue,
) -> DescribeTaskQueueResponse {
    let request = asked.request.clone().unwrap_or_default();
    match asked.version.as_ref().and_then(Version::of) {
        Some(version) => version_backlog(node, namespace, &request, &version),
        None => queue_description(node, namespace, &request),
    }
}

/// Describes a queue, at the node that owns it. `version`: only the backlog of its workers is wanted.
pub(crate) async fn describe_queue<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    request: DescribeTaskQueueRequest,
    version: Option<&Version>,
) -> Result<DescribeTaskQueueResponse, Error> {
    let name = request.task_queue.clone().unwrap_or_default().name;
    let key = QueueKey {
        namespace_id: namespace.id.clone(),
        name,
        kind: QueueKind::Workflow,
    };
    let owner = node.state().dispatch.owners().of(&key);
    let version = version.map(Version::message);
    let asked = peer::DescribeQueue {
        namespace_id: namespace.id.clone(),
        request: Some(request),
        version,
    };
    if owner == node.id() {
        return Ok(describe_here(node, namespace, &asked));
    }
    let answer = leader_calls::call_node(
        node,
        owner,
        ("DescribeTaskQueue", Role::Matching),
        call::Call::DescribeQueue(asked),
        ASK_WITHIN.get(),
    )
    .await;
    answer
        .map_err(|error| Error::Unavailable(error.to_string()))?
        .result()
}
