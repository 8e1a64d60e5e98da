//! Queries: a query is refused, sent to a worker as a task of its own, or carried by the run's next workflow task.
//! (Rules: docs/internals/temporal-semantics.md, "Queries".)
//!
//! A query may come before the run's first workflow task, as after a delayed start, a retry or by cron. It waits for
//! that task if the task comes within the caller's time. Any number of such queries may wait, since they sleep until
//! the run changes. Of the queries that a task carries there may be only a few.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, ResetStickyTaskQueue};
use mainstay_api::record::RunRecord;
use mainstay_api::temporal::common::v1::{Link, link};
use mainstay_api::temporal::enums::v1::{
    QueryRejectCondition, QueryResultType, ResourceExhaustedCause, WorkerDeploymentVersionStatus,
    WorkflowExecutionStatus as Status,
};
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::query::v1::{QueryRejected, WorkflowQueryResult};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{Knob, RunId, Timestamp, sometimes};
use mainstay_deployments::{Version, status_of};
use mainstay_engine::{EntityKey, Error};
use mainstay_matching::{QueueKey, QueueKind};
use mainstay_runtime::{Instant, Runtime, Select2, select2};
use tokio::sync::mpsc;

use crate::entities::history;
use crate::node::Node;
use crate::routing::{propose, queue_calls};
use crate::service::Namespace;
use crate::state::history_end::HistoryEnd;
use crate::state::matching::queries::OfferedQuery;
use crate::state::queries::{OfRun, PendingQuery, QueryEvent, QueryOutcome};
use crate::state::slots::Place;

/// A query fails at once if the workflow task has failed this often.
const FAILING_FROM_ATTEMPT: i32 = 3;

/// A query also fails after this many failures while it waits. Events in between restart the task's count of attempts,
/// but not this one.
const FAILURES_MAX: i32 = 2;

/// SDKs report only the first failure of a workflow task, and let later attempts time out. So after a failure, a worker
/// that has had the task for this long counts as failed.
const SILENT_FAILURE: Knob<mainstay_base::Duration> = Knob::new(
    "entities query: silent failure",
    mainstay_base::Duration::from_secs(3),
    &[mainstay_base::Duration::from_secs(4)],
);
/// A drained version counts as without workers if none takes a query in this time.
const DRAINED_VERSION_TIMEOUT: Knob<Duration> =
    Knob::near("entities query: drained within", Duration::from_secs(3));
const BUFFER_FULL: &str = "consistent query buffer is full, this may be caused by too many queries and workflow not able to process query fast enough";
const TIMED_OUT: &str = "query timed out before a worker could process it";
const NOT_SCHEDULED: &str = "Workflow task is not scheduled yet.";
const FAILING: &str = "Unable to query workflow due to Workflow Task in failed state.";

type QueryEvents = mpsc::UnboundedReceiver<QueryEvent>;

/// Takes a query out of its queue, also when its caller goes away. Without workers it would stay there for good.
struct OfferGuard<'a, R: Runtime> {
    node: &'a Node<R>,
    id: &'a str,
    offered: Option<OfferedQuery>,
}

impl<'a, R: Runtime> OfferGuard<'a, R> {
    fn offer(
        node: &'a Node<R>,
        pending: &'a Arc<PendingQuery>,
        queue: QueueKey,
        sticky: bool,
    ) -> Self {
        let offered = Some(node.state().dispatch.offer_query(
            Arc::clone(pending),
            queue,
            sticky,
            node.now(),
        ));
        Self {
            node,
            id: &pending.id,
            offered,
        }
    }

    /// Takes the query out of its queue. Returns whether no poller had taken it, as far as this node knows.
    fn retract(&mut self) -> bool {
        let dispatch = &self.node.state().dispatch;
        self.offered
            .take()
            .is_some_and(|offered| dispatch.retract_query(&offered, self.id, self.node.now()))
    }
}

impl<R: Runtime> Drop for OfferGuard<'_, R> {
    fn drop(&mut self) {
        self.retract();
    }
}

/// Answers QueryWorkflow at the leader of the workflow's shard. It waits up to `timeout` for a worker's result.
pub(crate) async fn ask<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    request: api::QueryWorkflowRequest,
    timeout: Duration,
) -> Result<api::QueryWorkflowResponse, Error> {
    let deadline = R::Instant::now() + timeout;
    let execution = request.execution.clone().unwrap_or_default();
    let entity = EntityKey {
        namespace_id: namespace.id.clone(),
        workflow_id: execution.workflow_id,
    };
    let group = node.route(&entity);
    let (run, record) = history::read_run(node, group, &entity, &execution.run_id)?;

    let rejected = |status: Status| api::QueryWorkflowResponse {
        query_rejected: Some(QueryRejected {
            status: status as i32,
        }),
        link: link_to(&namespace, &entity, run, "Query rejected"),
        query_result: None,
    };
    if is_rejected(&record, request.query_reject_condition()) {
        return Ok(rejected(record.status()));
    }

    let id = RunId::from_random(R::random()).to_string();
    let (pending, mut events) = PendingQuery::new(
        id,
        entity.clone(),
        run,
        request.query.unwrap_or_default(),
        HistoryEnd::required_by(&record),
    );
    let _registered = node.state().queries.register(Arc::clone(&pending));
    let answer = await_answer(node, group, &pending, &mut events, deadline).await?;

    match answer {
        QueryOutcome::Answered(query_result) => Ok(api::QueryWorkflowResponse {
            query_result,
            query_rejected: None,
            link: link_to(&namespace, &entity, run, "Query processed"),
        }),
        QueryOutcome::Failed { message, failure } => Err(Error::QueryFailed { message, failure }),
        QueryOutcome::Rejected(status) => Ok(rejected(status)),
    }
}

/// Brings a query to a worker and waits for its outcome. The way is chosen anew each time the run changes.
async fn await_answer<R: Runtime>(
    node: &Node<R>,
    group: u32,
    pending: &Arc<PendingQuery>,
    events: &mut QueryEvents,
    deadline: R::Instant,
) -> Result<QueryOutcome, Error> {
    let wait = node
        .state()
        .watchers
        .register(pending.entity.clone(), pending.run);
    // Whether the query came before the run's first workflow task was completed. Such a query may wait even if the buffer is full.
    let mut is_early = false;
    let mut failures = Failures::default();

    loop {
        let changed = wait.changed();
        let record = history::read_record(node, group, &pending.entity, pending.run)?;
        let mut until = deadline;

        // The query is claimed while a workflow task completion that may answer it is being applied. Nothing is decided
        // before the result of that.
        if !pending.is_claimed() {
            is_early |= !has_completed_a_task(&record);
            match way_of(&record)? {
                Way::Direct => {
                    node.state().queries.unbuffer(pending);
                    return ask_directly(node, pending, &record, events, deadline).await;
                }
                // A paused run gets no workflow task.
                Way::FirstTask { .. } if record.status() == Status::Paused => {
                    return Ok(QueryOutcome::Rejected(Status::Paused));
                }
                // The first task is not scheduled yet. The query waits for it, unless it is due after the deadline.
                Way::FirstTask { due } => {
                    if due > time_at(node, deadline) {
                        return Err(Error::WorkflowNotReady(NOT_SCHEDULED.into()));
                    }
                }
                // The query is buffered, so that the run's next workflow task carries it.
                Way::NextTask => {
                    let is_buffered = node
                        .state()
                        .queries
                        .buffer(pending, node.config().buffered_queries_max);
                    if !is_buffered && !is_early {
                        return Err(Error::ResourceExhausted {
                            cause: ResourceExhaustedCause::BusyWorkflow,
                            message: BUFFER_FULL.into(),
                        });
                    }
                }
            }

            // A query does not wait for a workflow task that keeps failing. `at` is when the task counts as failing.
            if let Some(at) = failures.are_enough_at(&record) {
                if at <= node.now() {
                    sometimes!("query: refused while the workflow task fails");
                    return Err(Error::WorkflowNotReady(FAILING.into()));
                }
                until = deadline.min(instant_of(node, at));
            }
        }

        match node.within(until, select2(events.recv(), changed)).await {
            // The workflow task may have failed silently by now, so the run is read again.
            None if until < deadline && !node.is_stopped() => {}
            None => {
                sometimes!("query: timed out waiting for a workflow task");
                return Err(Error::DeadlineExceeded(TIMED_OUT.into()));
            }
            Some(Select2::First(Some(QueryEvent::Answered(answer)))) => return Ok(answer),
            // The run has changed, or the event is no answer. The way is chosen again.
            Some(_) => {}
        }
    }
}

/// What the node's clock will show at an instant.
fn time_at<R: Runtime>(node: &Node<R>, instant: R::Instant) -> Timestamp {
    let left = instant.saturating_duration_since(R::Instant::now());
    node.now()
        + mainstay_base::Duration::from_nanos(i64::try_from(left.as_nanos()).unwrap_or(i64::MAX))
}

/// When the node's clock will show a time; now, if it did already.
fn instant_of<R: Runtime>(node: &Node<R>, time: Timestamp) -> R::Instant {
    let left = (time - node.now()).as_nanos().max(0).unsigned_abs();
    R::Instant::now() + Duration::from_nanos(left)
}

/// Sends the query as a task: to the sticky queue while its worker lives, otherwise to the normal queue.
async fn ask_directly<R: Runtime>(
    node: &Node<R>,
    pending: &Arc<PendingQuery>,
    record: &RunRecord,
    events: &mut QueryEvents,
    deadline: R::Instant,
) -> Result<QueryOutcome, Error> {
    let queue = |name: &str| QueueKey {
        namespace_id: pending.entity.namespace_id.clone(),
        name: name.to_string(),
        kind: QueueKind::Workflow,
    };
    // This is set only once, since a query gets here only once.
    let _already_set = pending.of_run.set(OfRun {
        task_queue: record.task_queue.clone(),
        versioning: mainstay_engine::versioning_of_tasks(record),
    });

    // A closed run may have events that no worker has seen, and a sticky queue gets no history. So only an open run
    // uses it.
    let sticky = queue(&record.sticky_queue);
    let may_use_sticky = record.close_ns == 0 && !record.sticky_queue.is_empty();
    if may_use_sticky && queue_calls::has_recent_poller(node, &sticky).await {
        let wait_limit = Duration::from_nanos(record.sticky_timeout_ns.max(0).unsigned_abs());
        let until = deadline.min(R::Instant::now() + wait_limit);
        let mut task = OfferGuard::offer(node, pending, sticky, true);
        let taken = node.within(until, next_task_event(events)).await;
        match taken.flatten() {
            Some(QueryEvent::Taken) => return receive_answer(node, events, deadline).await,
            Some(QueryEvent::Answered(answer)) => return Ok(answer),
            _ => {}
        }

        // The sticky worker has not taken the query in time, unless it does so while the offer is taken back.
        let was_still_queued = task.retract();
        if !was_still_queued && taken_late(events) {
            return receive_answer(node, events, deadline).await;
        }
        sometimes!("query: sticky worker did not take it");
        // This proposes to reset the run's sticky queue, so that later tasks go to the normal one.
        forget_sticky(node, pending).await;
    }

    // A new owner of the queue does not know the query, so it is offered again whenever the queues are assigned anew.
    let normal = queue(&record.task_queue);
    loop {
        let epoch = node.state().dispatch.owners().epoch;
        let _task = OfferGuard::offer(node, pending, normal.clone(), false);
        let answered = async {
            // If the run is pinned to a drained version, whose workers may be gone, the query fails early unless one of
            // them takes it.
            if let Some(version) = drained_version(node, pending)
                && !pending.is_taken()
            {
                let until = deadline.min(R::Instant::now() + DRAINED_VERSION_TIMEOUT.get());
                match node.within(until, next_task_event(events)).await {
                    Some(Some(QueryEvent::Answered(answer))) => return Ok(answer),
                    None if !node.is_stopped() => return Err(no_workers_of(&version)),
                    _ => {}
                }
            }
            receive_answer(node, events, deadline).await
        };
        let reassigned = node.state().members.queues_assigned_after(epoch);
        let outcome = select2(answered, reassigned).await;
        if let Select2::First(answer) = outcome {
            return answer;
        }
        sometimes!("query: offered again to a new queue owner");
    }
}

/// The version that the run is pinned to, if operators were told that its workers may go.
fn drained_version<R: Runtime>(node: &Node<R>, pending: &PendingQuery) -> Option<Version> {
    let versioning = pending
        .of_run
        .get()?
        .versioning
        .as_ref()
        .filter(|versioning| versioning.pinned)?;
    let version = Version::of(versioning.version.as_ref()?)?;
    let deployment = node
        .state()
        .deployments
        .get(&pending.entity.namespace_id, &version.deployment)?;
    let record = deployment
        .versions
        .iter()
        .find(|record| record.build_id == version.build)?;

    let is_drained = status_of(&deployment, record) == WorkerDeploymentVersionStatus::Drained;
    is_drained.then_some(version)
}

/// The error for a query that no worker of a drained version has taken, in Temporal's words.
fn no_workers_of(Version { build, .. }: &Version) -> Error {
    Error::FailedPrecondition(format!(
        "You are trying to query a closed Workflow that is PINNED to Worker Deployment Version {build}, but {build} is drained and has \
         no pollers to answer the query. Immediately: You can re-deploy Workers in this Deployment Version to take those queries, or \
         you can workflow update-options to change your workflow to AUTO_UPGRADE. For the future: In your infrastructure, consider \
         waiting longer after the last queried timestamp as reported in Describe Deployment before you sunset Workers. Or mark this \
         workflow as AUTO_UPGRADE."
    ))
}

/// The next event of a query that was offered as a task. It skips `Released`, which is left over from a workflow task that the query
/// has waited for earlier.
async fn next_task_event(heard: &mut QueryEvents) -> Option<QueryEvent> {
    loop {
        match heard.recv().await {
            Some(QueryEvent::Released) => {}
            news => return news,
        }
    }
}

/// Waits for the worker's answer, and ignores all other events.
async fn receive_answer<R: Runtime>(
    node: &Node<R>,
    heard: &mut QueryEvents,
    deadline: R::Instant,
) -> Result<QueryOutcome, Error> {
    loop {
        match node.within(deadline, heard.recv()).await.flatten() {
            Some(QueryEvent::Answered(answer)) => return Ok(answer),
            Some(_) => {}
            None => return Err(Error::DeadlineExceeded(TIMED_OUT.into())),
        }
    }
}

/// Resets the run's sticky queue, whose worker has not taken the query.
async fn forget_sticky<R: Runtime>(node: &Node<R>, pending: &PendingQuery) {
    let command = Command {
        namespace_id: pending.entity.namespace_id.clone(),
        workflow_id: pending.entity.workflow_id.clone(),
        op: Some(Op::ResetSticky(ResetStickyTaskQueue {
            run_id: pending.run.to_string(),
        })),
        ..Command::default()
    };
    // A closed or deleted run has no sticky queue to forget.
    let _refused = propose::propose(node, Place::of(&pending.entity), command).await;
}

/// Gives a worker's answer to the caller of a query that was sent as a task of its own.
pub(crate) fn answer_query<R: Runtime>(
    node: &Node<R>,
    query_id: &str,
    request: api::RespondQueryTaskCompletedRequest,
) -> Result<(), Error> {
    let gone = || Error::not_found("query task not found, or already expired");
    let pending = node.state().queries.find(query_id).ok_or_else(gone)?;

    // A task token is no credential, and the worker was authorized only for the namespace that its request names.
    let namespace = node.state().registry.by_id(&pending.entity.namespace_id);
    if namespace.is_some_and(|namespace| namespace.name != request.namespace) {
        return Err(gone());
    }

    let answer = match request.completed_type() {
        QueryResultType::Failed => failed(request.error_message, request.failure),
        _ => QueryOutcome::Answered(request.query_result),
    };
    if pending.answer(answer) {
        Ok(())
    } else {
        Err(gone())
    }
}

/// Whether a poller took the query just before it was taken back.
fn taken_late(heard: &mut QueryEvents) -> bool {
    while let Ok(news) = heard.try_recv() {
        if matches!(news, QueryEvent::Taken) {
            return true;
        }
    }
    false
}

/// The result of a query that a workflow task carried.
pub(crate) fn answer_of(result: WorkflowQueryResult) -> QueryOutcome {
    match result.result_type() {
        QueryResultType::Failed => failed(result.error_message, result.failure),
        _ => QueryOutcome::Answered(result.answer),
    }
}

fn failed(message: String, failure: Option<Failure>) -> QueryOutcome {
    QueryOutcome::Failed {
        message,
        failure: Box::new(failure.unwrap_or_default()),
    }
}

/// Whether the run's status meets the caller's condition for a rejection. A paused run rejects every query.
fn is_rejected(record: &RunRecord, condition: QueryRejectCondition) -> bool {
    let status = record.status();
    match condition {
        _ if status == Status::Paused => true,
        QueryRejectCondition::NotOpen => status != Status::Running,
        QueryRejectCondition::NotCompletedCleanly => {
            !matches!(status, Status::Running | Status::Completed)
        }
        QueryRejectCondition::Unspecified | QueryRejectCondition::None => false,
    }
}

/// How a query reaches a worker.
enum Way {
    /// As a task of its own.
    Direct,
    /// With the workflow task that is pending.
    NextTask,
    /// With the run's first workflow task, which is scheduled at this time at the earliest.
    FirstTask { due: Timestamp },
}

/// How a query about this run reaches a worker. An error if no worker can answer it.
fn way_of(record: &RunRecord) -> Result<Way, Error> {
    let open = matches!(record.status(), Status::Running | Status::Paused);
    let ever_completed = has_completed_a_task(record);
    let pending = record.workflow_task.as_ref();

    if !open && !ever_completed {
        let text = "Workflow execution closed before WorkflowTaskStarted event";
        return Err(Error::WorkflowNotReady(text.into()));
    }
    if pending.is_some_and(|task| task.attempt >= FAILING_FROM_ATTEMPT) {
        return Err(Error::WorkflowNotReady(FAILING.into()));
    }

    Ok(match pending {
        _ if !open => Way::Direct,
        Some(_) => Way::NextTask,
        None if ever_completed => Way::Direct,
        None => Way::FirstTask {
            due: shard_time(record, record.backoff_timer_ns),
        },
    })
}

fn has_completed_a_task(record: &RunRecord) -> bool {
    record.last_completed_started_event_id > 0
}

/// Counts failed workflow tasks while a query waits.
#[derive(Default)]
struct Failures {
    /// The run's count of failed tasks when the query came, or the lowest that it has had since.
    before: Option<i32>,
}

impl Failures {
    /// From when the workflow task counts as failing, so that the query must give up. None if there is no such time yet.
    fn are_enough_at(&mut self, record: &RunRecord) -> Option<Timestamp> {
        // A completed task resets the run's count.
        let failed = record.failed_tasks;
        let before = self.before.map_or(failed, |before| before.min(failed));
        self.before = Some(before);
        if failed - before >= FAILURES_MAX {
            // That is a time long past.
            return Some(Timestamp::default());
        }

        let task = record.workflow_task.as_ref()?;
        let is_running_retry = task.started_ns != 0 && failed > 0;
        if !is_running_retry {
            return None;
        }
        Some(shard_time(record, task.started_ns) + SILENT_FAILURE.get())
    }
}

/// Converts a time of the run, which may have skipped ahead, to the shard's time.
fn shard_time(record: &RunRecord, ns: i64) -> Timestamp {
    Timestamp::from_nanos(mainstay_engine::shard_ns(record, ns))
}

fn link_to(namespace: &Namespace, entity: &EntityKey, run: RunId, reason: &str) -> Option<Link> {
    let workflow = link::Workflow {
        namespace: namespace.name.clone(),
        workflow_id: entity.workflow_id.clone(),
        run_id: run.to_string(),
        reason: reason.into(),
    };
    Some(Link {
        variant: Some(link::Variant::Workflow(workflow)),
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::state::queries::PendingQueries;

    #[test]
    fn the_end_of_a_workflow_task_is_no_news_of_the_query_that_followed_it() {
        let entity = EntityKey {
            namespace_id: "n".into(),
            workflow_id: "w".into(),
        };
        let run = RunId::from_random(1);
        let (pending, mut heard) = PendingQuery::new(
            "q".into(),
            entity.clone(),
            run,
            Default::default(),
            HistoryEnd::EMPTY,
        );
        let queries = PendingQueries::default();
        assert!(queries.buffer(&pending, 1));
        drop(queries.claim(&entity, run));
        assert!(pending.taken());
        assert!(matches!(
            next_task_event(&mut heard).now_or_never(),
            Some(Some(QueryEvent::Taken))
        ));
    }
}
