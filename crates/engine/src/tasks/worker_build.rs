//! The builds of the workers that have completed a run's workflow tasks. Each build gets a reset
//! point, and is listed in the run's search attributes.
//!
//! Both are in the run's details. The run's record caches the build of the last completion, so that
//! the next completion by the same build need not read the details.

use mainstay_api::record::WorkerBuild;
use mainstay_api::temporal::common::v1::WorkerVersionStamp;
use mainstay_api::temporal::workflow::v1::{ResetPointInfo, ResetPoints};
use mainstay_api::temporal::workflowservice::v1::{
    PollWorkflowTaskQueueRequest, RespondWorkflowTaskCompletedRequest,
};
use mainstay_base::features;

use crate::state::convert::time;
use crate::state::run::Run;
use crate::state::run_version::{self, WorkerVersioning};
use crate::state::transaction::Transaction;
use crate::state::{search_attributes, version_attributes};

/// How many reset points a run keeps. Beyond that the oldest is dropped.
const RESET_POINTS_MAX: usize = 20;

/// The build of a polling worker, as the Started event of its task shows it.
#[allow(deprecated)]
pub(crate) fn of_poll(poll: &PollWorkflowTaskQueueRequest) -> Option<WorkerVersionStamp> {
    let capabilities = poll.worker_version_capabilities.as_ref()?;
    if_unversioned(WorkerVersionStamp {
        build_id: capabilities.build_id.clone(),
        use_versioning: capabilities.use_versioning,
    })
}

/// The build of a worker that completes a task, for a Started event that is written then.
#[allow(deprecated)]
pub(crate) fn of_completion(
    request: &RespondWorkflowTaskCompletedRequest,
) -> Option<WorkerVersionStamp> {
    if_unversioned(request.worker_version_stamp.clone()?)
}

/// Keeps a stamp only if it names a build, and does not ask for Temporal's deprecated versioning by
/// build id, which this server does not have.
fn if_unversioned(stamp: WorkerVersionStamp) -> Option<WorkerVersionStamp> {
    if stamp.build_id.is_empty() || stamp.use_versioning {
        return None;
    }
    Some(stamp)
}

/// The worker that completed a workflow task.
pub(crate) struct Worker<'a> {
    /// What it reports about its deployment version and the workflow's behaviour.
    pub(crate) said: WorkerVersioning,
    /// The deprecated field in which it may name its build.
    pub(crate) stamp: Option<&'a WorkerVersionStamp>,
    /// Its binary checksum, which is older still. May be empty.
    pub(crate) checksum: &'a str,
}

/// Records the version and the build of the worker that completed a workflow task at `now`.
///
/// Returns whether waiting activities must be dispatched again; see [`run_version::complete`].
#[allow(deprecated)]
pub(crate) fn record(
    tx: &Transaction<'_>,
    run: &mut Run,
    worker: Worker<'_>,
    now: i64,
    completed_event_id: i64,
) -> bool {
    let versioning_before = run.record.versioning.clone();
    let mut must_redispatch = false;
    let mut version = None;
    if tx.has(features::WORKFLOW_VERSIONS) {
        // `said` is the deployment version and the behaviour that the worker has reported.
        must_redispatch = run_version::complete(tx, run, &worker.said);
        version = worker.said.version.as_ref();
    }

    // The build of a deployment version takes precedence over that in the stamp.
    let stamp_build_id = worker.stamp.map_or("", |stamp| stamp.build_id.as_str());
    let build_id = version.map_or(stamp_build_id, |version| &version.build_id);
    let build = WorkerBuild {
        build_id: build_id.to_string(),
        checksum: worker.checksum.to_string(),
        is_deployed: version.is_some(),
    };

    let has_build_changed = run.record.last_build.as_ref() != Some(&build);
    if has_build_changed {
        add_reset_point(tx, run, &build, now, completed_event_id);
    }

    if run.record.versioning.is_some() {
        if has_build_changed || run.record.versioning != versioning_before {
            version_attributes::show(tx, run, version, stamp_build_id);
        }
    } else if has_build_changed {
        search_attributes::add_build_id(tx, run, stamp_build_id);
    }

    run.record.last_build = Some(build);
    must_redispatch
}

/// Adds a reset point at this completion, unless the run already has one for the build.
#[allow(deprecated)]
fn add_reset_point(
    tx: &Transaction<'_>,
    run: &mut Run,
    build: &WorkerBuild,
    now: i64,
    completed_event_id: i64,
) {
    let run_id = run.record.run_id.clone();
    let points = &mut run
        .details_mut(tx)
        .reset_points
        .get_or_insert_with(ResetPoints::default)
        .points;
    let is_build_known = points
        .iter()
        .any(|point| point.build_id == build.build_id && point.binary_checksum == build.checksum);
    if is_build_known {
        return;
    }

    points.push(ResetPointInfo {
        build_id: build.build_id.clone(),
        binary_checksum: build.checksum.clone(),
        run_id,
        first_workflow_task_completed_id: completed_event_id,
        create_time: time(now),
        expire_time: None,
        resettable: true,
    });
    if points.len() > RESET_POINTS_MAX {
        points.remove(0);
    }

    if !build.checksum.is_empty() && tx.has(features::FAITHFUL_DETAILS) {
        search_attributes::show_checksums(tx, run);
    }
}
