//! Looks whether versions of deployments are drained that get no more workflows: whether none runs that is pinned to them. The metadata group's
//! leader does so.

use std::time::Duration;

use mainstay_api::log::change_deployment::Change;
use mainstay_api::log::{ChangeDeployment, Command, LookForPinned, command::Op};
use mainstay_api::record::{DeploymentDrainage, DeploymentRecord, DeploymentVersionRecord};
use mainstay_base::Knob;
use mainstay_base::{EntityKind, Timestamp};
use mainstay_deployments::{Settings, Version};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::METADATA_GROUP;

use crate::lists;
use crate::node::Node;
use crate::routing::propose;
use crate::routing::version_facts::PinnedVersion;

/// The longest rest between two looks, and the shortest.
const REST: Knob<[Duration; 2]> = Knob::new(
    "jobs drainage: rest",
    [Duration::from_millis(100), Duration::from_secs(10)],
    &[[Duration::from_millis(20), Duration::from_secs(1)]],
);

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        let changed = node.state().deployments.changed();
        let mut rest = REST.get()[1];
        if node.state().leads(METADATA_GROUP) {
            for deployment in node.state().deployments.all() {
                for version in &deployment.versions {
                    let Some(drainage) = version.drainage.filter(|drainage| !drainage.is_drained)
                    else {
                        continue;
                    };
                    let due = due(&drainage, &node.config().deployments.get());
                    match u64::try_from((due - node.now()).as_nanos()) {
                        Ok(early) if early > 0 => rest = rest.min(Duration::from_nanos(early)),
                        // If this fails, the next look tries again.
                        _ => drop(look(&node, &deployment, version, &drainage).await),
                    }
                }
            }
        }
        let rested = R::Instant::now() + REST.get()[0];
        node.sleep_or_wake(rest.max(REST.get()[0]), changed).await;
        node.sleep_until(rested).await;
    }
}

/// When a version is to be looked at.
fn due(drainage: &DeploymentDrainage, settings: &Settings) -> Timestamp {
    let is_first = drainage.checked_ns == drainage.changed_ns;
    let pause = if is_first {
        settings.drainage_grace
    } else {
        settings.drainage_interval
    };
    Timestamp::from_nanos(
        drainage
            .checked_ns
            .saturating_add(i64::try_from(pause.as_nanos()).unwrap_or(i64::MAX)),
    )
}

/// A text in quotes, as the filters of lists have it.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

async fn look<R: Runtime>(
    node: &Node<R>,
    deployment: &DeploymentRecord,
    version: &DeploymentVersionRecord,
    drainage: &DeploymentDrainage,
) -> Result<(), Error> {
    let namespace_id = &deployment.namespace_id;
    let named = Version::new(deployment.name.clone(), version.build_id.clone());
    let found_none = count_pinned(node, namespace_id, &named).await? == 0;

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

    // A workflow that was pinned since the count has seen the version still draining, and has told nobody.
    if found_none && count_pinned(node, namespace_id, &named).await? > 0 {
        PinnedVersion::new(namespace_id.clone(), named)
            .resume_drainage(node)
            .await?;
    }
    Ok(())
}

/// Counts the open workflows that are pinned to a version.
async fn count_pinned<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    version: &Version,
) -> Result<i64, Error> {
    let namespace = node.state().registry.by_id(namespace_id);
    let namespace = namespace.ok_or_else(|| Error::NamespaceNotFound(namespace_id.to_owned()))?;
    let filter = format!(
        "TemporalWorkerDeploymentVersion = {} AND TemporalWorkflowVersioningBehavior = 'Pinned' AND \
         (ExecutionStatus = 'Running' OR ExecutionStatus = 'Paused')",
        quoted(&version.to_string())
    );
    Ok(
        lists::count_rows(node, EntityKind::Workflow, namespace, filter)
            .await?
            .count,
    )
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
