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

/// A version to which people pin a workflow.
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

    /// A workflow was pinned to the version. Its deployment learns of that if it takes the version for one without workflows.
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
            let _told = self.resume_drainage(&node).await;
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

/// Completes a command with what this node knows of versions. Returns the version that it pins a workflow to.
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
    let record = |run_id: &str| read(node, group, &entity, run_id);
    let mut asked: Vec<(String, WorkerDeploymentVersion)> = Vec::new();
    let pinned = match &mut command.op {
        Some(Op::StartWorkflow(start)) => {
            let request = start.request.as_ref();
            let queue = request.and_then(|request| request.task_queue.as_ref());
            begun(
                node,
                &entity,
                queue,
                request.and_then(|request| request.versioning_override.as_ref()),
            )?
        }
        Some(Op::SignalWithStart(request)) => begun(
            node,
            &entity,
            request.task_queue.as_ref(),
            request.versioning_override.as_ref(),
        )?,
        // The version learns of the workflow when that begins, not now.
        Some(Op::CreateSchedule(request)) => {
            scheduled(node, &entity, request.schedule.as_ref())?;
            None
        }
        Some(Op::UpdateSchedule(request)) => {
            scheduled(node, &entity, request.schedule.as_ref())?;
            None
        }
        Some(Op::StartActivityTask(start))
            if node.state().deployments.exist_in(&entity.namespace_id) =>
        {
            start.workflow_target =
                record(&start.run_id).map(|record| target(node, &entity, &record));
            None
        }
        Some(Op::UpdateOptions(request)) => {
            let given = request
                .workflow_execution_options
                .as_ref()
                .and_then(|wanted| wanted.versioning_override.as_ref());
            let run_id = request
                .workflow_execution
                .as_ref()
                .map_or("", |execution| &execution.run_id);
            given.and_then(|given| ask(&mut asked, given, || record(run_id)))
        }
        Some(Op::Reset(request)) => {
            let operations = request.post_reset_operations.iter();
            let given = operations.filter_map(|operation| match &operation.variant {
                Some(Variant::UpdateWorkflowOptions(update)) => update
                    .workflow_execution_options
                    .as_ref()?
                    .versioning_override
                    .as_ref(),
                _ => None,
            });
            let run_id = request
                .workflow_execution
                .as_ref()
                .map_or("", |execution| &execution.run_id);
            given
                .filter_map(|given| ask(&mut asked, given, || record(run_id)))
                .last()
        }
        Some(Op::CompleteWorkflowTask(complete)) => {
            asked = asked_by(complete, record);
            None
        }
        Some(Op::RepairRelation(repair)) if repair.kind() == RepairKind::ResendStart => {
            asked.extend(asked_by_resent_start(node, group, &entity, repair));
            None
        }
        _ => None,
    };
    command.queue_versions = asked
        .into_iter()
        .map(|(task_queue, version)| {
            let is_there = is_in(node, &entity.namespace_id, &task_queue, &version);
            QueueVersion {
                task_queue,
                version: Some(version),
                is_there,
            }
        })
        .collect();
    let version = pinned.as_ref().and_then(Version::of);
    Ok(version.map(|version| PinnedVersion {
        namespace_id: entity.namespace_id,
        version,
    }))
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

fn is_in<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    task_queue: &str,
    version: &WorkerDeploymentVersion,
) -> bool {
    let known = &node.state().deployments;
    Version::of(version)
        .is_some_and(|own| known.has_queue(&own, namespace_id, task_queue, TaskQueueType::Workflow))
}

/// A workflow may only begin pinned to a version that its task queue is in.
fn begun<R: Runtime>(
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

/// The same for the workflows that a schedule is to begin.
fn scheduled<R: Runtime>(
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
    begun(
        node,
        entity,
        workflow.task_queue.as_ref(),
        workflow.versioning_override.as_ref(),
    )
    .map(drop)
}

/// Asks whether the version that an override names is in the task queue of the run. Returns the version. An override without one means the
/// version that the run is pinned to.
fn ask(
    asked: &mut Vec<(String, WorkerDeploymentVersion)>,
    given: &VersioningOverride,
    record: impl FnOnce() -> Option<RunRecord>,
) -> Option<WorkerDeploymentVersion> {
    // Who asks about a run that is not there is told by the engine.
    let record = record()?;
    let is_pinned = matches!(given.r#override, Some(Override::Pinned(_)));
    let own = || {
        versioning_of_tasks(&record)
            .filter(|v| is_pinned && v.pinned)
            .and_then(|v| v.version)
    };
    let version = version_named_by(given).or_else(own)?;
    asked.push((record.task_queue, version.clone()));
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

/// The version that a child may begin on whose start is sent again, with its task queue. What cannot
/// be read the engine reports.
fn asked_by_resent_start<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    repair: &RepairRelation,
) -> Option<(String, WorkerDeploymentVersion)> {
    let parent = read(node, group, entity, &repair.run_id)?;
    let run = repair.run_id.parse().ok()?;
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

    let own = child
        .versioning_override
        .as_ref()
        .and_then(version_named_by);
    let version = own.or_else(|| versioning_of_tasks(&parent)?.version)?;
    Some((child.task_queue?.name, version))
}

/// The versions that new runs may begin on which a completed task asks for, with their task queues.
fn asked_by(
    complete: &CompleteWorkflowTask,
    record: impl Fn(&str) -> Option<RunRecord>,
) -> Vec<(String, WorkerDeploymentVersion)> {
    let Some(request) = &complete.request else {
        return Vec::new();
    };
    let begins = |attributes: &Attributes| match attributes {
        Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(a) => {
            Some((a.task_queue.clone(), None))
        }
        Attributes::StartChildWorkflowExecutionCommandAttributes(a) => Some((
            a.task_queue.clone(),
            a.versioning_override.as_ref().and_then(version_named_by),
        )),
        _ => None,
    };
    let begun = request
        .commands
        .iter()
        .filter_map(|command| command.attributes.as_ref())
        .filter_map(begins);
    let begun = begun.map(|(queue, own)| (queue.unwrap_or_default().name, own));
    let begun: Vec<_> = begun
        .filter(|(queue, own)| !queue.is_empty() || own.is_some())
        .collect();
    if begun.is_empty() {
        return Vec::new();
    }
    let run_id = complete.token.as_ref().map_or("", |token| &token.run_id);
    let Some(record) = record(run_id) else {
        return Vec::new();
    };
    let of_worker =
        Version::of_worker(request.deployment_options.as_ref()).map(|version| version.message());
    let inherited: Vec<_> = versioning_of_tasks(&record)
        .and_then(|v| v.version)
        .into_iter()
        .chain(of_worker)
        .collect();
    let mut asked = Vec::new();
    for (queue, own) in begun {
        let queue = if queue.is_empty() {
            record.task_queue.clone()
        } else {
            queue
        };
        for version in own.into_iter().chain(inherited.iter().cloned()) {
            if !asked.contains(&(queue.clone(), version.clone())) {
                asked.push((queue.clone(), version));
            }
        }
    }
    asked
}
