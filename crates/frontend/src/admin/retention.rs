//! The retention of one run: when it is deleted, and keeping it longer.

use mainstay_access::Caller;
use mainstay_api::admin::{GetRunRetentionRequest, KeepRunRequest, KeepRunResponse, RunRetention};
use mainstay_api::log::{KeepRun, command::Op};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::time::{nanos, time};
use mainstay_base::features;
use mainstay_engine::Error;
use mainstay_engine::close_rules::RETENTION_NS;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;

use super::Admin;
use crate::status::{CallResult, invalid};
use crate::validate;

impl<R: Runtime, S: Service> Admin<R, S> {
    /// Returns when a run is deleted, and what holds it.
    pub(super) async fn get_run_retention(
        &self,
        _: &Caller,
        request: GetRunRetentionRequest,
    ) -> CallResult<RunRetention> {
        let namespace = self.0.namespace(&request.namespace)?;
        self.read_retention(&namespace, &request.workflow_id, &request.run_id)
            .await
    }

    /// Keeps a run for a time from now on, or releases it.
    pub(super) async fn keep_run(
        &self,
        _: &Caller,
        request: KeepRunRequest,
    ) -> CallResult<KeepRunResponse> {
        let namespace = self.0.namespace(&request.namespace)?;
        let until_ns = match keep_for_ns(&request)? {
            Some(period_ns) => R::wall_clock().as_nanos().saturating_add(period_ns),
            None => 0,
        };

        // The command names its run, so that the response can, and a retry does not keep a run that has started meanwhile.
        let RunRetention { run_id, .. } = self
            .read_retention(&namespace, &request.workflow_id, &request.run_id)
            .await?;
        let keep = Op::KeepRun(KeepRun {
            run_id: run_id.clone(),
            until_ns,
        });
        self.0
            .execute(&namespace, &request.workflow_id, keep)
            .await?;

        Ok(KeepRunResponse {
            run_id,
            kept_until_time: time(until_ns),
        })
    }

    /// Validates the ids of a run, and reads its retention. An empty run id means the current run.
    async fn read_retention(
        &self,
        namespace: &Namespace,
        workflow_id: &str,
        run_id: &str,
    ) -> CallResult<RunRetention> {
        validate::workflow_id(workflow_id, self.0.blobs(namespace).existing_id_length())?;
        validate::run_id(run_id)?;
        if self.0.service.feature_level() < features::CLOSE_RULES {
            let text =
                "the retention of one run is available once all nodes of the cluster are upgraded";
            return Err(Error::FailedPrecondition(text.into()).into());
        }

        let execution = WorkflowExecution {
            workflow_id: workflow_id.into(),
            run_id: run_id.into(),
        };
        let read = self.0.service.run_retention(namespace.clone(), execution);
        Ok(read.await?)
    }
}

/// For how long a request keeps its run, in nanoseconds. `None` if it releases the run.
fn keep_for_ns(request: &KeepRunRequest) -> CallResult<Option<i64>> {
    let period_ns = match (&request.keep_for, request.release) {
        (Some(_), true) => return Err(invalid("keep_for and release cannot both be set")),
        (None, true) => return Ok(None),
        (None, false) => *RETENTION_NS.end(),
        (Some(period), false) => nanos(Some(period)),
    };

    if !RETENTION_NS.contains(&period_ns) {
        return Err(invalid("keep_for must be from 10s to 36500d"));
    }
    Ok(Some(period_ns))
}
