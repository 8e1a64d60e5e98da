//! `workflow resume ID`: the timers, messages and tasks of a workflow that was set aside go on.

use std::collections::BTreeSet;

use clap::Args;
use mainstay_api::admin::ResumeWorkflowRequest;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use super::error::ResumeError;
use crate::client::{ClientError, ClientFlags, Target};
use crate::commands::cluster::status;
use crate::output::say;

/// Flags of `workflow resume`.
#[derive(Debug, Args)]
pub struct ResumeFlags {
    /// The workflow id, as `mainstay cluster check` names it.
    #[arg(value_name = "ID", required_unless_present = "all")]
    pub workflow_id: Option<String>,
    /// Its namespace. Also TEMPORAL_NAMESPACE.
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// Resumes all workflows that are set aside, in all namespaces.
    #[arg(long, conflicts_with_all = ["workflow_id", "namespace"])]
    pub all: bool,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Resumes the workflow that the flags name, or all.
pub fn run(flags: &ResumeFlags) -> Result<(), ResumeError> {
    let target = Target::new(&flags.client.connect, flags.namespace.as_deref())?;
    TokioRuntime::new(1).block_on(async {
        match &flags.workflow_id {
            Some(workflow_id) => Ok(resume(&target, target.namespace(), workflow_id).await?),
            None => resume_all(&target).await,
        }
    })
}

async fn resume(target: &Target, namespace: &str, workflow_id: &str) -> Result<(), ClientError> {
    let request = ResumeWorkflowRequest {
        namespace: namespace.to_owned(),
        workflow_id: workflow_id.to_owned(),
    };
    target
        .admin()
        .await?
        .resume_workflow(request)
        .await
        .map_err(|refusal| target.call_error(&refusal))?;

    say(format_args!(
        "workflow {workflow_id:?} in namespace {namespace:?} is resumed"
    ));
    Ok(())
}

/// Tries once to resume each workflow that is set aside: its timers, messages and tasks wait, because one of its log
/// entries failed to apply. The cluster's status names only the first few of each shard, so it is read again until it
/// names no new one.
async fn resume_all(target: &Target) -> Result<(), ResumeError> {
    let mut tried = BTreeSet::new();
    let mut errors = Vec::new();

    loop {
        let status = status::of(target).await?;
        let tried_before = tried.len();

        let groups = status.nodes.iter().flat_map(|node| &node.groups);
        for workflow in groups.flat_map(|group| &group.set_aside) {
            let is_new = tried.insert((workflow.namespace.clone(), workflow.workflow_id.clone()));
            if is_new
                && let Err(error) = resume(target, &workflow.namespace, &workflow.workflow_id).await
            {
                errors.push(error);
            }
        }

        if tried.len() == tried_before {
            break;
        }
    }

    if tried.is_empty() {
        say("no workflow is set aside");
    }

    let count = errors.len();
    match errors.into_iter().next() {
        Some(first) => Err(ResumeError::Incomplete { count, first }),
        None => Ok(()),
    }
}
