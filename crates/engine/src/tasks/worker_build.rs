//! What a completion says of the code that made it: a point to reset to, and an entry in the list of builds, for each build that
//! worked on the run.
//!
//! Both are in the run's details. The record remembers the build of the last completion, so that the next one of the same build
//! need not look there.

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

const RESET_POINTS_MAX: usize = 20;

/// The code of the worker that polls, as the Started event of its task names it.
#[allow(deprecated)]
pub(crate) fn of_poll(poll: &PollWorkflowTaskQueueRequest) -> Option<WorkerVersionStamp> {
    let capabilities = poll.worker_version_capabilities.as_ref()?;
    let (build_id, use_versioning) = (capabilities.build_id.clone(), capabilities.use_versioning);
    of_unversioned(Some(WorkerVersionStamp {
        build_id,
        use_versioning,
    }))
}

/// The same of the worker that completes a task.
#[allow(deprecated)]
pub(crate) fn of_completion(
    request: &RespondWorkflowTaskCompletedRequest,
) -> Option<WorkerVersionStamp> {
    of_unversioned(request.worker_version_stamp.clone())
}

/// Worker versioning is not there: its stamps say nothing here.
fn of_unversioned(stamp: Option<WorkerVersionStamp>) -> Option<WorkerVersionStamp> {
    stamp.filter(|stamp| !stamp.build_id.is_empty() && !stamp.use_versioning)
}

/// The worker that completed a workflow task.
pub(crate) struct Worker<'a> {
    /// What it says of its version.
    pub(crate) said: WorkerVersioning,
    /// The other form in which it may name its build.
    pub(crate) stamp: Option<&'a WorkerVersionStamp>,
    pub(crate) checksum: &'a str,
}

/// Notes who completed a workflow task at `now`. Answers whether activities that wait must be handed out anew.
#[allow(deprecated)]
pub(crate) fn record(
    tx: &Transaction<'_>,
    run: &mut Run,
    worker: Worker<'_>,
    now: i64,
    completed_event_id: i64,
) -> bool {
    let stamp = worker
        .stamp
        .map(|stamp| stamp.build_id.as_str())
        .unwrap_or_default();
    let before = run.record.versioning.clone();
    let goes_elsewhere =
        tx.has(features::WORKFLOW_VERSIONS) && run_version::complete(tx, run, &worker.said);
    let deployed = worker
        .said
        .version
        .as_ref()
        .filter(|_| tx.has(features::WORKFLOW_VERSIONS));
    let build = WorkerBuild {
        build_id: deployed
            .map_or(stamp, |version| &version.build_id)
            .to_string(),
        checksum: worker.checksum.to_string(),
        is_deployed: deployed.is_some(),
    };
    let is_same = run.record.last_build.as_ref() == Some(&build);
    if !is_same {
        add_reset_point(tx, run, &build, now, completed_event_id);
    }
    if run.record.versioning.is_some() {
        if !is_same || run.record.versioning != before {
            version_attributes::show(tx, run, deployed, stamp);
        }
    } else if !is_same {
        search_attributes::add_build_id(tx, run, stamp);
    }
    run.record.last_build = Some(build);
    goes_elsewhere
}

/// Remembers the first completion of each build, as a point to reset to.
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
    if points
        .iter()
        .any(|p| p.build_id == build.build_id && p.binary_checksum == build.checksum)
    {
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
