//! Reading histories, page by page and by long poll. Events stay encoded from the node to the wire.

use mainstay_api::temporal::enums::v1::HistoryEventFilterType;
use mainstay_api::temporal::workflowservice::v1::{
    GetWorkflowExecutionHistoryRequest, GetWorkflowExecutionHistoryResponse,
    GetWorkflowExecutionHistoryReverseRequest, GetWorkflowExecutionHistoryReverseResponse,
};
use mainstay_base::limits::HISTORY_PAGE_MAX;
use mainstay_engine::Error;
use mainstay_node::service::{HistoryPage, HistoryPosition, HistoryQuery, Service};
use mainstay_runtime::Runtime;

use super::{Call, Frontend, follow, redaction};
use crate::closing::stopping;
use crate::page_token;
use crate::status::CallResult;
use crate::token::Seal;
use crate::validate;

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Returns a page of a run's history, or only its close event, and long-polls for new events if requested. A run
    /// that is not found is looked for in archival. A caller that may only read gets no credentials of callbacks.
    pub(super) async fn get_workflow_execution_history(
        &self,
        call: Call<GetWorkflowExecutionHistoryRequest>,
    ) -> CallResult<GetWorkflowExecutionHistoryResponse> {
        let is_read_only = call.is_read_only_in(&call.request.namespace);
        let request = &call.request;
        let namespace = self.namespace(&request.namespace)?;
        let mut execution = validate::execution(request.execution.as_ref())?;

        let close_event_only =
            request.history_event_filter_type() == HistoryEventFilterType::CloseEvent;
        let seal = self.seal();
        let token = &request.next_page_token;
        // The `false` here and where the next token is written says that the history is not read in reverse.
        let position = match page_token::read(
            |sealed| self.open_token(sealed),
            token,
            &execution.run_id,
            false,
        ) {
            // The token may be from a cluster that this one was restored from. A wait for the result then begins again.
            Err(refusal) if close_event_only => {
                Some(self.wait_again(token, &execution.run_id).ok_or(refusal)?)
            }
            position => position?,
        };
        if let Some(position) = &position {
            execution.run_id = position.run_id.clone();
        }

        let run_id = execution.run_id.clone();
        // A wait ends before the caller's timeout, `budget`, and before its credentials expire, after `valid_for`.
        // `skip_unwritten` leaves out the events that are not written to the history yet.
        let query = HistoryQuery {
            execution,
            position: position.clone(),
            page_size: page_size(request.maximum_page_size),
            wait_new_event: request.wait_new_event,
            close_event_only,
            reverse: false,
            skip_unwritten: call.skip_unwritten,
            timeout: call
                .budget
                .within(self.config.history_timeout.min(call.valid_for)),
        };

        // SDKs set `skip_archival` on every long poll, and programs may count on it. The user of `temporal workflow
        // result` has named the run, and has no flag to unset the field.
        let is_wait_of_cli = call.is_temporal_cli && request.wait_new_event;
        let skips_archival = request.skip_archival && !is_wait_of_cli;
        let may_be_in_archival = !skips_archival && call.may_read_archival(&query.execution);
        let fallback = may_be_in_archival.then(|| (namespace.clone(), query.clone()));

        let read = self.service.history(namespace, query);
        let read = if request.wait_new_event {
            // The empty answer of a shutdown always has a token: an empty page without one would say that the history is over.
            let empty = || HistoryPage {
                next: Some(position.unwrap_or_else(|| wait_from_beginning(run_id))),
                ..HistoryPage::default()
            };
            self.closing.long_poll(read, empty).await
        } else if close_event_only {
            self.closing
                .unless(read)
                .await
                .unwrap_or_else(|| Err(stopping()))
        } else {
            read.await
        };

        let (mut page, is_from_archival) = match (read, fallback) {
            (Err(missing @ Error::NotFound(_)), Some((namespace, query))) => {
                // Boxed, because every wait for a result would otherwise carry this rare future's size.
                let page =
                    Box::pin(self.history_from_archival(namespace, query, call.budget)).await?;
                (page.ok_or(missing)?, true)
            }
            (read, _) => (read?, false),
        };

        // Without `follows_next_run`, a client finds the next run of a retry or a cron schedule only in a
        // continue-as-new.
        if close_event_only && !call.follows_next_run {
            follow::as_continued(&mut page.history);
        }
        if is_read_only {
            redaction::history(&mut page.history)?;
        }

        let next = if close_event_only && !request.wait_new_event {
            None
        } else {
            page.next
        };
        Ok(GetWorkflowExecutionHistoryResponse {
            history: Some(page.history),
            next_page_token: page_token::write(seal, next, false),
            archived: is_from_archival,
            propagated_nexus_serialization_context: page.nexus_context.map(|context| *context),
            ..Default::default()
        })
    }

    /// If a token is from a cluster that this one was restored from: the position at which its wait for a result begins
    /// again. Paging cannot go on like that, since the history may differ now.
    fn wait_again(&self, token: &[u8], run_id: &str) -> Option<HistoryPosition> {
        let read = |cluster: &String| {
            page_token::read(
                |sealed| Seal::new(cluster).open(sealed),
                token,
                run_id,
                false,
            )
            .ok()?
        };
        let HistoryPosition { run_id, .. } = self.service.restored_from().iter().find_map(read)?;
        Some(wait_from_beginning(run_id))
    }

    /// Returns a page of a run's written events, newest first. A run that is not found is looked for in archival. A
    /// caller that may only read gets no credentials of callbacks.
    pub(super) async fn get_workflow_execution_history_reverse(
        &self,
        call: Call<GetWorkflowExecutionHistoryReverseRequest>,
    ) -> CallResult<GetWorkflowExecutionHistoryReverseResponse> {
        let is_read_only = call.is_read_only_in(&call.request.namespace);
        let request = &call.request;
        let namespace = self.namespace(&request.namespace)?;
        let mut execution = validate::execution(request.execution.as_ref())?;

        let seal = self.seal();
        let token = &request.next_page_token;
        // The `true` here and where the next token is written binds the token to the reverse direction.
        let position = page_token::read(
            |sealed| self.open_token(sealed),
            token,
            &execution.run_id,
            true,
        )?;
        if let Some(position) = &position {
            execution.run_id = position.run_id.clone();
        }

        let query = HistoryQuery {
            execution,
            position,
            page_size: page_size(request.maximum_page_size),
            reverse: true,
            skip_unwritten: true,
            ..HistoryQuery::default()
        };
        let mut page = match self.service.history(namespace.clone(), query.clone()).await {
            Err(missing @ Error::NotFound(_)) if call.may_read_archival(&query.execution) => {
                let page =
                    Box::pin(self.history_from_archival(namespace, query, call.budget)).await?;
                page.ok_or(missing)?
            }
            read => read?,
        };
        if is_read_only {
            redaction::history(&mut page.history)?;
        }

        Ok(GetWorkflowExecutionHistoryReverseResponse {
            history: Some(page.history),
            next_page_token: page_token::write(seal, page.next, true),
        })
    }
}

/// The position of a long poll from a run's first event.
fn wait_from_beginning(run_id: String) -> HistoryPosition {
    HistoryPosition {
        run_id,
        event_id: 1,
        wait: true,
        ..HistoryPosition::default()
    }
}

/// The number of events on a page: as requested, or the maximum if the request is out of range.
fn page_size(requested: i32) -> usize {
    usize::try_from(requested)
        .ok()
        .filter(|size| (1..=HISTORY_PAGE_MAX).contains(size))
        .unwrap_or(HISTORY_PAGE_MAX)
}
