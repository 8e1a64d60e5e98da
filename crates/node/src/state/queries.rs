//! Queries that wait for a worker. They are only in memory: if this node dies, the caller's call goes to the next
//! leader.
//!
//! A query is *direct* (a worker gets it as a task of its own) or *buffered* (the run's next workflow task carries it).
//! The caller's side decides which, and waits for a [`QueryEvent`]. The worker's side finds the query by its id, or by
//! its run.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use mainstay_api::peer::QueryOffer;
use mainstay_api::record::TaskVersioning;
use mainstay_api::temporal::common::v1::Payloads;
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus;
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::query::v1::WorkflowQuery;
use mainstay_base::{RunId, sometimes};
use mainstay_engine::EntityKey;
use tokio::sync::mpsc;

use crate::lock;
use crate::state::history_end::HistoryEnd;

/// The result of a query.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum QueryOutcome {
    Answered(Option<Payloads>),
    Failed {
        message: String,
        failure: Box<Failure>,
    },
    /// The query was not sent to a worker, because the run has this status.
    Rejected(WorkflowExecutionStatus),
}

/// What the waiting caller is told.
#[derive(Debug)]
pub(crate) enum QueryEvent {
    Answered(QueryOutcome),
    /// A poller has taken the direct query.
    Taken,
    /// The worker of the sticky queue is gone.
    StickyUnavailable,
    /// The workflow task that carried the query ended without an answer. The caller looks at the run again.
    Released,
}

/// The facts about a query's run that decide which workers may answer it.
pub(crate) struct OfRun {
    pub(crate) task_queue: String,
    pub(crate) versioning: Option<TaskVersioning>,
}

/// A query that its caller waits for.
pub(crate) struct PendingQuery {
    pub(crate) id: String,
    pub(crate) entity: EntityKey,
    pub(crate) run: RunId,
    pub(crate) query: WorkflowQuery,
    /// Only a workflow task with this much history may carry it.
    required_history: HistoryEnd,
    /// Set when it is offered as a task.
    pub(crate) of_run: OnceLock<OfRun>,
    events: mpsc::UnboundedSender<QueryEvent>,
    /// Whether a worker has it as a task of its own. Until it answers, the query may be offered again, as to the next owner of the task queue.
    is_taken: AtomicBool,
    /// Whether a completion that may answer the query is being applied.
    is_claimed: AtomicBool,
    /// An answered query stays in the buffer until its caller wakes. This keeps it out of a task that starts meanwhile.
    is_answered: AtomicBool,
}

impl PendingQuery {
    /// Creates a query, and the channel on which its caller waits.
    ///
    /// The query is not yet registered or offered to a worker. Only a workflow task with at least `required_history`
    /// may carry it. The channel brings the answer, and before that any [`QueryEvent`] about the query's way to a
    /// worker.
    pub(crate) fn new(
        id: String,
        entity: EntityKey,
        run: RunId,
        query: WorkflowQuery,
        required_history: HistoryEnd,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<QueryEvent>) {
        let (events, receiver) = mpsc::unbounded_channel();
        let pending = Self {
            id,
            entity,
            run,
            query,
            required_history,
            of_run: OnceLock::new(),
            events,
            is_taken: AtomicBool::new(false),
            is_claimed: AtomicBool::new(false),
            is_answered: AtomicBool::new(false),
        };
        (Arc::new(pending), receiver)
    }

    /// The query as it is offered to the node that owns the task queue.
    pub(crate) fn offer(&self, me: u64, sticky: bool) -> QueryOffer {
        QueryOffer {
            node: me,
            id: self.id.clone(),
            namespace_id: self.entity.namespace_id.clone(),
            workflow_id: self.entity.workflow_id.clone(),
            run_id: self.run.to_string(),
            sticky,
            versioning: self.of_run.get().and_then(|run| run.versioning.clone()),
            normal_queue: self
                .of_run
                .get()
                .map(|run| run.task_queue.clone())
                .unwrap_or_default(),
            nexus: false,
        }
    }

    /// Tells the caller that a poller has the query. False if the poller may not have it: another one has, or the caller is gone.
    pub(crate) fn taken(&self) -> bool {
        let was_taken = self.is_taken.swap(true, Ordering::AcqRel);
        !was_taken && self.events.send(QueryEvent::Taken).is_ok()
    }

    pub(crate) fn is_taken(&self) -> bool {
        self.is_taken.load(Ordering::Acquire)
    }

    /// Tells the caller that the query has left its sticky queue without a worker.
    pub(crate) fn sticky_unavailable(&self) {
        let _gone = self.events.send(QueryEvent::StickyUnavailable);
    }

    /// Gives the caller the outcome. Returns false if the caller is gone.
    pub(crate) fn answer(&self, answer: QueryOutcome) -> bool {
        self.is_answered.store(true, Ordering::Release);
        self.events.send(QueryEvent::Answered(answer)).is_ok()
    }

    /// Whether a completion that may answer the query is being applied.
    pub(crate) fn is_claimed(&self) -> bool {
        self.is_claimed.load(Ordering::Acquire)
    }
}

#[derive(Default)]
struct QueryIndex {
    by_id: HashMap<String, Arc<PendingQuery>>,
    /// The queries that wait for the next workflow task of each run.
    buffered: BTreeMap<(EntityKey, RunId), Vec<Arc<PendingQuery>>>,
}

/// All queries that this node's callers wait for.
#[derive(Default)]
pub(crate) struct PendingQueries {
    index: Mutex<QueryIndex>,
}

/// Keeps a query findable until its caller is gone.
pub(crate) struct QueryGuard<'a> {
    queries: &'a PendingQueries,
    pending: Arc<PendingQuery>,
}

impl Drop for QueryGuard<'_> {
    fn drop(&mut self) {
        let mut index = lock(&self.queries.index);
        index.by_id.remove(&self.pending.id);
        index.unbuffer(&self.pending);
    }
}

impl QueryIndex {
    fn unbuffer(&mut self, pending: &PendingQuery) {
        let key = (pending.entity.clone(), pending.run);
        if let Some(waiting) = self.buffered.get_mut(&key) {
            waiting.retain(|other| other.id != pending.id);
            if waiting.is_empty() {
                self.buffered.remove(&key);
            }
        }
    }
}

impl PendingQueries {
    /// Makes a query findable by its id until the guard is dropped.
    pub(crate) fn register(&self, pending: Arc<PendingQuery>) -> QueryGuard<'_> {
        lock(&self.index)
            .by_id
            .insert(pending.id.clone(), Arc::clone(&pending));
        QueryGuard {
            queries: self,
            pending,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.index).by_id.is_empty()
    }

    /// The query with this id, if its caller still waits.
    pub(crate) fn find(&self, id: &str) -> Option<Arc<PendingQuery>> {
        lock(&self.index).by_id.get(id).cloned()
    }

    /// Lets the run's next workflow task carry the query. Returns false if too many queries wait for that task.
    pub(crate) fn buffer(&self, pending: &Arc<PendingQuery>, max: usize) -> bool {
        let mut index = lock(&self.index);
        let waiting = index
            .buffered
            .entry((pending.entity.clone(), pending.run))
            .or_default();
        if waiting.iter().any(|other| other.id == pending.id) {
            return true;
        }
        if waiting.len() >= max {
            return false;
        }

        waiting.push(Arc::clone(pending));
        true
    }

    /// Takes a query out of the buffer, so that no later workflow task carries it.
    pub(crate) fn unbuffer(&self, pending: &PendingQuery) {
        lock(&self.index).unbuffer(pending);
    }

    /// The queries that a starting workflow task with this much history carries.
    pub(crate) fn attach(
        &self,
        entity: &EntityKey,
        run: RunId,
        history: HistoryEnd,
    ) -> BTreeMap<String, WorkflowQuery> {
        let mut carried = BTreeMap::new();
        for pending in self.waiting(entity, run) {
            if history < pending.required_history {
                sometimes!("query: left out of a task that lacks earlier events");
            } else if !pending.is_answered.load(Ordering::Acquire) {
                carried.insert(pending.id.clone(), pending.query.clone());
            }
        }
        carried
    }

    /// The buffered queries of a run.
    fn waiting(&self, entity: &EntityKey, run: RunId) -> Vec<Arc<PendingQuery>> {
        let index = lock(&self.index);
        if index.buffered.is_empty() {
            return Vec::new();
        }
        index
            .buffered
            .get(&(entity.clone(), run))
            .cloned()
            .unwrap_or_default()
    }

    /// Claims a run's buffered queries for a completion of its workflow task that is about to be applied. They wait for its result.
    pub(crate) fn claim(&self, entity: &EntityKey, run: RunId) -> AnsweredByCompletion {
        let queries = self.waiting(entity, run);
        for pending in &queries {
            pending.is_claimed.store(true, Ordering::Release);
        }
        AnsweredByCompletion { queries }
    }
}

/// Queries that a completion may answer. When this is dropped, those without an answer wait for the next task.
pub(crate) struct AnsweredByCompletion {
    queries: Vec<Arc<PendingQuery>>,
}

impl AnsweredByCompletion {
    /// Gives a query's caller the answer.
    pub(crate) fn answer(&self, id: &str, answer: QueryOutcome) {
        if let Some(pending) = self.queries.iter().find(|pending| pending.id == id) {
            pending.answer(answer);
        }
    }
}

impl Drop for AnsweredByCompletion {
    fn drop(&mut self) {
        for pending in &self.queries {
            pending.is_claimed.store(false, Ordering::Release);
            let _gone = pending.events.send(QueryEvent::Released);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pending(id: &str) -> (Arc<PendingQuery>, mpsc::UnboundedReceiver<QueryEvent>) {
        let entity = EntityKey {
            namespace_id: "n".into(),
            workflow_id: "w".into(),
        };
        PendingQuery::new(
            id.into(),
            entity,
            RunId::from_bytes([1; 16]),
            WorkflowQuery::default(),
            HistoryEnd::EMPTY,
        )
    }

    #[test]
    fn a_completion_answers_some_queries_and_releases_the_others() {
        let queries = PendingQueries::default();
        let ((first, mut first_events), (second, mut second_events)) = (pending("a"), pending("b"));
        let _registered = (
            queries.register(Arc::clone(&first)),
            queries.register(Arc::clone(&second)),
        );
        assert!(queries.buffer(&first, 2) && queries.buffer(&second, 2));
        assert!(queries.buffer(&first, 2), "the same query is carried once");
        assert!(!queries.buffer(&pending("c").0, 2), "there are two");
        let carried = queries.attach(&first.entity, first.run, HistoryEnd::EMPTY);
        assert_eq!(carried.keys().collect::<Vec<_>>(), ["a", "b"]);

        let completion = queries.claim(&first.entity, first.run);
        assert!(
            first.is_claimed() && second.is_claimed(),
            "neither is sent to another worker meanwhile"
        );
        completion.answer("a", QueryOutcome::Answered(None));
        drop(completion);
        assert!(matches!(
            first_events.try_recv(),
            Ok(QueryEvent::Answered(QueryOutcome::Answered(None)))
        ));
        assert!(
            matches!(second_events.try_recv(), Ok(QueryEvent::Released)) && !second.is_claimed()
        );
    }

    #[test]
    fn a_query_is_forgotten_with_its_caller() {
        let queries = PendingQueries::default();
        let (query, events) = pending("a");
        let registered = queries.register(Arc::clone(&query));
        assert!(queries.buffer(&query, 1) && queries.find("a").is_some());
        drop(registered);
        assert!(
            queries.find("a").is_none()
                && queries
                    .attach(&query.entity, query.run, HistoryEnd::EMPTY)
                    .is_empty()
        );
        drop(events);
        assert!(!query.taken(), "a poller is given another task");
    }
}
