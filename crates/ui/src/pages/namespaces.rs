//! Namespaces: the list, and one with its rules, limits and search attributes.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::Response;
use mainstay_api::close_rules::{is_key, retention_rules};
use mainstay_api::temporal::enums::v1::IndexedValueType;
use mainstay_api::temporal::operatorservice::v1::ListSearchAttributesRequest;
use mainstay_api::temporal::workflowservice::v1::{
    CountWorkflowExecutionsRequest, DescribeNamespaceRequest, DescribeNamespaceResponse,
    ListNamespacesRequest,
};
use maud::{Markup, html};

use super::close_rules;
use crate::Ui;
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::format::{count, enum_label, period, sentence_case};
use crate::json;
use crate::link::{Links, Segment};
use crate::problem::Problem;
use crate::shell::{Section, Shell};

const PAGE_SIZE: i32 = 1_000;

/// The list of namespaces.
pub async fn list(State(ui): State<Arc<Ui>>, context: RequestContext) -> Result<Response, Problem> {
    let request = ListNamespacesRequest {
        page_size: PAGE_SIZE,
        ..Default::default()
    };
    let listed = with_timeout(ui.api.workflows().list_namespaces(request)).await?;

    let body = html! {
        h1 { "Namespaces" }
        table.list {
            caption.sr { "Namespaces" }
            thead { tr { th scope="col" { "Namespace" } th scope="col" { "State" } th scope="col" { "Retention" } th scope="col" { "Description" } th scope="col" { "Owner" } } }
            tbody { @for described in &listed.namespaces { (row(&ui, described)) } }
        }
    };

    let shell = Shell {
        section: Section::Namespaces,
        namespace: None,
        title: "Namespaces",
        events: None,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

fn row(ui: &Ui, described: &DescribeNamespaceResponse) -> Markup {
    let info = described.namespace_info.clone().unwrap_or_default();
    let links = Links {
        base: &ui.config.public_path,
        namespace: &info.name,
    };
    html! {
        tr {
            td { a href=(links.namespace()) { (info.name) } }
            td { (enum_label(info.state().as_str_name(), "NAMESPACE_STATE_")) }
            td { (retention(described)) }
            td { (info.description) }
            td { (info.owner_email) }
        }
    }
}

/// The namespace's retention period, or a dash if it has none.
fn retention(described: &DescribeNamespaceResponse) -> String {
    let config = described.config.clone().unwrap_or_default();
    let seconds = config
        .workflow_execution_retention_ttl
        .map_or(0, |ttl| ttl.seconds);
    if seconds > 0 {
        period(seconds)
    } else {
        "–".into()
    }
}

/// The page of one namespace.
pub async fn page(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let request = DescribeNamespaceRequest {
        namespace: namespace.clone(),
        ..Default::default()
    };
    let described = with_timeout(ui.api.workflows().describe_namespace(request)).await?;
    let request = ListSearchAttributesRequest {
        namespace: namespace.clone(),
    };
    let attributes = with_timeout(ui.api.operator().list_search_attributes(request)).await?;
    let request = CountWorkflowExecutionsRequest {
        namespace: namespace.clone(),
        query: "ExecutionStatus = 'Running'".into(),
    };
    let running = with_timeout(ui.api.workflows().count_workflow_executions(request))
        .await?
        .count;

    let info = described.namespace_info.clone().unwrap_or_default();
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    let fact = |name: &str, value: Markup| html! { div { dt { (name) } dd { (value) } } };
    let rules = close_rules::sections(&ui, &links, &info.data, &retention(&described)).await;
    let info_json = json::of(
        "temporal.api.namespace.v1.NamespaceInfo",
        &prost::Message::encode_to_vec(&info),
    );

    let body = html! {
        div.title {
            nav.crumbs aria-label="Breadcrumb" { a href={ (ui.config.public_path) "/namespaces" } { "Namespaces" } }
            h1 { (namespace) }
            span.muted { (enum_label(info.state().as_str_name(), "NAMESPACE_STATE_")) }
        }
        section.summary {
            dl.facts {
                (fact("Running workflows", html! { a href=(links.workflows("ExecutionStatus = 'Running'")) { (count(running)) } }))
                (fact("Retention", html! {
                    (retention(&described))
                    @if retention_rules(&info.data).next().is_some() { span.muted { ", unless a rule matches" } }
                }))
                @if let Some(config) = described.config.as_ref().filter(|config| !config.history_archival_uri.is_empty()) {
                    (fact("Archival", html! { a href=(links.page("archived")) { (config.history_archival_uri) } }))
                }
                div.wide { dt { "Id" } dd.mono { (info.id) } }
                @if !info.description.is_empty() { (fact("Description", html! { (info.description) })) }
                @if !info.owner_email.is_empty() { (fact("Owner", html! { (info.owner_email) })) }
                // The rules have sections of their own, and one of their keys holds a secret.
                @for (name, value) in info.data.iter().filter(|(name, _)| !is_key(name)) { (fact(name, html! { (value) })) }
            }
        }
        (rules)
        div.columns {
            section #attributes {
                h2 { "Search attributes" }
                (self::attributes(attributes.custom_attributes.iter()))
                details { summary { "System search attributes" } (self::attributes(attributes.system_attributes.iter())) }
            }
            section {
                h2 { "Capabilities" }
                ul.plain {
                    @for (name, _) in json::at(&info_json, &["capabilities"]).as_object().into_iter().flatten().filter(|(_, on)| on.as_bool() == Some(true)) {
                        li { (sentence_case(name)) }
                    }
                }
                h2 { "Limits" }
                (json::fields(json::at(&info_json, &["limits"])))
            }
        }
    };

    let shell = Shell {
        section: Section::Namespaces,
        namespace: Some(&namespace),
        title: &namespace,
        events: None,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// A table of search attributes, from their names and their `IndexedValueType`s.
fn attributes<'a>(all: impl Iterator<Item = (&'a String, &'a i32)>) -> Markup {
    let attributes: Vec<_> = all.collect();
    html! {
        @if attributes.is_empty() {
            p.muted { "No custom search attributes. Add one with " code { "temporal operator search-attribute create" } "." }
        } @else {
            table.list {
                caption.sr { "Search attributes" }
                thead { tr { th scope="col" { "Name" } th scope="col" { "Type" } } }
                tbody {
                    @for (name, kind) in attributes {
                        tr { td.mono { (name) } td { (enum_label(IndexedValueType::try_from(*kind).unwrap_or_default().as_str_name(), "INDEXED_VALUE_TYPE_")) } }
                    }
                }
            }
        }
    }
}
