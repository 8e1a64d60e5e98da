//! Workflows with custom search attributes, of which some change and some close: filtered lists, sorted lists, counts
//! and groups equal a model.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use futures_util::future::join_all;
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::command::v1::{
    Command, UpsertWorkflowSearchAttributesCommandAttributes,
};
use mainstay_api::temporal::common::v1::{self as common, WorkflowExecution};
use mainstay_api::temporal::enums::v1::{CommandType, IndexedValueType};
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_base::Prng;
use mainstay_sim_runtime::draw;

use crate::client::namespace::{Namespace, ids, json, named_queue, nanos, pick, sorted_ids};
use crate::client::{TASK_QUEUE, WORKFLOW_TYPE};
use crate::coverage;
use crate::models::list_filters::{Cells, Filter, Value};
use crate::violation::{Invariant, ensure};
use crate::worker::commands::complete;

const ATTRIBUTES: [(&str, IndexedValueType); 7] = [
    ("Color", IndexedValueType::Keyword),
    ("Size", IndexedValueType::Int),
    ("Urgent", IndexedValueType::Bool),
    ("Tags", IndexedValueType::KeywordList),
    ("Due", IndexedValueType::Datetime),
    ("Weight", IndexedValueType::Double),
    ("Note", IndexedValueType::Text),
];
/// One is a prefix of another, as index keys must keep apart.
const WORDS: [&str; 4] = ["blue", "green", "red", "reddish"];
/// The index keeps integers as floats, in which the last two are equal.
const SIZES: [i64; 7] = [-20, -1, 0, 2, 10, 1 << 53, (1 << 53) + 1];
/// In the order of time, which is not that of their texts.
const TIMES: [&str; 4] = [
    "1999-12-31T23:59:59Z",
    "2024-03-01T01:00:00+02:00",
    "2024-02-29T23:30:00Z",
    "2024-02-29T23:30:00.5Z",
];
const WEIGHTS: [f64; 4] = [-1.5, 0.0, 0.25, 3.0];
/// The task queue of the workflows that no worker takes.
const IDLE_QUEUE: &str = "idle";

/// So many more filters are only listed, which costs little.
const UNORDERED_FILTERS: usize = 10;

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SearchAttributes {
    /// Workflows.
    pub workflows: usize,
    /// Filters that are tried before the changes, and again after them.
    pub filters: usize,
    /// Whether `ORDER BY` is left out once runs have closed.
    #[serde(default)]
    pub orders_only_open_runs: bool,
}

/// The model of a workflow's row in lists.
#[derive(Clone, Debug)]
struct Row {
    id: String,
    status: &'static str,
    color: Option<&'static str>,
    size: Option<i64>,
    urgent: Option<bool>,
    tags: Vec<&'static str>,
    /// An index into [`TIMES`].
    due: Option<usize>,
    weight: Option<f64>,
}

/// What becomes of a workflow.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Nothing,
    Terminate,
    Upsert,
    UpsertAndComplete,
}

#[derive(Clone, Copy, Debug)]
enum Column {
    Color,
    Size,
    Due,
    WorkflowId,
}

fn mostly<T: Copy>(all: &[T]) -> Option<T> {
    (draw(0..5) != 0).then(|| pick(all))
}

impl Row {
    fn draw(id: String) -> Self {
        let tags = WORDS.into_iter().filter(|_| draw(0..3) == 0).collect();
        Self {
            id,
            status: "Running",
            color: mostly(&[&WORDS[..], &["red's 1_%"]].concat()),
            size: mostly(&SIZES),
            urgent: mostly(&[false, true]),
            tags,
            due: mostly(&[0, 1, 2, 3]),
            weight: mostly(&WEIGHTS),
        }
    }

    /// Null and the empty list unset an attribute.
    fn attributes(&self) -> common::SearchAttributes {
        let values = [
            self.color.map(|color| format!("{color:?}")),
            self.size.map(|size| size.to_string()),
            self.urgent.map(|urgent| urgent.to_string()),
            Some(format!("{:?}", self.tags)),
            self.due.map(|due| format!("{:?}", TIMES[due])),
            self.weight.map(|weight| weight.to_string()),
            Some(format!("\"Tags: {}.\"", self.tags.join(", "))),
        ];
        let fields = ATTRIBUTES.iter().zip(values);
        let fields = fields
            .map(|((name, _), value)| (name.to_string(), json(value.unwrap_or("null".into()))));
        common::SearchAttributes {
            indexed_fields: fields.collect(),
        }
    }

    /// What the server has chosen comes from its unfiltered list.
    fn cells(&self, listed: &WorkflowExecutionInfo) -> Cells {
        let keyword = |text: &str| Some(Value::Keyword(text.into()));
        let number = |number: i64| Value::Ordered(number, vec![number.to_string()]);
        let cells = [
            ("Color", self.color.and_then(keyword)),
            ("Size", self.size.map(number)),
            (
                "Urgent",
                self.urgent
                    .map(|urgent| Value::Constant(urgent.to_string())),
            ),
            (
                "Tags",
                (!self.tags.is_empty()).then(|| Value::Keywords(self.tags.clone())),
            ),
            (
                "Note",
                Some(Value::Words([&["tags"], &self.tags[..]].concat())),
            ),
            (
                "Due",
                self.due
                    .map(|due| time(TIMES[due].parse().expect("it is a time"))),
            ),
            (
                "Weight",
                self.weight.map(|it| {
                    Value::Ordered((it * 100.0) as i64, vec![it.to_string(), format!("{it:e}")])
                }),
            ),
            (
                "ExecutionStatus",
                Some(Value::Constant(format!("'{}'", self.status))),
            ),
            ("WorkflowId", keyword(&self.id)),
            ("WorkflowType", keyword(WORKFLOW_TYPE)),
            (
                "RunId",
                listed
                    .execution
                    .as_ref()
                    .and_then(|run| keyword(&run.run_id)),
            ),
            ("TaskQueue", keyword(&listed.task_queue)),
            ("StartTime", listed.start_time.map(time)),
            ("ExecutionTime", listed.execution_time.map(time)),
            (
                "CloseTime",
                Some(listed.close_time.map_or(Value::Never, time)),
            ),
            ("ExecutionDuration", listed.execution_duration.map(duration)),
            (
                "HistoryLength",
                listed.close_time.map(|_| number(listed.history_length)),
            ),
        ];
        cells
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .collect()
    }

    /// Draws new values. `Urgent` is not named, and so must stay.
    fn upsert(&mut self) -> Command {
        *self = Self {
            urgent: self.urgent,
            ..Self::draw(self.id.clone())
        };
        let mut changed = self.attributes();
        changed.indexed_fields.remove("Urgent");
        let upsert = UpsertWorkflowSearchAttributesCommandAttributes {
            search_attributes: Some(changed),
        };
        let attributes = Some(Attributes::UpsertWorkflowSearchAttributesCommandAttributes(
            upsert,
        ));
        Command {
            command_type: CommandType::UpsertWorkflowSearchAttributes as i32,
            attributes,
            ..Command::default()
        }
    }
}

fn time(time: prost_types::Timestamp) -> Value {
    let micros = nanos(Some(time)) / 1_000;
    let time = jiff::Timestamp::from_microsecond(micros).expect("it is near");
    let in_zone = |minutes: i32| {
        format!(
            "'{}'",
            time.display_with_offset(
                jiff::tz::Offset::from_seconds(minutes * 60).expect("it is less than a day")
            )
        )
    };
    Value::Ordered(
        micros,
        vec![
            format!("'{time}'"),
            in_zone(-210),
            in_zone(345),
            format!("{micros}000"),
        ],
    )
}

fn duration(span: prost_types::Duration) -> Value {
    let prost_types::Duration { seconds, nanos } = span;
    let (all, minutes, seconds) = (
        seconds * 1_000_000_000 + i64::from(nanos),
        seconds / 60,
        seconds % 60,
    );
    let units = format!(
        "'{minutes}m{seconds}s{}ms{}us{}ns'",
        nanos / 1_000_000,
        nanos / 1_000 % 1_000,
        nanos % 1_000
    );
    Value::Ordered(
        all,
        vec![
            all.to_string(),
            if all < 0 { format!("'{all}ns'") } else { units },
        ],
    )
}

impl Column {
    /// Rows without a value come last in both directions.
    fn compare(self, descends: bool, one: &Row, other: &Row) -> Ordering {
        fn by<T: Ord>(descends: bool, one: Option<T>, other: Option<T>) -> Ordering {
            let values = if descends {
                other.cmp(&one)
            } else {
                one.cmp(&other)
            };
            one.is_none().cmp(&other.is_none()).then(values)
        }
        match self {
            Self::Color => by(descends, one.color, other.color),
            Self::Size => by(descends, one.size, other.size),
            Self::Due => by(descends, one.due, other.due),
            Self::WorkflowId => by(descends, Some(&one.id), Some(&other.id)),
        }
    }
}

impl SearchAttributes {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        Self {
            workflows: 5 + prng.below(10) as usize,
            filters: 1 + prng.below(3) as usize,
            orders_only_open_runs: false,
        }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        namespace.add_search_attributes(&ATTRIBUTES).await;
        let mut rows: Vec<Row> = (0..self.workflows)
            .map(|number| Row::draw(format!("row-{number:02}")))
            .collect();
        let all = [
            Change::Nothing,
            Change::Terminate,
            Change::Upsert,
            Change::UpsertAndComplete,
        ];
        let changes: Vec<Change> = rows.iter().map(|_| pick(&all)).collect();
        let starts = rows.iter().zip(&changes).map(|(row, change)| {
            let mut request = namespace.start_request(&row.id);
            request.search_attributes = Some(row.attributes());
            if matches!(change, Change::Nothing | Change::Terminate) {
                request.task_queue = named_queue(IDLE_QUEUE);
            }
            namespace.start(request)
        });
        let runs: Vec<WorkflowExecution> = join_all(starts).await;
        self.check(&namespace.reconnected(), &rows).await;
        let mut decisions = Vec::new();
        for ((row, change), run) in rows.iter_mut().zip(changes).zip(&runs) {
            match change {
                Change::Nothing => {}
                Change::Terminate => {
                    namespace.terminate(run).await;
                    row.status = "Terminated";
                }
                Change::Upsert => decisions.push((run.clone(), vec![row.upsert()])),
                Change::UpsertAndComplete => {
                    decisions.push((run.clone(), vec![row.upsert(), complete("")]));
                    row.status = "Completed";
                }
            }
        }
        coverage::met("upsert-search-attributes");
        namespace.complete_first_tasks(TASK_QUEUE, decisions).await;
        self.check(&namespace.reconnected(), &rows).await;
        join_all(runs.iter().map(|run| namespace.terminate(run))).await;

        super::attribute_lists::work(namespace).await;
    }

    async fn check(&self, namespace: &Namespace, rows: &[Row]) {
        let (mut listed, all) = (namespace.list("", 100).await, Vec::from_iter(rows));
        must_equal(
            "",
            &sorted_ids(&listed),
            &rows.iter().map(|row| row.id.clone()).collect(),
            &all,
        );
        listed.sort_by_key(|info| info.execution.clone().map(|run| run.workflow_id));
        let cells: Vec<Cells> = rows
            .iter()
            .zip(&listed)
            .map(|(row, info)| row.cells(info))
            .collect();
        let mut filters = vec![(String::new(), all)];
        for _ in 0..self.filters + UNORDERED_FILTERS {
            let Filter { text, matches } = Filter::draw(&cells, 2);
            filters.push((
                text,
                rows.iter()
                    .zip(matches)
                    .filter_map(|(row, is_in)| is_in?.then_some(row))
                    .collect(),
            ));
        }
        let has_orders =
            !self.orders_only_open_runs || rows.iter().all(|row| row.status == "Running");
        for (number, (filter, matching)) in filters.iter().enumerate() {
            let usual = check_list(namespace, filter, matching).await;
            if number <= self.filters && has_orders {
                check_order(namespace, filter, usual).await;
                check_time_order(namespace, filter, matching).await;
            }
            if number <= self.filters {
                check_counts(namespace, filter, matching).await;
            }
        }
    }
}

fn must_equal<T: PartialEq + std::fmt::Debug>(query: &str, shown: &T, model: &T, rows: &[&Row]) {
    ensure(shown == model, Invariant::ListsFollowAttributes, || {
        format!("`{query}` is {shown:?}, not {model:?} of {rows:?}")
    });
}

/// Answers the rows in the default order.
async fn check_list<'a>(namespace: &Namespace, filter: &str, matching: &[&'a Row]) -> Vec<&'a Row> {
    coverage::met("list-by-attributes");
    let listed = namespace.list(filter, draw(2..10) as i32).await;
    must_equal(
        filter,
        &sorted_ids(&listed),
        &matching.iter().map(|row| row.id.clone()).collect(),
        matching,
    );
    ids(&listed)
        .iter()
        .filter_map(|id| matching.iter().copied().find(|row| row.id == *id))
        .collect()
}

/// `rows` are in the default order, which ties keep.
async fn check_order(namespace: &Namespace, filter: &str, mut rows: Vec<&Row>) {
    coverage::met("list-in-order");
    let mut columns = vec![Column::Color, Column::Size, Column::Due, Column::WorkflowId];
    let mut key = |_| {
        (
            columns.remove(draw(0..columns.len() as u64) as usize),
            pick(&[false, true]),
        )
    };
    let keys: Vec<(Column, bool)> = (0..draw(1..3)).map(&mut key).collect();
    for (column, descends) in keys.iter().rev() {
        rows.sort_by(|one, other| column.compare(*descends, one, other));
    }
    let terms: Vec<String> = keys
        .iter()
        .map(|(column, descends)| format!("{column:?} {}", if *descends { "DESC" } else { "ASC" }))
        .collect();
    let query = format!("{filter} ORDER BY {}", terms.join(", "));
    let listed = namespace.list(query.trim(), draw(1..5) as i32).await;
    must_equal(
        &query,
        &ids(&listed),
        &rows.iter().map(|row| row.id.clone()).collect(),
        &rows,
    );
}

/// The model has no times, so the list is compared with its own.
async fn check_time_order(namespace: &Namespace, filter: &str, matching: &[&Row]) {
    let (column, (direction, sign)) = (
        pick(&["StartTime", "CloseTime"]),
        pick(&[("ASC", 1), ("DESC", -1)]),
    );
    let query = format!("{filter} ORDER BY {column} {direction}");
    let listed = namespace.list(query.trim(), draw(1..5) as i32).await;
    must_equal(
        &query,
        &sorted_ids(&listed),
        &matching.iter().map(|row| row.id.clone()).collect(),
        matching,
    );
    let times: Vec<_> = listed
        .iter()
        .map(|row| {
            if column == "StartTime" {
                row.start_time
            } else {
                row.close_time
            }
        })
        .collect();
    let mut sorted = times.clone();
    sorted.sort_by_key(|time| {
        sign * time.map_or(i64::MAX, |time| {
            time.seconds * 1_000_000 + i64::from(time.nanos) / 1_000
        })
    });
    must_equal(&query, &times, &sorted, matching);
}

async fn check_counts(namespace: &Namespace, filter: &str, matching: &[&Row]) {
    coverage::met("count-groups");
    must_equal(
        filter,
        &namespace.count(filter).await.count,
        &(matching.len() as i64),
        matching,
    );
    let by_color = pick(&[false, true]);
    let mut model: BTreeMap<String, i64> = BTreeMap::new();
    for row in matching {
        let value = if by_color {
            row.color.unwrap_or_default()
        } else {
            row.status
        };
        *model.entry(format!("{value:?}")).or_default() += 1;
    }
    let query = format!(
        "{filter} GROUP BY {}",
        if by_color { "Color" } else { "ExecutionStatus" }
    );
    let counted = namespace.count(query.trim()).await;
    let mut shown = Vec::new();
    for group in counted.groups {
        let value: String = group
            .group_values
            .iter()
            .map(|value| String::from_utf8_lossy(&value.data))
            .collect();
        shown.push((value, group.count));
    }
    shown.sort();
    must_equal(
        &query,
        &(counted.count, shown),
        &(matching.len() as i64, model.into_iter().collect()),
        matching,
    );
}
