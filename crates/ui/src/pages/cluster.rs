//! The cluster map: a row for each node and a column for each Raft group, showing which replicas lead and which lag.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::response::Response;
use mainstay_api::admin::{
    GetClusterStatusRequest, GetClusterStatusResponse, GroupStatus, NodeStatus,
};
use mainstay_api::record::split_record::Phase;
use maud::{Markup, html};
use serde::Deserialize;

use super::{actions, members};
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::format::{count, time};
use crate::problem::Problem;
use crate::rights::{MissingRole, note};
use crate::shell::{Section, Shell};
use crate::{Ui, live};

/// A replica that is at most this many entries behind does not count as lagging, since entries are always in flight.
const LAG_TOLERATED: u64 = 50;

/// The cluster as this node sees it.
pub async fn status(ui: &Ui) -> Result<GetClusterStatusResponse, Problem> {
    with_timeout(
        ui.api
            .admin()
            .get_cluster_status(GetClusterStatusRequest {}),
    )
    .await
}

/// The query parameters of the page's address.
#[derive(Debug, Default, Deserialize)]
pub struct PageQuery {
    #[serde(default)]
    done: String,
}

/// The page with the cluster map, which shows each node's replica of each Raft group and updates live.
pub async fn page(
    State(ui): State<Arc<Ui>>,
    Query(params): Query<PageQuery>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let status = status(&ui).await?;
    let seen = live::fingerprint(&status);
    // A cluster is held from a restore until an operator releases it. The empty namespace stands for the whole cluster.
    let map = Map {
        is_held: ui.api.is_held(),
        ..Map::of(
            &ui.config.public_path,
            status,
            context.missing_role("ChangeMember", ""),
        )
    };

    let body = html! {
        @if let Some(done) = actions::done(&params.done) { p.done role="status" { (done) } }
        h1 { "Cluster" }
        div #map data-region { (map.markup()) }
    };

    let events = Some(live::stream_url(
        &format!("{}/cluster/events", ui.config.public_path),
        seen,
    ));
    let shell = Shell {
        section: Section::Cluster,
        namespace: None,
        title: "Cluster",
        events,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// The event stream that tells the browser when the map changes.
pub async fn events(State(ui): State<Arc<Ui>>, Query(seen): Query<live::StreamQuery>) -> Response {
    live::changes(&seen, move || {
        let ui = ui.clone();
        async move { live::fingerprint(&status(&ui).await.ok()?) }
    })
}

/// The data that the cluster map is rendered from.
struct Map<'a> {
    /// The public path.
    base: &'a str,
    status: GetClusterStatusResponse,
    /// The ids of all groups that a node reports, in ascending order. Group 0 holds the metadata; the others are
    /// shards.
    groups: Vec<u32>,
    /// The role that the user lacks to change members.
    missing_role: MissingRole,
    /// Whether the cluster is held after a restore.
    is_held: bool,
}

/// A node's state as `mainstay cluster status` names it, with its CSS class and an explanation. `is_held` says that the
/// cluster was restored from a backup and runs nothing until an operator releases it.
fn state(node: &NodeStatus, is_held: bool) -> (&'static str, &'static str, &'static str) {
    let alive = node.member.as_ref().is_some_and(|member| member.alive);
    match (node.answers, alive) {
        (true, true) if is_held => (
            "held",
            "timedout",
            "It is reachable, but does no work until the cluster is released.",
        ),
        (true, true) => ("serves", "completed", "It is reachable and a live member."),
        (true, false) => (
            "joins",
            "running",
            "It is reachable, but not a live member yet.",
        ),
        (false, true) => (
            "silent",
            "timedout",
            "It is unreachable, but not declared down yet.",
        ),
        (false, false) => (
            "down",
            "failed",
            "It is down, and its work has failed over to other nodes.",
        ),
    }
}

impl<'a> Map<'a> {
    fn of(base: &'a str, status: GetClusterStatusResponse, missing_role: MissingRole) -> Self {
        let groups: BTreeSet<u32> = status
            .nodes
            .iter()
            .flat_map(|node| &node.groups)
            .map(|group| group.group)
            .collect();
        Self {
            base,
            status,
            groups: groups.into_iter().collect(),
            missing_role,
            is_held: false,
        }
    }

    /// The highest log index that any replica of a group has applied.
    fn highest_applied(&self, group: u32) -> u64 {
        let replicas = self
            .status
            .nodes
            .iter()
            .flat_map(|node| &node.groups)
            .filter(|replica| replica.group == group);
        replicas
            .map(|replica| replica.applied)
            .max()
            .unwrap_or_default()
    }

    /// By how many log entries a node's replicas lag in total.
    fn lag(&self, node: &NodeStatus) -> u64 {
        node.groups
            .iter()
            .map(|group| {
                self.highest_applied(group.group)
                    .saturating_sub(group.applied)
            })
            .sum()
    }

    /// Renders the cluster's summary, its warnings, and the table with a row for each node and a column for each Raft
    /// group. Group 0 holds the metadata, and the others are shards.
    fn markup(&self) -> Markup {
        let nodes = &self.status.nodes;
        let reachable = nodes.iter().filter(|node| node.answers).count();
        let leaderless: Vec<u32> = self
            .groups
            .iter()
            .copied()
            .filter(|group| !self.has_leader(*group))
            .collect();
        // These groups have no replica that is not quarantined.
        let unusable: Vec<u32> = self
            .groups
            .iter()
            .copied()
            .filter(|group| !self.is_usable(*group))
            .collect();

        html! {
            section.summary {
                dl.facts {
                    (fact("Nodes", &html! { (reachable) " of " (nodes.len()) " reachable" }))
                    (fact("Shards", &html! { (self.groups.iter().filter(|group| **group > 0).count()) }))
                    (fact("Without a leader", &html! {
                        @if leaderless.is_empty() { "none" } @else { span.bad { (names(&leaderless)) } }
                    }))
                    @if !unusable.is_empty() {
                        (fact("Without a usable replica", &html! { span.bad { (names(&unusable)) } }))
                    }
                    (fact("Last backup", &html! {
                        @match &self.status.last_backup { Some(backup) => { (time(Some(backup.taken_ns))) } None => { "none" } }
                    }))
                    (fact("Archive", &self.archive()))
                    (fact("Membership epoch", &html! { (self.status.epoch) }))
                    (fact("Cluster id", &html! { span.mono { (self.status.cluster_id) } }))
                }
            }
            (self.notices())
            (self.set_aside())
            @if nodes.len() == 1 {
                p.muted.note { "This server is a single node. " code { "mainstay cluster dev --nodes 3" } " shows a cluster on this machine." }
            }
            div.scroll {
                table.list.map {
                    caption.sr { "Nodes and the replicas they hold" }
                    thead { tr {
                        th scope="col" { "Node" } th scope="col" { "State" } th.number scope="col" { "Leads" } th.number scope="col" { "Lag" }
                        @if nodes.len() > 1 { th scope="col" { span.sr { "Actions" } } }
                        @for group in &self.groups {
                            @if *group == 0 {
                                th.cell scope="col" title="Members and namespaces" { (name(0)) }
                            } @else {
                                th.cell scope="col" title="A shard of the workflows" { small { "shard" } br; (group) }
                            }
                        }
                    } }
                    tbody { @for node in nodes { (self.row(node)) } }
                }
            }
            @if nodes.len() > 1 { (note(std::slice::from_ref(&self.missing_role))) }
            ul.legend aria-label="Legend" {
                li { span.replica.leads { "★" } "leads" }
                li { span.replica { "•" } "follows" }
                li { span.replica.learner { "◦" } "learner (non-voting)" }
                li { span.replica.late { "•" } "lags by the given number of log entries" }
            }
            (self.splits_and_moves())
        }
    }

    /// Why shards were split, newest first, and why each was last moved.
    fn splits_and_moves(&self) -> Markup {
        let splits = self.status.splits.iter().rev().map(|split| {
            let change = match split.phase() {
                Phase::Done => "Split",
                Phase::Aborting | Phase::Aborted => "Aborted split",
                Phase::Unspecified | Phase::Copying | Phase::Served => "Splitting",
            };
            let abort_reason = split.abort.as_ref().map(|abort| &abort.reason);
            (
                split.source,
                format!("{change} into shard {}", split.target),
                abort_reason.unwrap_or(&split.reason),
            )
        });

        // Version 1 is a group's first assignment to nodes, and each later assignment raises it.
        let moves = self
            .status
            .replicas
            .iter()
            .filter(|placement| placement.version > 1 || placement.load_move.is_some());
        let moves = moves.map(|placement| {
            (
                placement.group,
                if placement.placed { "Moved" } else { "Moving" }.to_owned(),
                &placement.reason,
            )
        });

        let rows: Vec<_> = splits.chain(moves).collect();
        html! {
            @if !rows.is_empty() {
                h2 { "Splits and moves" }
                div.scroll { table.list {
                    thead { tr { th scope="col" { "Shard" } th scope="col" { "Change" } th scope="col" { "Reason" } } }
                    tbody { @for (shard, change, reason) in rows { tr { td { (shard) } td { (change) } td { (reason) } } } }
                } }
            }
        }
    }

    fn has_leader(&self, group: u32) -> bool {
        self.status
            .nodes
            .iter()
            .flat_map(|node| &node.groups)
            .any(|replica| replica.group == group && replica.leads)
    }

    /// Whether the group has a replica that is not quarantined.
    fn is_usable(&self, group: u32) -> bool {
        let mut replicas = self.status.nodes.iter().flat_map(|node| &node.groups);
        replicas.any(|replica| replica.group == group && replica.fenced.is_empty())
    }

    /// The state of the continuous backup.
    fn archive(&self) -> Markup {
        let Some(record) = self
            .status
            .archive
            .as_ref()
            .filter(|record| !record.address.is_empty())
        else {
            return html! { "off" };
        };

        let mut reports = self
            .status
            .nodes
            .iter()
            .filter_map(|node| node.archive.as_ref());
        // A node's report counts only if it is about the current archive, which is identified by the time when it
        // began.
        html! {
            @match reports.find(|report| report.begun_ns == record.begun_ns) {
                Some(report) if !report.problem.is_empty() => { span.bad { (report.problem) } }
                Some(report) if report.complete_ns != 0 => { "complete as of " (time(Some(report.complete_ns))) }
                Some(_) => { "not complete yet" }
                None => { span.bad { "no node is writing it" } }
            }
        }
    }

    /// What nodes report of themselves, such as a full disk or a certificate that expires.
    fn notices(&self) -> Markup {
        html! {
            @for node in &self.status.nodes {
                @let name = node.member.as_ref().map(|member| member.name.as_str()).filter(|name| !name.is_empty());
                @for text in node.notices.iter().chain(&node.remarks) {
                    p.warning.note {
                        // One of the nodes also carries the remarks about the whole cluster.
                        @if let Some(rest) = text.strip_prefix("this cluster") { "This cluster" (rest) } @else {
                            b { (name.unwrap_or("This node")) ": " } (text)
                        }
                    }
                }
            }
        }
    }

    /// The workflows that are set aside because the server keeps failing on them, if there are any.
    fn set_aside(&self) -> Markup {
        let groups = self.status.nodes.iter().flat_map(|node| &node.groups);
        let total: u64 = groups.clone().map(|group| group.set_aside_count).sum();
        html! {
            @if total > 0 {
                h2.bad { "Workflows that are set aside: " (total) }
                p.note {
                    "The server keeps failing on them, so their timers, messages and tasks wait. Terminate or delete them, or after a fix: "
                    code { "mainstay workflow resume" }
                }
                div.scroll { table.list #set-aside {
                    thead { tr { th scope="col" { "Namespace" } th scope="col" { "Workflow id" } th scope="col" { "Reason" } } }
                    tbody { @for workflow in groups.flat_map(|group| &group.set_aside) {
                        tr { td { (workflow.namespace) } td.mono { (workflow.workflow_id) } td { (workflow.reason) } }
                    } }
                } }
            }
        }
    }

    /// The table row of a node: its state, how many shards it leads, its lag, its actions, and a cell for each group.
    fn row(&self, node: &NodeStatus) -> Markup {
        let member = node.member.clone().unwrap_or_default();
        let (word, class, explanation) = state(node, self.is_held);
        let leads = node
            .groups
            .iter()
            .filter(|group| group.leads && group.group > 0)
            .count();
        let lag = self.lag(node);

        html! {
            tr {
                th scope="row" {
                    (if member.name.is_empty() { "this node" } else { member.name.as_str() })
                    @if member.node_id == self.status.asked_node && self.status.nodes.len() > 1 { " " small.muted { "served this page" } }
                    @if !member.address.is_empty() { br; span.muted.mono { (member.address) } }
                    @if !member.version.is_empty() { " " span.muted { (member.version) } }
                    @if member.drained { " " span.tag { "drained" } }
                    @if member.leaving { " " span.tag { "leaving" } }
                }
                td title=(explanation) { span class={ "st " (class) } { i.dot {} (word) } }
                td.number { (leads) }
                td.number.bad[lag > LAG_TOLERATED] { @if node.answers { (count(i64::try_from(lag).unwrap_or(i64::MAX))) } @else { "–" } }
                @if self.status.nodes.len() > 1 { td { (members::links(self.base, node, &self.missing_role)) } }
                @for group in &self.groups {
                    td.cell { (self.replica(node.groups.iter().find(|other| other.group == *group))) }
                }
            }
        }
    }

    /// The cell of one replica, with its role and its lag. `group` is `None` if the node has no replica of the group.
    fn replica(&self, group: Option<&GroupStatus>) -> Markup {
        let Some(group) = group else {
            return html! { span.replica.none { "·" } };
        };
        let lag = self
            .highest_applied(group.group)
            .saturating_sub(group.applied);

        let role = if group.leads {
            "leads"
        } else if group.voter {
            "follows"
        } else {
            "learns"
        };
        let class = match (group.leads, group.voter) {
            (true, _) => "replica leads",
            (false, true) if lag > LAG_TOLERATED => "replica late",
            (false, true) => "replica",
            (false, false) => "replica learner",
        };
        let sign = if group.leads {
            "★"
        } else if group.voter {
            "•"
        } else {
            "◦"
        };

        let description = format!(
            "{}: {role}, term {}, applied {} of {}, {lag} behind",
            name(group.group),
            group.term,
            group.applied,
            group.last
        );
        html! {
            span class=(class) title=(description) {
                span aria-hidden="true" { (sign) @if lag > LAG_TOLERATED { small { (count(i64::try_from(lag).unwrap_or(i64::MAX))) } } }
                span.sr { (description) }
            }
        }
    }
}

fn fact(name: &str, value: &Markup) -> Markup {
    html! { div { dt { (name) } dd { (value) } } }
}

/// A group's label, such as `shard 1`.
fn name(group: u32) -> String {
    if group == 0 {
        "metadata".into()
    } else {
        format!("shard {group}")
    }
}

fn names(groups: &[u32]) -> String {
    groups
        .iter()
        .copied()
        .map(name)
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    use mainstay_api::record::MemberRecord;

    use super::*;

    fn node(id: u64, alive: bool, groups: Vec<GroupStatus>) -> NodeStatus {
        let member = MemberRecord {
            node_id: id,
            name: format!("node-{id}"),
            alive,
            ..MemberRecord::default()
        };
        NodeStatus {
            member: Some(member),
            answers: !groups.is_empty(),
            groups,
            ..NodeStatus::default()
        }
    }

    #[test]
    fn the_map_shows_leaders_lag_and_who_is_down() {
        let group = |leads, applied| GroupStatus {
            group: 1,
            leads,
            voter: true,
            applied,
            last: 500,
            ..GroupStatus::default()
        };
        let nodes = vec![
            node(1, true, vec![group(true, 500)]),
            node(2, true, vec![group(false, 100)]),
            node(3, false, vec![]),
        ];
        let map = Map::of(
            "",
            GetClusterStatusResponse {
                nodes,
                ..Default::default()
            },
            None,
        );
        let page = map.markup().into_string();
        assert!(
            page.contains("2 of 3 reachable") && page.contains("400 behind"),
            "{page}"
        );
        assert!(
            page.contains("replica leads")
                && page.contains("replica late")
                && page.contains(">down<")
        );
        assert!(page.contains("none"), "group 1 has a leader");
        assert!(page.contains("<small>shard</small><br>1</th>"), "{page}");
    }

    #[test]
    fn the_map_names_workflows_that_are_set_aside_and_shards_without_a_usable_replica() {
        let workflow = mainstay_api::admin::SetAsideWorkflow {
            workflow_id: "<b>w".into(),
            ..Default::default()
        };
        let failing = GroupStatus {
            group: 1,
            set_aside_count: 1,
            set_aside: vec![workflow],
            ..GroupStatus::default()
        };
        let damaged = GroupStatus {
            group: 2,
            fenced: "damaged".into(),
            ..GroupStatus::default()
        };
        let page = |groups| {
            let nodes = vec![node(1, true, groups)];
            Map::of(
                "",
                GetClusterStatusResponse {
                    nodes,
                    ..Default::default()
                },
                None,
            )
            .markup()
            .into_string()
        };
        let (first, second) = (page(vec![failing]), page(vec![damaged]));
        assert!(
            first.contains("set aside: 1")
                && first.contains("&lt;b&gt;w")
                && !first.contains("usable"),
            "{first}"
        );
        assert!(
            second.contains("Without a usable replica") && !second.contains("set aside"),
            "{second}"
        );
    }

    #[test]
    fn nodes_of_a_held_cluster_are_not_green() {
        let nodes = vec![node(1, true, vec![GroupStatus::default()])];
        let map = Map::of(
            "",
            GetClusterStatusResponse {
                nodes,
                ..Default::default()
            },
            None,
        );
        assert!(map.markup().into_string().contains("st completed"));
        let page = Map {
            is_held: true,
            ..map
        }
        .markup()
        .into_string();
        assert!(
            page.contains(">held<") && !page.contains("st completed"),
            "{page}"
        );
    }

    #[test]
    fn the_map_shows_the_archive_and_what_nodes_report() {
        let archive = mainstay_api::record::ArchiveRecord {
            address: "s3://b".into(),
            ..Default::default()
        };
        let report = mainstay_api::admin::ArchiveStatus {
            problem: "access denied".into(),
            ..Default::default()
        };
        let (notices, remarks) = (
            vec!["the disk is <full>".into()],
            vec!["a certificate expires".into()],
        );
        let nodes = vec![NodeStatus {
            notices,
            remarks,
            archive: Some(report),
            ..node(1, true, vec![])
        }];
        let status = GetClusterStatusResponse {
            nodes,
            archive: Some(archive),
            ..Default::default()
        };
        let page = Map::of("", status, None).markup().into_string();
        for label in [
            "access denied",
            "node-1: </b>the disk is &lt;full&gt;",
            "a certificate expires",
        ] {
            assert!(page.contains(label), "{label}: {page}");
        }
    }

    #[test]
    fn a_node_that_is_alone_is_a_map_too() {
        let map = Map::of(
            "",
            GetClusterStatusResponse {
                nodes: vec![NodeStatus::default()],
                ..Default::default()
            },
            None,
        );
        assert!(
            map.markup()
                .into_string()
                .contains("This server is a single node")
        );
    }
}
