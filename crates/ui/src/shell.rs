//! The layout around every page: head, navigation, namespace picker, banners and switches.

use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use mainstay_api::temporal::workflowservice::v1::ListNamespacesRequest;
use maud::{DOCTYPE, Markup, html};

use crate::Ui;
use crate::api::with_timeout;
use crate::assets;
use crate::context::{ENDPOINT_PATTERN, RequestContext};
use crate::link::Links;
use crate::pages::csrf_field;
use crate::rights::roles;

/// How many namespaces the picker offers. The page of namespaces lists more.
const PICKER_NAMESPACES_MAX: i32 = 100;

/// The navigation's entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    Workflows,
    Activities,
    Schedules,
    Batches,
    TaskQueues,
    Deployments,
    Namespaces,
    Nexus,
    Cluster,
    None,
}

/// The sections that belong to a namespace, each with its path segment and its label.
const NAMESPACE_SECTIONS: [(Section, &str, &str); 6] = [
    (Section::Workflows, "workflows", "Workflows"),
    (Section::Activities, "activities", "Activities"),
    (Section::Schedules, "schedules", "Schedules"),
    (Section::Batches, "batches", "Batches"),
    (Section::TaskQueues, "task-queues", "Task queues"),
    (Section::Deployments, "deployments", "Deployments"),
];

/// What the layout needs to know about one page.
#[derive(Clone, Debug)]
pub struct Shell<'a> {
    /// The navigation entry that is highlighted.
    pub section: Section,
    pub namespace: Option<&'a str>,
    pub title: &'a str,
    /// The URL of the page's event stream (see [`crate::live`]); `None` if the page does not update live.
    pub events: Option<String>,
}

impl Shell<'_> {
    /// Renders the page around `body`, after fetching the namespaces for the picker. If that fails, the picker is
    /// empty.
    pub async fn respond(self, ui: &Ui, context: &RequestContext, body: Markup) -> Response {
        let request = ListNamespacesRequest {
            page_size: PICKER_NAMESPACES_MAX,
            ..Default::default()
        };
        let listed = with_timeout(ui.api.workflows().list_namespaces(request))
            .await
            .unwrap_or_default();
        let names: Vec<String> = listed
            .namespaces
            .into_iter()
            .filter_map(|namespace| Some(namespace.namespace_info?.name))
            .collect();

        self.page(ui, context, &names, &body)
    }

    /// Renders the page around `body` without calling the API. `namespaces` are the picker's entries.
    pub fn page(
        &self,
        ui: &Ui,
        context: &RequestContext,
        namespaces: &[String],
        body: &Markup,
    ) -> Response {
        let base = &ui.config.public_path;
        let asset = |name| assets::href(base, name);
        // Credentials go only to the codec server that the operator configured, never to one that a user chose.
        let has_credentials =
            ui.config.codec_includes_credentials && context.codec == ui.config.codec_endpoint;

        // A cluster is held from a restore until an operator releases it. It is fenced, and takes no changes, before
        // its standby takes over. `data-events` is the URL of the page's live updates, if it has any.
        let page = html! {
            (DOCTYPE)
            html lang="en" data-theme=[Some(context.theme).filter(|theme| !theme.is_empty())] data-base=(base)
                data-codec=[Some(&context.codec).filter(|codec| !codec.is_empty())] data-namespace=[self.namespace]
                data-codec-credentials[has_credentials] {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    meta name="color-scheme" content="light dark";
                    title { (self.title) " · Mainstay" }
                    link rel="icon" type="image/svg+xml" href=(asset("mark.svg"));
                    link rel="stylesheet" href=(asset("style.css"));
                    script type="module" src=(asset("main.js")) {}
                }
                body {
                    a.skip href="#main" { "Skip to content" }
                    (self.header(ui, context, namespaces))
                    @if ui.api.is_exposed() {
                        p.open role="note" { "Other machines can reach this server and authentication is off: anyone who connects has full access." }
                    }
                    div #held data-region {
                        @if !context.needs_login && ui.api.is_held() { (held_banner()) }
                        @if let Some(fence) = ui.api.fence().filter(|_| !context.needs_login) { p.held role="note" { "Note: " (fence) "." } }
                    }
                    main #main tabindex="-1" data-events=[self.events.as_deref()] { (body) }
                    (footer(ui))
                    (help())
                }
            }
        };

        let mut response = page.into_string().into_response();
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/html; charset=utf-8"),
        );
        // This marks the response as a finished page, which `problem::as_page` must not replace.
        headers.insert("x-mainstay-page", HeaderValue::from_static("1"));
        response
    }

    /// The top bar: logo, namespace picker, navigation, switches and user.
    fn header(&self, ui: &Ui, context: &RequestContext, namespaces: &[String]) -> Markup {
        let base = &ui.config.public_path;

        // On a page outside any namespace, the navigation leads to `default`, or else to the first namespace.
        let names = || namespaces.iter().map(String::as_str);
        let namespace = self
            .namespace
            .or_else(|| names().find(|name| *name == "default"))
            .or_else(|| names().next());
        let links = Links {
            base,
            namespace: namespace.unwrap_or("default"),
        };
        let current = |section| (section == self.section).then_some("page");

        html! {
            header.top {
                a.brand href={ (base) "/" } aria-label="Mainstay" { (mark()) span { "Mainstay" } }
                @if let Some(chosen) = self.namespace {
                    details.menu.picker {
                        summary title="Namespace" { span.label { "Namespace " } b { (chosen) } }
                        ul {
                            @for name in namespaces {
                                li { a href=(Links { base, namespace: name }.workflows(""))
                                    aria-current=[(name == chosen).then_some("true")] { (name) } }
                            }
                            li.foot { a href={ (base) "/namespaces" } { "All namespaces" } }
                        }
                    }
                }
                @if !context.needs_login && ui.config.document.is_none() {
                    nav aria-label="Main" {
                        @for (section, path, label) in NAMESPACE_SECTIONS {
                            a href=(links.page(path)) aria-current=[current(section)] { (label) }
                        }
                        a href={ (base) "/namespaces" } aria-current=[current(Section::Namespaces)] { "Namespaces" }
                        a href={ (base) "/nexus" } aria-current=[current(Section::Nexus)] { "Nexus" }
                        // The link is hidden from users who have roles in namespaces only, since they cannot open it.
                        @if context.missing_role("GetClusterStatus", "").is_none() {
                            a href={ (base) "/cluster" } aria-current=[current(Section::Cluster)] { "Cluster" }
                        }
                    }
                }
                div.switches {
                    span.live #live hidden title="This page updates live" { i.dot {} "live" }
                    button #times type="button" hidden title="Relative, local or UTC times (t)" { "relative time" }
                    button #theme type="button" hidden aria-label="Light or dark" title="Light or dark" { "◐" }
                    button type="button" popovertarget="help" aria-label="Keyboard shortcuts and settings" title="Keyboard shortcuts and settings (?)" { "?" }
                }
                (user_menu(ui, context))
            }
        }
    }
}

/// The banner of a cluster that was restored from a backup and is not released yet.
fn held_banner() -> Markup {
    html! {
        p.held role="note" {
            b { "This cluster was restored from a backup and is held." }
            " It can be read, but no task, timer or schedule runs until " code { "mainstay cluster release" } "."
        }
    }
}

/// The current user's name, and the logout button if there is a cookie session.
fn user_menu(ui: &Ui, context: &RequestContext) -> Markup {
    html! {
        @if let Some(caller) = &context.caller {
            form.who method="post" action={ (ui.config.public_path) "/logout" } {
                span title={ (caller.name) ": " (roles(caller)) } { span.sr { "Logged in as " } (context.name) }
                @if context.logged_in { (csrf_field(context)) button.small { "Log out" } }
            }
        }
    }
}

fn footer(ui: &Ui) -> Markup {
    html! {
        footer { "Mainstay " (ui.config.version) }
    }
}

/// The logo: a mast and its stays.
fn mark() -> Markup {
    html! {
        svg.mark viewBox="0 0 24 24" width="22" height="22" aria-hidden="true" {
            path d="M12 2v19" class="mast" {}
            path d="M12 3 3.5 19.5M12 3l8.5 16.5M12 10 7.6 19.5M12 10l4.4 9.5" class="stay" {}
            path d="M2 20.5q5 2.4 10 0t10 0" class="sea" {}
        }
    }
}

/// The dialog with the keyboard shortcuts and the codec server setting.
fn help() -> Markup {
    let keys = [
        ("/", "focus the filter"),
        ("j k", "next and previous row"),
        ("Enter", "open the row"),
        ("x", "choose the row"),
        ("t", "relative, local or UTC times"),
        (
            "g w",
            "workflows; g s schedules, g t task queues, g c cluster",
        ),
        ("?", "this"),
        ("Esc", "close, or leave the field"),
    ];

    html! {
        dialog #help popover aria-label="Keyboard shortcuts and settings" {
            h2 { "Keyboard shortcuts" }
            dl.keys { @for (key, effect) in keys { dt { kbd { (key) } } dd { (effect) } } }
            h2 { "Codec server" }
            form #codec-form {
                label { "Endpoint that this browser calls to decode payloads and to encode input"
                    input type="url" name="endpoint" pattern=(ENDPOINT_PATTERN) title="An http or https URL without credentials, query or fragment"
                        placeholder="http://localhost:8081" autocomplete="off"; }
                button { "Save" }
                p.muted #codec-note { "Requires JavaScript." }
            }
        }
    }
}
