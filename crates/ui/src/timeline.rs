//! A history as a timeline: one row for each activity, timer, child and Nexus operation, and one for all workflow
//! tasks.
//!
//! A span's colour tells what was waited for: a poller, the worker, or the backoff before a retry. The history has only
//! the last attempt of a retried activity, so all earlier attempts are drawn as one span.

mod drawing;
mod grouping;
mod scale;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mainstay_api::temporal::enums::v1::{EventType as Kind, PendingActivityState};
use mainstay_api::temporal::workflow::v1::PendingActivityInfo;
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;

use crate::api::Api;
use crate::event_groups::{EventGroup, GroupNames};
use crate::events::{Event, Page};
use crate::format::{duration, nanos};
use crate::json::{integer, text};
use crate::link::LinkedRun;
use crate::pages::execution;
use crate::pages::workflow::PageQuery;
use crate::payload::PayloadView;
pub use drawing::{Place, filter};

/// What a span waits for; it decides the colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Queue,
    Worker,
    Backoff,
    Timer,
    Child,
    /// The members of an event group.
    Group,
}

impl Phase {
    fn class(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Worker => "worker",
            Self::Backoff => "backoff",
            Self::Timer => "timer",
            Self::Child => "child",
            Self::Group => "group",
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Queue => "in the queue",
            Self::Worker => "on a worker",
            Self::Backoff => "earlier attempts and backoff",
            Self::Timer => "timer",
            Self::Child => "child runs",
            Self::Group => "event group",
        }
    }
}

/// A period on a row. All times of a timeline are nanoseconds since 1970.
#[derive(Clone, Debug, PartialEq)]
pub struct Span {
    pub phase: Phase,
    pub from: i64,
    /// `None` while the span is open.
    pub to: Option<i64>,
    /// Whether it ended in a failure, timeout or cancellation.
    pub is_failure: bool,
}

/// A moment on a row.
#[derive(Clone, Debug, PartialEq)]
pub struct Mark {
    pub at: i64,
    pub title: String,
    pub is_failure: bool,
}

/// A row of the timeline.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Row {
    /// The id of the event that began the row; 0 for a shared row, such as that of the workflow tasks.
    pub event: i64,
    /// The row's CSS class, such as `activity` or `timer`.
    pub kind: &'static str,
    pub label: String,
    /// The summary from the user metadata, which is shown instead of the label.
    pub summary: Option<PayloadView>,
    /// Small text after the label, such as the attempt.
    pub note: String,
    pub activity_id: String,
    /// The child, or the workflow that handles the Nexus operation.
    pub linked: Option<LinkedRun>,
    /// How many unfolded children the row is nested in.
    pub depth: usize,
    /// The event groups that the row is nested in, the outermost first.
    pub groups: Vec<EventGroup>,
    /// The faults that a test injected here.
    pub faults: Vec<Mark>,
    pub spans: Vec<Span>,
    pub marks: Vec<Mark>,
}

/// The timeline of a page of events.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    rows: Vec<Row>,
    from: i64,
    to: i64,
}

impl Timeline {
    /// Builds the timeline of events in ascending order. `until` is when the run closed, or now.
    pub fn of(events: &[Event], pending: &[PendingActivityInfo], until: i64) -> Self {
        // These three rows are shared by many events. Each activity, timer, child and operation gets its own in `rows`.
        let mut tasks = Row {
            kind: "task",
            label: "Workflow tasks".into(),
            ..Row::default()
        };
        let mut signals = Row {
            kind: "mark",
            label: "Signals and updates".into(),
            ..Row::default()
        };
        let mut markers = Row {
            kind: "mark",
            label: "Markers".into(),
            ..Row::default()
        };
        let mut rows: BTreeMap<i64, Row> = BTreeMap::new();

        for event in events {
            match event.kind {
                _ if event.is_workflow_task() => apply_workflow_task_event(&mut tasks, event),
                Kind::WorkflowExecutionSignaled
                | Kind::WorkflowExecutionUpdateAccepted
                | Kind::WorkflowExecutionCancelRequested => add_mark(&mut signals, event),
                Kind::MarkerRecorded => add_mark(&mut markers, event),
                _ => apply_event(&mut rows, event),
            }
        }
        for activity in pending {
            apply_pending(&mut rows, activity);
        }

        let names = GroupNames::of(events);
        for event in events {
            if let Some(row) = rows.get_mut(&event.id) {
                row.groups = names.groups_of(event);
            }
        }
        let own_rows = grouping::arrange(rows.into_values().collect());

        let from = events.first().map_or(until, |event| event.at);
        let to = events
            .last()
            .map_or(until, |event| event.at)
            .max(until)
            .max(from.saturating_add(1));

        let shared_rows = [tasks, signals, markers]
            .into_iter()
            .filter(|row| !row.spans.is_empty() || !row.marks.is_empty());
        Self {
            rows: shared_rows.chain(own_rows).collect(),
            from,
            to,
        }
    }

    /// Shows that the run's workflow task or a Nexus operation is being retried, which has no events.
    pub fn mark_retries(&mut self, described: &DescribeWorkflowExecutionResponse) {
        let task = described.pending_workflow_task.as_ref();
        if let Some(task) = task.filter(|task| task.attempt > 1)
            && let Some(row) = self.rows.iter_mut().find(|row| row.kind == "task")
            && let Some(failed_at) = row
                .spans
                .last()
                .filter(|span| span.is_failure)
                .and_then(|span| span.to)
        {
            row.note = format!("attempt {}", task.attempt);
            next_phase(row, failed_at, false, Some(Phase::Backoff));
        }

        let operations = &described.pending_nexus_operations;
        let retried: BTreeSet<i64> = operations
            .iter()
            .filter(|operation| operation.last_attempt_failure.is_some())
            .map(|operation| operation.scheduled_event_id)
            .collect();
        for row in self
            .rows
            .iter_mut()
            .filter(|row| retried.contains(&row.event))
        {
            if let Some(start) = row.spans.first_mut() {
                start.phase = Phase::Backoff;
            }
        }
    }

    /// Marks an injected fault on the row that `event` began, or else on the first row, that of the workflow tasks.
    pub fn mark_fault(&mut self, event: &Event, title: &str) {
        let event_row = self.rows.iter().position(|row| row.event == event.id);
        let Some(row) = self.rows.get_mut(event_row.unwrap_or(0)) else {
            return;
        };

        let at = match row.spans.last() {
            Some(last_span) if event_row.is_some() => last_span.from,
            _ => event.at,
        };
        row.faults.push(Mark {
            at,
            title: title.into(),
            is_failure: true,
        });
    }

    /// Fetches the first page of each child that the user has unfolded, and inserts its rows below the child's row.
    pub async fn unfold(&mut self, api: &Api, params: &PageQuery) {
        let mut run_ids: BTreeSet<&str> = params.unfolded().collect();

        // Inserted rows are visited too, so that a child's children can be unfolded.
        let mut next = 0;
        while let Some(row) = self.rows.get_mut(next) {
            next += 1;
            let Some(child) = row
                .linked
                .as_ref()
                .filter(|child| run_ids.remove(child.run_id.as_str()))
            else {
                continue;
            };

            let run = execution(&child.workflow_id, &child.run_id);
            match Page::read(api, &child.namespace, run, Bytes::new(), false).await {
                Ok(page) => {
                    let depth = row.depth + 1;
                    let child_timeline = Self::of(&page.events, &[], self.to);
                    if !page.next.is_empty() {
                        row.note = format!("first {} events", page.events.len());
                    }

                    self.to = child_timeline.to;
                    self.rows.splice(
                        next..next,
                        child_timeline
                            .rows
                            .into_iter()
                            .map(|row| Row { depth, ..row }),
                    );
                }
                Err(problem) => row.note = problem.message,
            }
        }
    }
}

/// Ends the row's open span at `at`, and begins a span of the phase `next` if there is one.
fn next_phase(row: &mut Row, at: i64, is_failure: bool, next: Option<Phase>) {
    if let Some(last) = row.spans.last_mut().filter(|last| last.to.is_none()) {
        last.to = Some(at);
        last.is_failure = is_failure;
    }

    if let Some(phase) = next {
        row.spans.push(Span {
            phase,
            from: at,
            to: None,
            is_failure: false,
        });
    }
}

fn apply_workflow_task_event(row: &mut Row, event: &Event) {
    match event.kind {
        Kind::WorkflowTaskScheduled => next_phase(row, event.at, false, Some(Phase::Queue)),
        Kind::WorkflowTaskStarted => next_phase(row, event.at, false, Some(Phase::Worker)),
        _ => next_phase(row, event.at, event.is_failure(), None),
    }
}

/// Adds an event to a row as a single moment.
fn add_mark(row: &mut Row, event: &Event) {
    let title = format!(
        "{} {}",
        event.name(),
        event
            .summary()
            .map_or_else(|| event.subject(), |summary| summary.short_line())
    );
    row.marks.push(Mark {
        at: event.at,
        title,
        is_failure: event.is_failure(),
    });
}

/// Applies an event to the row of its activity, timer, child or Nexus operation. `rows` is keyed by [`Event::group`],
/// the id of the event that began it.
///
/// A row is a series of spans, one for each phase. `next_phase` ends the open span, as a failure or not, and may begin
/// another. A mark is a single moment on the row.
fn apply_event(rows: &mut BTreeMap<i64, Row>, event: &Event) {
    let new_row = |kind, label, phase| {
        let spans = vec![Span {
            phase,
            from: event.at,
            to: None,
            is_failure: false,
        }];
        let activity_id = text(&event.attributes, &["activityId"]).to_owned();
        Row {
            event: event.id,
            kind,
            label,
            summary: event.summary(),
            activity_id,
            spans,
            ..Row::default()
        }
    };

    // Of the events after the one that began the row, the first that names another run provides the row's link.
    if let Some(row) = rows
        .get_mut(&event.group())
        .filter(|row| row.linked.is_none())
    {
        row.linked = event.child().or_else(|| event.links().next());
    }

    let attributes = &event.attributes;
    match event.kind {
        Kind::ActivityTaskScheduled => {
            rows.insert(event.id, new_row("activity", event.subject(), Phase::Queue));
        }
        Kind::NexusOperationScheduled => {
            let mut row = new_row(
                "operation",
                format!(
                    "{}/{}",
                    text(attributes, &["service"]),
                    text(attributes, &["operation"])
                ),
                Phase::Queue,
            );
            row.note = format!("Nexus: {}", text(attributes, &["endpoint"]));
            rows.insert(event.id, row);
        }
        // The operation goes on until its handler ends it.
        Kind::NexusOperationCancelRequestCompleted | Kind::NexusOperationCancelRequestFailed => {
            rows.entry(event.group())
                .and_modify(|row| add_mark(row, event));
        }
        Kind::TimerStarted => {
            let label = format!("Timer {}", text(attributes, &["timerId"]));
            let mut row = new_row("timer", label, Phase::Timer);
            row.note = duration(text(attributes, &["startToFireTimeout"]));
            rows.insert(event.id, row);
        }
        Kind::StartChildWorkflowExecutionInitiated => {
            rows.insert(event.id, new_row("child", event.subject(), Phase::Queue));
        }
        Kind::ActivityTaskStarted => {
            let Some(row) = rows.get_mut(&event.group()) else {
                return;
            };
            let attempt = integer(attributes, &["attempt"]);
            if attempt > 1 {
                row.note = format!("attempt {attempt}");
                // The history does not tell how long the last attempt waited in the queue.
                for span in &mut row.spans {
                    span.phase = Phase::Backoff;
                }
            }
            next_phase(row, event.at, false, Some(Phase::Worker));
        }
        Kind::ChildWorkflowExecutionStarted => {
            rows.entry(event.group())
                .and_modify(|row| next_phase(row, event.at, false, Some(Phase::Child)));
        }
        Kind::NexusOperationStarted => {
            rows.entry(event.group())
                .and_modify(|row| next_phase(row, event.at, false, Some(Phase::Worker)));
        }
        Kind::ActivityTaskCancelRequested | Kind::NexusOperationCancelRequested => {
            let title = "Cancellation requested".to_owned();
            let mark = Mark {
                at: event.at,
                title,
                is_failure: false,
            };
            rows.entry(event.group())
                .and_modify(|row| row.marks.push(mark));
        }
        _ => {
            // Any other event of a group ends its row. Canceling a timer is routine, so that is no failure.
            let is_canceled = event.kind.as_str_name().ends_with("_CANCELED")
                && event.kind != Kind::TimerCanceled;
            let is_failure = event.is_failure() || is_canceled;
            rows.entry(event.group())
                .and_modify(|row| next_phase(row, event.at, is_failure, None));
        }
    }
}

/// Adds the current attempt of a pending activity to its row. The history has no events of that attempt yet.
fn apply_pending(rows: &mut BTreeMap<i64, Row>, activity: &PendingActivityInfo) {
    let is_its_open_row = |row: &&mut Row| {
        row.kind == "activity"
            && row.activity_id == activity.activity_id
            && row.spans.len() == 1
            && row.spans[0].to.is_none()
    };
    let Some(row) = rows.values_mut().find(is_its_open_row) else {
        return;
    };

    let time = |time: &Option<prost_types::Timestamp>| time.as_ref().map(nanos);
    if activity.attempt > 1 {
        row.note = format!("attempt {}", activity.attempt);
        row.spans[0].phase = Phase::Backoff;
        if let Some(at) = time(&activity.last_attempt_complete_time) {
            row.marks.push(Mark {
                at,
                title: format!("Attempt {} failed", activity.attempt - 1),
                is_failure: true,
            });
        }
    }

    let is_on_worker = matches!(
        activity.state(),
        PendingActivityState::Started
            | PendingActivityState::CancelRequested
            | PendingActivityState::PauseRequested
    );
    if is_on_worker
        && let Some(at) = time(&activity.last_started_time)
        && at >= row.spans[0].from
    {
        // With `false`, the span that ends here is no failure.
        next_phase(row, at, false, Some(Phase::Worker));
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::common::v1::ActivityType;
    use mainstay_api::temporal::history::v1::{self as h, history_event::Attributes};
    use mainstay_api::temporal::workflow::v1::{
        PendingNexusOperationInfo, PendingWorkflowTaskInfo,
    };

    use super::*;
    use crate::events::tests::event;

    const SECOND: i64 = 1_000_000_000;

    fn activity(attempt: i32) -> Vec<Event> {
        let scheduled = h::ActivityTaskScheduledEventAttributes {
            activity_type: Some(ActivityType {
                name: "<ship>".into(),
            }),
            ..Default::default()
        };
        let started = h::ActivityTaskStartedEventAttributes {
            scheduled_event_id: 5,
            attempt,
            ..Default::default()
        };
        let failed = h::ActivityTaskFailedEventAttributes {
            scheduled_event_id: 5,
            started_event_id: 6,
            ..Default::default()
        };
        vec![
            event(
                5,
                1,
                Kind::ActivityTaskScheduled,
                Attributes::ActivityTaskScheduledEventAttributes(scheduled),
            ),
            event(
                6,
                2,
                Kind::ActivityTaskStarted,
                Attributes::ActivityTaskStartedEventAttributes(started),
            ),
            event(
                7,
                4,
                Kind::ActivityTaskFailed,
                Attributes::ActivityTaskFailedEventAttributes(failed),
            ),
        ]
    }

    #[test]
    fn queue_and_worker_are_told_apart() {
        let timeline = Timeline::of(&activity(1), &[], 5 * SECOND);
        let part = |phase, from: i64, to: i64, is_failure| Span {
            phase,
            from: from * SECOND,
            to: Some(to * SECOND),
            is_failure,
        };
        assert_eq!(
            timeline.rows[0].spans,
            [
                part(Phase::Queue, 1, 2, false),
                part(Phase::Worker, 2, 4, true)
            ]
        );
        let page = timeline
            .markup(&PageQuery::default(), Place::default())
            .into_string();
        assert!(
            page.contains("&lt;ship&gt;") && page.contains("href=\"#e5\""),
            "{page}"
        );
        assert!(page.contains("x=\"25.00%\""), "{page}");
        assert!(!page.contains("style="), "no inline styles");
    }

    #[test]
    fn an_operation_goes_on_after_its_handler_has_heard_of_a_cancellation() {
        let scheduled = Attributes::NexusOperationScheduledEventAttributes(Default::default());
        let heard = h::NexusOperationCancelRequestCompletedEventAttributes {
            scheduled_event_id: 5,
            ..Default::default()
        };
        let heard = Attributes::NexusOperationCancelRequestCompletedEventAttributes(heard);
        let events = [
            event(5, 1, Kind::NexusOperationScheduled, scheduled),
            event(6, 2, Kind::NexusOperationCancelRequestCompleted, heard),
        ];
        let row = &Timeline::of(&events, &[], 5 * SECOND).rows[0];
        assert_eq!((row.spans[0].to, row.marks.len()), (None, 1));
    }

    #[test]
    fn earlier_attempts_are_one_span() {
        let timeline = Timeline::of(&activity(3), &[], 5 * SECOND);
        assert_eq!(timeline.rows[0].spans[0].phase, Phase::Backoff);
        assert_eq!(timeline.rows[0].note, "attempt 3");
    }

    #[test]
    fn the_present_attempt_comes_from_the_server() {
        let time = |seconds| Some(prost_types::Timestamp { seconds, nanos: 0 });
        let pending = PendingActivityInfo {
            activity_type: Some(ActivityType {
                name: "<ship>".into(),
            }),
            attempt: 4,
            state: mainstay_api::temporal::enums::v1::PendingActivityState::Started as i32,
            last_started_time: time(3),
            last_attempt_complete_time: time(2),
            ..Default::default()
        };
        let timeline = Timeline::of(&activity(1)[..1], &[pending], 6 * SECOND);
        let row = &timeline.rows[0];
        assert_eq!(
            row.spans.iter().map(|part| part.phase).collect::<Vec<_>>(),
            [Phase::Backoff, Phase::Worker]
        );
        assert_eq!((row.spans[1].to, row.marks.len()), (None, 1));
    }

    #[test]
    fn the_time_of_a_failing_activity_is_not_idle() {
        let is_folded = |attempt| {
            let pending = PendingActivityInfo {
                attempt,
                ..Default::default()
            };
            let mut timeline = Timeline::of(&activity(1)[..1], &[pending], 1_000 * SECOND);
            // The run has worked for a second before it scheduled the activity.
            timeline.from -= SECOND;
            let page = timeline
                .markup(&PageQuery::default(), Place::default())
                .into_string();
            page.contains("idle for")
        };
        assert!(is_folded(1));
        assert!(!is_folded(8));
    }

    #[test]
    fn retries_that_leave_no_events_are_drawn() {
        let events = [
            (2, Kind::WorkflowTaskScheduled),
            (3, Kind::WorkflowTaskStarted),
            (4, Kind::WorkflowTaskFailed),
            (5, Kind::NexusOperationScheduled),
        ]
        .map(|(id, kind)| Event {
            id,
            at: id * SECOND,
            kind,
            attributes: Default::default(),
            json: Default::default(),
        });
        let last_phases = |described: &DescribeWorkflowExecutionResponse| -> Vec<Phase> {
            let mut timeline = Timeline::of(&events, &[], 1_000 * SECOND);
            timeline.mark_retries(described);
            let last_spans = timeline.rows.iter().filter_map(|row| row.spans.last());
            last_spans.map(|span| span.phase).collect()
        };

        let mut described = DescribeWorkflowExecutionResponse::default();
        assert_eq!(last_phases(&described), [Phase::Worker, Phase::Queue]);

        described.pending_workflow_task = Some(PendingWorkflowTaskInfo {
            attempt: 3,
            ..Default::default()
        });
        described.pending_nexus_operations = vec![PendingNexusOperationInfo {
            scheduled_event_id: 5,
            last_attempt_failure: Some(Default::default()),
            ..Default::default()
        }];
        assert_eq!(last_phases(&described), [Phase::Backoff; 2]);
    }

    #[test]
    fn events_whose_beginning_is_on_another_page_draw_nothing() {
        let timeline = Timeline::of(&activity(1)[1..], &[], 5 * SECOND);
        assert!(timeline.rows.is_empty());
        assert!(
            !timeline
                .markup(&PageQuery::default(), Place::default())
                .into_string()
                .is_empty()
        );
    }
}
