//! What operators can do with a member of the cluster: drain, resume, promote. A page says what it means and asks; then it is one
//! call of the API, and the map shows the progress.

use std::sync::Arc;

use axum::Form;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Redirect, Response};
use mainstay_api::admin::{ChangeMemberRequest, MemberChange, NodeStatus};
use maud::{Markup, html};
use serde::Deserialize;

use super::{cluster, csrf_field};
use crate::Ui;
use crate::api::ask;
use crate::context::RequestContext;
use crate::link::parameters;
use crate::problem::Problem;
use crate::rights::{Lack, button, note};
use crate::shell::{Section, Shell};

/// The fields of the links and of the forms.
#[derive(Debug, Default, Deserialize)]
pub struct Fields {
    #[serde(default)]
    node: String,
    #[serde(default)]
    change: String,
}

/// Name, change, words on the button, what it means.
type MemberAction = (&'static str, MemberChange, &'static str, &'static str);

const DRAIN: MemberAction = (
    "drain",
    MemberChange::Drain,
    "Drain",
    "Other nodes take over its shard leadership and task queues within seconds; it keeps its replicas and \
     votes. It stays drained until it is resumed. Drain a node before stopping its machine.",
);
const RESUME: MemberAction = (
    "resume",
    MemberChange::Resume,
    "Resume",
    "It may lead shards and own task queues again, and will within seconds.",
);
const PROMOTE: MemberAction = (
    "promote",
    MemberChange::Promote,
    "Promote",
    "Its learner replicas become voters once they have caught up, in groups that have room for another voter.",
);

fn known(name: &str) -> Result<MemberAction, Problem> {
    let found = [DRAIN, RESUME, PROMOTE]
        .into_iter()
        .find(|(known, ..)| *known == name);
    found.ok_or_else(|| {
        Problem::invalid("A node can be drained, resumed and promoted here; the rest is done by mainstay cluster.")
    })
}

/// The links of one node's row: only what would change something.
pub fn links(base: &str, node: &NodeStatus, lack: &Lack) -> Markup {
    let Some(member) = node
        .member
        .as_ref()
        .filter(|member| !member.removed && !member.leaving)
    else {
        return html! {};
    };
    let link = |(name, _, words, _): MemberAction| {
        let address = format!(
            "{base}/cluster/member{}",
            parameters(&[("change", name), ("node", &member.name)])
        );
        button(
            lack,
            &address,
            "small",
            &html! { (words) span.sr { " " (member.name) } },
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
    let (name, _, words, meaning) = known(&fields.change)?;
    let status = cluster::status(&ui).await?;
    let named = |node: &&NodeStatus| {
        node.member
            .as_ref()
            .is_some_and(|member| member.name == fields.node)
    };
    let node = status
        .nodes
        .iter()
        .filter(named)
        .max_by_key(|node| node.answers);
    let node = node.ok_or_else(|| Problem::not_found("There is no member of this name."))?;
    let leads = node.groups.iter().filter(|group| group.leads).count();
    let map = format!("{}/cluster", ui.config.public_path);
    let lack = context.lacks("ChangeMember", "");
    let body = html! {
        section.panel.narrow {
            nav.crumbs aria-label="Breadcrumb" { a href=(map) { "Cluster" } }
            h1 { (words) " " (fields.node) "?" }
            p.muted { "It leads " (leads) " of " (node.groups.len()) " groups"
                @if !node.answers { ", as far as is known: it is unreachable" } "." }
            p { (meaning) }
            form method="post" action={ (map) "/member" } {
                (csrf_field(&context))
                input type="hidden" name="node" value=(fields.node);
                input type="hidden" name="change" value=(name);
                div.buttons { a.button href=(map) { "Go back" } button class=(if name == "drain" { "danger" } else { "primary" }) disabled[lack.is_some()] { (words) } }
                (note(&[lack]))
            }
        }
    };
    let shell = Shell {
        section: Section::Cluster,
        namespace: None,
        title: words,
        events: None,
    };
    Ok(shell.answer(&ui, &context, body).await)
}

/// Carries out the confirmed action.
pub async fn change(
    State(ui): State<Arc<Ui>>,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let (name, change, ..) = known(&fields.change)?;
    let request = ChangeMemberRequest {
        change: change as i32,
        node: fields.node,
        ..ChangeMemberRequest::default()
    };
    ask(ui.api.admin().change_member(request)).await?;
    let map = format!(
        "{}/cluster{}",
        ui.config.public_path,
        parameters(&[("done", name)])
    );
    Ok(Redirect::to(&map).into_response())
}
