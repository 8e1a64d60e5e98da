//! A history as a picture: one row for each activity, timer, child and Nexus operation, and one for all workflow tasks; time runs to the right.
//!
//! It tells apart who is waited for: the queue (nobody has taken the task), the worker, and the pause before a retry. What history
//! does not say is not drawn: of an activity that was retried it has only the last attempt, so all before that is one span.

mod drawing;
mod scale;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mainstay_api::temporal::enums::v1::EventType as Kind;
use mainstay_api::temporal::workflow::v1::PendingActivityInfo;

use crate::api::Api;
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
}

impl Phase {
    fn class(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Worker => "worker",
            Self::Backoff => "backoff",
            Self::Timer => "timer",
            Self::Child => "child",
        }
    }

    fn words(self) -> &'static str {
        match self {
            Self::Queue => "in the queue",
            Self::Worker => "on a worker",
            Self::Backoff => "earlier attempts and backoff",
            Self::Timer => "timer",
            Self::Child => "child runs",
        }
    }
}

/// A part of a row.
#[derive(Clone, Debug, PartialEq)]
pub struct Span {
    pub phase: Phase,
    pub from: i64,
    /// None while it lasts.
    pub to: Option<i64>,
    pub bad: bool,
}

/// A moment on a row.
#[derive(Clone, Debug, PartialEq)]
pub struct Mark {
    pub at: i64,
    pub title: String,
    pub bad: bool,
}

/// A row of the picture.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Row {
    /// The event that began it; 0 if it is about several.
    pub event: i64,
    pub kind: &'static str,
    pub label: String,
    /// What the developer wrote. It takes the place of the label.
    pub summary: Option<PayloadView>,
    pub note: String,
    pub activity_id: String,
    /// The child, or the workflow that handles the Nexus operation.
    pub linked: Option<LinkedRun>,
    /// In how many unfolded children it lies.
    pub depth: usize,
    pub faults: Vec<Mark>,
    pub spans: Vec<Span>,
    pub marks: Vec<Mark>,
}

/// The picture of a page of events.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    rows: Vec<Row>,
    from: i64,
    to: i64,
}

impl Timeline {
    /// Of events in ascending order. `until` is when the run closed, or now.
    pub fn of(events: &[Event], pending: &[PendingActivityInfo], until: i64) -> Self {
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
                _ if event.is_workflow_task() => workflow_task(&mut tasks, event),
                Kind::WorkflowExecutionSignaled
                | Kind::WorkflowExecutionUpdateAccepted
                | Kind::WorkflowExecutionCancelRequested => mark(&mut signals, event),
                Kind::MarkerRecorded => mark(&mut markers, event),
                _ => item(&mut rows, event),
            }
        }
        pending
            .iter()
            .for_each(|activity| apply_pending(&mut rows, activity));
        let from = events.first().map_or(until, |event| event.at);
        let to = events
            .last()
            .map_or(until, |event| event.at)
            .max(until)
            .max(from.saturating_add(1));
        let fixed = [tasks, signals, markers]
            .into_iter()
            .filter(|row| !row.spans.is_empty() || !row.marks.is_empty());
        Self {
            rows: fixed.chain(rows.into_values()).collect(),
            from,
            to,
        }
    }

    /// Marks a fault on the row that its event began, or else among the workflow tasks.
    pub fn mark_fault(&mut self, event: &Event, title: &str) {
        let own = self.rows.iter().position(|row| row.event == event.id);
        if let Some(row) = self.rows.get_mut(own.unwrap_or(0)) {
            let at = row
                .spans
                .last()
                .filter(|_| own.is_some())
                .map_or(event.at, |last| last.from);
            row.faults.push(Mark {
                at,
                title: title.into(),
                bad: true,
            });
        }
    }

    /// Puts the rows of the children that the reader has unfolded below their own.
    pub async fn unfold(&mut self, api: &Api, asked: &PageQuery) {
        let mut wanted: BTreeSet<&str> = asked.unfolded().collect();
        let mut next = 0;
        while let Some(row) = self.rows.get_mut(next) {
            next += 1;
            let Some(child) = row
                .linked
                .as_ref()
                .filter(|it| wanted.remove(it.run_id.as_str()))
            else {
                continue;
            };
            let run = execution(&child.workflow_id, &child.run_id);
            match Page::read(api, &child.namespace, run, Bytes::new(), false).await {
                Ok(page) => {
                    let (depth, inner) = (row.depth + 1, Self::of(&page.events, &[], self.to));
                    if !page.next.is_empty() {
                        row.note = format!("first {} events", page.events.len());
                    }
                    self.to = inner.to;
                    self.rows.splice(
                        next..next,
                        inner.rows.into_iter().map(|row| Row { depth, ..row }),
                    );
                }
                Err(problem) => row.note = problem.message,
            }
        }
    }
}

/// Ends the last span of a row, and begins another if something follows.
fn turn(row: &mut Row, at: i64, bad: bool, next: Option<Phase>) {
    if let Some(last) = row.spans.last_mut().filter(|last| last.to.is_none()) {
        last.to = Some(at);
        last.bad = bad;
    }
    row.spans.extend(next.map(|phase| Span {
        phase,
        from: at,
        to: None,
        bad: false,
    }));
}

fn workflow_task(row: &mut Row, event: &Event) {
    match event.kind {
        Kind::WorkflowTaskScheduled => turn(row, event.at, false, Some(Phase::Queue)),
        Kind::WorkflowTaskStarted => turn(row, event.at, false, Some(Phase::Worker)),
        _ => turn(row, event.at, event.is_bad(), None),
    }
}

fn mark(row: &mut Row, event: &Event) {
    let title = format!(
        "{} {}",
        event.name(),
        event
            .summary()
            .map_or_else(|| event.subject(), |it| it.short_line())
    );
    row.marks.push(Mark {
        at: event.at,
        title,
        bad: event.is_bad(),
    });
}

/// Events of activities, timers, children and Nexus operations, which have rows of their own.
fn item(rows: &mut BTreeMap<i64, Row>, event: &Event) {
    let begins = |kind, label, phase| {
        let spans = vec![Span {
            phase,
            from: event.at,
            to: None,
            bad: false,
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
    if let Some(row) = rows
        .get_mut(&event.group())
        .filter(|row| row.linked.is_none())
    {
        row.linked = event.child().or_else(|| event.links().next());
    }
    let a = &event.attributes;
    match event.kind {
        Kind::ActivityTaskScheduled => {
            rows.insert(event.id, begins("activity", event.subject(), Phase::Queue));
        }
        Kind::NexusOperationScheduled => {
            let mut row = begins(
                "operation",
                format!("{}/{}", text(a, &["service"]), text(a, &["operation"])),
                Phase::Queue,
            );
            row.note = format!("Nexus: {}", text(a, &["endpoint"]));
            rows.insert(event.id, row);
        }
        // The operation goes on until its handler ends it.
        Kind::NexusOperationCancelRequestCompleted | Kind::NexusOperationCancelRequestFailed => {
            rows.entry(event.group()).and_modify(|row| mark(row, event));
        }
        Kind::TimerStarted => {
            let label = format!("Timer {}", text(a, &["timerId"]));
            let mut row = begins("timer", label, Phase::Timer);
            row.note = duration(text(a, &["startToFireTimeout"]));
            rows.insert(event.id, row);
        }
        Kind::StartChildWorkflowExecutionInitiated => {
            rows.insert(event.id, begins("child", event.subject(), Phase::Queue));
        }
        Kind::ActivityTaskStarted => {
            let Some(row) = rows.get_mut(&event.group()) else {
                return;
            };
            let attempt = integer(a, &["attempt"]);
            if attempt > 1 {
                row.note = format!("attempt {attempt}");
                // How long it waited in the queue is not known.
                row.spans
                    .iter_mut()
                    .for_each(|part| part.phase = Phase::Backoff);
            }
            turn(row, event.at, false, Some(Phase::Worker));
        }
        Kind::ChildWorkflowExecutionStarted => {
            rows.entry(event.group())
                .and_modify(|row| turn(row, event.at, false, Some(Phase::Child)));
        }
        Kind::NexusOperationStarted => {
            rows.entry(event.group())
                .and_modify(|row| turn(row, event.at, false, Some(Phase::Worker)));
        }
        Kind::ActivityTaskCancelRequested | Kind::NexusOperationCancelRequested => {
            let title = "Cancellation requested".to_owned();
            let mark = Mark {
                at: event.at,
                title,
                bad: false,
            };
            rows.entry(event.group())
                .and_modify(|row| row.marks.push(mark));
        }
        _ => {
            let bad = event.is_bad()
                || event.kind.as_str_name().ends_with("_CANCELED")
                    && event.kind != Kind::TimerCanceled;
            rows.entry(event.group())
                .and_modify(|row| turn(row, event.at, bad, None));
        }
    }
}

/// What the server knows of an activity's present attempt, which has no events yet.
fn apply_pending(rows: &mut BTreeMap<i64, Row>, activity: &PendingActivityInfo) {
    let open = |row: &&mut Row| {
        row.kind == "activity"
            && row.activity_id == activity.activity_id
            && row.spans.len() == 1
            && row.spans[0].to.is_none()
    };
    let Some(row) = rows.values_mut().find(open) else {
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
                bad: true,
            });
        }
    }
    let started = time(&activity.last_started_time).filter(|_| {
        use mainstay_api::temporal::enums::v1::PendingActivityState as State;
        matches!(
            activity.state(),
            State::Started | State::CancelRequested | State::PauseRequested
        )
    });
    if let Some(at) = started.filter(|at| *at >= row.spans[0].from) {
        turn(row, at, false, Some(Phase::Worker));
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::common::v1::ActivityType;
    use mainstay_api::temporal::history::v1::{self as h, history_event::Attributes};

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
        let part = |phase, from: i64, to: i64, bad| Span {
            phase,
            from: from * SECOND,
            to: Some(to * SECOND),
            bad,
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
