//! The forms in which calls and answers travel between nodes.

use bytes::Bytes;
use mainstay_api::log::ActivityTaskStarted;
use mainstay_api::temporal::deployment::v1::WorkerDeploymentOptions;
use mainstay_api::temporal::enums::v1::WorkerVersioningMode;
use mainstay_api::{RawHistory, peer};
use mainstay_base::features;
use mainstay_engine::Error;
use mainstay_matching::{QueueKey, QueueKind, WorkerDeployment};
use prost::Message;

use crate::service::{
    HistoryPage, HistoryPosition, HistoryQuery, MultiError, UpdatedWithStart, WorkflowTask,
    WorkflowTaskCompletion,
};

/// A value that travels between nodes as an encoded message.
pub(crate) trait Wire: Sized + Send {
    fn to_wire(self) -> Bytes;
    fn of_wire(bytes: Bytes) -> Result<Self, prost::DecodeError>;
}

impl<T: Message + Default> Wire for T {
    fn to_wire(self) -> Bytes {
        self.encode_to_vec().into()
    }

    fn of_wire(bytes: Bytes) -> Result<Self, prost::DecodeError> {
        Self::decode(bytes)
    }
}

/// Implements [`Wire`] for types that convert to and from a message.
macro_rules! by_way_of {
    ($($local:ty => $message:ty,)*) => {$(
        impl Wire for $local {
            fn to_wire(self) -> Bytes {
                <$message>::from(self).encode_to_vec().into()
            }
            fn of_wire(bytes: Bytes) -> Result<Self, prost::DecodeError> {
                <$message>::decode(bytes).map(Into::into)
            }
        }
    )*};
}

by_way_of! {
    WorkflowTask => peer::WorkflowTask,
    WorkflowTaskCompletion => peer::WorkflowTaskCompletion,
    HistoryPage => peer::HistoryPage,
}

/// A task, unless it was gone before it could start.
pub(crate) struct Maybe<T>(pub(crate) Option<T>);

impl Wire for Maybe<WorkflowTask> {
    fn to_wire(self) -> Bytes {
        let task = self.0.map(Into::into);
        peer::MaybeWorkflowTask { task }.encode_to_vec().into()
    }

    fn of_wire(bytes: Bytes) -> Result<Self, prost::DecodeError> {
        let message = peer::MaybeWorkflowTask::decode(bytes)?;
        Ok(Self(message.task.map(Into::into)))
    }
}

impl Wire for Maybe<ActivityTaskStarted> {
    fn to_wire(self) -> Bytes {
        peer::MaybeActivityTask { task: self.0 }
            .encode_to_vec()
            .into()
    }

    fn of_wire(bytes: Bytes) -> Result<Self, prost::DecodeError> {
        Ok(Self(peer::MaybeActivityTask::decode(bytes)?.task))
    }
}

/// The answers of an update-with-start, or which of its operations was refused.
pub(crate) struct MultiAnswer(pub(crate) Result<UpdatedWithStart, MultiError>);

impl Wire for MultiAnswer {
    fn to_wire(self) -> Bytes {
        let mut message = peer::UpdatedWithStart::default();
        match self.0 {
            Ok((started, updated)) => {
                message.started = Some(started);
                message.updated = Some(updated);
            }
            Err(MultiError::Start(error)) => message.start_refused = Some(error.into()),
            Err(MultiError::Update(error)) => message.update_refused = Some(error.into()),
            Err(MultiError::UpdateOfStarted(error)) => {
                // An empty `started` tells this case from the one above.
                message.started = Some(Default::default());
                message.update_refused = Some(error.into());
            }
            Err(MultiError::Whole(error)) => message.refused = Some(error.into()),
        }
        message.encode_to_vec().into()
    }

    /// Decodes the answer to an update-with-start. The field that holds a refusal tells which operation was refused.
    fn of_wire(bytes: Bytes) -> Result<Self, prost::DecodeError> {
        let message = peer::UpdatedWithStart::decode(bytes)?;

        let result = if let Some(refusal) = message.start_refused {
            Err(MultiError::Start(refusal.into()))
        } else if let Some(refusal) = message.update_refused {
            if message.started.is_some() {
                Err(MultiError::UpdateOfStarted(refusal.into()))
            } else {
                Err(MultiError::Update(refusal.into()))
            }
        } else if let Some(refusal) = message.refused {
            Err(MultiError::Whole(refusal.into()))
        } else {
            Ok((
                message.started.unwrap_or_default(),
                message.updated.unwrap_or_default(),
            ))
        };
        Ok(Self(result))
    }
}

impl From<HistoryPosition> for peer::HistoryPosition {
    fn from(position: HistoryPosition) -> Self {
        Self {
            run_id: position.marked_run_id(),
            event_id: position.event_id,
            until_event_id: position.until_event_id,
            wait: position.wait,
        }
    }
}

impl From<peer::HistoryPosition> for HistoryPosition {
    fn from(message: peer::HistoryPosition) -> Self {
        let peer::HistoryPosition {
            run_id,
            event_id,
            until_event_id,
            wait,
        } = message;
        let position = Self {
            event_id,
            until_event_id,
            wait,
            ..Self::default()
        };
        position.with_marked_run_id(run_id)
    }
}

impl From<WorkflowTask> for peer::WorkflowTask {
    fn from(task: WorkflowTask) -> Self {
        Self {
            token: Some(task.token),
            response: Some(task.response),
            rest: task.rest.map(Into::into),
        }
    }
}

impl From<peer::WorkflowTask> for WorkflowTask {
    fn from(task: peer::WorkflowTask) -> Self {
        Self {
            token: task.token.unwrap_or_default(),
            response: task.response.unwrap_or_default(),
            rest: task.rest.map(Into::into),
        }
    }
}

impl From<WorkflowTaskCompletion> for peer::WorkflowTaskCompletion {
    fn from(completion: WorkflowTaskCompletion) -> Self {
        Self {
            response: Some(completion.response),
            workflow_task: completion.workflow_task.map(Into::into),
            activity_tasks: completion.activity_tasks,
        }
    }
}

impl From<peer::WorkflowTaskCompletion> for WorkflowTaskCompletion {
    fn from(completion: peer::WorkflowTaskCompletion) -> Self {
        Self {
            response: completion.response.unwrap_or_default(),
            workflow_task: completion.workflow_task.map(Into::into),
            activity_tasks: completion.activity_tasks,
        }
    }
}

impl From<HistoryPage> for peer::HistoryPage {
    fn from(page: HistoryPage) -> Self {
        Self {
            events: page.history.events,
            next: page.next.map(Into::into),
            nexus_context: page.nexus_context.map(|context| *context),
        }
    }
}

impl From<peer::HistoryPage> for HistoryPage {
    fn from(page: peer::HistoryPage) -> Self {
        Self {
            history: RawHistory {
                events: page.events,
            },
            next: page.next.map(Into::into),
            nexus_context: page.nexus_context.map(Box::new),
        }
    }
}

/// Encodes a history query for another node.
pub(crate) fn history_query(namespace_id: &str, query: &HistoryQuery) -> peer::HistoryQuery {
    peer::HistoryQuery {
        namespace_id: namespace_id.to_string(),
        execution: Some(query.execution.clone()),
        position: query.position.clone().map(Into::into),
        page_size: query.page_size as u64,
        wait_new_event: query.wait_new_event,
        close_event_only: query.close_event_only,
        reverse: query.reverse,
        skip_unwritten: query.skip_unwritten,
    }
}

/// Decodes a history query of another node.
pub(crate) fn own_history_query(
    query: peer::HistoryQuery,
    timeout: std::time::Duration,
) -> HistoryQuery {
    HistoryQuery {
        execution: query.execution.unwrap_or_default(),
        position: query.position.map(Into::into),
        page_size: usize::try_from(query.page_size).unwrap_or(usize::MAX),
        wait_new_event: query.wait_new_event,
        close_event_only: query.close_event_only,
        reverse: query.reverse,
        skip_unwritten: query.skip_unwritten,
        timeout,
    }
}

/// Encodes the key of a task queue for another node.
pub(crate) fn queue(key: &QueueKey) -> peer::Queue {
    let QueueKey {
        namespace_id,
        name,
        kind,
    } = key.clone();
    peer::Queue {
        namespace_id,
        name,
        activity: kind == QueueKind::Activity,
        nexus: kind == QueueKind::Nexus,
    }
}

/// Decodes the key of a task queue.
pub(crate) fn own_queue(queue: peer::Queue) -> QueueKey {
    let kind = match queue {
        peer::Queue { nexus: true, .. } => QueueKind::Nexus,
        peer::Queue { activity: true, .. } => QueueKind::Activity,
        _ => QueueKind::Workflow,
    };
    QueueKey {
        namespace_id: queue.namespace_id,
        name: queue.name,
        kind,
    }
}

/// A worker, by the key that it gives itself.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WorkerKey {
    pub(crate) namespace_id: String,
    pub(crate) instance_key: String,
}

/// No task queue of a client has a name with this prefix.
const WORKER_PREFIX: &str = "/_sys/worker/";

/// Encodes a worker that shuts down as a queue to be unloaded. Older nodes know that call, too: they unload a queue
/// that does not exist.
pub(crate) fn queue_of_worker(key: &WorkerKey) -> peer::Queue {
    let name = format!("{WORKER_PREFIX}{}", key.instance_key);
    peer::Queue {
        namespace_id: key.namespace_id.clone(),
        name,
        ..peer::Queue::default()
    }
}

/// The worker that such a queue stands for. None for a real queue.
pub(crate) fn worker_of_queue(queue: &peer::Queue) -> Option<WorkerKey> {
    let instance_key = queue.name.strip_prefix(WORKER_PREFIX)?.to_owned();
    Some(WorkerKey {
        namespace_id: queue.namespace_id.clone(),
        instance_key,
    })
}

/// Encodes the result of a call for the node that made it. If the result is [`Error::Moved`], the answer names `leader`
/// as the node to try next.
pub(crate) fn answer<T: Wire>(result: Result<T, Error>, leader: Option<u64>) -> peer::Answer {
    let answer = match result {
        Ok(value) => peer::answer::Answer::Done(value.to_wire()),
        Err(Error::Moved) => peer::answer::Answer::Moved(moved(leader)),
        Err(error) => peer::answer::Answer::Refused(error.into()),
    };
    peer::Answer {
        answer: Some(answer),
    }
}

/// The answer of a node that did not lead a call's group when the call arrived. It tells the caller that nothing was attempted.
pub(crate) fn not_leader(leader: Option<u64>) -> peer::Answer {
    let moved = peer::Moved {
        is_not_attempted: true,
        ..moved(leader)
    };
    peer::Answer {
        answer: Some(peer::answer::Answer::Moved(moved)),
    }
}

/// The answer for a call that may have been attempted here. A leader of 0 means that none is known.
fn moved(leader: Option<u64>) -> peer::Moved {
    peer::Moved {
        leader: leader.unwrap_or_default(),
        is_not_attempted: false,
    }
}

/// Converts the deployment options of a worker's poll. Below the feature level that has versioned workflows, every
/// worker counts as unversioned.
pub(crate) fn deployed(
    level: u32,
    options: Option<&WorkerDeploymentOptions>,
) -> Option<WorkerDeployment> {
    options.map(|options| WorkerDeployment {
        deployment: options.deployment_name.clone(),
        build: options.build_id.clone(),
        is_versioned: options.worker_versioning_mode() == WorkerVersioningMode::Versioned
            && level >= features::WORKFLOW_VERSIONS,
    })
}

/// Converts a worker's deployment back to the options of a poll: the inverse of [`deployed`].
pub(crate) fn options_of(deployed: &WorkerDeployment) -> WorkerDeploymentOptions {
    let mode = if deployed.is_versioned {
        WorkerVersioningMode::Versioned
    } else {
        WorkerVersioningMode::Unversioned
    };
    WorkerDeploymentOptions {
        deployment_name: deployed.deployment.clone(),
        build_id: deployed.build.clone(),
        worker_versioning_mode: mode as i32,
    }
}
