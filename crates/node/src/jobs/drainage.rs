//! Keeps the drainage status of worker versions true: a version is drained if it gets no more workflows, and none is open
//! that is pinned to it. The leader of the metadata group does this.
//!
//! A call that pins a workflow tells the version's deployment afterwards, and a crash can come between the two. A reset
//! brings a pinned workflow back, and tells no deployment. So versions that count as unused are counted again at each interval,
//! and by each new leader.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::log::change_deployment::Change;
use mainstay_api::log::{ChangeDeployment, Command, LookForPinned, command::Op};
use mainstay_api::record::{DeploymentDrainage, DeploymentRecord, DeploymentVersionRecord};
use mainstay_api::temporal::enums::v1::WorkerDeploymentVersionStatus as Status;
use mainstay_base::Knob;
use mainstay_base::{EntityKind, Timestamp};
use mainstay_deployments::{Settings, Version, status_of};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::METADATA_GROUP;

use crate::node::Node;
use crate::routing::propose;
use crate::routing::version_facts::PinnedVersion;
use crate::{groups, lists};

/// The shortest rest between two looks, and the longest.
const REST: Knob<[Duration; 2]> = Knob::new(
    "jobs drainage: rest",
    [Duration::from_millis(100), Duration::from_secs(10)],
    &[[Duration::from_millis(20), Duration::from_secs(1)]],
);

/// When this node last counted the workflows of all unused versions.
#[derive(Clone, Copy)]
struct Recount {
    leadership_epoch: u64,
    at: Timestamp,
}

/// While this node leads the metadata group, checks whether draining versions still have pinned workflows, and now and
/// then whether drained or inactive ones have any again. Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut last_recount = None;

    while !node.is_stopped() {
        let changed = node.state().deployments.changed();
        let [shortest_rest, mut rest] = REST.get();

        if let Some(leadership_epoch) = groups::epoch_as_leader(&node, METADATA_GROUP) {
            let interval = node.config().deployments.get().drainage_interval;
            let at = node.now();
            let is_recent = last_recount.is_some_and(|last: Recount| {
                last.leadership_epoch == leadership_epoch
                    && at < after(last.at.as_nanos(), interval)
            });

            // If a count fails, all are tried again after the rest.
            if !is_recent && recount_unused(&node).await {
                last_recount = Some(Recount {
                    leadership_epoch,
                    at,
                });
            }
            rest = rest.min(look_at_draining(&node).await);
        }

        // A change of a deployment ends the rest early, but not before `shortest_rest` has passed.
        let rested = R::Instant::now() + shortest_rest;
        node.sleep_or_wake(rest.max(shortest_rest), changed).await;
        node.sleep_until(rested).await;
    }
}

/// All deployments but those of namespaces that are held for a migration. Such a namespace may lack some of its pinned
/// workflows yet, and a version that was found drained there would lose its workers when the namespace opens.
fn countable_deployments<R: Runtime>(node: &Node<R>) -> Vec<Arc<DeploymentRecord>> {
    let mut deployments = node.state().deployments.all();
    deployments.retain(|deployment| {
        let namespace = node.state().registry.by_id(&deployment.namespace_id);
        !namespace.is_some_and(|namespace| namespace.is_held())
    });
    deployments
}

/// Looks at each draining version that is due. Returns the time until the next one is.
async fn look_at_draining<R: Runtime>(node: &Node<R>) -> Duration {
    let mut until_next = Duration::MAX;

    for deployment in countable_deployments(node) {
        for version in &deployment.versions {
            let Some(drainage) = version.drainage.filter(|drainage| !drainage.is_drained) else {
                continue;
            };

            let due = due(&drainage, &node.config().deployments.get());
            match u64::try_from((due - node.now()).as_nanos()) {
                Ok(early) if early > 0 => until_next = until_next.min(Duration::from_nanos(early)),
                // If this fails, the next look tries again.
                _ => drop(look(node, &deployment, version, &drainage).await),
            }
        }
    }
    until_next
}

/// Has each drained or inactive version drain again that has pinned workflows. Returns whether all could be counted.
async fn recount_unused<R: Runtime>(node: &Node<R>) -> bool {
    let mut are_all_counted = true;
    for deployment in countable_deployments(node) {
        let counted = recount_deployment(node, &deployment).await;

        // The deployments of a namespace that is being deleted go with it.
        are_all_counted &= matches!(counted, Ok(()) | Err(Error::NamespaceNotFound(_)));
    }
    are_all_counted
}

/// Has the drained or inactive versions of one deployment drain again if they have pinned workflows.
async fn recount_deployment<R: Runtime>(
    node: &Node<R>,
    deployment: &DeploymentRecord,
) -> Result<(), Error> {
    let namespace_id = &deployment.namespace_id;
    let unused: Vec<Version> = deployment
        .versions
        .iter()
        .filter(|version| {
            matches!(
                status_of(deployment, version),
                Status::Drained | Status::Inactive
            )
        })
        .map(|version| Version::new(deployment.name.clone(), version.build_id.clone()))
        .collect();

    // Nearly always none has a workflow, which one count shows for all.
    if unused.is_empty() || count_pinned(node, namespace_id, &unused).await? == 0 {
        return Ok(());
    }
    for version in unused {
        resume_if_pinned(node, namespace_id, version).await?;
    }
    Ok(())
}

async fn resume_if_pinned<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    version: Version,
) -> Result<(), Error> {
    if count_pinned(node, namespace_id, slice::from_ref(&version)).await? == 0 {
        return Ok(());
    }

    PinnedVersion::new(namespace_id.to_owned(), version)
        .resume_drainage(node)
        .await
}

/// When a version is to be looked at.
fn due(drainage: &DeploymentDrainage, settings: &Settings) -> Timestamp {
    let is_first = drainage.checked_ns == drainage.changed_ns;
    let pause = if is_first {
        settings.drainage_grace
    } else {
        settings.drainage_interval
    };
    after(drainage.checked_ns, pause)
}

fn after(time_ns: i64, pause: Duration) -> Timestamp {
    let pause_ns = i64::try_from(pause.as_nanos()).unwrap_or(i64::MAX);
    Timestamp::from_nanos(time_ns.saturating_add(pause_ns))
}

/// A text in quotes, as the filters of lists have it.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// Counts the workflows that are pinned to a draining version, and records in its deployment whether there are none.
async fn look<R: Runtime>(
    node: &Node<R>,
    deployment: &DeploymentRecord,
    version: &DeploymentVersionRecord,
    drainage: &DeploymentDrainage,
) -> Result<(), Error> {
    let namespace_id = &deployment.namespace_id;
    let named = Version::new(deployment.name.clone(), version.build_id.clone());
    let found_none = count_pinned(node, namespace_id, slice::from_ref(&named)).await? == 0;

    let look = LookForPinned {
        draining_since_ns: drainage.changed_ns,
        found_none,
    };
    let change = ChangeDeployment {
        name: deployment.name.clone(),
        build_id: version.build_id.clone(),
        change: Some(Change::Look(look)),
        ..ChangeDeployment::default()
    };
    let op = Some(Op::ChangeDeployment(change));
    let command = Command {
        namespace_id: namespace_id.clone(),
        op,
        ..Command::default()
    };
    propose::propose(node, METADATA_GROUP, command).await?;

    // A workflow that was pinned since the count has seen the version still draining, and so has not told the deployment.
    if found_none {
        resume_if_pinned(node, namespace_id, named).await?;
    }
    Ok(())
}

/// Counts the open workflows that are pinned to any of these versions.
async fn count_pinned<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    versions: &[Version],
) -> Result<i64, Error> {
    let namespace = node.state().registry.by_id(namespace_id);
    let namespace = namespace.ok_or_else(|| Error::NamespaceNotFound(namespace_id.to_owned()))?;

    let names: Vec<String> = versions
        .iter()
        .map(|version| quoted(&version.to_string()))
        .collect();
    let filter = format!(
        "TemporalWorkerDeploymentVersion IN ({}) AND TemporalWorkflowVersioningBehavior = 'Pinned' AND \
         (ExecutionStatus = 'Running' OR ExecutionStatus = 'Paused')",
        names.join(", ")
    );
    let counted = lists::count_rows(node, EntityKind::Workflow, namespace, filter).await?;
    Ok(counted.count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_look_comes_after_a_grace_period() {
        let settings = Settings {
            drainage_grace: Duration::from_nanos(10),
            drainage_interval: Duration::from_nanos(3),
            ..Settings::default()
        };
        let drainage = |changed_ns, checked_ns| DeploymentDrainage {
            is_drained: false,
            changed_ns,
            checked_ns,
        };
        assert_eq!(due(&drainage(5, 5), &settings).as_nanos(), 15);
        assert_eq!(due(&drainage(5, 15), &settings).as_nanos(), 18);
    }

    #[test]
    fn names_may_have_quotes() {
        assert_eq!(quoted(r"it's a\b"), r"'it''s a\\b'");
    }
}
