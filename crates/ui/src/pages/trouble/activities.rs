//! Activities that keep failing or are paused.

use std::collections::BTreeMap;

use mainstay_api::temporal::activity::v1::ActivityExecutionInfo;
use mainstay_api::temporal::enums::v1::{EventType, PendingActivityState, WorkflowExecutionStatus};
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::workflow::v1::PendingActivityInfo;
use mainstay_api::temporal::workflow::v1::pending_activity_info::pause_info::PausedBy;
use maud::{Markup, html};

use super::finding::{SHOWN_MAX, attribution, failing_badge, times_in_a_row};
use super::{Finding, Subject};
use crate::events::Event;
use crate::failure::FailureView;
use crate::format::{nanos, span_of, time, time_of};
use crate::json::text;
use crate::pages::activities::links;

/// Whether an attempt has failed and the activity is being retried. Like the list of workflows, this goes by the attempt
/// alone, since an unpause or a change of options drops the last failure.
pub(super) fn is_failing(activity: &PendingActivityInfo) -> bool {
    activity.attempt > 1 && !activity.paused
}

/// The findings of a run's activities, the most often attempted first. `events` are the run's newest, the newest first.
pub(super) fn of_run(subject: &Subject<'_>, events: &[Event]) -> Vec<Finding> {
    // One outage fails every activity of a type, so one of them stands for all.
    let mut groups: BTreeMap<(&str, bool), Group<'_>> = BTreeMap::new();
    for activity in &subject.described.pending_activities {
        if !is_failing(activity) && !activity.paused {
            continue;
        }

        let group = groups
            .entry((type_name(activity), activity.paused))
            .or_insert(Group {
                worst: activity,
                size: 0,
            });
        group.size += 1;
        if activity.attempt > group.worst.attempt {
            group.worst = activity;
        }
    }

    let mut groups: Vec<Group<'_>> = groups.into_values().collect();
    groups.sort_by_key(|group| std::cmp::Reverse(group.worst.attempt));

    // One more than the panel shows lets it say that there are more.
    groups
        .iter()
        .take(SHOWN_MAX + 1)
        .map(|group| group.finding(subject, events))
        .collect()
}

/// The activities of one type that fail, or that are paused.
struct Group<'a> {
    /// The one with the most attempts.
    worst: &'a PendingActivityInfo,
    size: usize,
}

impl Group<'_> {
    fn finding(&self, subject: &Subject<'_>, events: &[Event]) -> Finding {
        let activity = self.worst;
        let mut finding = if activity.paused {
            paused(activity)
        } else {
            failing(
                activity,
                first_scheduled(activity, events),
                last_failed(activity),
            )
        };

        if self.size > 1 {
            finding.what =
                html! { (finding.what) " The same goes for " (self.size - 1) " more of its type." };
        }
        if subject.status() == WorkflowExecutionStatus::Paused {
            finding.next = html! { "No attempt begins until the workflow is unpaused." };
        }
        // The workflow has buttons of the same names just above.
        let buttons = links(subject.ui, subject.context, subject.run_ref, activity);
        finding.advice = html! { (finding.advice) div.of-activity { span.muted { "This activity:" } (buttons) } };
        finding
    }
}

/// The finding of a standalone activity that is being retried.
pub fn of_standalone(info: &ActivityExecutionInfo) -> Option<Finding> {
    let activity = PendingActivityInfo {
        activity_type: info.activity_type.clone(),
        state: info.run_state,
        paused: info.run_state() == PendingActivityState::Paused,
        attempt: info.attempt,
        maximum_attempts: info
            .retry_policy
            .as_ref()
            .map_or(0, |policy| policy.maximum_attempts),
        expiration_time: info.expiration_time,
        last_failure: info.last_failure.clone(),
        last_worker_identity: info.last_worker_identity.clone(),
        last_started_time: info.last_started_time,
        last_attempt_complete_time: info.last_attempt_complete_time,
        next_attempt_schedule_time: info.next_attempt_schedule_time,
        current_retry_interval: info.current_retry_interval,
        ..PendingActivityInfo::default()
    };

    // Unlike a workflow's activity, it also records the time of a timeout.
    let failed_at = info.last_attempt_complete_time.as_ref().map(nanos);
    let is_stuck = info.close_time.is_none() && is_failing(&activity);
    is_stuck.then(|| failing(&activity, info.schedule_time.as_ref().map(nanos), failed_at))
}

fn type_name(activity: &PendingActivityInfo) -> &str {
    activity
        .activity_type
        .as_ref()
        .map_or("", |kind| kind.name.as_str())
}

/// When the first attempt was scheduled; `None` if that is not known.
fn first_scheduled(activity: &PendingActivityInfo, events: &[Event]) -> Option<i64> {
    // During a backoff, the description has the time of the next attempt in its place.
    if activity.next_attempt_schedule_time.is_none() {
        return activity.scheduled_time.as_ref().map(nanos);
    }

    let scheduled = events.iter().find(|event| {
        event.kind == EventType::ActivityTaskScheduled
            && text(&event.attributes, &["activityId"]) == activity.activity_id
    });
    scheduled.map(|event| event.at)
}

/// When the last attempt of a workflow's activity failed; `None` if that is not known. A timeout does not record its
/// time, so the description then has that of an earlier failure, or none.
fn last_failed(activity: &PendingActivityInfo) -> Option<i64> {
    let failure = activity.last_failure.as_ref()?;
    if matches!(
        failure.failure_info,
        Some(FailureInfo::TimeoutFailureInfo(_))
    ) {
        return None;
    }
    activity.last_attempt_complete_time.as_ref().map(nanos)
}

/// The backoff of a workflow's activity; `None` if it is not known. The description counts it from the last recorded
/// failure, or else from 1970.
pub fn retry_interval(activity: &PendingActivityInfo) -> Option<String> {
    last_failed(activity)?;
    span_of(activity.current_retry_interval.as_ref())
}

fn failing(
    activity: &PendingActivityInfo,
    first_scheduled: Option<i64>,
    failed_at: Option<i64>,
) -> Finding {
    let failures = activity.attempt - 1;
    let failure = FailureView::of(&activity.last_failure.clone().unwrap_or_default());
    let backoff = failed_at.and(span_of(activity.current_retry_interval.as_ref()));
    let advice = if failure.is_timeout() {
        "Check that its worker is alive, and that the activity's timeouts and heartbeats fit its work."
    } else {
        "Fix the cause, in the activity or in what it calls. The next attempt then goes through by itself."
    };

    Finding {
        badge: failing_badge(failures),
        is_failure: true,
        what: html! { "The activity " span.mono { (type_name(activity)) } " has failed " (times_in_a_row(failures)) "." },
        since: html! {
            @if first_scheduled.is_some() { "Its first attempt was scheduled " (time(first_scheduled)) ". " }
            @if failed_at.is_some() { "It last failed " (time(failed_at)) "." }
            @if first_scheduled.is_none() && failed_at.is_none() { "Not known." }
        },
        why: html! {
            @if activity.last_failure.is_some() {
                (failure.markup_with_type())
            } @else {
                "Its last failure is no longer known, since it was unpaused or its options were changed. "
            }
            @if !activity.last_worker_identity.is_empty() { span.muted { "Last worker: " span.mono { (activity.last_worker_identity) } } }
        },
        next: html! { (next_attempt(activity, backoff.as_deref())) " " (retry_limit(activity)) },
        advice: html! { (advice) },
    }
}

fn next_attempt(activity: &PendingActivityInfo, backoff: Option<&str>) -> Markup {
    html! {
        "Attempt " (activity.attempt)
        @if activity.state() != PendingActivityState::Scheduled {
            " began " (time_of(activity.last_started_time.as_ref())) "."
        } @else if activity.next_attempt_schedule_time.is_some() {
            " is due " (time_of(activity.next_attempt_schedule_time.as_ref()))
            @if let Some(backoff) = backoff { ", after a retry interval of " (backoff) } "."
        } @else {
            " begins as soon as a worker takes it."
        }
    }
}

/// When the server gives the activity up.
fn retry_limit(activity: &PendingActivityInfo) -> Markup {
    html! {
        @if activity.maximum_attempts > 0 { "It has " (activity.maximum_attempts) " attempts in all. " }
        @if activity.expiration_time.is_some() { "It times out " (time_of(activity.expiration_time.as_ref())) "." }
        @if activity.maximum_attempts == 0 && activity.expiration_time.is_none() { "It is retried without limit." }
    }
}

fn paused(activity: &PendingActivityInfo) -> Finding {
    let pause = activity.pause_info.clone().unwrap_or_default();
    Finding {
        badge: "Activity paused".into(),
        is_failure: false,
        what: html! { "The activity " span.mono { (type_name(activity)) } " is paused." },
        since: time_of(pause.pause_time.as_ref()),
        why: html! {
            @match &pause.paused_by {
                Some(PausedBy::Manual(manual)) => { (attribution(&manual.identity, &manual.reason)) }
                Some(PausedBy::Rule(rule)) => {
                    "It matches the workflow rule " span.mono { (rule.rule_id) } ". " (attribution(&rule.identity, &rule.reason))
                }
                None => { "Not known." }
            }
            @if let Some(failure) = &activity.last_failure { (FailureView::of(failure).markup_with_type()) }
        },
        next: html! { "No attempt begins until it is unpaused." },
        advice: html! { "Unpause it once the reason for the pause is gone." },
    }
}
