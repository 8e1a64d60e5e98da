//! Deployments as the API shows them. What it leaves out is what Temporal leaves out.

use mainstay_api::record::{DeploymentRecord, DeploymentVersionRecord};
use mainstay_api::temporal::deployment::v1::worker_deployment_info::WorkerDeploymentVersionSummary;
use mainstay_api::temporal::deployment::v1::worker_deployment_version_info::VersionTaskQueueInfo;
use mainstay_api::temporal::deployment::v1::{
    RoutingConfig, VersionDrainageInfo, VersionMetadata, WorkerDeploymentInfo,
    WorkerDeploymentVersionInfo,
};
use mainstay_api::temporal::enums::v1::{
    RoutingConfigUpdateState, VersionDrainageStatus, WorkerDeploymentVersionStatus,
};
use mainstay_api::temporal::workflowservice::v1::list_worker_deployments_response::WorkerDeploymentSummary;
use mainstay_api::time::time;
use prost_types::Timestamp;

use crate::{Version, old_string};

/// Clients read this time as "none".
const NO_TIME: Timestamp = Timestamp {
    seconds: -62_135_596_800,
    nanos: 0,
};

/// What Temporal shows of a current version: times, and no status.
const NO_DRAINAGE: VersionDrainageInfo = VersionDrainageInfo {
    status: 0,
    last_changed_time: Some(NO_TIME),
    last_checked_time: Some(NO_TIME),
};

/// The part that a version has in its deployment's routing.
#[derive(Clone, Copy, Default)]
struct Role {
    is_current: bool,
    /// `None` unless the version is ramping.
    ramp_percentage: Option<f32>,
}

fn role(deployment: &DeploymentRecord, version: &DeploymentVersionRecord) -> Role {
    let Some(routing) = &deployment.routing else {
        return Role::default();
    };
    let ramp = routing
        .ramp
        .as_ref()
        .filter(|ramp| ramp.build_id == version.build_id);
    Role {
        is_current: routing.current_build_id == version.build_id,
        ramp_percentage: ramp.map(|ramp| ramp.percentage),
    }
}

/// The status of a version. Its part in the routing takes precedence over its drainage.
#[must_use]
pub fn status_of(
    deployment: &DeploymentRecord,
    version: &DeploymentVersionRecord,
) -> WorkerDeploymentVersionStatus {
    let role = role(deployment, version);
    if role.is_current {
        return WorkerDeploymentVersionStatus::Current;
    }
    if role.ramp_percentage.is_some() {
        return WorkerDeploymentVersionStatus::Ramping;
    }

    match &version.drainage {
        Some(drainage) if drainage.is_drained => WorkerDeploymentVersionStatus::Drained,
        Some(_) => WorkerDeploymentVersionStatus::Draining,
        None if version.awaits_workers => WorkerDeploymentVersionStatus::Created,
        None => WorkerDeploymentVersionStatus::Inactive,
    }
}

fn drainage(version: &DeploymentVersionRecord) -> Option<VersionDrainageInfo> {
    let drainage = version.drainage.as_ref()?;
    let status = if drainage.is_drained {
        VersionDrainageStatus::Drained
    } else {
        VersionDrainageStatus::Draining
    };
    Some(VersionDrainageInfo {
        status: status as i32,
        last_changed_time: time(drainage.changed_ns),
        last_checked_time: time(drainage.checked_ns),
    })
}

/// The current and the ramping version of a deployment, also in the deprecated fields.
fn routing_config(deployment: &DeploymentRecord) -> RoutingConfig {
    let routing = deployment.routing.clone().unwrap_or_default();
    let named =
        |build: &str| (!build.is_empty()).then(|| Version::new(deployment.name.clone(), build));
    let current = named(&routing.current_build_id);
    // The outer `None` means that there is no ramp, and the inner one a ramp to unversioned workers.
    let ramping = routing.ramp.as_ref().map(|ramp| named(&ramp.build_id));

    #[allow(deprecated)]
    RoutingConfig {
        current_version: old_string(current.as_ref()),
        ramping_version: ramping
            .as_ref()
            .map(|version| old_string(version.as_ref()))
            .unwrap_or_default(),
        current_deployment_version: current.as_ref().map(Version::message),
        ramping_deployment_version: ramping.flatten().as_ref().map(Version::message),
        ramping_version_percentage: routing.ramp.as_ref().map_or(0.0, |ramp| ramp.percentage),
        current_version_changed_time: time(routing.current_changed_ns),
        ramping_version_changed_time: time(routing.ramp_changed_ns),
        ramping_version_percentage_changed_time: time(routing.percentage_changed_ns),
        revision_number: routing.revision.cast_signed(),
    }
}

/// A version as the description and the list of deployments show it.
fn summary(
    deployment: &DeploymentRecord,
    version: &DeploymentVersionRecord,
) -> WorkerDeploymentVersionSummary {
    let routing = deployment.routing.clone().unwrap_or_default();
    let Role {
        is_current,
        ramp_percentage,
    } = role(deployment, version);
    let name = Version::new(deployment.name.clone(), version.build_id.clone());
    let drainage = drainage(version);

    // Temporal shows an empty drainage info, `NO_DRAINAGE`, for the current version, except during a ramp to
    // unversioned workers. Lists show it even then: see `deployment_summary`.
    let shows_no_drainage = is_current
        && routing
            .ramp
            .as_ref()
            .is_none_or(|ramp| !ramp.build_id.is_empty());

    #[allow(deprecated)]
    WorkerDeploymentVersionSummary {
        version: old_string(Some(&name)),
        status: status_of(deployment, version) as i32,
        deployment_version: Some(name.message()),
        create_time: time(version.created_ns),
        drainage_status: drainage.as_ref().map_or(0, |drainage| drainage.status),
        drainage_info: drainage.or(shows_no_drainage.then_some(NO_DRAINAGE)),
        current_since_time: time(routing.current_changed_ns).filter(|_| is_current),
        ramping_since_time: time(routing.ramp_changed_ns).filter(|_| ramp_percentage.is_some()),
        routing_update_time: time(version.routing_changed_ns),
        first_activation_time: time(version.first_activation_ns),
        last_current_time: time(version.last_current_ns),
        last_deactivation_time: time(version.last_deactivation_ns),
        ..WorkerDeploymentVersionSummary::default()
    }
}

/// Describes a deployment with its versions, the newest first. A change of routing takes effect at once,
/// so its update state is always `Completed`.
#[must_use]
pub fn deployment_info(deployment: &DeploymentRecord) -> WorkerDeploymentInfo {
    WorkerDeploymentInfo {
        name: deployment.name.clone(),
        version_summaries: deployment
            .versions
            .iter()
            .rev()
            .map(|version| summary(deployment, version))
            .collect(),
        create_time: time(deployment.created_ns),
        routing_config: Some(routing_config(deployment)),
        last_modifier_identity: deployment.last_modifier.clone(),
        manager_identity: deployment.manager.clone(),
        routing_config_update_state: RoutingConfigUpdateState::Completed as i32,
    }
}

/// A deployment in a list.
#[must_use]
pub fn deployment_summary(deployment: &DeploymentRecord) -> WorkerDeploymentSummary {
    let summary_of_role = |has_role: fn(Role) -> bool| {
        let version = deployment
            .versions
            .iter()
            .find(|version| has_role(role(deployment, version)))?;
        Some(summary(deployment, version))
    };

    // In a list, Temporal always gives the current version a drainage info, if only an empty one.
    WorkerDeploymentSummary {
        name: deployment.name.clone(),
        create_time: time(deployment.created_ns),
        routing_config: Some(routing_config(deployment)),
        latest_version_summary: deployment
            .versions
            .last()
            .map(|version| summary(deployment, version)),
        current_version_summary: summary_of_role(|role| role.is_current).map(|summary| {
            WorkerDeploymentVersionSummary {
                drainage_info: summary.drainage_info.or(Some(NO_DRAINAGE)),
                ..summary
            }
        }),
        ramping_version_summary: summary_of_role(|role| role.ramp_percentage.is_some()),
    }
}

/// One version of a deployment.
#[must_use]
pub fn version_info(
    deployment: &DeploymentRecord,
    version: &DeploymentVersionRecord,
) -> WorkerDeploymentVersionInfo {
    let routing = deployment.routing.clone().unwrap_or_default();
    let Role {
        is_current,
        ramp_percentage,
    } = role(deployment, version);
    let name = Version::new(deployment.name.clone(), version.build_id.clone());
    let queues = version
        .queues
        .iter()
        .flat_map(|queue| queue.types.iter().map(|kind| (queue.name.clone(), *kind)));
    let metadata = VersionMetadata {
        entries: version.metadata.clone(),
    };

    #[allow(deprecated)]
    WorkerDeploymentVersionInfo {
        version: old_string(Some(&name)),
        status: status_of(deployment, version) as i32,
        deployment_version: Some(name.message()),
        create_time: time(version.created_ns),
        routing_changed_time: time(version.routing_changed_ns),
        current_since_time: time(routing.current_changed_ns).filter(|_| is_current),
        ramping_since_time: time(routing.ramp_changed_ns).filter(|_| ramp_percentage.is_some()),
        ramp_percentage: ramp_percentage.unwrap_or_default(),
        task_queue_infos: queues
            .map(|(name, kind)| VersionTaskQueueInfo { name, r#type: kind })
            .collect(),
        drainage_info: drainage(version),
        metadata: Some(metadata).filter(|metadata| !metadata.entries.is_empty()),
        last_modifier_identity: version.last_modifier.clone(),
        ..WorkerDeploymentVersionInfo::default()
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::record::{DeploymentRamp, DeploymentRouting};

    use super::*;

    #[test]
    fn a_current_version_has_times_of_a_drainage_that_is_none() {
        let version = DeploymentVersionRecord {
            build_id: "1".into(),
            ..DeploymentVersionRecord::default()
        };
        let shown = |ramp: Option<DeploymentRamp>| {
            let routing = DeploymentRouting {
                current_build_id: "1".into(),
                ramp,
                ..DeploymentRouting::default()
            };
            let versions = vec![version.clone()];
            let deployment = DeploymentRecord {
                versions,
                routing: Some(routing),
                ..DeploymentRecord::default()
            };
            let listed = deployment_summary(&deployment)
                .current_version_summary
                .unwrap();
            let described = deployment_info(&deployment).version_summaries.remove(0);
            [
                listed.drainage_info.is_some(),
                described.drainage_info.is_some(),
            ]
        };
        assert_eq!(shown(None), [true, true]);
        assert_eq!(
            shown(Some(DeploymentRamp {
                build_id: String::new(),
                percentage: 5.0
            })),
            [true, false]
        );
    }
}
