//! Model of the run that follows by cron or a retry: when it is due, what it inherits, and what a client sees that waits for the result.

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use mainstay_sim_runtime::draw;
use serde_json::{Value, json};

use super::episode::{Episode, command, events, expect, merged, one_in, payloads, unique};
use crate::client::namespace::pick;

const WEEKDAYS: &[&str] = &["SUN", "mon", "Tue", "WED", "THU", "FRI", "SAT"];
const MONTHS: &[&str] = &[
    "JAN", "feb", "Mar", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC",
];

/// One field of a cron line, and its values.
struct Field {
    text: String,
    values: Vec<i8>,
}

impl Field {
    fn draw(low: i8, high: i8, names: &[&str]) -> Self {
        let number = |from: i8| draw(from as u64..high as u64 + 1) as i8;
        let show = |it: i8| {
            names
                .get((it - low) as usize)
                .filter(|_| one_in(2))
                .map_or(it.to_string(), |name| (*name).into())
        };
        let (first, step) = (number(low), draw(2..5) as usize);
        let last = number(first);
        let (a, b) = (show(first), show(last));
        let (text, values) = match draw(0..9) {
            0 => (a, vec![first]),
            1 => (format!("{a},{b}"), vec![first, last]),
            2 => (format!("{a}-{b}"), (first..=last).collect()),
            3 => (
                format!("{a}-{b}/{step}"),
                (first..=last).step_by(step).collect(),
            ),
            4 => (
                format!("{a}/{step}"),
                (first..=high).step_by(step).collect(),
            ),
            5 => (format!("*/{step}"), (low..=high).step_by(step).collect()),
            _ => ("*".into(), (low..=high).collect()),
        };
        Self { text, values }
    }
}

struct Cron {
    fields: [Field; 5],
    /// Its clocks are never changed.
    zone: Option<&'static str>,
}

impl Cron {
    fn draw() -> Self {
        // Every month has the days up to 28.
        let days = Some(Field::draw(1, 28, &[])).filter(|it| !it.text.contains(['*', '/']));
        let days = days.unwrap_or(Field {
            text: "*".into(),
            values: (1..=31).collect(),
        });
        let fields = [
            Field::draw(0, 59, &[]),
            Field::draw(0, 23, &[]),
            days,
            Field::draw(1, 12, MONTHS),
            Field::draw(0, 6, WEEKDAYS),
        ];
        Self {
            fields,
            zone: pick(&[None, None, Some("Asia/Kathmandu"), Some("Pacific/Honolulu")]),
        }
    }

    fn text(&self) -> String {
        let zone = self.zone.map(|name| format!("CRON_TZ={name}"));
        Vec::from_iter(
            zone.iter()
                .chain(self.fields.iter().map(|field| &field.text))
                .map(String::as_str),
        )
        .join(" ")
    }

    fn next_after(&self, time: Timestamp) -> Option<Timestamp> {
        let ([minutes, hours, days, months, weekdays], zone) = (
            &self.fields,
            TimeZone::get(self.zone.unwrap_or("UTC")).ok()?,
        );
        let dates = std::iter::successors(Some(zone.to_datetime(time).date()), |date| {
            date.tomorrow().ok()
        });
        let dates = dates.filter(|date| {
            let (by_day, by_weekday) = (
                days.values.contains(&date.day()),
                weekdays
                    .values
                    .contains(&date.weekday().to_sunday_zero_offset()),
            );
            let has_both = days.text != "*" && weekdays.text != "*";
            months.values.contains(&date.month())
                && if has_both {
                    by_day || by_weekday
                } else {
                    by_day && by_weekday
                }
        });
        let times = dates.flat_map(|date| {
            hours.values.iter().flat_map(move |hour| {
                minutes
                    .values
                    .iter()
                    .map(move |minute| date.at(*hour, *minute, 0, 0))
            })
        });
        times
            .filter_map(|local| zone.to_timestamp(local).ok())
            .find(|next| *next > time)
    }
}

pub(super) async fn play(episode: &Episode<'_>) -> Option<()> {
    for number in 0..3 {
        first_time(&episode.part(number)).await?;
    }
    follow(episode).await
}

async fn start(episode: &Episode<'_>, more: Value) -> Option<Value> {
    let request = json!({"workflow_id": episode.id, "workflow_type": episode.named(), "task_queue": episode.named()});
    let run_id = episode
        .call("StartWorkflowExecution", merged(request, more))
        .await?["run_id"]
        .clone();
    Some(json!({"workflow_id": episode.id, "run_id": run_id}))
}

async fn first_time(episode: &Episode<'_>) -> Option<()> {
    let cron = Cron::draw();
    let execution = start(episode, json!({"cron_schedule": cron.text()})).await?;
    let described = episode
        .read(
            "DescribeWorkflowExecution",
            &json!({"execution": execution}),
        )
        .await;
    let [started, due] = ["start_time", "execution_time"].map(|field| {
        described["workflow_execution_info"][field]
            .as_str()
            .and_then(|time| time.parse::<Timestamp>().ok())
    });
    let expected = started.and_then(|time| cron.next_after(time));
    // The backoff is rounded up to seconds.
    let is_right = due
        .zip(expected)
        .is_some_and(|(due, at)| at <= due && due < at + SignedDuration::from_secs(1));
    expect(
        &json!({"line": cron.text(), "due": format!("{due:?}, by the model {expected:?}"), "is_right": is_right}),
        &json!({"is_right": true}),
    );
    Some(())
}

/// Clients that do not say that they follow a successor are shown a continue-as-new.
async fn follow(episode: &Episode<'_>) -> Option<()> {
    let (input, result, failure) = (
        payloads(),
        payloads(),
        json!({"message": unique(), "application_failure_info": {}}),
    );
    let retries = json!({"retry_policy": {"initial_interval": "3600s", "maximum_interval": "3600s"}, "input": input});
    let (options, end, seen) = match draw(0..3) {
        0 => (
            retries,
            Some(command(
                "fail_workflow_execution",
                json!({"failure": failure}),
            )),
            json!({"failure": failure}),
        ),
        1 => (
            merged(retries, json!({"workflow_run_timeout": "1s"})),
            None,
            json!({"failure": {"message": "workflow timeout"}}),
        ),
        _ => (
            json!({"cron_schedule": "@every 1s", "input": input}),
            Some(command(
                "complete_workflow_execution",
                json!({"result": result}),
            )),
            json!({"last_completion_result": result}),
        ),
    };
    let (attempt, execution) = (
        if options["cron_schedule"].is_null() {
            2
        } else {
            1
        },
        start(episode, options).await?,
    );
    if let Some(end) = end {
        episode.decide(&[end]).await?;
    }
    let wait = json!({"execution": execution, "wait_new_event": true, "history_event_filter_type": "HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT"});
    let continued = events(
        &episode
            .pages("GetWorkflowExecutionHistory", wait, "/history/events")
            .await,
        "workflow_execution_continued_as_new",
    );
    expect(&continued, &json!([seen]));
    let next = json!({"execution": {"workflow_id": episode.id, "run_id": continued[0]["new_execution_run_id"]}});
    let started = json!({"input": input, "attempt": attempt, "continued_execution_run_id": execution["run_id"], "first_execution_run_id": execution["run_id"]});
    let history = episode
        .pages("GetWorkflowExecutionHistory", next, "/history/events")
        .await;
    expect(
        &events(&history, "workflow_execution_started"),
        &json!([started]),
    );
    Some(())
}
