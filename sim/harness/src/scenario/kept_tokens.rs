//! A client keeps its page tokens while a standby takes over. After a planned switchover they all go on. After a loss a history may
//! differ from the pages that were read, so only a wait for a result does.

use std::time::Duration;

use mainstay_api::temporal::enums::v1::HistoryEventFilterType;
use mainstay_api::temporal::workflowservice::v1::GetWorkflowExecutionHistoryRequest as Request;
use mainstay_base::sometimes;
use tonic::Code;

use crate::client::{CALL_TIMEOUT, Client, NAMESPACE, insist};
use crate::oracle::Run;
use crate::violation::{Invariant, ensure};

const RUNS_MAX: usize = 3;
/// The server ends a long poll before its deadline, with a token.
const WAIT: Duration = Duration::from_secs(3);

/// Requests for the next page.
pub struct KeptTokens(Vec<Request>);

impl KeptTokens {
    /// Reads the first event of some runs, and waits for their results.
    pub async fn take(client: Client) -> Self {
        let mut kept = Vec::new();
        for run in client
            .list("")
            .await
            .unwrap_or_default()
            .into_iter()
            .take(RUNS_MAX)
        {
            let first = Request {
                namespace: NAMESPACE.into(),
                execution: run.execution,
                ..Request::default()
            };
            let history_event_filter_type = HistoryEventFilterType::CloseEvent as i32;
            let wait = Request {
                wait_new_event: true,
                history_event_filter_type,
                ..first.clone()
            };
            for request in [
                Request {
                    maximum_page_size: 1,
                    ..first
                },
                wait,
            ] {
                let page = insist!(
                    client.stub,
                    WAIT,
                    get_workflow_execution_history,
                    request.clone()
                );
                let token = page
                    .ok()
                    .map(|page| page.next_page_token)
                    .filter(|token| !token.is_empty());
                kept.extend(token.map(|next_page_token| Request {
                    next_page_token,
                    ..request
                }));
            }
        }
        Self(kept)
    }

    /// Sends them to the new cluster, in which these runs have closed.
    pub async fn check(self, client: Client, runs: Vec<Run>, is_lossless: bool) {
        for request in self.0 {
            let Some(run) = runs
                .iter()
                .find(|run| Some(&run.execution) == request.execution.as_ref())
            else {
                continue;
            };
            let page = insist!(
                client.stub,
                CALL_TIMEOUT,
                get_workflow_execution_history,
                request.clone()
            );
            let event = page.map(|page| page.history.unwrap_or_default().events.first().cloned());
            let is_right = match (&event, request.wait_new_event) {
                // A run that was retried or continued by cron ends with another event for SDKs that do not follow it.
                (Ok(event), true) => {
                    event.as_ref() == run.raw.last()
                        || run.fate.successor.is_some() && event.is_some()
                }
                (Ok(event), false) => {
                    is_lossless && event.as_ref().is_some_and(|it| run.raw[1..].contains(it))
                }
                (Err(status), is_wait) => {
                    !is_wait && !is_lossless && status.code() == Code::InvalidArgument
                }
            };
            sometimes!(
                request.wait_new_event,
                "standby: a wait for a result goes on in the new cluster"
            );
            ensure(is_right, Invariant::StandbyFollows, || {
                format!("lossless: {is_lossless}; {request:?} gets {event:?}")
            });
        }
    }
}
