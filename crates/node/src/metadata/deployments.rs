//! Changes of worker deployments. The metadata group decides about them. The caller gets its answer when the live nodes know the result, so
//! that tasks and polls go by it from then on.

use std::time::Duration;

use mainstay_api::log::change_deployment::Change;
use mainstay_api::log::{
    ChangeDeployment, Command, DeploymentChanged, DeploymentPoll, command::Op, reply,
};
use mainstay_api::peer::{Named, Names, call};
use mainstay_api::record::DeploymentRecord;
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_base::{Knob, features};
use mainstay_deployments::Version;
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::METADATA_GROUP;

use crate::node::Node;
use crate::routing::{metadata, reads};

/// How long the poll of a version that is one too many is held before it is refused, since its worker polls again at once.
const REFUSAL_DELAY: Knob<Duration> = Knob::near(
    "metadata deployments: refusal delay",
    Duration::from_secs(5),
);

/// Changes a deployment of a namespace.
pub(crate) async fn change<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    mut change: ChangeDeployment,
) -> Result<DeploymentChanged, Error> {
    let settings = node.config().deployments.get();
    change.limits = settings.limits();

    // A version is deleted, on request or to make room, only if no workers poll for it. The engine must be told which do.
    let known = node.state().deployments.get(namespace_id, &change.name);
    let is_full = known.is_some_and(|known| known.versions.len() >= settings.versions_max as usize);
    // Below this feature level the change is refused, and other nodes could not say which versions are polled.
    let has_feature = node.level().now() >= features::OPERATION_CHANGE_DEPLOYMENT;
    let may_delete_version = is_full || matches!(change.change, Some(Change::DeleteVersion(_)));
    if has_feature && may_delete_version {
        change.polled_build_ids = polled_builds(node, namespace_id, &change.name).await;
    }

    let op = Some(Op::ChangeDeployment(change));
    let command = Command {
        namespace_id: namespace_id.to_string(),
        op,
        ..Command::default()
    };
    match metadata::commit(node, command).await?.reply {
        Some(reply::Reply::DeploymentChanged(changed)) => Ok(changed),
        _ => Err(Error::Internal(
            "unexpected response to a change of a deployment".into(),
        )),
    }
}

/// The builds of a deployment whose workers wait for tasks at this node or have polled it lately.
pub(crate) fn polled_builds_here<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    deployment: &str,
) -> Vec<String> {
    let retention = node.config().deployments.get().pollers_kept;
    let mut builds =
        node.state()
            .version_polls
            .lately(namespace_id, deployment, retention, node.now());
    builds.extend(
        node.state()
            .dispatch
            .waiting_builds(namespace_id, deployment),
    );
    builds
}

/// The builds of a deployment whose workers poll any node that answers, sorted.
async fn polled_builds<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    deployment: &str,
) -> Vec<String> {
    let mut builds = polled_builds_here(node, namespace_id, deployment);
    if !node.is_single_node() {
        let request = Named {
            namespace_id: namespace_id.to_string(),
            id: deployment.to_string(),
        };
        let others: Vec<Names> = metadata::broadcast(node, call::Call::PolledBuilds(request)).await;
        builds.extend(others.into_iter().flat_map(|names| names.names));
    }
    builds.sort_unstable();
    builds.dedup();
    builds
}

/// A deployment, with every change that was acknowledged before this call. A node that is cut off says what it knows, if it knows any.
pub(crate) async fn find<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    name: &str,
) -> Result<Option<std::sync::Arc<DeploymentRecord>>, Error> {
    // A worker may have polled another node a moment ago.
    let caught_up = reads::catch_up(node, METADATA_GROUP);
    if node.state().deployments.get(namespace_id, name).is_none() {
        caught_up.await?;
    } else {
        let _caught_up = node
            .within(R::Instant::now() + metadata::APPLY_TIMEOUT.get(), caught_up)
            .await;
    }
    Ok(node.state().deployments.get(namespace_id, name))
}

/// Records that a worker of a version polls a task queue. The first such poll creates what is missing: the deployment,
/// the version, and its queue. An error fails the poll.
pub(crate) async fn register<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    version: &Version,
    queue: (&str, TaskQueueType),
) -> Result<(), Error> {
    let (name, queue_type) = queue;
    let is_known = || {
        node.state()
            .deployments
            .has_queue(version, namespace_id, name, queue_type)
    };
    let settings = node.config().deployments.get();
    node.state()
        .version_polls
        .polled(namespace_id, version, settings.pollers_kept, node.now());

    // Before the cluster knows deployments, every worker counts as one without a version.
    if is_known() || !settings.enabled || node.level().now() < features::OPERATION_CHANGE_DEPLOYMENT
    {
        return Ok(());
    }

    let change = ChangeDeployment {
        name: version.deployment.clone(),
        build_id: version.build.clone(),
        change: Some(Change::Poll(DeploymentPoll {
            task_queue: name.into(),
            r#type: queue_type as i32,
        })),
        ..ChangeDeployment::default()
    };
    let registering = node.clone();
    let namespace_id = namespace_id.to_string();
    let version = version.clone();
    let queue = name.to_string();

    // The registration has a task of its own, so that it goes on if the poll ends meanwhile.
    let registered = R::spawn_for_request(async move {
        // A worker begins with many polls at once, and only the first needs an entry.
        let _one_at_a_time = registering.state().deployments.registering.lock().await;
        if registering
            .state()
            .deployments
            .has_queue(&version, &namespace_id, &queue, queue_type)
        {
            return Ok(());
        }
        self::change(&registering, &namespace_id, change)
            .await
            .map(drop)
    });

    match registered.await {
        Ok(Ok(())) => Ok(()),
        // A limit refuses the registration. The delay slows down the worker's retries.
        Ok(Err(error @ Error::ResourceExhausted { .. })) => {
            node.sleep(REFUSAL_DELAY.get()).await;
            Err(error)
        }
        Ok(Err(_)) | Err(_) => Err(Error::Unavailable(
            "task queue is not ready to process polls from this deployment version, try again shortly".into(),
        )),
    }
}
