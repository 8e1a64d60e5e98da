//! The copy of another server's deployment, for a migration: its record from the descriptions, and what that must meet.
//!
//! Temporal 1.27 names a version only by the deprecated string `deployment.build`, so both forms are read.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::log::DeploymentLimits;
use mainstay_api::record::{
    DeploymentDrainage, DeploymentQueue, DeploymentRamp, DeploymentRecord, DeploymentRouting,
    DeploymentVersionRecord,
};
use mainstay_api::temporal::deployment::v1::worker_deployment_info::WorkerDeploymentVersionSummary as Summary;
use mainstay_api::temporal::deployment::v1::{
    RoutingConfig, WorkerDeploymentInfo, WorkerDeploymentVersion, WorkerDeploymentVersionInfo,
};
use mainstay_api::temporal::enums::v1::{
    TaskQueueType, VersionDrainageStatus, WorkerDeploymentVersionStatus as Status,
};
use mainstay_api::time::time_ns;
use prost_types::Timestamp;

use crate::change::{
    DEPLOYMENTS_MAX, METADATA_BYTES_MAX, QUEUES_MAX, VERSIONS_MAX, VERSIONS_OF_QUEUE_MAX,
    metadata_size, or_default,
};
use crate::{NameProblem, Version, check_build, check_deployment};

/// The highest revision of a copied routing. It leaves room for later changes.
const REVISION_MAX: u64 = 1 << 53;

/// Why the copy of a deployment is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CopyProblem {
    /// It is above a limit that an operator can raise.
    #[error("{subject} has {count} {items}, and the limit is {max} ({setting})")]
    AboveLimit {
        /// What has too many items, such as "version v1".
        subject: String,
        /// How many it has.
        count: usize,
        /// What is counted, such as "task queues".
        items: &'static str,
        /// The limit.
        max: u32,
        /// The key of the setting.
        setting: &'static str,
    },
    /// The metadata of a version is too large.
    #[error(
        "version {build:?} has {size} bytes of metadata, and the limit is {METADATA_BYTES_MAX}"
    )]
    MetadataTooLarge {
        /// The version's build id.
        build: String,
        /// The bytes of its metadata.
        size: usize,
    },
    /// A name is not allowed.
    #[error(transparent)]
    Name(#[from] NameProblem),
    /// It breaks this rule of a record.
    #[error("{0}")]
    Invalid(&'static str),
}

/// A described time in nanoseconds, or 0 if it is unset. Temporal may show an unset time as the year 1.
fn time_or_zero(time: Option<Timestamp>) -> i64 {
    time_ns(time.as_ref()).max(0)
}

/// The build id of a described version. Empty for unversioned workers.
fn build_of(message: Option<&WorkerDeploymentVersion>, old_string: &str) -> String {
    Version::of_either(message, old_string)
        .map(|version| version.build)
        .unwrap_or_default()
}

/// The record of a described deployment, without its versions.
#[must_use]
pub fn copied_deployment(info: &WorkerDeploymentInfo) -> DeploymentRecord {
    let routing = info.routing_config.clone().unwrap_or_default();
    DeploymentRecord {
        name: info.name.clone(),
        created_ns: time_or_zero(info.create_time),
        last_modifier: info.last_modifier_identity.clone(),
        manager: info.manager_identity.clone(),
        routing: Some(copied_routing(&routing)),
        ..DeploymentRecord::default()
    }
}

#[allow(deprecated)]
fn copied_routing(config: &RoutingConfig) -> DeploymentRouting {
    let current_build_id = build_of(
        config.current_deployment_version.as_ref(),
        &config.current_version,
    );
    let ramp = DeploymentRamp {
        build_id: build_of(
            config.ramping_deployment_version.as_ref(),
            &config.ramping_version,
        ),
        percentage: config.ramping_version_percentage,
    };
    // A percentage without a version is a ramp to unversioned workers.
    let has_ramp = !ramp.build_id.is_empty() || ramp.percentage > 0.0;

    // Older servers do not count revisions. Here a run passes its version on only if it knows the revision that chose it.
    let is_routed = has_ramp || !current_build_id.is_empty();
    let revision = config.revision_number.max(is_routed.into()).unsigned_abs();

    DeploymentRouting {
        current_build_id,
        current_changed_ns: time_or_zero(config.current_version_changed_time),
        ramp: has_ramp.then_some(ramp),
        ramp_changed_ns: time_or_zero(config.ramping_version_changed_time),
        percentage_changed_ns: time_or_zero(config.ramping_version_percentage_changed_time),
        revision,
    }
}

/// The record of a version, from its summary in the deployment's description and from its own description. Each has
/// fields that the other lacks.
#[must_use]
#[allow(deprecated)]
pub fn copied_version(
    summary: &Summary,
    info: &WorkerDeploymentVersionInfo,
) -> DeploymentVersionRecord {
    let mut types_by_queue: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
    for queue in &info.task_queue_infos {
        let types = types_by_queue.entry(&queue.name).or_default();
        types.insert(queue.r#type);
    }
    let queues = types_by_queue
        .into_iter()
        .map(|(name, types)| DeploymentQueue {
            name: name.into(),
            types: types.into_iter().collect(),
        })
        .collect();

    DeploymentVersionRecord {
        build_id: build_of(summary.deployment_version.as_ref(), &summary.version),
        created_ns: time_or_zero(summary.create_time.or(info.create_time)),
        request_id: String::new(),
        last_modifier: info.last_modifier_identity.clone(),
        awaits_workers: info.status() == Status::Created,
        queues,
        metadata: info.metadata.clone().unwrap_or_default().entries,
        first_activation_ns: time_or_zero(summary.first_activation_time),
        last_current_ns: time_or_zero(summary.last_current_time),
        last_deactivation_ns: time_or_zero(summary.last_deactivation_time),
        routing_changed_ns: time_or_zero(info.routing_changed_time),
        drainage: copied_drainage(info),
    }
}

fn copied_drainage(info: &WorkerDeploymentVersionInfo) -> Option<DeploymentDrainage> {
    let drainage = info.drainage_info.unwrap_or_default();
    let is_drained = match (info.status(), drainage.status()) {
        (Status::Current | Status::Ramping, _) => return None,
        (Status::Draining, _) | (_, VersionDrainageStatus::Draining) => false,
        (Status::Drained, _) | (_, VersionDrainageStatus::Drained) => true,
        _ => return None,
    };

    // Temporal sets the status of a version before the times of its drainage.
    let changed_ns = time_or_zero(drainage.last_changed_time.or(info.routing_changed_time));
    Some(DeploymentDrainage {
        is_drained,
        changed_ns,
        checked_ns: time_or_zero(drainage.last_checked_time).max(changed_ns),
    })
}

/// Checks the copy of a deployment, which is untrusted. `others` are the other deployments of its namespace.
///
/// # Errors
/// If it is not a record that changes could have made here under these limits.
pub fn check_copy(
    copy: &DeploymentRecord,
    others: &[DeploymentRecord],
    limits: DeploymentLimits,
) -> Result<(), CopyProblem> {
    check_deployment(&copy.name)?;
    for version in &copy.versions {
        check_version(version)?;
    }

    let builds: BTreeSet<&str> = copy
        .versions
        .iter()
        .map(|version| version.build_id.as_str())
        .collect();
    require(
        builds.len() == copy.versions.len(),
        "each version must have a build id of its own",
    )?;
    require(copy.created_ns >= 0, "created_ns must not be negative")?;

    check_routing(&copy.routing.clone().unwrap_or_default(), &builds)?;
    check_limits(copy, others, limits)
}

fn require(holds: bool, rule: &'static str) -> Result<(), CopyProblem> {
    if holds {
        Ok(())
    } else {
        Err(CopyProblem::Invalid(rule))
    }
}

fn check_version(version: &DeploymentVersionRecord) -> Result<(), CopyProblem> {
    check_build(&version.build_id)?;

    // Task queues are found by binary search.
    require(
        version.queues.is_sorted_by(|a, b| a.name < b.name),
        "the task queues of a version must be sorted by name, each once",
    )?;
    let known_types = TaskQueueType::Workflow as i32..=TaskQueueType::Nexus as i32;
    for queue in &version.queues {
        let are_known = queue.types.iter().all(|kind| known_types.contains(kind));
        require(
            are_known && queue.types.is_sorted_by(|a, b| a < b),
            "the types of a task queue must be workflow, activity or Nexus, in this order",
        )?;
    }

    let size = metadata_size(version);
    if size > METADATA_BYTES_MAX {
        let build = version.build_id.clone();
        return Err(CopyProblem::MetadataTooLarge { build, size });
    }
    Ok(())
}

/// `builds` has the build ids of the deployment's versions.
fn check_routing(routing: &DeploymentRouting, builds: &BTreeSet<&str>) -> Result<(), CopyProblem> {
    // An empty build id stands for unversioned workers.
    let is_known = |build: &str| build.is_empty() || builds.contains(build);

    require(
        is_known(&routing.current_build_id),
        "the current version must be one of the versions",
    )?;
    if let Some(ramp) = &routing.ramp {
        require(
            is_known(&ramp.build_id),
            "the ramping version must be one of the versions",
        )?;
        require(
            (0.0..=100.0).contains(&ramp.percentage),
            "the percentage of the ramp must be 0 to 100",
        )?;
    }
    require(
        routing.revision <= REVISION_MAX,
        "the revision of the routing must be 0 to 2^53",
    )
}

/// A limit that an operator can raise.
#[derive(Clone, Copy)]
struct Limit {
    max: u32,
    /// What is counted.
    items: &'static str,
    setting: &'static str,
}

impl Limit {
    /// Refuses `subject` if its `count` of items is above this limit.
    fn check(self, subject: impl std::fmt::Display, count: usize) -> Result<(), CopyProblem> {
        if count <= self.max as usize {
            return Ok(());
        }
        Err(CopyProblem::AboveLimit {
            subject: subject.to_string(),
            count,
            items: self.items,
            max: self.max,
            setting: self.setting,
        })
    }
}

fn check_limits(
    copy: &DeploymentRecord,
    others: &[DeploymentRecord],
    limits: DeploymentLimits,
) -> Result<(), CopyProblem> {
    let deployments = Limit {
        max: or_default(limits.deployments, DEPLOYMENTS_MAX),
        items: "deployments",
        setting: "matching.maxDeployments",
    };
    deployments.check("with it the namespace", others.len() + 1)?;

    let versions = Limit {
        max: or_default(limits.versions, VERSIONS_MAX),
        items: "versions",
        setting: "matching.maxVersionsInDeployment",
    };
    versions.check("it", copy.versions.len())?;

    let queues = Limit {
        max: or_default(limits.queues, QUEUES_MAX),
        items: "task queues",
        setting: "matching.maxTaskQueuesInDeploymentVersion",
    };
    for version in &copy.versions {
        queues.check(
            format_args!("version {:?}", version.build_id),
            version.queues.len(),
        )?;
    }

    let versions_of_queue = Limit {
        max: or_default(limits.versions_of_queue, VERSIONS_OF_QUEUE_MAX),
        items: "versions",
        setting: "matching.maxVersionsInTaskQueue",
    };
    for ((name, _), count) in count_versions_of_queues(copy, others) {
        versions_of_queue.check(format_args!("task queue {name:?}"), count)?;
    }
    Ok(())
}

/// For each task queue of `copy`, by name and type: how many versions of all deployments have it.
fn count_versions_of_queues<'a>(
    copy: &'a DeploymentRecord,
    others: &'a [DeploymentRecord],
) -> BTreeMap<(&'a str, i32), usize> {
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    for queue in typed_queues(copy) {
        *counts.entry(queue).or_default() += 1;
    }
    for queue in others.iter().flat_map(typed_queues) {
        if let Some(count) = counts.get_mut(&queue) {
            *count += 1;
        }
    }
    counts
}

/// The name and the type of each task queue of each version.
fn typed_queues(deployment: &DeploymentRecord) -> impl Iterator<Item = (&str, i32)> {
    let queues = deployment
        .versions
        .iter()
        .flat_map(|version| &version.queues);
    queues.flat_map(|queue| queue.types.iter().map(|kind| (queue.name.as_str(), *kind)))
}
