//! The end of the source. All its runs are terminated first, since only then can nothing more arrive. Then each history is compared with
//! the target's: what follows their common prefix has reached the source alone.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::{FutureExt, TryStreamExt};
use mainstay_api::RawHistory;
use mainstay_api::admin::ImportWorkflowRequest;
use mainstay_api::migration::IDENTITY;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{EventType, WorkflowIdReusePolicy};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as A};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::{duration, nanos, time_ns};
use mainstay_base::limits::IMPORT_SIZE_MAX;
use mainstay_base::sometimes;
use mainstay_base::sync::lock;
use mainstay_nexus::operation_token;

use crate::passes::{LIST_LAG, RunList, SETTLE_WITHIN};
use crate::run_checks::author;
use crate::runs::{Run, decoded, execution};
use crate::server::{call, found, request};
use crate::{Migration, Result};

pub(crate) const REASON: &str = "moved to Mainstay";
const COMPARE: &str = "compare its histories at the source and the target";
/// More than Temporal lets a history have.
const HISTORY_BYTES_MAX: usize = 3 * IMPORT_SIZE_MAX;
const ASKS_OTHERS: [EventType; 4] = [
    EventType::StartChildWorkflowExecutionInitiated,
    EventType::SignalExternalWorkflowExecutionInitiated,
    EventType::RequestCancelExternalWorkflowExecutionInitiated,
    EventType::NexusOperationScheduled,
];

impl Migration {
    pub(crate) async fn drain_source(&self) -> Result<()> {
        let leaves_work = !lock(&self.record).skipped_roots.is_empty();
        if !leaves_work {
            // First, or a signal-with-start would replace each terminated run.
            call!(self.source, api::DeprecateNamespaceRequest {}).await?;
        }
        self.fence_schedules().await?;
        let has_ended = self.terminate_runs().await?;
        self.terminate_activities().await?;
        let closed = RunList::ClosedSince(self.last_pass_ns());
        self.for_each_run(closed, &|info| {
            self.reconcile(info.execution.unwrap_or_default()).boxed()
        })
        .await?;
        if leaves_work && has_ended {
            self.unfence_queues().await
        } else {
            Ok(())
        }
    }

    /// Returns whether the lists have come to show them all as closed.
    async fn terminate_runs(&self) -> Result<bool> {
        let (is_listed, mut deadline, mut empty_rounds) = (&AtomicBool::new(false), None, 0);
        let terminate = |id: WorkflowExecution| async move {
            let may_be_skipped = !lock(&self.record).skipped_roots.is_empty();
            if may_be_skipped
                && self
                    .source
                    .describe(&id)
                    .await?
                    .is_some_and(|run| self.is_skipped(&run))
            {
                return Ok(());
            }
            is_listed.store(true, Ordering::Relaxed);
            let (workflow_execution, identity, reason) = (Some(id), IDENTITY.into(), REASON.into());
            let terminated = found(
                call!(
                    self.source,
                    api::TerminateWorkflowExecutionRequest {
                        workflow_execution,
                        identity,
                        reason
                    }
                )
                .await,
            )?;
            lock(&self.report).terminated_runs += u64::from(terminated.is_some());
            Ok(())
        };
        while deadline.is_none_or(|deadline| self.host.uptime() < deadline) {
            self.for_each_run(RunList::Open, &|info| {
                terminate(info.execution.unwrap_or_default()).boxed()
            })
            .await?;
            empty_rounds = if is_listed.swap(false, Ordering::Relaxed) {
                0
            } else {
                empty_rounds + 1
            };
            if empty_rounds == 2 {
                return Ok(true);
            }
            deadline.get_or_insert(self.host.uptime() + SETTLE_WITHIN.get());
            self.host.sleep(LIST_LAG.get()).await;
        }
        self.block(
            "namespace",
            &self.options.source,
            "the source still lists open runs",
            "stop its clients and workers, and repeat the command",
        );
        Ok(false)
    }

    async fn reconcile(&self, id: WorkflowExecution) -> Result<()> {
        let Some(run) = self
            .source
            .describe(&id)
            .await?
            .filter(|run| !self.is_skipped(run))
        else {
            return Ok(());
        };
        let _memory = self
            .histories
            .reserve(
                "",
                run.info
                    .history_size_bytes
                    .clamp(0, HISTORY_BYTES_MAX as i64) as usize,
            )
            .await;
        let Some(events) = found(self.source.history(&run, HISTORY_BYTES_MAX).await)? else {
            return Ok(());
        };
        if (events.len() as i64) < run.info.history_length {
            self.block(
                "workflow",
                &id.workflow_id,
                &format!("only the first {} of its events were read", events.len()),
                COMPARE,
            );
        }
        let known = match found(self.common_prefix(&id, &events).await)? {
            Some(length) => length,
            None => self.adopt(&run, &events).await?,
        };
        for event in decoded(events.get(known..).unwrap_or_default()) {
            let Some(author) = author(&event).map(str::to_owned) else {
                continue;
            };
            let what = format!(
                "event {} of run {} at the source, {:?} by {author:?}",
                event.event_id,
                id.run_id,
                event.event_type()
            );
            match self.deliver(&id, event).await {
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
            // What follows a reset has been applied again.
            if author == mainstay_engine::RESETTER {
                break;
            }
        }
        Ok(())
    }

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

    /// Deals with a run that the target does not know. Returns how many of its events need nothing more.
    async fn adopt(&self, run: &Run, events: &[Bytes]) -> Result<usize> {
        let (id, stopped_ns) = (&run.id.workflow_id, lock(&self.record).stopped_ns);
        let earlier = decoded(events)
            .take_while(|event| time_ns(event.event_time.as_ref()) <= stopped_ns)
            .count();
        let last = decoded(&events[events.len().saturating_sub(1)..])
            .next()
            .and_then(|event| event.attributes);
        let was_open = matches!(last, Some(A::WorkflowExecutionTerminatedEventAttributes(a)) if a.identity == IDENTITY);
        let Some(first) = decoded(events)
            .next()
            .filter(|first| was_open && (earlier > 0 || author(first).is_some()))
        else {
            return Ok(earlier);
        };
        if earlier > 0 {
            let problem = format!(
                "its run {} was open at the source, and the target does not have it",
                run.id.run_id
            );
            self.block(
                "workflow",
                id,
                &problem,
                "nothing, if it has closed and been deleted there; else use `mainstay workflow import`",
            );
            return Ok(earlier);
        }
        sometimes!("migration: late start passed on");
        let has_worked =
            decoded(events).any(|event| event.event_type() == EventType::WorkflowTaskCompleted);
        let adopted = match has_worked {
            // Its children were terminated with it, and its requests have reached only the source.
            true if decoded(events).any(|event| ASKS_OTHERS.contains(&event.event_type())) => {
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
            true if self
                .target
                .describe(&execution(id, ""))
                .await?
                .is_some_and(|it| it.info.first_run_id != run.id.run_id) =>
            {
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
            true => {
                let history = Some(RawHistory {
                    events: events[..events.len() - 1].to_vec(),
                });
                let (workflow_id, request_id, identity, reason) = (
                    id.clone(),
                    run.id.run_id.clone(),
                    IDENTITY.into(),
                    REASON.into(),
                );
                call!(
                    self.target,
                    ImportWorkflowRequest {
                        workflow_id,
                        history,
                        request_id,
                        identity,
                        reason
                    }
                )
                .await
                .map(drop)
            }
            false => self
                .target
                .call(&self.start_request(run, first))
                .await
                .map(drop),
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
        Ok(if has_worked { events.len() } else { 1 })
    }

    fn start_request(&self, run: &Run, first: HistoryEvent) -> api::StartWorkflowExecutionRequest {
        let Some(A::WorkflowExecutionStartedEventAttributes(a)) = first.attributes else {
            return Default::default();
        };
        let of_start = run
            .extended
            .request_id_infos
            .iter()
            .find(|(_, it)| it.event_type() == EventType::WorkflowExecutionStarted);
        let delay_ns = time_ns(run.info.execution_time.as_ref())
            .saturating_sub(self.now_ns())
            .min(nanos(a.first_workflow_task_backoff.as_ref()));
        api::StartWorkflowExecutionRequest {
            request_id: of_start.map_or(&run.id.run_id, |(id, _)| id).clone(),
            // No event has its policy, and this one runs nothing twice.
            workflow_id_reuse_policy: WorkflowIdReusePolicy::RejectDuplicate as i32,
            workflow_start_delay: duration(delay_ns)
                .filter(|_| delay_ns > 0 && a.cron_schedule.is_empty()),
            workflow_type: a.workflow_type,
            task_queue: a.task_queue,
            input: a.input,
            workflow_execution_timeout: a.workflow_execution_timeout,
            workflow_run_timeout: a.workflow_run_timeout,
            workflow_task_timeout: a.workflow_task_timeout,
            identity: a.identity,
            retry_policy: a.retry_policy,
            cron_schedule: a.cron_schedule,
            memo: a.memo,
            search_attributes: a.search_attributes,
            header: a.header,
            priority: a.priority,
            versioning_override: a.versioning_override,
            time_skipping_config: a.time_skipping_config,
            user_metadata: first.user_metadata,
            links: first.links,
            ..request!(
                self.target,
                api::StartWorkflowExecutionRequest {
                    workflow_id: run.id.workflow_id.clone()
                }
            )
        }
    }

    /// Sends a signal or a cancel request to the workflow's current run. Returns whether the event is one.
    async fn deliver(&self, run: &WorkflowExecution, event: HistoryEvent) -> Result<bool> {
        let (workflow_execution, request_id) = (
            Some(execution(&run.workflow_id, "")),
            format!("{}:{}", run.run_id, event.event_id),
        );
        match event.attributes {
            Some(A::WorkflowExecutionSignaledEventAttributes(a)) => {
                sometimes!("migration: late signal passed on");
                let signal = api::SignalWorkflowExecutionRequest {
                    request_id: if a.request_id.is_empty() {
                        request_id
                    } else {
                        a.request_id
                    },
                    signal_name: a.signal_name,
                    input: a.input,
                    identity: a.identity,
                    header: a.header,
                    ..request!(
                        self.target,
                        api::SignalWorkflowExecutionRequest {
                            workflow_execution,
                            links: event.links
                        }
                    )
                };
                self.target.call(&signal).await.map(|_| true)
            }
            Some(A::WorkflowExecutionCancelRequestedEventAttributes(a)) => {
                let (identity, reason) = (a.identity, a.cause);
                call!(
                    self.target,
                    api::RequestCancelWorkflowExecutionRequest {
                        workflow_execution,
                        request_id,
                        identity,
                        reason
                    }
                )
                .await
                .map(|_| true)
            }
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
