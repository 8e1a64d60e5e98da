//! `cluster check`: prints the problems of a cluster, and what to do about them.

use mainstay_api::admin::{CheckClusterRequest, GetClusterStatusRequest, NodeStatus};
use mainstay_base::Reason;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use serde::Serialize;

use super::ClusterError;
use crate::client::{ClientError, ClientFlags, Target};
use crate::global_flags::Global;
use crate::output::{printable, say, to_json};

/// The findings of a check.
struct Findings {
    problems: Vec<String>,
    /// What may become a problem.
    remarks: Vec<String>,
}

/// Prints the problems and the remarks. Fails if there is a problem.
pub fn run(global: &Global, flags: &ClientFlags) -> Result<(), ClusterError> {
    let Findings { problems, remarks } = TokioRuntime::new(1).block_on(fetch_findings(flags))?;

    if global.ignored.output.as_deref() == Some("json") {
        say(json(&problems, &remarks));
    } else {
        for problem in &problems {
            say(format_args!("- {}", printable(problem)));
        }
        for remark in &remarks {
            say(format_args!("  no problem yet: {}", printable(remark)));
        }
        if problems.is_empty() {
            say("nothing is wrong");
        }
    }

    match problems.len() {
        0 => Ok(()),
        count => Err(ClusterError::ProblemsFound { count }),
    }
}

async fn fetch_findings(flags: &ClientFlags) -> Result<Findings, ClientError> {
    let target = Target::new(&flags.connect, None)?;
    let call_error = |status| target.call_error(&status);
    let mut admin = target.admin().await?;

    let check = admin.check_cluster(CheckClusterRequest {}).await;
    let problems = check.map_err(call_error)?.into_inner().problems;

    let status = admin.get_cluster_status(GetClusterStatusRequest {}).await;
    let nodes = status.map_err(call_error)?.into_inner().nodes;
    let even_count = remark_on_even_count(&nodes);
    let remarks = nodes
        .into_iter()
        .flat_map(remarks)
        .chain(even_count)
        .collect();

    Ok(Findings { problems, remarks })
}

/// The last line of a check that has found problems.
pub fn count_problems(count: usize) -> String {
    match count {
        1 => "one thing is wrong".into(),
        _ => format!("{count} things are wrong"),
    }
}

/// A remark if the cluster has an even number of nodes above two. Two nodes are a problem, which the cluster reports itself.
fn remark_on_even_count(nodes: &[NodeStatus]) -> Option<String> {
    let count = nodes
        .iter()
        .filter_map(|node| node.member.as_ref())
        .filter(|member| !member.leaving)
        .count();
    (count > 2 && count.is_multiple_of(2)).then(|| {
        format!(
            "{count} nodes survive no more failures than {}; the last one adds only capacity",
            count - 1
        )
    })
}

/// The remarks of a node, each after the node's name unless it is about the whole cluster. The remark that a restored
/// cluster still waits for `cluster release` is left out, since that is listed as a problem.
pub fn remarks(node: NodeStatus) -> impl Iterator<Item = String> {
    let name = node
        .member
        .map(|member| member.name)
        .filter(|name| !name.is_empty());
    let prefix = name
        .map(|name| format!("node {name}: "))
        .unwrap_or_default();

    let remarks = node
        .remarks
        .into_iter()
        .filter(|remark| Reason::of(remark) != Some(Reason::ClusterHeld));
    remarks.map(move |remark| {
        if Reason::of(&remark) == Some(Reason::AboutCluster) {
            remark
        } else {
            format!("{prefix}{remark}")
        }
    })
}

/// What `-o json` prints.
pub fn json(problems: &[String], remarks: &[String]) -> String {
    #[derive(Serialize)]
    struct Report<'a> {
        problems: &'a [String],
        remarks: &'a [String],
    }
    to_json(&Report { problems, remarks })
}
