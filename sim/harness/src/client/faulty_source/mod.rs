//! A proxy between `mainstay migrate` and its source, which makes the source late, slow, restricted, damaged or old.
//!
//! Workers, clients and oracles do not go through it, so they see the truth.

mod faults;
mod lists;
pub(super) mod old_version;

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::temporal::common::v1::DataBlob;
use mainstay_api::temporal::enums::v1::EncodingType;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sometimes;
use mainstay_base::sync::lock;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, jitter, trace};
use prost::Message;
use tonic::Status;

use super::Client;
pub use faults::{SourceFaults, Stage};
use lists::Lists;
pub(crate) use old_version::EXTENDED_INFO_SINCE;

/// The message with which a call is denied, as Temporal has it.
pub(crate) const DENIAL: &str = "Request unauthorized.";
/// The message with which a read fails although nothing is damaged.
pub(crate) const PASSING_FAILURE: &str = "the database has lost a connection";
/// There are fewer such failures than a run gets reads, so none of them may be taken for damage.
const PASSING_FAILURES_MAX: u32 = 3;
const LIST: &str = "/temporal.api.workflowservice.v1.WorkflowService/ListWorkflowExecutions";

/// The proxy. It outlives the command's processes.
pub(crate) struct FaultySource {
    pub(crate) faults: SourceFaults,
    state: Mutex<State>,
}

struct State {
    stage: Stage,
    lists: Lists,
    /// The workflows whose histories cannot be read.
    damaged: Vec<String>,
    /// How many calls were denied so far.
    denials: u64,
    /// How many reads have failed with [`PASSING_FAILURE`].
    passing_failures: u32,
    /// The second of the simulator's time in which `calls_in_second` were counted.
    second: u64,
    calls_in_second: u32,
}

impl FaultySource {
    pub(crate) fn new(faults: SourceFaults) -> Self {
        let state = State {
            stage: Stage::Prepare,
            lists: Lists::new(&faults),
            damaged: Vec::new(),
            denials: 0,
            passing_failures: 0,
            second: 0,
            calls_in_second: 0,
        };
        Self {
            faults,
            state: Mutex::new(state),
        }
    }

    /// The operator has come so far. At the last stage a hidden workflow appears in the lists.
    pub(crate) fn enter(&self, stage: Stage) {
        let mut state = lock(&self.state);
        state.stage = stage;
        if stage == Stage::Finish {
            state.lists.reveal();
        }
    }

    /// A client has just started this workflow, which lists show only after their lag.
    pub(crate) fn note_start(&self, workflow_id: &str) {
        lock(&self.state).lists.note_start(workflow_id);
    }

    /// Keeps a workflow out of all lists until the target is open.
    pub(crate) fn hide(&self, workflow_id: &str) {
        lock(&self.state).lists.hide(workflow_id);
    }

    /// From now on no history of this workflow can be read.
    pub(crate) fn damage(&self, workflow_id: &str) {
        lock(&self.state).damaged.push(workflow_id.into());
    }

    /// Whether [`Self::damage`] was called for this workflow.
    pub(crate) fn is_damaged(&self, workflow_id: &str) -> bool {
        lock(&self.state).damaged.iter().any(|id| id == workflow_id)
    }

    /// How many calls it has denied so far.
    pub(crate) fn denials(&self) -> u64 {
        lock(&self.state).denials
    }

    /// Passes one call on to the true source.
    pub(crate) async fn send(
        &self,
        client: &Client,
        path: &str,
        request: &[u8],
    ) -> Result<Bytes, Status> {
        let method = path.rsplit('/').next().unwrap_or_default();
        let is_slow = self.faults.delay_ms > 0;
        if is_slow {
            SimRuntime::sleep(Duration::from_millis(jitter(0..self.faults.delay_ms))).await;
        }

        self.admit(method, request)?;
        if let Some(minor) = self.faults.old_version {
            old_version::admit(minor, path, method, request)?;
        }

        let response = if method == "CountWorkflowExecutions" {
            self.count(client, path, request).await?
        } else {
            self.distort(method, request, client.send_encoded(path, request).await?)
        };

        if is_slow && jitter(0..30) == 0 {
            sometimes!("faulty source: an answer is lost");
            return Err(Status::deadline_exceeded("context deadline exceeded"));
        }
        Ok(match self.faults.old_version {
            Some(minor) => old_version::age(minor, method, response),
            None => response,
        })
    }

    /// Fails if the call is denied, is over the rate limit, or meets a damaged history or a failing database.
    fn admit(&self, method: &str, request: &[u8]) -> Result<(), Status> {
        let mut state = lock(&self.state);

        if let Some(denial) = &self.faults.denial
            && denial.method == method
            && denial.from <= state.stage
        {
            sometimes!("faulty source: a call is denied");
            state.denials += 1;
            return Err(Status::permission_denied(DENIAL));
        }

        let second = trace::now().as_secs();
        if state.second != second {
            state.second = second;
            state.calls_in_second = 0;
        }
        state.calls_in_second += 1;
        let limit = self.faults.calls_per_second;
        if limit > 0 && state.calls_in_second > limit {
            sometimes!("faulty source: a call is over the rate limit");
            return Err(Status::resource_exhausted("namespace rate limit exceeded"));
        }

        if method == "GetWorkflowExecutionHistory" {
            let read: api::GetWorkflowExecutionHistoryRequest = decoded(request);
            let workflow_id = read.execution.unwrap_or_default().workflow_id;
            if state.damaged.contains(&workflow_id) {
                sometimes!("faulty source: a history is damaged");
                return Err(Status::data_loss(
                    "corrupted history event batch, eventID is not contiguous",
                ));
            }
        }

        let reads_run = matches!(
            method,
            "DescribeWorkflowExecution" | "GetWorkflowExecutionHistory"
        );
        let may_fail = self.faults.delay_ms > 0 && state.passing_failures < PASSING_FAILURES_MAX;
        if reads_run && may_fail && jitter(0..40) == 0 {
            sometimes!("faulty source: a read fails once");
            state.passing_failures += 1;
            return Err(Status::internal(PASSING_FAILURE));
        }
        Ok(())
    }

    /// Notes what a successful call has changed, and turns its response into this source's.
    fn distort(&self, method: &str, request: &[u8], response: Bytes) -> Bytes {
        let State { stage, lists, .. } = &mut *lock(&self.state);
        let is_list_of_deployments_late = self.faults.list_lag_ms > 0 && *stage == Stage::Prepare;

        match method {
            "StartWorkflowExecution" => {
                let start: api::StartWorkflowExecutionRequest = decoded(request);
                lists.note_start(&start.workflow_id);
                response
            }
            "TerminateWorkflowExecution" => {
                let terminate: api::TerminateWorkflowExecutionRequest = decoded(request);
                lists.note_close(&terminate.workflow_execution.unwrap_or_default().run_id);
                response
            }
            "ListWorkflowExecutions" => changed(
                &response,
                |page: &mut api::ListWorkflowExecutionsResponse| {
                    let rows = std::mem::take(&mut page.executions);
                    page.executions = lists.distort(&decoded(request), rows);
                },
            ),
            "ListWorkerDeployments" if is_list_of_deployments_late => {
                api::ListWorkerDeploymentsResponse::default()
                    .encode_to_vec()
                    .into()
            }
            "GetWorkflowExecutionHistory" if self.faults.sends_raw_history => {
                changed(&response, encode_history)
            }
            _ => response,
        }
    }

    /// Counts the rows that the lists have, so that a count does not give away what they lack.
    async fn count(&self, client: &Client, path: &str, request: &[u8]) -> Result<Bytes, Status> {
        if lock(&self.state).lists.are_exact() {
            return client.send_encoded(path, request).await;
        }

        let api::CountWorkflowExecutionsRequest { namespace, query } = decoded(request);
        let mut list = api::ListWorkflowExecutionsRequest {
            namespace,
            query,
            ..Default::default()
        };
        let mut counted = api::CountWorkflowExecutionsResponse::default();
        loop {
            let response = client.send_encoded(LIST, &list.encode_to_vec()).await?;
            let page: api::ListWorkflowExecutionsResponse = decoded(&response);
            let rows = lock(&self.state).lists.distort(&list, page.executions);
            counted.count += rows.len() as i64;

            if page.next_page_token.is_empty() {
                return Ok(counted.encode_to_vec().into());
            }
            list.next_page_token = page.next_page_token;
        }
    }
}

/// Moves the events of a page into one encoded batch.
fn encode_history(page: &mut api::GetWorkflowExecutionHistoryResponse) {
    let batch = page.history.take().unwrap_or_default();
    page.raw_history = vec![DataBlob {
        encoding_type: EncodingType::Proto3 as i32,
        data: batch.encode_to_vec().into(),
    }];
}

pub(super) fn decoded<M: Message + Default>(encoded: &[u8]) -> M {
    M::decode(encoded).expect("a message decodes")
}

/// Decodes a message, changes it, and encodes it again.
pub(super) fn changed<M: Message + Default>(encoded: &[u8], change: impl FnOnce(&mut M)) -> Bytes {
    let mut message = decoded(encoded);
    change(&mut message);
    message.encode_to_vec().into()
}
