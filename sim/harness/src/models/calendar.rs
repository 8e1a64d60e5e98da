//! Model of the times of a schedule: calendars in each notation, intervals and exclusions, on days when clocks are changed or months end.
//!
//! It enumerates every local time, where the server searches for the next one.

use std::collections::BTreeSet;

use jiff::civil::{Date, DateTime, date};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Timestamp, ToSpan};
use mainstay_sim_runtime::draw;
use serde_json::{Value, json};

use super::episode::{Episode, expect, one_in};
use crate::client::namespace::pick;

const DAY_S: i64 = 86_400;
const DAYS: [(&str, Date); 8] = [
    ("Europe/Berlin", date(2024, 3, 31)),
    ("Europe/Berlin", date(2024, 10, 27)),
    ("America/New_York", date(2024, 3, 10)),
    ("America/New_York", date(2024, 11, 3)),
    ("Australia/Lord_Howe", date(2024, 4, 7)),
    ("America/Santiago", date(2024, 9, 8)),
    ("Asia/Kathmandu", date(2024, 12, 31)),
    ("UTC", date(2024, 2, 29)),
];
/// With their bounds, in the order of a cron string.
const FIELDS: [(&str, i64, i64); 7] = [
    ("second", 0, 59),
    ("minute", 0, 59),
    ("hour", 0, 23),
    ("day_of_month", 1, 31),
    ("month", 1, 12),
    ("day_of_week", 0, 6),
    ("year", 2_000, 2_100),
];
const MONTHS: &str = "- jan February MAR apr may jun jul aug sept oct nov december";
const WEEKDAYS: &str = "Sunday mon TUE wed thurs fri sat";

/// Start, end and step.
type Range = [i64; 3];

/// The ranges of each field.
struct Calendar([Vec<Range>; 7]);

fn between(low: i64, high: i64) -> i64 {
    low + draw(0..(high - low + 1) as u64) as i64
}

fn fields_of(time: DateTime) -> [i64; 7] {
    let weekday = time.weekday().to_sunday_zero_offset();
    let [second, minute, hour, day, month, weekday] = [
        time.second(),
        time.minute(),
        time.hour(),
        time.day(),
        time.month(),
        weekday,
    ]
    .map(i64::from);
    [
        second,
        minute,
        hour,
        day,
        month,
        weekday,
        time.year().into(),
    ]
}

impl Calendar {
    /// One that is `sparse` has few times in an hour.
    fn draw(day: Date, is_sparse: bool) -> Self {
        let near = fields_of(day.at(2, 30, 0, 0));
        Self(std::array::from_fn(|field| {
            let (_, low, high) = FIELDS[field];
            let range = || {
                let start = (near[field] + between(-2, 1)).clamp(low, high);
                [
                    start,
                    pick(&[start, (start + 2).min(high), high]),
                    pick(&[1, 1, 2, 3]),
                ]
            };
            match field {
                0 | 1 if is_sparse => vec![[pick(&[0, between(low, high)]), high, between(40, 80)]],
                _ if one_in(6) || field == 2 && !one_in(4) => {
                    (0..draw(1..3)).map(|_| range()).collect()
                }
                _ => vec![[low, high, 1]],
            }
        }))
    }

    fn values(&self, field: usize) -> BTreeSet<i64> {
        self.0[field]
            .iter()
            .flat_map(|[start, end, step]| (*start..=*end).step_by(*step as usize))
            .collect()
    }

    fn has(&self, time: DateTime) -> bool {
        let is_in = |[start, end, step]: Range, value| {
            (start..=end).contains(&value) && (value - start) % step == 0
        };
        self.0
            .iter()
            .zip(fields_of(time))
            .all(|(ranges, value)| ranges.iter().any(|range| is_in(*range, value)))
    }

    fn local_times(&self, day: Date) -> Vec<DateTime> {
        let ([seconds, minutes, hours], mut all) =
            ([0, 1, 2].map(|field| self.values(field)), Vec::new());
        for (hour, minute) in hours
            .iter()
            .flat_map(|hour| minutes.iter().map(move |minute| (*hour, *minute)))
        {
            all.extend(
                seconds
                    .iter()
                    .map(|second| day.at(hour as i8, minute as i8, *second as i8, 0)),
            );
        }
        all.retain(|time| self.has(*time));
        all
    }

    /// An hour of a range comes whenever clocks show it. Any other comes once a day.
    fn instants(&self, zone: &TimeZone, time: DateTime) -> Vec<i64> {
        let is_range = |[start, end, step]: &Range| {
            *step == 1 && start < end && (*start..=*end).contains(&time.hour().into())
        };
        let is_hourly = || self.0[2].iter().any(is_range) || self.values(2).len() == 24;
        let offsets = match zone.to_ambiguous_timestamp(time).offset() {
            AmbiguousOffset::Unambiguous { offset } => vec![offset],
            AmbiguousOffset::Gap { before, .. } => Vec::from_iter((!is_hourly()).then_some(before)),
            AmbiguousOffset::Fold { before, after } if is_hourly() => vec![before, after],
            AmbiguousOffset::Fold { before, after } => {
                vec![if after.is_negative() { before } else { after }]
            }
        };
        offsets
            .iter()
            .map(|offset| offset.to_timestamp(time).expect("it is near").as_second())
            .collect()
    }

    fn text(&self, field: usize) -> String {
        let (name, low, high) = FIELDS[field];
        let word = |value: i64| {
            let names = [("month", MONTHS), ("day_of_week", WEEKDAYS)]
                .into_iter()
                .find(|it| it.0 == name && one_in(2));
            names
                .and_then(|it| it.1.split(' ').nth(value as usize))
                .map_or(value.to_string(), str::to_owned)
        };
        let part = |&[start, end, step]: &Range| match step {
            1 if (start, end) == (low, high) => "*".to_owned(),
            _ if (name, end) == ("day_of_week", 0) => "7".to_owned(),
            _ if start == end => word(start),
            1 => format!("{}-{}", word(start), word(end)),
            // An open range of weekdays would end with 7.
            _ if end == high && name != "day_of_week" => format!("{}/{step}", word(start)),
            _ => format!("{}-{}/{step}", word(start), word(end)),
        };
        Vec::from_iter(self.0[field].iter().map(part)).join(",")
    }

    /// A field of a spec, and its value.
    fn written(&self, notation: u64) -> (&'static str, Value) {
        let object = |value: &dyn Fn(usize) -> Value| {
            (0..FIELDS.len())
                .map(|at| (FIELDS[at].0, value(at)))
                .collect()
        };
        let range = |[start, end, step]: &Range| json!({"start": start, "end": end, "step": step});
        match notation {
            0 => (
                "structured_calendar",
                object(&|field| self.0[field].iter().map(range).collect()),
            ),
            1 => ("calendar", object(&|field| self.text(field).into())),
            _ => (
                "cron_string",
                Vec::from_iter((0..FIELDS.len()).map(|field| self.text(field)))
                    .join(" ")
                    .into(),
            ),
        }
    }
}

fn time(second: i64) -> Timestamp {
    Timestamp::from_second(second).expect("it is near")
}

/// A spec, the two days around a special one, and the times in them.
fn draw_case() -> (Value, [i64; 2], BTreeSet<i64>) {
    let (name, day) = pick(&DAYS);
    let zone = jiff::tz::TimeZoneDatabase::bundled()
        .get(name)
        .expect("it is bundled");
    let noon = zone
        .to_timestamp(day.at(12, 0, 0, 0))
        .expect("it is near")
        .as_second();
    let (mut spec, mut times) = (json!({"timezone_name": name}), Vec::new());
    for notation in BTreeSet::from([draw(0..3), draw(0..3)]) {
        let calendar = Calendar::draw(day, true);
        let (field, value) = calendar.written(notation);
        spec[field] = json!([value]);
        for local in (-1..=1).flat_map(|days: i64| calendar.local_times(day + days.days())) {
            times.extend(
                calendar
                    .instants(&zone, local)
                    .into_iter()
                    .map(|second| (second, local)),
            );
        }
    }
    if one_in(3) {
        let (length, phase) = (between(3_000, 20_000), between(0, 2_999));
        spec["interval"] =
            json!([{"interval": format!("{length}s"), "phase": format!("{phase}s")}]);
        let seconds = ((noon - DAY_S) / length..=(noon + DAY_S) / length)
            .map(|number| number * length + phase);
        times.extend(seconds.map(|second| (second, zone.to_datetime(time(second)))));
    }
    if one_in(2) {
        let excluded = Calendar::draw(day, false);
        let (field, value) = excluded.written(draw(0..2));
        spec[format!("exclude_{field}")] = json!([value]);
        times.retain(|(_, local)| !excluded.has(*local));
    }
    let mut seconds = Vec::from_iter(times.into_iter().map(|(second, _)| second));
    let mut bounds = [noon - 2 * DAY_S, noon + 2 * DAY_S];
    if !seconds.is_empty() && one_in(3) {
        bounds = bounds.map(|_| pick(&seconds));
        bounds.sort_unstable();
    }
    [spec["start_time"], spec["end_time"]] = bounds.map(|second| time(second).to_string().into());
    seconds.retain(|second| {
        (bounds[0].max(noon - DAY_S + 1)..=bounds[1].min(noon + DAY_S)).contains(second)
    });
    (
        spec,
        [noon - DAY_S, noon + DAY_S],
        seconds.into_iter().collect(),
    )
}

pub(super) async fn play(episode: &Episode<'_>) -> Option<()> {
    let action = json!({"start_workflow": {"workflow_id": episode.id, "workflow_type": episode.named(), "task_queue": episode.named()}});
    for method in [
        "CreateSchedule",
        "UpdateSchedule",
        "UpdateSchedule",
        "UpdateSchedule",
    ] {
        let (spec, days, times) = draw_case();
        let schedule = json!({"spec": spec, "action": action, "state": {"paused": true}});
        episode
            .call(
                method,
                json!({"schedule_id": episode.id, "schedule": schedule}),
            )
            .await?;
        let [from, to] = days.map(|second| (time(second) + 500.milliseconds()).to_string());
        let request = json!({"schedule_id": episode.id, "start_time": from, "end_time": to});
        let times = Vec::from_iter(times.into_iter().map(|second| time(second).to_string()));
        expect(
            &episode.read("ListScheduleMatchingTimes", &request).await,
            &json!({"start_time": times, "refused": null}),
        );
    }
    episode
        .call("DeleteSchedule", json!({"schedule_id": episode.id}))
        .await
        .map(drop)
}
