//! Passes on what has reached only the source. Each history there is compared with the target's: the events after their
//! common prefix are signals and cancel requests to deliver, or blockers.

use bytes::Bytes;
use futures_util::TryStreamExt;
use mainstay_api::RawHistory;
use mainstay_api::admin::ImportWorkflowRequest;
use mainstay_api::migration::IDENTITY;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{EventType, WorkflowIdReusePolicy};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as A};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::time_ns;
use mainstay_base::limits::IMPORT_SIZE_MAX;
use mainstay_base::sometimes;
use mainstay_base::sync::lock;
use mainstay_nexus::operation_token;

use crate::finish::REASON;
use crate::roster::Copied;
use crate::run_checks::author;
use crate::runs::{Run, decoded, execution};
use crate::server::{call, found, request};
use crate::terminated::is_termination_by_finish;
use crate::{Migration, Result, requests};

/// The remedy of most blockers of this step.
const COMPARE: &str =
    "compare its histories at the source and the target, and then add --accept-leftovers";
/// More than Temporal lets a history have.
const HISTORY_BYTES_MAX: usize = 3 * IMPORT_SIZE_MAX;
/// The events by which a run acts on another workflow or a service.
const ASKS_OTHERS: [EventType; 4] = [
    EventType::StartChildWorkflowExecutionInitiated,
    EventType::SignalExternalWorkflowExecutionInitiated,
    EventType::RequestCancelExternalWorkflowExecutionInitiated,
    EventType::NexusOperationScheduled,
];

impl Migration {
    /// Compares a run of the source with its copy at the target. What a client or worker has caused only at the
    /// source is delivered to the target if it is a signal or a cancel request. Anything else, or a refusal, is
    /// reported as a blocker, which keeps the migration's next phase from beginning.
    pub(crate) async fn reconcile(&self, run: &Run) -> Result<()> {
        let id = &run.id;
        let history_bytes = run
            .info
            .history_size_bytes
            .clamp(0, HISTORY_BYTES_MAX as i64) as usize;
        // The quota bounds the memory of all histories that are being read. It has one tenant, with an empty name.
        let _memory = self.histories.reserve("", history_bytes).await;
        let events = self.source_history(run, HISTORY_BYTES_MAX).await?;
        if (events.len() as i64) < run.info.history_length {
            self.block(
                "workflow",
                &id.workflow_id,
                &format!("only the first {} of its events were read", events.len()),
                COMPARE,
            );
        }

        // These leading events need no delivery. `adopt` handles a run of which the target has no copy.
        let settled_events = match found(self.common_prefix(id, &events).await)? {
            Some(length) => length,
            None => self.adopt(run, &events).await?,
        };

        // Only events that a client or a worker has caused have an author.
        for event in decoded(events.get(settled_events..).unwrap_or_default()) {
            if is_termination_by_finish(&event) {
                break;
            }
            let Some(author) = author(&event).map(str::to_owned) else {
                continue;
            };
            let what = format!(
                "event {} of run {} at the source, {:?} by {author:?}",
                event.event_id,
                id.run_id,
                event.event_type()
            );

            match self.deliver(id, event).await {
                Ok(true) => lock(&self.report).delivered_requests += 1,
                Ok(false) => self.block(
                    "workflow",
                    &id.workflow_id,
                    &format!("{what}, has happened there alone"),
                    COMPARE,
                ),
                Err(error) => self.block(
                    "workflow",
                    &id.workflow_id,
                    &format!("{what}, cannot be delivered: {}", error.refusal()?),
                    COMPARE,
                ),
            }

            // The events that follow a reset were only reapplied by it, so they are not delivered.
            if author == mainstay_engine::RESETTER {
                break;
            }
        }
        Ok(())
    }

    /// Counts the leading `events` that the target's history of this run has too. Fails with NOT_FOUND if
    /// the target does not have the run.
    async fn common_prefix(&self, id: &WorkflowExecution, events: &[Bytes]) -> Result<usize> {
        let mut copied = self.target.list(request!(
            self.target,
            api::GetWorkflowExecutionHistoryRequest {
                execution: Some(id.clone())
            }
        ));
        let mut length = 0;
        // The import may have changed the first event.
        while let Some(copy) = copied.try_next().await?
            && let Some(original) = events.get(length)
            && (length == 0 || is_same_event(original, &copy))
        {
            length += 1;
        }
        Ok(length)
    }

    /// Handles a run of the source that the target does not have, and that the cutover has not missed. Returns how many
    /// of its leading events need no delivery.
    ///
    /// A run that a client started after the cutover, and that this step has terminated, is started again
    /// at the target.
    async fn adopt(&self, run: &Run, events: &[Bytes]) -> Result<usize> {
        let id = &run.id.workflow_id;
        // This is the cutover: since then no client or worker should have used the source.
        let stopped_ns = lock(&self.record).stopped_ns;
        let events_before_cutover = decoded(events)
            .take_while(|event| time_ns(event.event_time.as_ref()) <= stopped_ns)
            .count();

        let Some(first) = decoded(events).next() else {
            return Ok(0);
        };
        if events_before_cutover > 0 || self.was_copied(run) == Copied::Yes {
            return Ok(events_before_cutover.max(1));
        }

        // Repeating it while it is open would run it twice.
        if run.is_open() {
            self.block(
                "workflow",
                id,
                "it was started at the source after the cutover, and is still open there",
                "repeat the command when the source lets it be terminated",
            );
            return Ok(events.len());
        }

        // Only a run that the migration itself has terminated was still open.
        let was_open =
            decoded(&events[events.len() - 1..]).any(|last| is_termination_by_finish(&last));
        if !was_open {
            return Ok(0);
        }

        // A child, or the successor of another run, was not started by a client.
        if author(&first).is_none() {
            return Ok(0);
        }
        self.repeat_late_start(run, first, events).await
    }

    /// Repeats at the target a run that a client started at the source after the cutover. If a worker has
    /// run it, its history is imported; otherwise only its start is sent. Returns how many of its leading
    /// events need no delivery.
    async fn repeat_late_start(
        &self,
        run: &Run,
        first: HistoryEvent,
        events: &[Bytes],
    ) -> Result<usize> {
        sometimes!("migration: late start passed on");
        let id = &run.id.workflow_id;
        let has_worked =
            decoded(events).any(|event| event.event_type() == EventType::WorkflowTaskCompleted);

        if has_worked {
            // Its children were terminated with it, and its requests have reached only the source.
            if decoded(events).any(|event| ASKS_OTHERS.contains(&event.event_type())) {
                let problem = format!(
                    "a worker has run it at the source as run {}, where it has started a child or sent a request to another workflow or service",
                    run.id.run_id
                );
                self.block(
                    "workflow",
                    id,
                    &problem,
                    "read its history at the source, and repeat at the target what is still needed",
                );
                return Ok(events.len());
            }

            let is_id_taken = self
                .target
                .describe(&execution(id, ""))
                .await?
                .is_some_and(|current| current.info.first_run_id != run.id.run_id);
            if is_id_taken {
                self.block(
                    "workflow",
                    id,
                    &format!(
                        "a worker has run it at the source as run {}, and the target has its id",
                        run.id.run_id
                    ),
                    COMPARE,
                );
                return Ok(events.len());
            }
        }

        let adopted = if has_worked {
            // The last event is the termination by this step.
            let history = Some(RawHistory {
                events: events[..events.len() - 1].to_vec(),
            });
            call!(
                self.target,
                ImportWorkflowRequest {
                    workflow_id: id.clone(),
                    history,
                    request_id: run.id.run_id.clone(),
                    identity: IDENTITY.into(),
                    reason: REASON.into()
                }
            )
            .await
            .map(drop)
        } else {
            self.target
                .call(&self.start_request(run, first))
                .await
                .map(drop)
        };

        match adopted {
            Ok(()) => lock(&self.report).delivered_requests += 1,
            Err(error) => self.block(
                "workflow",
                id,
                &format!(
                    "its start at the source cannot be repeated: {}",
                    error.refusal()?
                ),
                COMPARE,
            ),
        }
        // If only the start was sent, the caller still delivers the signals and cancel requests after the first event.
        Ok(if has_worked { events.len() } else { 1 })
    }

    /// Rebuilds the request that started a run from its first event, for the target.
    fn start_request(&self, run: &Run, first: HistoryEvent) -> api::StartWorkflowExecutionRequest {
        // With the original request id, the target deduplicates a start that the client has repeated there.
        let original_request = run
            .extended
            .request_id_infos
            .iter()
            .find(|(_, request)| request.event_type() == EventType::WorkflowExecutionStarted);

        api::StartWorkflowExecutionRequest {
            request_id: original_request
                .map_or(&run.id.run_id, |(id, _)| id)
                .clone(),
            // No event records the original policy, and this one runs nothing twice.
            workflow_id_reuse_policy: WorkflowIdReusePolicy::RejectDuplicate as i32,
            namespace: self.target.namespace.clone(),
            workflow_id: run.id.workflow_id.clone(),
            // The source has called them when it terminated the run.
            completion_callbacks: Vec::new(),
            ..requests::start_workflow(first, self.now_ns()).unwrap_or_default()
        }
    }

    /// Sends a signal or a cancel request to the workflow's current run. Returns whether the event is one.
    async fn deliver(&self, run: &WorkflowExecution, event: HistoryEvent) -> Result<bool> {
        let workflow_execution = Some(execution(&run.workflow_id, ""));
        // The same event always gets the same id, so repeating this step delivers nothing twice.
        let request_id = format!("{}:{}", run.run_id, event.event_id);

        if let Some(mut signal) = requests::signal(&run.workflow_id, &event, &request_id) {
            sometimes!("migration: late signal passed on");
            signal.namespace.clone_from(&self.target.namespace);
            return self.target.call(&signal).await.map(|_| true);
        }

        match event.attributes {
            Some(A::WorkflowExecutionCancelRequestedEventAttributes(a)) => call!(
                self.target,
                api::RequestCancelWorkflowExecutionRequest {
                    workflow_execution,
                    request_id,
                    identity: a.identity,
                    reason: a.cause
                }
            )
            .await
            .map(|_| true),
            _ => Ok(false),
        }
    }
}

/// Whether an event of the target is the copy of one of the source.
fn is_same_event(original: &Bytes, copy: &Bytes) -> bool {
    // The order of a map's entries differs between two reads, and the import may have marked an operation token.
    let comparable = |encoded: &Bytes| {
        let mut event = decoded(std::slice::from_ref(encoded)).next()?;
        if let Some(A::NexusOperationStartedEventAttributes(started)) = &mut event.attributes {
            operation_token::unmark(started);
        }
        Some(event)
    };
    original == copy || comparable(original) == comparable(copy)
}
