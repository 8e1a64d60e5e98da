//! The form that creates or edits a schedule.
//!
//! The form has only the common settings. An edit preserves everything else, such as headers, retry policies, excluded
//! times and inputs that are no text. Times are cron lines, which the server parses, so its message explains a mistake;
//! the form is then shown again with what was typed. An edit carries the conflict token that the form was rendered
//! with, so it does not undo another user's change.

use std::sync::Arc;

use axum::Form;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Redirect, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::SignedDuration;
use mainstay_api::temporal::common::v1::{Payloads, WorkflowType};
use mainstay_api::temporal::enums::v1::ScheduleOverlapPolicy as Overlap;
use mainstay_api::temporal::schedule::v1::{
    Schedule, ScheduleAction, ScheduleSpec, schedule_action::Action,
};
use mainstay_api::temporal::workflow::v1::NewWorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1::{
    CreateScheduleRequest, DescribeScheduleRequest, DescribeScheduleResponse, UpdateScheduleRequest,
};
use mainstay_calendar::durations;
use maud::{Markup, html};
use serde::Deserialize;

use super::schedules::cron;
use super::{IDENTITY, csrf_field, line, request_id};
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::input::{self, Input};
use crate::link::{Links, Segment, parameters};
use crate::problem::Problem;
use crate::rights::note;
use crate::shell::{Section, Shell};
use crate::{Ui, payload};

/// The choices for an action that is due while the last one still runs.
const OVERLAPS: [(Overlap, &str); 6] = [
    (Overlap::Skip, "Skip the new run"),
    (Overlap::BufferOne, "Buffer one run"),
    (Overlap::BufferAll, "Buffer all runs"),
    (Overlap::CancelOther, "Cancel it, then start"),
    (Overlap::TerminateOther, "Terminate it, then start"),
    (Overlap::AllowAll, "Run in parallel"),
];

/// The fields of the form, as text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Fields {
    id: String,
    workflow_type: String,
    workflow_id: String,
    task_queue: String,
    /// The input as text. It is missing if the form cannot edit the input, or if a codec server must encode it.
    input: Option<String>,
    /// The input as a codec server encoded it. Empty if the browser left it alone; missing if it is not encoded.
    encoded: Option<String>,
    /// When the schedule fires, as one cron or `@every` expression on each line.
    times: String,
    zone: String,
    jitter: String,
    overlap: i32,
    catchup: String,
    pause_on_failure: String,
    paused: String,
    notes: String,
    /// The conflict token that the form was rendered with, in URL-safe base64.
    token: String,
}

impl Fields {
    /// The initial values for a new schedule.
    fn new() -> Self {
        Self {
            input: Some(String::new()),
            overlap: Overlap::Skip as i32,
            zone: "UTC".into(),
            ..Self::default()
        }
    }

    /// The form's values for an existing schedule.
    fn of(id: &str, described: &DescribeScheduleResponse) -> Self {
        let schedule = described.schedule.clone().unwrap_or_default();
        let spec = schedule.spec.unwrap_or_default();
        let policies = schedule.policies.unwrap_or_default();
        let state = schedule.state.unwrap_or_default();
        let start = schedule
            .action
            .and_then(|action| action.action)
            .map(|Action::StartWorkflow(start)| start);
        let start = start.unwrap_or_default();
        let checked = |is_checked: bool| {
            if is_checked {
                "1".to_owned()
            } else {
                String::new()
            }
        };

        Self {
            id: id.to_owned(),
            workflow_type: start.workflow_type.unwrap_or_default().name,
            workflow_id: start.workflow_id,
            task_queue: start.task_queue.unwrap_or_default().name,
            input: editable(start.input.as_ref()),
            encoded: start
                .input
                .as_ref()
                .filter(|all| is_encoded(all))
                .map(input::encoded),
            times: lines(&spec).join("\n"),
            overlap: policies.overlap_policy,
            catchup: span_text(policies.catchup_window.as_ref()),
            pause_on_failure: checked(policies.pause_on_failure),
            paused: checked(state.paused),
            notes: state.notes,
            jitter: span_text(spec.jitter.as_ref()),
            zone: spec.timezone_name,
            token: URL_SAFE_NO_PAD.encode(&described.conflict_token),
        }
    }

    /// Applies the form to `schedule`, and preserves what the form has no fields for.
    fn apply(&self, mut schedule: Schedule, codec: &str) -> Result<Schedule, Problem> {
        let spec = schedule.spec.get_or_insert_default();
        self.set_times(spec)?;

        let action = schedule.action.get_or_insert_default().action.take();
        let Action::StartWorkflow(mut start) =
            action.unwrap_or_else(|| Action::StartWorkflow(NewWorkflowExecutionInfo::default()));
        self.set_workflow(&mut start, codec)?;
        schedule.action = Some(ScheduleAction {
            action: Some(Action::StartWorkflow(start)),
        });

        let policies = schedule.policies.get_or_insert_default();
        policies.overlap_policy = self.overlap;
        policies.catchup_window = span("Catch-up window", &self.catchup)?;
        policies.pause_on_failure = !self.pause_on_failure.is_empty();

        let state = schedule.state.get_or_insert_default();
        state.paused = !self.paused.is_empty();
        self.notes.clone_into(&mut state.notes);
        Ok(schedule)
    }

    /// Sets the workflow that the schedule starts. Its input is replaced only if it was changed in the form.
    fn set_workflow(
        &self,
        start: &mut NewWorkflowExecutionInfo,
        codec: &str,
    ) -> Result<(), Problem> {
        start.workflow_type = Some(WorkflowType {
            name: self.workflow_type.trim().to_owned(),
        });
        start.workflow_id = self.workflow_id.trim().to_owned();
        start.task_queue.get_or_insert_default().name = self.task_queue.trim().to_owned();

        // Browsers send line ends as CR LF.
        let text = self.input.as_ref().map(|text| text.replace("\r\n", "\n"));
        let changed_text =
            text.filter(|text| editable(start.input.as_ref()).as_ref() != Some(text));
        let encoded = self.encoded.as_deref().unwrap_or_default();
        if changed_text.is_some() || !encoded.is_empty() {
            let input = Input {
                codec,
                text: &changed_text.unwrap_or_default(),
                encoded,
            };
            start.input = input.payloads()?;
        }
        Ok(())
    }

    /// The times are replaced only if they were changed in the form, since cron cannot express all of them.
    fn set_times(&self, spec: &mut ScheduleSpec) -> Result<(), Problem> {
        let form_lines = self
            .times
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty());
        let form_lines: Vec<String> = form_lines.map(str::to_owned).collect();
        if form_lines != lines(spec) {
            spec.structured_calendar.clear();
            spec.calendar.clear();
            spec.interval.clear();
            spec.cron_string = form_lines;
        }

        self.zone.trim().clone_into(&mut spec.timezone_name);
        spec.jitter = span("Jitter", &self.jitter)?;
        Ok(())
    }
}

/// The input as text, if the form can edit it without loss: if it is empty or a single JSON value.
fn editable(input: Option<&Payloads>) -> Option<String> {
    let payloads = input
        .map(|input| input.payloads.as_slice())
        .unwrap_or_default();
    match payloads {
        [] => Some(String::new()),
        [one] => match payload::of(one) {
            payload::PayloadView::Json(text) => Some(text),
            _ => None,
        },
        _ => None,
    }
}

/// Whether the input is one value that a codec server can turn into text.
fn is_encoded(input: &Payloads) -> bool {
    matches!(input.payloads.as_slice(), [one] if matches!(payload::of(one), payload::PayloadView::Encoded(..)))
}

/// The times of a spec as the form shows them: a cron or `@every` expression for each calendar and interval.
fn lines(spec: &ScheduleSpec) -> Vec<String> {
    let intervals = spec.interval.iter().map(|interval| {
        let phase = span_text(interval.phase.as_ref());
        let phase = if phase.is_empty() {
            phase
        } else {
            format!("/{phase}")
        };
        format!("@every {}{phase}", span_text(interval.interval.as_ref()))
    });
    let calendars = spec.structured_calendar.iter().map(|calendar| {
        let comment = if calendar.comment.is_empty() {
            String::new()
        } else {
            format!(" # {}", calendar.comment)
        };
        cron(calendar) + &comment
    });

    spec.cron_string
        .iter()
        .cloned()
        .chain(calendars)
        .chain(intervals)
        .collect()
}

/// A duration as the form shows it, such as `1h30m`; empty for a missing or zero one.
fn span_text(duration: Option<&prost_types::Duration>) -> String {
    let Some(duration) = duration.filter(|duration| duration.seconds != 0 || duration.nanos != 0)
    else {
        return String::new();
    };

    let hours = duration.seconds / 3600;
    let rest = duration.seconds % 3600;
    let parts = [
        (hours, "h"),
        (rest / 60, "m"),
        (rest % 60, "s"),
        (i64::from(duration.nanos) / 1_000_000, "ms"),
    ];
    parts
        .iter()
        .filter(|(number, _)| *number != 0)
        .map(|(number, unit)| format!("{number}{unit}"))
        .collect()
}

/// Parses the duration in the form field labelled `field`; `None` if it is empty.
fn span(field: &str, text: &str) -> Result<Option<prost_types::Duration>, Problem> {
    let text = text.trim();
    if text.is_empty() {
        return Ok(None);
    }

    // The form also accepts a decimal comma and more than a hundred years, which the common grammar rejects.
    let parse_leniently = || {
        text.parse::<SignedDuration>()
            .ok()
            .filter(|span| !span.is_negative())
    };

    let span = durations::parse(text)
        .and_then(|span| SignedDuration::try_from(span).map_err(|error| error.to_string()))
        .or_else(|reason| parse_leniently().ok_or(reason))
        .map_err(|reason| {
            Problem::invalid(format!("{field}: {text:?} is not a duration: {reason}."))
        })?;
    Ok(Some(prost_types::Duration {
        seconds: span.as_secs(),
        nanos: span.subsec_nanos(),
    }))
}

/// Renders the form as a page.
struct FormView<'a> {
    ui: &'a Ui,
    context: &'a RequestContext,
    links: Links<'a>,
    /// The id of the schedule that is edited; `None` for a new one.
    edited_id: Option<&'a str>,
}

impl FormView<'_> {
    /// Renders the page, with the `problem` of the previous attempt if there was one.
    async fn respond(&self, fields: &Fields, problem: Option<&Problem>) -> Response {
        let title = if self.edited_id.is_some() {
            "Edit schedule"
        } else {
            "New schedule"
        };
        let body = html! {
            nav.crumbs aria-label="Breadcrumb" { a href=(self.links.page("schedules")) { "Schedules" }
                @if let Some(id) = self.edited_id { " / " a.mono href=(self.links.schedule(id)) { (id) } } }
            h1 { (title) }
            @if let Some(problem) = problem { p.refusal role="alert" { (problem.message) } }
            (self.form(fields))
        };

        let namespace = Some(self.links.namespace);
        let shell = Shell {
            section: Section::Schedules,
            namespace,
            title,
            events: None,
        };
        let mut response = shell.respond(self.ui, self.context, body).await;
        if let Some(problem) = problem {
            *response.status_mut() = problem.status;
        }
        response
    }

    /// The form that creates a schedule, or edits the one in `edited_id`. The hidden `token` is the conflict token.
    fn form(&self, fields: &Fields) -> Markup {
        let action = match self.edited_id {
            Some(id) => self.links.schedule(id) + "/edit",
            None => self.links.page("schedules"),
        };
        let method = if self.edited_id.is_some() {
            "UpdateSchedule"
        } else {
            "CreateSchedule"
        };
        let missing_role = self.context.missing_role(method, self.links.namespace);
        let back_url = self.edited_id.map_or_else(
            || self.links.page("schedules"),
            |id| self.links.schedule(id),
        );

        html! {
            form.panel.form method="post" action=(action) {
                (csrf_field(self.context))
                input type="hidden" name="token" value=(fields.token);
                @if self.edited_id.is_none() { (line("Name", "id", &fields.id, true, "")) }
                (workflow_fieldset(fields, &self.context.codec))
                (times_fieldset(fields))
                (policies_fieldset(fields))
                div.buttons { a.button href=(back_url) { "Go back" } button.primary disabled[missing_role.is_some()] { @if self.edited_id.is_some() { "Change" } @else { "Create" } } }
                (note(&[missing_role]))
            }
        }
    }
}

/// The fields for the workflow that the schedule starts. `codec` is the codec server's URL, or empty if there is none.
/// The input can be edited only if it is available as JSON text, or encoded for the codec server.
fn workflow_fieldset(fields: &Fields, codec: &str) -> Markup {
    let text = fields.input.as_deref();
    let encoded = fields.encoded.as_deref().filter(|_| !codec.is_empty());
    let input = Input {
        codec,
        text: text.unwrap_or_default(),
        encoded: encoded.unwrap_or_default(),
    };

    html! {
        fieldset {
            legend { "What it starts" }
            div.pair {
                (line("Workflow type", "workflow_type", &fields.workflow_type, true, ""))
                (line("Task queue", "task_queue", &fields.task_queue, true, ""))
            }
            (line("Workflow id; the time is appended", "workflow_id", &fields.workflow_id, true, ""))
            @if text.is_some() || encoded.is_some() { (input.field(4)) } @else {
                p.muted { "Its input is not a single JSON value and stays as it is." }
            }
        }
    }
}

fn times_fieldset(fields: &Fields) -> Markup {
    html! {
        fieldset {
            legend { "When" }
            label { "Times, one per line"
                textarea.mono name="times" rows="4" spellcheck="false" aria-describedby="times-help"
                    placeholder="30 2 * * *" { "\n" (fields.times) } }
            p.muted #times-help { code { "30 2 * * 1-5" } " is minute, hour, day, month, day of the week; a sixth field is the year. "
                code { "@every 1h30m" } ", " code { "@every 1h/15m" } " shifted by 15 minutes, " code { "@daily" } "." }
            div.pair {
                (line("Time zone", "zone", &fields.zone, false, "UTC"))
                (line("Maximum jitter", "jitter", &fields.jitter, false, "0s"))
            }
        }
    }
}

/// The fields for a schedule's policies and state. Both text fields are optional, and `8760h` is only a placeholder.
/// An unspecified overlap policy is shown as Skip.
fn policies_fieldset(fields: &Fields) -> Markup {
    let unspecified = fields.overlap == Overlap::Unspecified as i32;
    let check = |name: &str, value: &str, label: &str| {
        html! {
            label.check { input type="checkbox" name=(name) value="1" checked[!value.is_empty()]; (label) }
        }
    };

    html! {
        fieldset {
            legend { "Policies" }
            label { "Overlap policy: if the previous run is still running"
                select name="overlap" {
                    @for (policy, label) in OVERLAPS {
                        option value=(policy as i32) selected[fields.overlap == policy as i32 || unspecified && policy == Overlap::Skip] { (label) }
                    }
                }
            }
            (line("Catch-up window after an outage", "catchup", &fields.catchup, false, "8760h"))
            (check("pause_on_failure", &fields.pause_on_failure, "Pause when one of its workflows fails"))
            (check("paused", &fields.paused, "Paused"))
            (line("Notes", "notes", &fields.notes, false, ""))
        }
    }
}

fn form_view<'a>(
    ui: &'a Ui,
    context: &'a RequestContext,
    namespace: &'a str,
    edited_id: Option<&'a str>,
) -> FormView<'a> {
    FormView {
        ui,
        context,
        links: Links {
            base: &ui.config.public_path,
            namespace,
        },
        edited_id,
    }
}

/// The page with the form for a new schedule.
pub async fn new(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    context: RequestContext,
) -> Response {
    form_view(&ui, &context, &namespace, None)
        .respond(&Fields::new(), None)
        .await
}

/// Creates a schedule and redirects to its page. After a failure the form is shown again with what was typed.
pub async fn create(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    context: RequestContext,
    Form(fields): Form<Fields>,
) -> Response {
    let form = form_view(&ui, &context, &namespace, None);
    let created = async {
        let request = CreateScheduleRequest {
            namespace: namespace.clone(),
            schedule_id: fields.id.trim().to_owned(),
            schedule: Some(fields.apply(Schedule::default(), &context.codec)?),
            identity: IDENTITY.into(),
            request_id: request_id(),
            ..Default::default()
        };
        with_timeout(ui.api.workflows().create_schedule(request)).await
    };

    match created.await {
        Ok(_) => redirect_to_schedule(&form.links, fields.id.trim(), "schedule-new"),
        Err(problem) => form.respond(&fields, Some(&problem)).await,
    }
}

/// The page with the form for an existing schedule.
pub async fn edit(
    State(ui): State<Arc<Ui>>,
    Path((Segment(namespace), Segment(id))): Path<(Segment, Segment)>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let described = describe(&ui, &namespace, &id).await?;
    Ok(form_view(&ui, &context, &namespace, Some(&id))
        .respond(&Fields::of(&id, &described), None)
        .await)
}

/// Updates a schedule and redirects to its page. After a failure the form is shown again with what was typed.
pub async fn change(
    State(ui): State<Arc<Ui>>,
    Path((Segment(namespace), Segment(id))): Path<(Segment, Segment)>,
    context: RequestContext,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let form = form_view(&ui, &context, &namespace, Some(&id));
    let token = URL_SAFE_NO_PAD
        .decode(&fields.token)
        .map_err(|_| Problem::invalid("The form is not complete."))?;

    let described = describe(&ui, &namespace, &id).await?;
    let existing = described.schedule.unwrap_or_default();
    let current_token = described.conflict_token;
    let changed = async {
        // The server ignores an update with a stale conflict token, and reports no error.
        if token != current_token {
            return Err(Problem::changed());
        }
        let request = UpdateScheduleRequest {
            namespace: namespace.clone(),
            schedule_id: id.clone(),
            schedule: Some(fields.apply(existing, &context.codec)?),
            conflict_token: token.into(),
            identity: IDENTITY.into(),
            request_id: request_id(),
            ..Default::default()
        };
        with_timeout(ui.api.workflows().update_schedule(request)).await
    };

    match changed.await {
        Ok(_) => Ok(redirect_to_schedule(&form.links, &id, "schedule-changed")),
        Err(problem) => Ok(form.respond(&fields, Some(&problem)).await),
    }
}

async fn describe(ui: &Ui, namespace: &str, id: &str) -> Result<DescribeScheduleResponse, Problem> {
    let request = DescribeScheduleRequest {
        namespace: namespace.to_owned(),
        schedule_id: id.to_owned(),
    };
    with_timeout(ui.api.workflows().describe_schedule(request)).await
}

/// Redirects to the schedule's page, which then confirms the action `done`.
fn redirect_to_schedule(links: &Links<'_>, id: &str, done: &str) -> Response {
    Redirect::to(&(links.schedule(id) + &parameters(&[("done", done)]))).into_response()
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::common::v1::{Header, Payload};
    use mainstay_api::temporal::schedule::v1::{IntervalSpec, Range, StructuredCalendarSpec};

    use super::*;

    fn seconds(seconds: i64) -> Option<prost_types::Duration> {
        Some(prost_types::Duration { seconds, nanos: 0 })
    }

    fn known() -> Schedule {
        let at = |start| {
            vec![Range {
                start,
                end: start,
                step: 1,
            }]
        };
        let all = |start, end| {
            vec![Range {
                start,
                end,
                step: 1,
            }]
        };
        let calendar = StructuredCalendarSpec {
            second: at(0),
            minute: at(30),
            hour: at(2),
            day_of_month: all(1, 31),
            month: all(1, 12),
            day_of_week: all(0, 6),
            comment: "at night".into(),
            ..Default::default()
        };
        let spec = ScheduleSpec {
            structured_calendar: vec![calendar.clone()],
            interval: vec![IntervalSpec {
                interval: seconds(5400),
                phase: seconds(900),
            }],
            exclude_structured_calendar: vec![calendar],
            ..Default::default()
        };
        let start = NewWorkflowExecutionInfo {
            workflow_id: "w".into(),
            header: Some(Header::default()),
            input: payload::typed("{\"a\": [1]}"),
            ..Default::default()
        };
        let action = Some(ScheduleAction {
            action: Some(Action::StartWorkflow(start)),
        });
        Schedule {
            spec: Some(spec),
            action,
            ..Default::default()
        }
    }

    fn described(schedule: Schedule) -> DescribeScheduleResponse {
        DescribeScheduleResponse {
            schedule: Some(schedule),
            conflict_token: "v1".into(),
            ..Default::default()
        }
    }

    #[test]
    fn times_are_lines() {
        assert_eq!(
            lines(&known().spec.unwrap()),
            ["30 2 * * * # at night", "@every 1h30m/15m"]
        );
    }

    #[test]
    fn a_form_that_nobody_changed_changes_nothing() {
        let before = known();
        let after = Fields::of("s", &described(before.clone()))
            .apply(before.clone(), "")
            .unwrap();
        let start = |schedule: &Schedule| schedule.action.clone().unwrap().action;
        assert_eq!(after.spec, before.spec);
        let Some(Action::StartWorkflow(start)) = start(&after) else {
            panic!("a start")
        };
        assert_eq!(start.input, payload::typed("{\"a\": [1]}"));
        assert!(start.header.is_some());
    }

    #[test]
    fn what_is_changed_replaces_and_the_rest_stays() {
        let before = known();
        let mut fields = Fields::of("s", &described(before.clone()));
        fields.times = " @daily \n\n0 12 * * 1\n".into();
        fields.catchup = "1h 30m".into();
        let after = fields.apply(before.clone(), "").unwrap();
        let spec = after.spec.unwrap();
        assert_eq!(spec.cron_string, ["@daily", "0 12 * * 1"]);
        assert!(spec.interval.is_empty() && spec.structured_calendar.is_empty());
        assert_eq!(
            spec.exclude_structured_calendar,
            before.spec.unwrap().exclude_structured_calendar
        );
        assert_eq!(after.policies.unwrap().catchup_window, seconds(5400));
    }

    #[test]
    fn inputs_that_are_no_json_stay() {
        let mut before = known();
        let payload = Payload {
            data: vec![0, 255].into(),
            ..Payload::default()
        };
        let input = Some(Payloads {
            payloads: vec![payload],
        });
        if let Some(Action::StartWorkflow(start)) = before
            .action
            .as_mut()
            .and_then(|action| action.action.as_mut())
        {
            start.input.clone_from(&input);
        }
        let fields = Fields::of("s", &described(before.clone()));
        assert_eq!(fields.input, None);
        let Some(Action::StartWorkflow(start)) =
            fields.apply(before, "").unwrap().action.unwrap().action
        else {
            panic!("a start")
        };
        assert_eq!(start.input, input);
    }

    #[test]
    fn spans_are_read_as_they_are_written() {
        for text in ["90s", "1m30s", "1h", "8760h", "1500ms"] {
            let parsed = span("x", text).unwrap();
            assert_eq!(
                span("x", &span_text(parsed.as_ref())).unwrap(),
                parsed,
                "{text}"
            );
        }
        for (text, hours) in [
            ("14d", 336),
            ("2 weeks", 336),
            ("1y", 8760),
            ("0,5h", 0),
            ("1000000h", 1_000_000),
        ] {
            assert_eq!(
                span("x", text).unwrap().unwrap().seconds / 3600,
                hours,
                "{text}"
            );
        }
        assert!(span("x", "soon").is_err() && span("x", "-1s").is_err());
    }
}
