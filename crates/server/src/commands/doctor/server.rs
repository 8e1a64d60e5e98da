//! Whether a server answers, and what it says of itself and its cluster.

use mainstay_api::admin::{CheckClusterRequest, GetClusterStatusRequest, GetClusterStatusResponse};
use mainstay_base::Timestamp;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;

use super::findings::Findings;
use super::{backups, levels, quorum};
use crate::client::Target;
use crate::commands::cluster::check::remarks;

const ABOUT: &str = "server";
/// Tokens and certificates have times in them, which both sides must see alike.
const CLOCKS_APART_MS: i64 = 500;

/// Asks the server. That none answers is a remark only if somebody said where it is.
pub async fn check(
    target: &Target,
    is_named: bool,
    found: &mut Findings,
) -> Option<GetClusterStatusResponse> {
    let mut admin = match target.admin().await {
        Ok(admin) => admin,
        Err(reason) => {
            if is_named || !target.is_silent().await {
                found.remark(ABOUT, reason);
            } else {
                let place = target
                    .address()
                    .map_or("here".to_owned(), |(address, _)| format!("at {address}"));
                found.fact(
                    ABOUT,
                    format!("none runs {place}, so only this machine was looked at"),
                );
            }
            return None;
        }
    };
    let before = TokioRuntime::wall_clock();
    let status = match admin.get_cluster_status(GetClusterStatusRequest {}).await {
        Ok(status) => status.into_inner(),
        Err(refusal) => {
            found.remark(ABOUT, target.explain(&refusal));
            return None;
        }
    };
    clock(&status, (before, TokioRuntime::wall_clock()), target, found);
    match admin.check_cluster(CheckClusterRequest {}).await {
        Ok(checked) => checked
            .into_inner()
            .problems
            .into_iter()
            .for_each(|problem| found.remark("cluster", problem)),
        Err(refusal) => found.remark(ABOUT, target.explain(&refusal)),
    }
    status
        .nodes
        .iter()
        .cloned()
        .flat_map(remarks)
        .for_each(|remark| found.remark("cluster", remark));
    levels::check(&status, found);
    quorum::check(&status, found);
    backups::check(&status, TokioRuntime::wall_clock(), found);
    Some(status)
}

/// Compares this machine's clock with that of the node that answered between two moments.
fn clock(
    status: &GetClusterStatusResponse,
    (before, after): (Timestamp, Timestamp),
    target: &Target,
    found: &mut Findings,
) {
    let is_asked = |id: Option<u64>| id == Some(status.asked_node) || status.nodes.len() == 1;
    let asked = status
        .nodes
        .iter()
        .find(|node| is_asked(node.member.as_ref().map(|member| member.node_id)));
    let Some(there) = asked.map(|node| node.clock_ns).filter(|clock| *clock != 0) else {
        return;
    };
    let ahead_ms = (there - there.min(after.as_nanos()).max(before.as_nanos())) / 1_000_000;
    if ahead_ms.abs() > CLOCKS_APART_MS {
        let side = if ahead_ms > 0 { "behind" } else { "ahead of" };
        let by = ahead_ms.abs();
        found.remark(
            "clock",
            format!("this machine's clock is {by} ms {side} that of {target}: set it, and let NTP or chrony keep it"),
        );
    } else {
        found.fact("clock", format!("as that of {target}"));
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::admin::NodeStatus;

    use super::*;

    #[test]
    fn an_answer_takes_time_and_a_wrong_clock_is_told() {
        let at = |ms: i64| Timestamp::from_nanos(ms * 1_000_000);
        let target = Target::plain("a:1").expect("is an address");
        let told = |ms| {
            let node = NodeStatus {
                clock_ns: at(ms).as_nanos(),
                ..NodeStatus::default()
            };
            let status = GetClusterStatusResponse {
                nodes: vec![node],
                ..GetClusterStatusResponse::default()
            };
            let mut found = Findings::default();
            clock(&status, (at(10_000), at(12_000)), &target, &mut found);
            found
                .remarks
                .into_iter()
                .map(|line| line.text)
                .collect::<String>()
        };
        assert_eq!([told(9_600), told(11_000), told(12_400)], [""; 3]);
        assert!(told(13_000).starts_with("this machine's clock is 1000 ms behind that of a:1:"));
        assert!(told(9_000).starts_with("this machine's clock is 1000 ms ahead of that of a:1:"));
    }
}
