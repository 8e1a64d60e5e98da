//! What a leader adds to commands that concern versions of worker code. The engine knows one workflow; which versions are in which task
//! queues, and where those send workflows, only nodes know.

use mainstay_api::log::command::Op;
use mainstay_api::log::{
    ChangeDeployment, Command, CompleteWorkflowTask, QueueVersion, RepairRelation,
    change_deployment, repair_relation::Kind as RepairKind,
};
use mainstay_api::record::{QueueTarget, RunRecord};
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::deployment::v1::WorkerDeploymentVersion;
use mainstay_api::temporal::enums::v1::{TaskQueueType, WorkerDeploymentVersionStatus as Status};
use mainstay_api::temporal::history::v1::history_event::Attributes as EventAttributes;
use mainstay_api::temporal::schedule::v1::{Schedule, schedule_action::Action};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflow::v1::VersioningOverride;
use mainstay_api::temporal::workflow::v1::post_reset_operation::Variant;
use mainstay_api::temporal::workflow::v1::versioning_override::Override;
use mainstay_base::features;
use mainstay_deployments::{Version, status_of};
use mainstay_engine::{EntityKey, Error, version_named_by, versioning_of_tasks};
use mainstay_runtime::Runtime;
use mainstay_shard::METADATA_GROUP;

use crate::node::Node;
use crate::routing::{metadata, reads};
use crate::state::matching::versions::{self, OfTask};

/// A task queue and a version, of which the engine will need to know whether the queue is in the version.
type Question = (String, WorkerDeploymentVersion);

/// A version to which a caller pins a workflow.
pub(crate) struct PinnedVersion {
    namespace_id: String,
    version: Version,
}

impl PinnedVersion {
    pub(crate) fn new(namespace_id: String, version: Version) -> Self {
        Self {
            namespace_id,
            version,
        }
    }

    /// Tells the deployment in the background that a workflow was pinned to the version, if it takes the version for one without workflows.
    pub(crate) fn tell<R: Runtime>(self, node: &Node<R>) {
        if !matches!(
            self.status(node),
            Some(Status::Inactive | Status::Draining | Status::Drained)
        ) {
            return;
        }

        let node = node.for_itself();
        R::spawn_supervised("version pin", async move {
            // If that fails, `jobs::drainage` finds the workflow when it next counts those of unused versions.
            let _ignored = self.resume_drainage(&node).await;
        });
    }

    /// Has the version count as draining, if it is inactive or drained by now.
    ///
    /// A version may be found drained while a workflow is pinned to it. Each side writes first and then reads what the other
    /// has written, this one here and `jobs::drainage` by a second count, so at least one of them notices.
    pub(crate) async fn resume_drainage<R: Runtime>(self, node: &Node<R>) -> Result<(), Error> {
        reads::catch_up(node, METADATA_GROUP).await?;
        if !matches!(self.status(node), Some(Status::Inactive | Status::Drained)) {
            return Ok(());
        }

        let change = ChangeDeployment {
            name: self.version.deployment,
            build_id: self.version.build,
            limits: node.config().deployments.get().limits(),
            change: Some(change_deployment::Change::Pin(Default::default())),
            ..ChangeDeployment::default()
        };
        let command = Command {
            namespace_id: self.namespace_id,
            op: Some(Op::ChangeDeployment(change)),
            ..Command::default()
        };
        metadata::commit(node, command).await.map(drop)
    }

    fn status<R: Runtime>(&self, node: &Node<R>) -> Option<Status> {
        let deployment = node
            .state()
            .deployments
            .get(&self.namespace_id, &self.version.deployment)?;
        let version = deployment
            .versions
            .iter()
            .find(|version| version.build_id == self.version.build)?;
        Some(status_of(&deployment, version))
    }
}

/// Adds to a command what apply must know of worker versions, and cannot look up: mostly whether a task queue is in a
/// version. Returns the version that the command pins a workflow to, if any.
///
/// # Errors
/// The workflow would begin on a version that its task queue is not in.
pub(crate) fn complete<R: Runtime>(
    node: &Node<R>,
    group: u32,
    command: &mut Command,
) -> Result<Option<PinnedVersion>, Error> {
    if node.level().now() < features::WORKFLOW_VERSIONS {
        return Ok(None);
    }

    let entity = EntityKey::of(command);
    let read_run = |run_id: &str| read(node, group, &entity, run_id);
    // A question is a task queue and a version. The command carries the answer: whether the queue is in that version.
    let mut questions: Vec<Question> = Vec::new();
    let mut pinned = None;

    match &mut command.op {
        Some(Op::StartWorkflow(start)) => {
            if let Some(request) = &start.request {
                pinned = pin_at_start(
                    node,
                    &entity,
                    request.task_queue.as_ref(),
                    request.versioning_override.as_ref(),
                )?;
            }
        }
        Some(Op::SignalWithStart(request)) => {
            pinned = pin_at_start(
                node,
                &entity,
                request.task_queue.as_ref(),
                request.versioning_override.as_ref(),
            )?;
        }
        // The version learns of a scheduled workflow when that begins, not now.
        Some(Op::CreateSchedule(request)) => {
            check_schedule(node, &entity, request.schedule.as_ref())?
        }
        Some(Op::UpdateSchedule(request)) => {
            check_schedule(node, &entity, request.schedule.as_ref())?
        }
        // Apply is told the version to which the run's own task queue sends its workflow tasks.
        Some(Op::StartActivityTask(start))
            if node.state().deployments.exist_in(&entity.namespace_id) =>
        {
            start.workflow_target =
                read_run(&start.run_id).map(|record| target(node, &entity, &record));
        }
        Some(Op::UpdateOptions(request)) => {
            let run_id = request
                .workflow_execution
                .as_ref()
                .map_or("", |execution| &execution.run_id);
            if let Some(options) = &request.workflow_execution_options
                && let Some(given) = &options.versioning_override
            {
                pinned = ask_about_override(&mut questions, given, read_run(run_id));
            }
        }
        Some(Op::Reset(request)) => {
            let run_id = request
                .workflow_execution
                .as_ref()
                .map_or("", |execution| &execution.run_id);
            for operation in &request.post_reset_operations {
                if let Some(Variant::UpdateWorkflowOptions(update)) = &operation.variant
                    && let Some(options) = &update.workflow_execution_options
                    && let Some(given) = &options.versioning_override
                {
                    // The last override that names a version counts.
                    pinned = ask_about_override(&mut questions, given, read_run(run_id)).or(pinned);
                }
            }
        }
        Some(Op::CompleteWorkflowTask(complete)) => {
            questions = asked_by_completion(complete, read_run)
        }
        Some(Op::RepairRelation(repair)) if repair.kind() == RepairKind::ResendStart => {
            questions.extend(asked_by_resent_start(node, group, &entity, repair));
        }
        _ => {}
    }

    let answer = |(task_queue, version): Question| {
        let is_there = is_in(node, &entity.namespace_id, &task_queue, &version);
        QueueVersion {
            task_queue,
            version: Some(version),
            is_there,
        }
    };
    command.queue_versions = questions.into_iter().map(answer).collect();

    let version = pinned.as_ref().and_then(Version::of);
    Ok(version.map(|version| PinnedVersion::new(entity.namespace_id, version)))
}

/// A run's record, if it can be read; an empty id means the current run. What cannot be read the engine reports.
fn read<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    run_id: &str,
) -> Option<RunRecord> {
    let shard = node.shard(group).ok()?;
    let current = || Some(shard.execution(entity).ok()??.current_run_id);
    let run_id = if run_id.is_empty() {
        current()?
    } else {
        run_id.to_string()
    };
    shard.run(entity, run_id.parse().ok()?).ok()?
}

/// Whether workers of a version have polled a workflow task queue.
fn is_in<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    task_queue: &str,
    version: &WorkerDeploymentVersion,
) -> bool {
    let known = &node.state().deployments;
    Version::of(version).is_some_and(|version| {
        known.has_queue(&version, namespace_id, task_queue, TaskQueueType::Workflow)
    })
}

/// The version to which the override `given` pins a new workflow. It fails if the workflow's task queue is not in that version.
fn pin_at_start<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    queue: Option<&TaskQueue>,
    given: Option<&VersioningOverride>,
) -> Result<Option<WorkerDeploymentVersion>, Error> {
    let Some(version) = given.and_then(version_named_by) else {
        return Ok(None);
    };
    let queue = queue.map_or("", |queue| &queue.name);
    if is_in(node, &entity.namespace_id, queue, &version) {
        return Ok(Some(version));
    }

    let WorkerDeploymentVersion {
        deployment_name,
        build_id,
    } = version;
    Err(Error::FailedPrecondition(format!(
        "Pinned version '{deployment_name}:{build_id}' is not present in task queue '{queue}' of type 'Workflow'"
    )))
}

/// Fails if the workflows of a schedule would be pinned to a version that their task queue is not in.
fn check_schedule<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    schedule: Option<&Schedule>,
) -> Result<(), Error> {
    let action = schedule
        .and_then(|schedule| schedule.action.as_ref())
        .and_then(|action| action.action.as_ref());
    let Some(Action::StartWorkflow(workflow)) = action else {
        return Ok(());
    };
    pin_at_start(
        node,
        entity,
        workflow.task_queue.as_ref(),
        workflow.versioning_override.as_ref(),
    )
    .map(drop)
}

/// Adds the question whether the run's task queue is in the version that an override names, and returns that version. A pin without a
/// version means the one that the run is pinned to already.
fn ask_about_override(
    questions: &mut Vec<Question>,
    given: &VersioningOverride,
    record: Option<RunRecord>,
) -> Option<WorkerDeploymentVersion> {
    // If the run does not exist, the engine tells the caller so.
    let record = record?;

    let is_pin = matches!(given.r#override, Some(Override::Pinned(_)));
    let current_pin = || {
        let versioning = versioning_of_tasks(&record)?;
        if is_pin && versioning.pinned {
            versioning.version
        } else {
            None
        }
    };
    let version = version_named_by(given).or_else(current_pin)?;

    questions.push((record.task_queue, version.clone()));
    Some(version)
}

/// Where the run's task queue sends it, for a worker that would have one of its activities.
fn target<R: Runtime>(node: &Node<R>, entity: &EntityKey, record: &RunRecord) -> QueueTarget {
    let versioning = versioning_of_tasks(record);
    let task = OfTask {
        workflow_id: &entity.workflow_id,
        task_queue: &record.task_queue,
        versioning: versioning.as_ref(),
    };
    let known = &node.state().deployments;
    let (version, revision) =
        versions::target(known, &entity.namespace_id, TaskQueueType::Workflow, task);
    QueueTarget {
        version: version.as_ref().map(Version::message),
        revision,
    }
}

/// For a repair that sends the start of a child workflow again: the child's task queue, and the version that it may
/// begin on. `None` if there is no such version, or if something cannot be read, which the engine then reports.
fn asked_by_resent_start<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    repair: &RepairRelation,
) -> Option<Question> {
    let parent = read(node, group, entity, &repair.run_id)?;
    let run = repair.run_id.parse().ok()?;
    // `number` is the id of the event that initiated the child.
    let event = node
        .shard(group)
        .ok()?
        .event(entity, run, repair.number)
        .ok()??;
    let Some(EventAttributes::StartChildWorkflowExecutionInitiatedEventAttributes(child)) =
        event.attributes
    else {
        return None;
    };

    let overridden = child
        .versioning_override
        .as_ref()
        .and_then(version_named_by);
    let version = overridden.or_else(|| versioning_of_tasks(&parent)?.version)?;
    Some((child.task_queue?.name, version))
}

/// The versions on which the children and the continue-as-new of a completed workflow task may begin, each with its task queue.
fn asked_by_completion(
    complete: &CompleteWorkflowTask,
    read_run: impl Fn(&str) -> Option<RunRecord>,
) -> Vec<Question> {
    let Some(request) = &complete.request else {
        return Vec::new();
    };

    // Only the new runs that name a task queue or a version need an answer.
    let mut new_runs = Vec::new();
    for command in &request.commands {
        let (queue, overridden) = match &command.attributes {
            Some(Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(next)) => {
                (&next.task_queue, None)
            }
            Some(Attributes::StartChildWorkflowExecutionCommandAttributes(child)) => (
                &child.task_queue,
                child
                    .versioning_override
                    .as_ref()
                    .and_then(version_named_by),
            ),
            _ => continue,
        };
        let queue = queue.as_ref().map_or("", |queue| &queue.name);
        if !queue.is_empty() || overridden.is_some() {
            new_runs.push((queue, overridden));
        }
    }
    if new_runs.is_empty() {
        return Vec::new();
    }

    // A new run may inherit the version that this run has, or the one that it gets from the completing worker.
    let run_id = complete.token.as_ref().map_or("", |token| &token.run_id);
    let Some(record) = read_run(run_id) else {
        return Vec::new();
    };
    let run_version = versioning_of_tasks(&record).and_then(|versioning| versioning.version);
    let worker_version =
        Version::of_worker(request.deployment_options.as_ref()).map(|version| version.message());

    let mut questions = Vec::new();
    for (queue, overridden) in new_runs {
        let queue = if queue.is_empty() {
            &record.task_queue
        } else {
            queue
        };
        for version in [&overridden, &run_version, &worker_version]
            .into_iter()
            .flatten()
        {
            let question = (queue.to_owned(), version.clone());
            if !questions.contains(&question) {
                questions.push(question);
            }
        }
    }
    questions
}
