//! `cluster check`: what is wrong with a cluster, and what to do about it.

use mainstay_api::admin::{CheckClusterRequest, GetClusterStatusRequest, NodeStatus};
use mainstay_base::Reason;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use serde::Serialize;

use crate::Failure;
use crate::client::{ClientFlags, Target};
use crate::global_flags::Global;
use crate::output::{printable, say, to_json};

/// Prints what is wrong, and what may become so; fails if something is wrong.
pub fn run(global: &Global, flags: &ClientFlags) -> Result<(), Failure> {
    let mut runtime = TokioRuntime::new(1);
    let (problems, remarks) = runtime.block_on(async {
        let target = Target::new(&flags.connect, None)?;
        let mut admin = target.admin().await?;
        let answer = admin
            .check_cluster(CheckClusterRequest {})
            .await
            .map_err(|refusal| target.explain(&refusal))?;
        let status = admin.get_cluster_status(GetClusterStatusRequest {}).await;
        let nodes = status
            .map_err(|refusal| target.explain(&refusal))?
            .into_inner()
            .nodes;
        let even = even_count(&nodes);
        let remarks = nodes.into_iter().flat_map(remarks).chain(even);
        Ok::<_, Failure>((answer.into_inner().problems, remarks.collect::<Vec<_>>()))
    })?;
    if global.ignored.output.as_deref() == Some("json") {
        say(json(&problems, &remarks));
    } else {
        problems
            .iter()
            .for_each(|problem| say(format_args!("- {}", printable(problem))));
        remarks
            .iter()
            .for_each(|remark| say(format_args!("  no problem yet: {}", printable(remark))));
    }
    match problems.len() {
        0 => {
            if global.ignored.output.as_deref() != Some("json") {
                say("nothing is wrong");
            }
            Ok(())
        }
        1 => Err("one thing is wrong".into()),
        count => Err(format!("{count} things are wrong")),
    }
}

/// Two nodes are a problem, which the cluster reports itself.
fn even_count(nodes: &[NodeStatus]) -> Option<String> {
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

/// What is no problem of a node yet. A hold is among the problems.
pub fn remarks(node: NodeStatus) -> impl Iterator<Item = String> {
    let name = node
        .member
        .map(|member| member.name)
        .filter(|name| !name.is_empty());
    let begin = name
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
            format!("{begin}{remark}")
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
