//! The parts that all tabs of a run share: title, trouble, summary, tab bar, and the buttons and dialogs of its actions.

use mainstay_api::admin::RunRetention;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::workflowservice::v1::{
    DescribeNamespaceRequest, DescribeWorkflowExecutionResponse,
};
use maud::{Markup, html};
use serde_json::Value;

use super::{FoundRun, RunRef, is_open, retention};
use crate::api::{if_answered, with_timeout};
use crate::context::RequestContext;
use crate::events::Page;
use crate::format::{self, bytes, count, nanos, span, span_of, time_of};
use crate::input::Input;
use crate::json::{self, at, text};
use crate::pages::calls::Call;
use crate::pages::trouble::{self, Finding, Subject};
use crate::pages::{csrf_field, status};
use crate::rights::{MissingRole, note};
use crate::{Ui, payload};

/// The gRPC method that each action calls, which decides the role that it needs.
const METHODS: [(&str, &str); 10] = [
    ("signal", "SignalWorkflowExecution"),
    ("update", "UpdateWorkflowExecution"),
    ("cancel", "RequestCancelWorkflowExecution"),
    ("terminate", "TerminateWorkflowExecution"),
    ("pause", "PauseWorkflowExecution"),
    ("unpause", "UnpauseWorkflowExecution"),
    ("reset", "ResetWorkflowExecution"),
    ("keep", "KeepRun"),
    ("release", "KeepRun"),
    ("delete", "DeleteWorkflowExecution"),
];

/// Renders the parts that all tabs of a run share.
pub struct Head<'a> {
    pub ui: &'a Ui,
    pub run_ref: &'a RunRef,
    pub described: &'a DescribeWorkflowExecutionResponse,
    pub context: &'a RequestContext,
    /// An archived run has only its history tab. Of the actions only a fork works, which reads nothing but the history.
    pub is_archived: bool,
    /// Why the run does not go on; empty if nothing is wrong.
    pub findings: Vec<Finding>,
    /// Whether the namespace is known to refuse pauses of workflows.
    is_pause_off: bool,
    /// When the run is deleted; `None` if the server does not say.
    retention: Option<RunRetention>,
}

impl<'a> Head<'a> {
    /// Fetches what the head shows besides the run's description.
    pub async fn of(
        ui: &'a Ui,
        context: &'a RequestContext,
        run_ref: &'a RunRef,
        found: &'a FoundRun,
    ) -> Self {
        let mut head = Self {
            ui,
            run_ref,
            described: &found.described,
            context,
            is_archived: found.is_archived,
            findings: Vec::new(),
            is_pause_off: false,
            retention: None,
        };
        if found.is_archived {
            return head;
        }

        let subject = Subject {
            ui,
            context,
            run_ref,
            described: &found.described,
            is_shown: true,
        };
        head.findings = Box::pin(subject.findings()).await;
        head.retention = if_answered(retention::fetch(ui, run_ref)).await;
        if head.can_be_paused() {
            head.is_pause_off = allows_pause(ui, &run_ref.namespace).await == Some(false);
        }
        head
    }

    /// Whether the run is open, which includes a paused one.
    pub fn is_running(&self) -> bool {
        self.described
            .workflow_execution_info
            .as_ref()
            .is_some_and(|info| is_open(info.status()))
    }

    /// Whether the page can still change. A closed run may have callbacks or its notice to deliver.
    pub fn is_live(&self) -> bool {
        let callbacks = Call::of_callbacks(self.described);
        let is_delivering =
            !self.is_archived && callbacks.iter().any(|callback| callback.is_pending);
        self.is_running() || is_delivering
    }

    /// The title, trouble, summary and tab bar, with `tab` highlighted. `done` confirms the action that led here.
    pub fn markup(&self, tab: &str, done: Option<&str>) -> Markup {
        let info = self
            .described
            .workflow_execution_info
            .clone()
            .unwrap_or_default();
        let address = self.run_ref.address(self.ui);
        let children = self.described.pending_children.len();
        let link = |name: &str, path: &str, label: Markup| {
            html! {
                a href={ (address) (path) } aria-current=[(tab == name).then_some("page")] { (label) }
            }
        };

        html! {
            @if let Some(done) = done { p.done role="status" { (done) } }
            div.title #summary-title data-region {
                nav.crumbs aria-label="Breadcrumb" {
                    @if self.is_archived {
                        a href=(self.run_ref.links(self.ui).page("archived")) { "Archived workflows" }
                    } @else {
                        a href=(self.run_ref.links(self.ui).workflows("")) { "Workflows" }
                    }
                }
                h1.mono { (self.run_ref.workflow_id) }
                (status(info.status()))
                (trouble::badge(&self.findings))
                @if self.is_archived { span.tag { "archived" } }
                @if self.described.workflow_extended_info.as_ref().is_some_and(|extended_info| extended_info.cancel_requested) && self.is_running() {
                    span.tag { "cancellation requested" }
                }
            }
            // The panel grows and shrinks live, and must not move a button under the pointer.
            (self.buttons())
            div #trouble data-region { (trouble::panel(&self.findings)) }
            section.summary #summary data-region { (self.facts()) }
            @if self.is_archived {
                p.muted #archived { "This run is past its retention. It is read from archival, and cannot be changed or queried." }
            } @else { nav.tabs aria-label="About this run" {
                (link("history", "", html! { "History" }))
                (link("relations", "/relations", html! { "Relations" @if children > 0 { " " small { (children) } } }))
                (link("queries", "/queries", html! { "Queries" }))
                (link("stack", "/stack", html! { "Stack trace" }))
            } }
        }
    }

    fn is_paused(&self) -> bool {
        self.described
            .workflow_extended_info
            .as_ref()
            .is_some_and(|extended_info| extended_info.pause_info.is_some())
            && self.is_running()
    }

    fn is_kept(&self) -> bool {
        self.retention
            .as_ref()
            .is_some_and(|retention| retention.kept_until_time.is_some())
    }

    fn can_be_paused(&self) -> bool {
        self.is_running() && !self.is_paused()
    }

    /// The role that the user lacks for an action. `None` also for an action that is not in [`METHODS`].
    fn missing_role(&self, action: &str) -> MissingRole {
        let method = METHODS
            .iter()
            .find(|(candidate, _)| *candidate == action)
            .map(|(_, method)| *method)?;
        self.context.missing_role(method, &self.run_ref.namespace)
    }

    /// The buttons that open the dialogs.
    fn buttons(&self) -> Markup {
        let button = |name: &str, label: &str, class: &str| {
            let missing_role = self.missing_role(name);
            html! {
                button type="button" class=(class) popovertarget=(name) disabled[missing_role.is_some()] title=[&missing_role] { (label) }
            }
        };
        if self.is_archived {
            return html! { div.actions { (button("fork", "Fork", "")) } };
        }

        let missing_roles: Vec<MissingRole> = METHODS
            .iter()
            .map(|(name, _)| self.missing_role(name))
            .collect();

        html! {
            div.actions {
                @if self.is_running() {
                    (button("signal", "Signal", "")) (button("update", "Update", ""))
                    (button("cancel", "Cancel", "")) (button("terminate", "Terminate", "danger"))
                }
                @if self.can_be_paused() { (button("pause", "Pause", "")) }
                @if self.is_paused() { (button("unpause", "Unpause", "")) }
                (button("reset", "Reset", "")) (button("fork", "Fork", ""))
                @if self.retention.is_some() { (button("keep", "Keep", "")) }
                @if self.is_kept() { (button("release", "Release", "")) }
                (button("delete", "Delete", "danger"))
            }
            (note(&missing_roles))
        }
    }

    /// The run's properties, memo and search attributes.
    fn facts(&self) -> Markup {
        let info = self
            .described
            .workflow_execution_info
            .clone()
            .unwrap_or_default();
        let extended_info = self
            .described
            .workflow_extended_info
            .clone()
            .unwrap_or_default();
        let config = self.described.execution_config.clone().unwrap_or_default();
        let links = self.run_ref.links(self.ui);

        let ended = info.close_time.as_ref().map_or_else(format::now, nanos);
        let started = info.start_time.as_ref().map_or(ended, nanos);
        let workflow_link = |other: &WorkflowExecution| {
            html! {
                a.mono href=(links.run(&other.workflow_id, &other.run_id)) { (other.workflow_id) }
            }
        };
        let run_id_link = |run_id: &str| html! { a.mono href=(links.run(&self.run_ref.workflow_id, run_id)) { (run_id) } };
        let root = info
            .root_execution
            .clone()
            .filter(|root| root.workflow_id != self.run_ref.workflow_id);

        html! {
            dl.facts {
                (fact("Type", &html! { (info.r#type.clone().unwrap_or_default().name) }))
                (fact("Task queue", &html! { a href=(links.task_queue(&info.task_queue)) { (info.task_queue) } }))
                div.wide { dt { "Run" } dd.mono { (self.run_ref.run_id) } }
                (fact("Started", &time_of(info.start_time.as_ref())))
                @if info.close_time.is_some() { (fact("Closed", &time_of(info.close_time.as_ref()))) }
                (fact("Duration", &html! { (span(ended - started)) @if info.close_time.is_none() { span.muted { " so far" } } }))
                @if let Some(run_retention) = &self.retention { (retention::facts(run_retention)) }
                (fact("History", &html! { (count(info.history_length)) " events, " (bytes(info.history_size_bytes)) }))
                @if let Some(parent) = &info.parent_execution { (fact("Parent", &workflow_link(parent))) }
                @if let Some(root) = &root { (fact("Root", &workflow_link(root))) }
                @if !info.first_run_id.is_empty() && info.first_run_id != self.run_ref.run_id {
                    div.wide { dt { "First run" } dd { (run_id_link(&info.first_run_id)) } }
                }
                @if !extended_info.reset_run_id.is_empty() { div.wide { dt { "Reset to run" } dd { (run_id_link(&extended_info.reset_run_id)) } } }
                @if let Some(limit) = span_of(config.workflow_run_timeout.as_ref()) { (fact("Run timeout", &html! { (limit) })) }
                @if let Some(limit) = span_of(config.workflow_execution_timeout.as_ref()) { (fact("Time-out", &html! { (limit) })) }
                @for (name, value) in info.memo.iter().flat_map(|memo| &memo.fields) {
                    (fact(name, &html! { span.kind { "memo " } (payload::of(value).markup()) }))
                }
                @for (name, value) in info.search_attributes.iter().flat_map(|attributes| &attributes.indexed_fields).filter(|(name, _)| self.shows_attribute(name)) {
                    (fact(name, &html! { (payload::of(value).line()) }))
                }
            }
        }
    }

    /// Whether a search attribute is among the facts. The panel of an open run explains its problems and pauses in words.
    fn shows_attribute(&self, name: &str) -> bool {
        let is_in_panel = matches!(name, "TemporalReportedProblems" | "TemporalPauseInfo")
            && !self.findings.is_empty()
            && self.is_running();
        name != "BuildIds" && !is_in_panel
    }

    /// The run's input and its result or failure, if their events are on this page, and links to the previous and next
    /// run.
    pub fn outcome(&self, history: &Page) -> Markup {
        let first = history.events.iter().find(|event| event.id == 1);
        let last = history
            .events
            .iter()
            .max_by_key(|event| event.id)
            .filter(|event| {
                let name = event.kind.as_str_name();
                name.starts_with("EVENT_TYPE_WORKFLOW_EXECUTION_")
                    && event.id > 1
                    && !self.is_running()
            });

        let run_id_link = |run_id: &str| {
            html! {
                a.mono href=(self.run_ref.links(self.ui).run(&self.run_ref.workflow_id, run_id)) { (run_id) }
            }
        };
        let previous = first
            .map(|event| text(&event.attributes, &["continuedExecutionRunId"]))
            .unwrap_or_default();
        let next = last
            .map(|event| text(&event.attributes, &["newExecutionRunId"]))
            .unwrap_or_default();
        let field = |name: &'static str| {
            last.map(|event| at(&event.attributes, &[name]))
                .unwrap_or(&Value::Null)
        };

        html! {
            section.io #outcome data-region {
                @if !previous.is_empty() { p { "Previous run " (run_id_link(previous)) } }
                @if !next.is_empty() { p { "Next run " (run_id_link(next)) } }
                div.columns {
                    div { h2 { "Input" } (values(first.map(|event| at(&event.attributes, &["input"])).unwrap_or(&Value::Null), first.is_some())) }
                    div {
                        @if !field("failure").is_null() {
                            h2.bad { "Failure" }
                            p.bad { (text(field("failure"), &["message"])) }
                            details { summary { "Full details" } (json::fields(field("failure"))) }
                        } @else {
                            h2 { "Result" }
                            @if self.is_running() { span.muted { "not yet" } } @else { (values(field("result"), last.is_some())) }
                        }
                    }
                }
            }
        }
    }

    /// One dialog for each action. They open without scripts, too.
    pub fn dialogs(&self, history: &Page) -> Markup {
        let reset_points: Vec<_> = history
            .events
            .iter()
            .filter(|event| event.is_reset_point() && event.name().ends_with("completed"))
            .collect();
        let input = Input {
            codec: &self.context.codec,
            ..Input::default()
        };

        html! {
            (self.dialog("signal", "Send a signal", "", html! {
                label { "Name" input name="name" required autocomplete="off"; }
                (input.field(5))
            }, "Send"))
            (self.dialog("update", "Send an update", "The page waits for its result, at most ten seconds.", html! {
                label { "Name" input name="name" required autocomplete="off"; }
                (input.field(5))
            }, "Send"))
            (self.dialog("cancel", "Request cancellation?", "The workflow is notified and may clean up before it ends.", html! {
                label { "Reason" input name="reason" autocomplete="off"; }
            }, "Request cancellation"))
            (self.dialog("terminate", "Terminate?", "The run ends at once. Its workers are not notified, and nothing is cleaned up.", html! {
                label { "Reason" input name="reason" autocomplete="off"; }
            }, "Terminate"))
            (self.dialog("reset", "Reset to an event?",
                "This run ends. A new one begins with the history up to the chosen event and continues from there.", html! {
                label { "Event" input type="number" name="event" required min="1" list="reset-points"
                    value=[reset_points.first().map(|event| event.id)]; }
                datalist #reset-points { @for event in reset_points.iter().take(200) { option value=(event.id) { (event.name()) } } }
                label.check { input type="checkbox" name="reapply" value="1" checked; "Reapply later signals and updates" }
                label { "Reason" input name="reason" required autocomplete="off"; }
            }, "Reset"))
            (self.dialog("fork", "Fork at an event?",
                "A paused copy with the history up to the chosen event appears in another namespace, where you need the role admin. This run does not change.", html! {
                label { "Event" input type="number" name="event" required min="1" value=[reset_points.first().map(|event| event.id)]; }
                label { "Namespace" input name="namespace" required autocomplete="off"; }
                label.check { input type="checkbox" name="reapply" value="1"; "Deliver later signals" }
            }, "Fork"))
            @if self.can_be_paused() { (self.pause_dialog()) }
            @if self.is_running() { (self.dialog("unpause", "Unpause?", "Workers get its tasks and activities again.", html! {}, "Unpause")) }
            @if self.retention.is_some() {
                (self.dialog("keep", "Keep this run?", "Retention does not delete it during this time, which counts from now.", html! {
                    label { "Keep for" input name="duration" autocomplete="off" placeholder="90d, or empty: until it is released"; }
                }, "Keep"))
            }
            @if self.is_kept() {
                (self.dialog("release", "Release this run?",
                    "Its retention applies again. If that has passed, the run is deleted at once.", html! {}, "Release"))
            }
            (self.dialog("delete", "Delete this run?", "The run, its history and its visibility record are deleted permanently.", html! {}, "Delete"))
        }
    }

    /// The dialog that pauses the run, or says how to allow that.
    fn pause_dialog(&self) -> Markup {
        if !self.is_pause_off {
            let warning = "Workers get none of its tasks and activities until it is unpaused. Running attempts go on, and so do timeouts.";
            let reason = html! { label { "Reason" input name="reason" autocomplete="off"; } };
            return self.dialog("pause", "Pause?", warning, reason, "Pause");
        }

        html! {
            dialog #pause popover aria-labelledby="pause-title" {
                h2 #pause-title { "Pausing is off" }
                p {
                    "As on Temporal, workflows can be paused only where the dynamic setting " code { "frontend.WorkflowPauseEnabled" }
                    " is true. Activities and task queues can be paused without it."
                }
                div.buttons { button type="button" popovertarget="pause" popovertargetaction="hide" { "Go back" } }
            }
        }
    }

    /// The dialog whose form posts to `action`. It is left out if the action cannot work, or the user lacks the role.
    fn dialog(
        &self,
        action: &str,
        title: &str,
        warning: &str,
        fields: Markup,
        button: &str,
    ) -> Markup {
        let is_dangerous = matches!(action, "terminate" | "release" | "delete");
        let is_possible = !self.is_archived || action == "fork";
        if !is_possible || self.missing_role(action).is_some() {
            return html! {};
        }

        html! {
            dialog id=(action) popover aria-labelledby={ (action) "-title" } {
                form method="post" action={ (self.run_ref.address(self.ui)) "/" (action) } {
                    h2 id={ (action) "-title" } { (title) }
                    p.mono { (self.run_ref.workflow_id) }
                    @if !warning.is_empty() { p.muted { (warning) } }
                    (csrf_field(self.context))
                    (fields)
                    div.buttons {
                        button type="button" popovertarget=(action) popovertargetaction="hide" { "Go back" }
                        button class=(if is_dangerous { "danger" } else { "primary" }) { (button) }
                    }
                }
            }
        }
    }
}

/// Whether workflows of a namespace can be paused; `None` if the server does not say.
async fn allows_pause(ui: &Ui, namespace: &str) -> Option<bool> {
    let request = DescribeNamespaceRequest {
        namespace: namespace.to_owned(),
        ..Default::default()
    };
    let described =
        if_answered(with_timeout(ui.api.workflows().describe_namespace(request))).await?;
    Some(described.namespace_info?.capabilities?.workflow_pause)
}

fn fact(name: &str, value: &Markup) -> Markup {
    html! { div { dt { (name) } dd { (value) } } }
}

/// Renders payloads in proto JSON. `is_event_on_page` tells missing payloads from ones that are on another page.
fn values(payloads: &Value, is_event_on_page: bool) -> Markup {
    html! {
        @match payloads {
            Value::Null => span.muted { (if is_event_on_page { "none" } else { "on another page of events" }) },
            value => div.payloads { (json::any(value)) },
        }
    }
}
