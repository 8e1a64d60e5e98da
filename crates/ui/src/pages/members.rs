//! The operator's actions on a cluster member: drain, resume and promote. Each has a confirmation page that explains
//! it, then makes one API call and redirects to the cluster map, which shows the progress.

use std::sync::Arc;

use axum::Form;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Redirect, Response};
use mainstay_api::admin::{ChangeMemberRequest, MemberChange, NodeStatus};
use maud::{Markup, html};
use serde::Deserialize;

use super::{cluster, csrf_field};
use crate::Ui;
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::link::parameters;
use crate::problem::Problem;
use crate::rights::{MissingRole, button, note};
use crate::shell::{Section, Shell};

/// The fields of the links and of the forms.
#[derive(Debug, Default, Deserialize)]
pub struct Fields {
    #[serde(default)]
    node: String,
    #[serde(default)]
    change: String,
}

/// An action on a member.
#[derive(Clone, Copy)]
struct MemberAction {
    /// The action's name in URLs and forms.
    name: &'static str,
    change: MemberChange,
    /// The text of its button.
    label: &'static str,
    /// The explanation on the confirmation page.
    explanation: &'static str,
}

const DRAIN: MemberAction = MemberAction {
    name: "drain",
    change: MemberChange::Drain,
    label: "Drain",
    explanation: "Other nodes take over its shard leadership and task queues within seconds; it keeps its replicas and \
     votes. It stays drained until it is resumed. Drain a node before stopping its machine.",
};
const RESUME: MemberAction = MemberAction {
    name: "resume",
    change: MemberChange::Resume,
    label: "Resume",
    explanation: "It may lead shards and own task queues again, and will within seconds.",
};
const PROMOTE: MemberAction = MemberAction {
    name: "promote",
    change: MemberChange::Promote,
    label: "Promote",
    explanation: "Its learner replicas become voters once they have caught up, in groups that have room for another voter.",
};

fn action_named(name: &str) -> Result<MemberAction, Problem> {
    let action = [DRAIN, RESUME, PROMOTE]
        .into_iter()
        .find(|action| action.name == name);
    action.ok_or_else(|| {
        Problem::invalid("A node can be drained, resumed and promoted here; the rest is done by mainstay cluster.")
})
}

/// The action buttons in a node's row; none for a node that is removed or leaving.
///
/// Draining moves the node's leadership and task queues to other nodes, while its replicas stay. Promote is offered if
/// the node has a learner replica. It changes nothing by itself: the server only checks whether the node can vote.
pub fn links(base: &str, node: &NodeStatus, missing_role: &MissingRole) -> Markup {
    let Some(member) = node
        .member
        .as_ref()
        .filter(|member| !member.removed && !member.leaving)
    else {
        return html! {};
    };

    let link = |MemberAction { name, label, .. }| {
        let address = format!(
            "{base}/cluster/member{}",
            parameters(&[("change", name), ("node", &member.name)])
        );
        button(
            missing_role,
            &address,
            "small",
            &html! { (label) span.sr { " " (member.name) } },
        )
    };
    html! {
        div.acts {
            (link(if member.drained { RESUME } else { DRAIN }))
            @if node.groups.iter().any(|group| group.learner) { (link(PROMOTE)) }
        }
    }
}

/// A page that explains the action and asks for confirmation.
pub async fn confirm(
    State(ui): State<Arc<Ui>>,
    Query(fields): Query<Fields>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let MemberAction {
        name,
        label,
        explanation,
        ..
    } = action_named(&fields.change)?;
    let status = cluster::status(&ui).await?;

    // If several nodes have had this name, the reachable one is meant.
    let has_name = |node: &&NodeStatus| {
        node.member
            .as_ref()
            .is_some_and(|member| member.name == fields.node)
    };
    let node = status
        .nodes
        .iter()
        .filter(has_name)
        .max_by_key(|node| node.answers);
    let node = node.ok_or_else(|| Problem::not_found("There is no member of this name."))?;

    let leads = node.groups.iter().filter(|group| group.leads).count();
    let map_url = format!("{}/cluster", ui.config.public_path);
    // The empty namespace stands for the whole cluster.
    let missing_role = context.missing_role("ChangeMember", "");
    let body = html! {
        section.panel.narrow {
            nav.crumbs aria-label="Breadcrumb" { a href=(map_url) { "Cluster" } }
            h1 { (label) " " (fields.node) "?" }
            p.muted { "It leads " (leads) " of " (node.groups.len()) " groups"
                @if !node.answers { ", as far as is known: it is unreachable" } "." }
            p { (explanation) }
            form method="post" action={ (map_url) "/member" } {
                (csrf_field(&context))
                input type="hidden" name="node" value=(fields.node);
                input type="hidden" name="change" value=(name);
                div.buttons { a.button href=(map_url) { "Go back" } button class=(if name == "drain" { "danger" } else { "primary" }) disabled[missing_role.is_some()] { (label) } }
                (note(&[missing_role]))
            }
        }
    };

    let shell = Shell {
        section: Section::Cluster,
        namespace: None,
        title: label,
        events: None,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// Carries out the confirmed action.
pub async fn change(
    State(ui): State<Arc<Ui>>,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let MemberAction { name, change, .. } = action_named(&fields.change)?;
    let request = ChangeMemberRequest {
        change: change as i32,
        node: fields.node,
        ..ChangeMemberRequest::default()
    };
    with_timeout(ui.api.admin().change_member(request)).await?;

    let map_url = format!(
        "{}/cluster{}",
        ui.config.public_path,
        parameters(&[("done", name)])
    );
    Ok(Redirect::to(&map_url).into_response())
}
