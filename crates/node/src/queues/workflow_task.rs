//! Workflow tasks as workers get them: with history, queries and updates. And what the completion of one does.

use std::collections::BTreeSet;

use mainstay_api::RawHistory;
use mainstay_api::command_gate::CommandKind;
use mainstay_api::log::command::Op;
use mainstay_api::log::{
    Command, CompleteWorkflowTask, InvalidInput, TaskToken, WorkflowTaskStarted, reply, task_token,
};
use mainstay_api::peer::{self, TakeSpeculative, call};
use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::{CommandType, TaskQueueKind};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::update::v1::Request as UpdateRequest;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{RunId, limits, sometimes};
use mainstay_engine::speculative::Taker;
use mainstay_engine::{EntityKey, Error};
use mainstay_runtime::Runtime;
use prost::Message;

use crate::entities::history::{self, Range};
use crate::entities::query::answer_of;
use crate::entities::speculative_tasks;
use crate::entities::update::{self, Answers};
use crate::metadata::endpoints;
use crate::metrics::{Role, SHARED_NAME};
use crate::node::Node;
use crate::peer_messages::Maybe;
use crate::queues::stale_caches;
use crate::routing::limits::admit_completion;
use crate::routing::propose::{self, Proposal};
use crate::routing::queue_calls::OWNER_CALL_TIMEOUT;
use crate::routing::{command_gate, leader_calls};
use crate::service::{WorkflowTask, WorkflowTaskCompletion};
use crate::state::completion_pages::Page;
use crate::state::history_end::HistoryEnd;
use crate::state::queries::PendingQuery;

/// Makes a task of a query that a poller took. The node at which the query's caller waits makes it. None if the caller
/// is gone.
pub(crate) async fn take_query<R: Runtime>(
    node: &Node<R>,
    query: peer::QueryOffer,
    sticky: bool,
) -> Result<Option<WorkflowTask>, Error> {
    if query.node == node.id() {
        let pending = node.state().queries.find(&query.id);
        return match pending {
            Some(pending) => query_task(node, &pending, sticky),
            None => Ok(None),
        };
    }

    let take = peer::TakeQuery {
        id: query.id,
        sticky,
    };
    take_at(node, query.node, call::Call::TakeQuery(take)).await
}

/// Asks another node for a task in its memory. None if it does not answer: then a query's caller asks again, and a
/// speculative task times out.
async fn take_at<R: Runtime>(
    node: &Node<R>,
    owner: u64,
    take: call::Call,
) -> Result<Option<WorkflowTask>, Error> {
    match leader_calls::call_node::<_, Maybe<WorkflowTask>>(
        node,
        owner,
        (SHARED_NAME, Role::History),
        take,
        OWNER_CALL_TIMEOUT.get(),
    )
    .await
    {
        Ok(reply) => reply.result().map(|task| task.0),
        Err(_) => Ok(None),
    }
}

/// Starts a speculative task that a poller took, at the leader that has it. None if it is gone.
pub(crate) async fn take_speculative<R: Runtime>(
    node: &Node<R>,
    take: peer::TakeSpeculative,
) -> Result<Option<WorkflowTask>, Error> {
    let key = take.offer.as_ref().and_then(|offer| offer.key);
    let leader = key.unwrap_or_default().node;
    if leader == node.id() {
        return give_speculative(node, &take).await;
    }
    take_at(node, leader, call::Call::TakeSpeculative(take)).await
}

/// Starts a speculative task of this node that a poller took, here or at another node. None if it is gone.
pub(crate) async fn give_speculative<R: Runtime>(
    node: &Node<R>,
    take: &TakeSpeculative,
) -> Result<Option<WorkflowTask>, Error> {
    let offer = take.offer.clone().unwrap_or_default();
    let run = offer
        .run_id
        .parse()
        .map_err(|_| Error::invalid("Invalid RunId."))?;
    let entity = EntityKey {
        namespace_id: offer.namespace_id,
        workflow_id: offer.workflow_id,
    };
    let id = offer.key.unwrap_or_default().id;
    let target = offer.versioning.and_then(|versioning| versioning.target);

    let taker = Taker {
        identity: &take.identity,
        request_id: &take.request_id,
        sticky: take.sticky,
        target: target.as_ref(),
    };
    let started = speculative_tasks::start_speculative(node, &entity, run, id, &taker).await?;
    started.map(|started| task_of(node, started)).transpose()
}

/// Adds history, queries and updates to a started task.
pub(crate) fn task_of<R: Runtime>(
    node: &Node<R>,
    started: WorkflowTaskStarted,
) -> Result<WorkflowTask, Error> {
    prolonged_task_of(node, started, &BTreeSet::new(), 0)
}

/// Builds the response for a started workflow task, with its queries, its updates and the first page of its history.
///
/// `prolonged` are the ids of the updates that the worker still has from the task before, which are not sent again.
/// `beside` is the size of the other parts of its response, which leave less room for history.
fn prolonged_task_of<R: Runtime>(
    node: &Node<R>,
    started: WorkflowTaskStarted,
    prolonged: &BTreeSet<String>,
    beside: usize,
) -> Result<WorkflowTask, Error> {
    let history_end = HistoryEnd::of_task(&started);
    let token = started.token.unwrap_or_default();
    let mut response = *started.response.unwrap_or_default();
    let (entity, run) = entity_of(&token)?;
    let group = node.route(&entity);

    response.queries = node.state().queries.attach(&entity, run, history_end);
    // The entry that started this task may also have accepted updates, which must not be sent again.
    speculative_tasks::forget_accepted(node, &entity, run)?;
    let updates = &node.state().updates;
    response.messages = updates.send(
        &entity,
        run,
        token.started_ns,
        token.started_event_id,
        history_end,
        prolonged,
    );

    let range = Range {
        first: started.first_event_id,
        end: started.next_event_id,
        batches: limits::HISTORY_PAGE_MAX,
        beside: beside + response.encoded_len(),
        ..Range::default()
    };
    let mut read = history::read_events(node, group, &entity, run, &range)?;
    let is_whole = read.next >= started.next_event_id;
    sometimes!(
        !is_whole,
        "workflow task: history continues on another page"
    );

    // Events that are not stored yet come last, so only a complete history can have them.
    if is_whole {
        read.events.extend(started.unwritten_events);
    }
    let rest = (!is_whole).then(|| read.position(run, started.next_event_id));
    response.history = Some(RawHistory {
        events: read.events,
    });
    Ok(WorkflowTask {
        token,
        response,
        rest,
    })
}

/// Makes a task of a query whose caller waits at this node. None if the caller is gone, another poller has the query, or the run cannot be read.
pub(crate) fn query_task<R: Runtime>(
    node: &Node<R>,
    pending: &PendingQuery,
    sticky: bool,
) -> Result<Option<WorkflowTask>, Error> {
    let group = node.route(&pending.entity);
    let run = pending.run;
    let Ok(record) = history::read_record(node, group, &pending.entity, run) else {
        return Ok(None);
    };

    // A sticky worker has the workflow in its cache and needs no history.
    let range = Range {
        first: if sticky { record.next_event_id } else { 1 },
        end: record.next_event_id,
        batches: limits::HISTORY_PAGE_MAX,
        beside: pending.query.encoded_len(),
        ..Range::default()
    };
    let read = history::read_events(node, group, &pending.entity, run, &range)?;
    let rest = (read.next < record.next_event_id).then(|| read.position(run, record.next_event_id));

    let token = TaskToken {
        kind: task_token::Kind::QueryTask as i32,
        namespace_id: pending.entity.namespace_id.clone(),
        workflow_id: pending.entity.workflow_id.clone(),
        run_id: run.to_string(),
        query_id: pending.id.clone(),
        ..TaskToken::default()
    };
    let response = api::PollWorkflowTaskQueueResponse {
        workflow_execution: Some(WorkflowExecution {
            workflow_id: pending.entity.workflow_id.clone(),
            run_id: run.to_string(),
        }),
        workflow_type: Some(WorkflowType {
            name: record.workflow_type.clone(),
        }),
        previous_started_event_id: record.last_completed_started_event_id,
        attempt: 1,
        history: Some(RawHistory {
            events: read.events,
        }),
        query: Some(pending.query.clone()),
        workflow_execution_task_queue: Some(TaskQueue {
            name: record.task_queue,
            kind: TaskQueueKind::Normal as i32,
            normal_name: String::new(),
        }),
        ..api::PollWorkflowTaskQueueResponse::default()
    };

    // This marks the query as taken, and fails if another poller was faster or the caller is gone.
    if !pending.taken() {
        return Ok(None);
    }
    Ok(Some(WorkflowTask {
        token,
        response,
        rest,
    }))
}

/// Completes a workflow task, at the leader of its shard. It proposes the worker's commands, gives the results of queries and updates
/// to their callers, and returns the tasks that the worker gets at once. For a page that is not the last, the result is empty.
pub(crate) async fn complete_workflow<R: Runtime>(
    node: &Node<R>,
    token: TaskToken,
    mut request: api::RespondWorkflowTaskCompletedRequest,
    mut invalid_inputs: Vec<InvalidInput>,
    proposal: Proposal,
) -> Result<WorkflowTaskCompletion, Error> {
    let (entity, run) = entity_of(&token)?;

    let is_paged = request.intermediate_page || request.page_number != 0;
    if is_paged {
        let received = Box::pin(super::completion_pages::receive(
            node,
            &token,
            Page {
                request,
                invalid_inputs,
            },
        ))
        .await?;
        let Some(whole) = received else {
            return Ok(WorkflowTaskCompletion::default());
        };
        request = whole.request;
        invalid_inputs = whole.invalid_inputs;
    }

    let group = node.route(&entity);
    // This refuses a completion above this leader's size limit, which a node with other settings may have let in.
    admit_completion(node, &entity.namespace_id, &request)?;
    // After a restore from a backup, the worker's cache may have events that were lost.
    if node.state().restored.record().is_some() {
        Box::pin(stale_caches::reject_first_response(
            node, group, &token, &request,
        ))
        .await?;
    }

    // While the shard gives out no tasks, the response must not carry any either. The exception is a forced task: it keeps a local
    // activity alive, which would run again without it.
    let dispatches = command_gate::would_admit(node, CommandKind::Dispatch, || group);
    request.return_new_workflow_task &= dispatches || request.force_create_new_workflow_task;
    super::eager_activities::decline_where_limited(
        node,
        &entity.namespace_id,
        dispatches,
        &mut request.commands,
    )
    .await;

    // Apply cannot look up Nexus endpoints, so the command carries what it must know of them.
    let nexus = endpoints::facts(
        node,
        &entity.namespace_id,
        &request.commands,
        invalid_inputs,
    )
    .await?;
    if let Some(facts) = &nexus {
        endpoints::audit_forbidden(node, &token, facts);
    }

    // The run's queries and updates wait for the outcome of this completion, until the claim and the lock are dropped.
    // Results of queries never enter the log.
    let query_results = std::mem::take(&mut request.query_results);
    let claimed_queries = node.state().queries.claim(&entity, run);
    let _updates_lock = speculative_tasks::lock_updates(node, &entity, run);
    let answers = Answers::of(&token, &request);
    let updates = &node.state().updates;
    let sent_updates = updates.sent_with(&entity, run, token.started_ns);
    let sent_update_ids: BTreeSet<String> = sent_updates.iter().map(id_of_update).collect();
    let command_types: Vec<CommandType> = request
        .commands
        .iter()
        .map(|command| command.command_type())
        .collect();

    // `updates_wait` tells apply whether the run needs another task, for updates that this one did not carry.
    let command = Command {
        namespace_id: entity.namespace_id.clone(),
        workflow_id: entity.workflow_id.clone(),
        op: Some(Op::CompleteWorkflowTask(CompleteWorkflowTask {
            sent_updates,
            updates_wait: updates.wait_since(&entity, run, token.started_ns),
            token: Some(token),
            request: Some(request),
            nexus,
        })),
        ..Command::default()
    };
    command_gate::admit(node, &command)?;
    let reply = propose::propose_here(node, group, command, proposal).await;

    // Updates learn of a failure too. Queries are answered only by a completion that was applied.
    update::end_updates(node, &entity, run, &answers, reply.as_ref().err())?;
    let reply = reply?;
    for (id, result) in query_results {
        claimed_queries.answer(&id, answer_of(result));
    }
    drop(claimed_queries);
    node.state()
        .meter
        .outcomes
        .commands(command_types.into_iter());

    let Some(reply::Reply::WorkflowTaskCompleted(completed)) = reply.reply else {
        return Err(Error::Internal(
            "unexpected response to a workflow task completion".into(),
        ));
    };
    let mut next_task = completed.workflow_task;
    if next_task.is_none() && answers.wants_next {
        next_task =
            speculative_tasks::start_speculative_inline(node, &entity, run, &answers.identity)
                .await?;
    }

    // After a heartbeat the worker still has the updates of this task, so the next one does not carry them again.
    let prolonged = if answers.heartbeat {
        sent_update_ids
    } else {
        BTreeSet::new()
    };
    let activity_bytes: usize = completed
        .activity_tasks
        .iter()
        .map(Message::encoded_len)
        .sum();
    let workflow_task = next_task
        .map(|started| prolonged_task_of(node, started, &prolonged, activity_bytes))
        .transpose()?;

    Ok(WorkflowTaskCompletion {
        response: completed.response.unwrap_or_default(),
        workflow_task,
        activity_tasks: completed.activity_tasks,
    })
}

fn id_of_update(request: &UpdateRequest) -> String {
    request
        .meta
        .as_ref()
        .map(|meta| meta.update_id.clone())
        .unwrap_or_default()
}

/// The workflow and the run that a task token names.
pub(crate) fn entity_of(token: &TaskToken) -> Result<(EntityKey, RunId), Error> {
    let run = token
        .run_id
        .parse()
        .map_err(|_| Error::invalid("Invalid RunId."))?;
    let entity = EntityKey {
        namespace_id: token.namespace_id.clone(),
        workflow_id: token.workflow_id.clone(),
    };
    Ok((entity, run))
}
