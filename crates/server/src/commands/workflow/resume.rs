//! `workflow resume ID`: the timers, messages and tasks of a workflow that was set aside go on.

use std::collections::BTreeSet;

use clap::Args;
use mainstay_api::admin::ResumeWorkflowRequest;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use crate::Failure;
use crate::client::{ClientFlags, Target};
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

pub fn run(flags: &ResumeFlags) -> Result<(), Failure> {
    let target = Target::new(&flags.client.connect, flags.namespace.as_deref())?;
    TokioRuntime::new(1).block_on(async {
        match &flags.workflow_id {
            Some(workflow_id) => resume(&target, target.namespace(), workflow_id).await,
            None => resume_all(&target).await,
        }
    })
}

async fn resume(target: &Target, namespace: &str, workflow_id: &str) -> Result<(), Failure> {
    let request = ResumeWorkflowRequest {
        namespace: namespace.to_owned(),
        workflow_id: workflow_id.to_owned(),
    };
    target
        .admin()
        .await?
        .resume_workflow(request)
        .await
        .map_err(|refusal| target.explain(&refusal))?;
    say(format_args!(
        "workflow {workflow_id:?} in namespace {namespace:?} is resumed"
    ));
    Ok(())
}

/// A status names only the first workflows of each shard, so it is asked until it names no new ones. Each is tried
/// once.
async fn resume_all(target: &Target) -> Result<(), Failure> {
    let (mut tried, mut refusals) = (BTreeSet::new(), Vec::new());
    loop {
        let (status, before) = (status::of(target).await?, tried.len());
        for workflow in status
            .nodes
            .iter()
            .flat_map(|node| &node.groups)
            .flat_map(|group| &group.set_aside)
        {
            if tried.insert((workflow.namespace.clone(), workflow.workflow_id.clone())) {
                refusals.extend(
                    resume(target, &workflow.namespace, &workflow.workflow_id)
                        .await
                        .err(),
                );
            }
        }
        if tried.len() == before {
            break;
        }
    }
    if tried.is_empty() {
        say("no workflow is set aside");
    }
    refusals.first().map_or(Ok(()), |first| {
        Err(format!(
            "{} were not resumed; the first: {first}",
            refusals.len()
        ))
    })
}
