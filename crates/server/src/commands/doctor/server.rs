//! Checks whether a server answers, and what it reports about itself and its cluster.

use mainstay_api::admin::{CheckClusterRequest, GetClusterStatusRequest, GetClusterStatusResponse};
use mainstay_base::Timestamp;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;

use super::findings::Findings;
use super::{backups, levels, quorum};
use crate::client::Target;
use crate::commands::cluster::check::remarks;

const ABOUT: &str = "server";
/// Tokens and certificates have times in them, so client and server must agree on the time.
const CLOCK_SKEW_MAX_MS: i64 = 500;

/// Runs the checks that need a server, and returns its status if it gave one.
///
/// That no server listens is a remark only if the operator has said where one should be (`is_named`).
pub async fn check(
    target: &Target,
    is_named: bool,
    findings: &mut Findings,
) -> Option<GetClusterStatusResponse> {
    let mut admin = match target.admin().await {
        Ok(admin) => admin,
        Err(reason) => {
            // The target is silent if no process listens on its port or socket.
            if is_named || !target.is_silent().await {
                findings.remark(ABOUT, reason);
            } else {
                let place = target
                    .address()
                    .map_or("here".to_owned(), |(address, _)| format!("at {address}"));
                findings.fact(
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
            findings.remark(ABOUT, target.explain(&refusal));
            return None;
        }
    };
    clock(
        &status,
        (before, TokioRuntime::wall_clock()),
        target,
        findings,
    );

    match admin.check_cluster(CheckClusterRequest {}).await {
        Ok(response) => {
            for problem in response.into_inner().problems {
                findings.remark("cluster", problem);
            }
        }
        Err(refusal) => findings.remark(ABOUT, target.explain(&refusal)),
    }
    for remark in status.nodes.iter().cloned().flat_map(remarks) {
        findings.remark("cluster", remark);
    }

    levels::check(&status, findings);
    quorum::check(&status, findings);
    backups::check(&status, TokioRuntime::wall_clock(), findings);

    Some(status)
}

/// Compares this machine's clock with that of the node which gave `status` between `before` and `after`.
fn clock(
    status: &GetClusterStatusResponse,
    (before, after): (Timestamp, Timestamp),
    target: &Target,
    findings: &mut Findings,
) {
    let is_asked = |id: Option<u64>| id == Some(status.asked_node) || status.nodes.len() == 1;
    let asked_node = status
        .nodes
        .iter()
        .find(|node| is_asked(node.member.as_ref().map(|member| member.node_id)));
    let Some(server_ns) = asked_node
        .map(|node| node.clock_ns)
        .filter(|clock| *clock != 0)
    else {
        return;
    };

    // The server read its clock at some time during the call, so only its distance from that interval counts.
    let nearest_ns = server_ns.min(after.as_nanos()).max(before.as_nanos());
    let ahead_ms = (server_ns - nearest_ns) / 1_000_000;

    if ahead_ms.abs() > CLOCK_SKEW_MAX_MS {
        let side = if ahead_ms > 0 { "behind" } else { "ahead of" };
        let by = ahead_ms.abs();
        findings.remark(
            "clock",
            format!("this machine's clock is {by} ms {side} that of {target}: set it, and let NTP or chrony keep it"),
        );
    } else {
        findings.fact("clock", format!("as that of {target}"));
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
