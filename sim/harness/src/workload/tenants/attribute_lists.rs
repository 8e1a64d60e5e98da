//! The second half of the tenant of search attributes, in a namespace that draws its rules for filters and then changes
//! them. Attributes hold lists, and some upserts exceed a limit. Lists, orders and groups equal a model.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::command::v1::{
    Command, UpsertWorkflowSearchAttributesCommandAttributes,
};
use mainstay_api::temporal::common::v1::{SearchAttributes, WorkflowExecution};
use mainstay_api::temporal::enums::v1::{CommandType, EventType, IndexedValueType};
use mainstay_api::temporal::namespace::v1::UpdateNamespaceInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Limits;
use mainstay_sim_runtime::draw;
use tonic::Code;

use crate::client::namespace::{
    Namespace, ids, json, named_queue, pick, retry, sorted_ids, succeed,
};
use crate::fault::recent;
use crate::violation::{Invariant, ensure, violated};

const NAMESPACE: &str = "attribute-lists";
const ATTRIBUTES: [(&str, IndexedValueType); 5] = [
    ("Color", IndexedValueType::Keyword),
    ("Size", IndexedValueType::Int),
    ("Note", IndexedValueType::Text),
    ("Tags", IndexedValueType::KeywordList),
    ("Due", IndexedValueType::Datetime),
];
const COLORS: [&str; 4] = ["blue", "green", "red", "reddish"];
const SIZES: [i64; 5] = [-20, 0, 2, 7, 70];
/// Each set of rules finds another part of these by the same word.
const NOTES: [&str; 4] = ["orders", "orders_eu", "Orders west", "my-orders, 2026"];
const SEARCHED_WORDS: [&str; 5] = ["orders", "Orders", "eu", "west", "2026"];
const TIMES: [&str; 4] = [
    "2026-01-31T09:30:06.999999Z",
    "2026-01-31T09:30:07Z",
    "2026-01-31T09:30:07.5Z",
    "2026-01-31T09:30:08Z",
];
/// How many filters are tried before the changes, and again after them.
const FILTER_COUNT: usize = 6;

/// The value of the namespace's `mainstay.filterRules`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rules {
    Default,
    Elasticsearch,
    Postgres,
}

/// The model of a workflow's row. An empty list is a missing attribute.
#[derive(Clone, Debug)]
struct Row {
    id: String,
    colors: Vec<&'static str>,
    sizes: Vec<i64>,
    notes: Vec<&'static str>,
    tags: Vec<&'static str>,
    times: Vec<&'static str>,
}

/// A filter, and its answer for each row. `None` is SQL's unknown.
struct Filter {
    text: String,
    answers: Vec<Option<bool>>,
}

/// Up to three items, in any order and perhaps with duplicates.
fn some_of<T: Copy>(values: &[T]) -> Vec<T> {
    (0..draw(0..4)).map(|_| pick(values)).collect()
}

/// Whether any item passes a test. It is unknown for a missing attribute.
fn any_of<T>(items: &[T], test: impl Fn(&T) -> bool) -> Option<bool> {
    (!items.is_empty()).then(|| items.iter().any(test))
}

impl Rules {
    /// The data of a namespace that chooses these rules.
    fn data(self) -> BTreeMap<String, String> {
        let name = match self {
            Self::Default => "default",
            Self::Elasticsearch => "elasticsearch",
            Self::Postgres => "postgres",
        };
        [("mainstay.filterRules".to_owned(), name.to_owned())].into()
    }

    fn other(self) -> Self {
        match self {
            Self::Default | Self::Elasticsearch => Self::Postgres,
            Self::Postgres => pick(&[Self::Default, Self::Elasticsearch]),
        }
    }

    /// The answer of a condition on a Text or a KeywordList, given what it would be in SQL.
    fn if_missing(self, answer: Option<bool>) -> Option<bool> {
        match self {
            Self::Default | Self::Elasticsearch => answer.or(Some(false)),
            Self::Postgres => answer,
        }
    }

    fn has_word(self, note: &str, word: &str) -> bool {
        match self {
            Self::Default | Self::Elasticsearch => note
                .split([' ', '_', '-', ','])
                .any(|part| part.eq_ignore_ascii_case(word)),
            Self::Postgres => note.split(' ').any(|part| part == word),
        }
    }

    /// Whether a time equals the operand of a filter. Both are among [`TIMES`].
    fn is_at(self, time: &str, operand: &str) -> bool {
        let is_in_second = time
            .split_once('.')
            .is_some_and(|(second, _)| operand.strip_suffix('Z') == Some(second));
        time == operand || (self == Self::Elasticsearch && is_in_second)
    }
}

impl Row {
    fn draw(id: String) -> Self {
        Self {
            id,
            colors: some_of(&COLORS),
            sizes: some_of(&SIZES),
            notes: some_of(&NOTES),
            tags: some_of(&COLORS),
            times: some_of(&TIMES),
        }
    }

    fn attributes(&self) -> SearchAttributes {
        let values: [&dyn Debug; 5] = [
            &self.colors,
            &self.sizes,
            &self.notes,
            &self.tags,
            &self.times,
        ];
        let fields = ATTRIBUTES
            .iter()
            .zip(values)
            .map(|((name, _), value)| (name.to_string(), json(format!("{value:?}"))));
        SearchAttributes {
            indexed_fields: fields.collect(),
        }
    }
}

impl Filter {
    fn draw(rows: &[Row], rules: Rules) -> Self {
        let first = Self::draw_condition(rows, rules);
        match draw(0..4) {
            0 => Self {
                text: format!("NOT ({})", first.text),
                answers: first
                    .answers
                    .iter()
                    .map(|answer| Some(!(*answer)?))
                    .collect(),
            },
            1 => {
                let second = Self::draw_condition(rows, rules);
                let both = first.answers.iter().zip(second.answers);
                Self {
                    text: format!("{} AND {}", first.text, second.text),
                    // Only rows for which it is true are listed, so false need not be told from unknown.
                    answers: both.map(|(one, other)| Some((*one)? && other?)).collect(),
                }
            }
            _ => first,
        }
    }

    fn draw_condition(rows: &[Row], rules: Rules) -> Self {
        let is_negated = draw(0..3) == 0;
        let not = if is_negated { "NOT " } else { "" };
        let equals = if is_negated { "!=" } else { "=" };
        let filter = |text: String, test: &dyn Fn(&Row) -> Option<bool>| Self {
            text,
            answers: rows
                .iter()
                .map(|row| Some(test(row)? != is_negated))
                .collect(),
        };

        let color = pick(&COLORS);
        let size = pick(&SIZES);
        let quote = pick(&["", "'"]);
        match draw(0..10) {
            0 => filter(format!("Color {equals} '{color}'"), &|row| {
                any_of(&row.colors, |item| *item == color)
            }),
            1 => filter(format!("Color {not}STARTS_WITH '{color}'"), &|row| {
                any_of(&row.colors, |item| item.starts_with(color))
            }),
            2 => filter(format!("Size {not}IN ({quote}{size}{quote}, 7)"), &|row| {
                any_of(&row.sizes, |item| [size, 7].contains(item))
            }),
            3 => filter(format!("{not}(Size > {quote}{size}{quote})"), &|row| {
                any_of(&row.sizes, |item| *item > size)
            }),
            4 => filter(format!("Size {not}BETWEEN 1 AND {size}"), &|row| {
                any_of(&row.sizes, |item| (1..=size).contains(item))
            }),
            5 => filter(format!("Tags {not}IN ('{color}')"), &|row| {
                rules.if_missing(any_of(&row.tags, |item| *item == color))
            }),
            6 | 7 => {
                let operand = pick(&TIMES);
                filter(format!("Due {equals} '{operand}'"), &|row| {
                    any_of(&row.times, |time| rules.is_at(time, operand))
                })
            }
            _ => {
                let word = pick(&SEARCHED_WORDS);
                filter(format!("Note {equals} '{word}'"), &|row| {
                    rules.if_missing(any_of(&row.notes, |note| rules.has_word(note, word)))
                })
            }
        }
    }
}

/// Starts workflows with lists, changes them, and compares filters with the model before and after.
pub(super) async fn work(tenant: &Namespace) {
    // Some node or shard may still be below the level of all this.
    if recent::any_since(Duration::ZERO, |fault| fault == "old-level") {
        return;
    }

    let namespace = &tenant.sibling(NAMESPACE);
    let rules = pick(&[Rules::Default, Rules::Elasticsearch, Rules::Postgres]);
    register(namespace, rules).await;
    namespace.add_search_attributes(&ATTRIBUTES).await;

    // Each workflow has a task queue of its own, with its id as the name.
    let mut rows: Vec<Row> = (0..draw(4..9))
        .map(|number| Row::draw(format!("row-{number}")))
        .collect();
    let starts = rows.iter().map(|row| {
        let mut request = namespace.start_request(&row.id);
        request.search_attributes = Some(row.attributes());
        request.task_queue = named_queue(&row.id);
        namespace.start(request)
    });
    let runs = join_all(starts).await;
    check(&namespace.reconnected(), &rows, rules).await;

    let changes = rows.iter_mut().zip(&runs);
    join_all(changes.map(|(row, run)| change(namespace, row, run))).await;
    check(&namespace.reconnected(), &rows, rules).await;

    switch_rules(namespace, &rows, rules.other()).await;
    join_all(runs.iter().map(|run| namespace.terminate(run))).await;
}

/// Chooses other rules. As soon as that is acknowledged they hold at every node, since a batch job may follow at once.
async fn switch_rules(namespace: &Namespace, rows: &[Row], rules: Rules) {
    let request = api::UpdateNamespaceRequest {
        namespace: namespace.name.into(),
        update_info: Some(UpdateNamespaceInfo {
            data: rules.data(),
            ..Default::default()
        }),
        ..Default::default()
    };
    succeed!(namespace, stub.update_namespace, request);

    let query = "Note = 'orders'";
    let has_word = |note: &&str| rules.has_word(note, "orders");
    let matching: Vec<&Row> = rows
        .iter()
        .filter(|row| row.notes.iter().any(has_word))
        .collect();

    let list_at_some_node = |_| async {
        let listed = namespace.reconnected().list(query, 100).await;
        must_equal(query, &sorted_ids(&listed), &ids_of(&matching), rows);
    };
    join_all((0..3).map(list_at_some_node)).await;
}

/// Registers the namespace with its rules, so that no node knows it without them.
async fn register(namespace: &Namespace, rules: Rules) {
    let mut request = namespace.register_request();
    if rules != Rules::Default {
        request.data = rules.data();
    }

    match retry!(namespace, stub.register_namespace, request) {
        // An earlier try may have registered it.
        Err(status) if status.code() != Code::AlreadyExists => {
            namespace.refused("register_namespace", &status)
        }
        _ => {}
    }
}

/// Leaves a workflow alone, closes it, gives it new values, or has it upsert too much.
async fn change(namespace: &Namespace, row: &mut Row, run: &WorkflowExecution) {
    match draw(0..5) {
        0 => {}
        1 => namespace.terminate(run).await,
        2 => {
            // The other values of the upsert are valid, and must not be stored either.
            let mut attributes = Row::draw(row.id.clone()).attributes();
            let item_count = Limits::default().attribute_size as usize / "7,".len();
            let oversized = format!("[{}7]", "7,".repeat(item_count));
            attributes
                .indexed_fields
                .insert("Size".into(), json(oversized));
            upsert_too_much(namespace, run, upsert(attributes)).await;
        }
        _ => {
            *row = Row::draw(row.id.clone());
            let decision = (run.clone(), vec![upsert(row.attributes())]);
            namespace
                .complete_first_tasks(&row.id, vec![decision])
                .await;
        }
    }
}

fn upsert(attributes: SearchAttributes) -> Command {
    let upsert = UpsertWorkflowSearchAttributesCommandAttributes {
        search_attributes: Some(attributes),
    };
    Command {
        command_type: CommandType::UpsertWorkflowSearchAttributes as i32,
        attributes: Some(Attributes::UpsertWorkflowSearchAttributesCommandAttributes(
            upsert,
        )),
        ..Command::default()
    }
}

/// Answers each task of a run with `command` until the server has terminated the run for it.
async fn upsert_too_much(namespace: &Namespace, run: &WorkflowExecution, command: Command) {
    loop {
        let events = namespace.history(run).await;
        let has_event = |kind| events.iter().any(|event| event.event_type() == kind);
        ensure(
            !has_event(EventType::UpsertWorkflowSearchAttributes),
            Invariant::ListsFollowAttributes,
            || format!("{run:?} has upserted a value above the limit"),
        );
        if has_event(EventType::WorkflowExecutionTerminated) {
            return;
        }

        let poll = namespace.poll_request(&run.workflow_id);
        let task = succeed!(namespace, stub.poll_workflow_task_queue, poll);
        if task.task_token.is_empty() {
            continue;
        }

        let request = api::RespondWorkflowTaskCompletedRequest {
            namespace: namespace.name.into(),
            task_token: task.task_token,
            commands: vec![command.clone()],
            ..Default::default()
        };
        match retry!(namespace, stub.respond_workflow_task_completed, request) {
            Err(status) if status.message().contains("Size value size") => {}
            // The task has timed out, or an earlier try has ended it.
            Err(status) if status.code() == Code::NotFound => {}
            answer => violated(
                Invariant::ListsFollowAttributes,
                format!("an upsert of {run:?} above the limit was answered with {answer:?}"),
            ),
        }
    }
}

async fn check(namespace: &Namespace, rows: &[Row], rules: Rules) {
    let everything = Filter {
        text: String::new(),
        answers: vec![Some(true); rows.len()],
    };
    let drawn = (0..FILTER_COUNT).map(|_| Filter::draw(rows, rules));
    let filters: Vec<Filter> = drawn.chain([everything]).collect();

    for Filter { text, answers } in filters {
        let matching: Vec<&Row> = rows
            .iter()
            .zip(answers)
            .filter_map(|(row, answer)| answer?.then_some(row))
            .collect();
        let listed = namespace.list(&text, draw(2..10) as i32).await;
        must_equal(&text, &sorted_ids(&listed), &ids_of(&matching), rows);

        if draw(0..2) == 0 {
            let in_default_order = ids(&listed)
                .iter()
                .filter_map(|id| rows.iter().find(|row| row.id == *id))
                .collect();
            check_order(namespace, &text, in_default_order, rows).await;
        } else {
            check_groups(namespace, &text, &matching, rows).await;
        }
    }
}

/// A row has the place of its least item, or of its greatest in descending order. `matching` is in the default order,
/// which ties keep.
async fn check_order(namespace: &Namespace, filter: &str, mut matching: Vec<&Row>, rows: &[Row]) {
    let direction = pick(&["ASC", "DESC"]);
    if direction == "ASC" {
        matching.sort_by_key(|row| (row.sizes.is_empty(), row.sizes.iter().min().copied()));
    } else {
        matching.sort_by_key(|row| Reverse(row.sizes.iter().max().copied()));
    }

    let query = format!("{filter} ORDER BY Size {direction}");
    let listed = namespace.list(query.trim(), draw(1..5) as i32).await;
    must_equal(&query, &ids(&listed), &ids_of(&matching), rows);
}

/// A row counts once in the total, and once in the group of each distinct item.
async fn check_groups(namespace: &Namespace, filter: &str, matching: &[&Row], rows: &[Row]) {
    let mut model: BTreeMap<String, i64> = BTreeMap::new();
    for row in matching {
        let mut colors: BTreeSet<&str> = row.colors.iter().copied().collect();
        if colors.is_empty() {
            colors.insert("");
        }
        for color in colors {
            *model.entry(format!("{color:?}")).or_default() += 1;
        }
    }

    let query = format!("{filter} GROUP BY Color");
    let counted = namespace.count(query.trim()).await;
    let mut shown = BTreeMap::new();
    for group in &counted.groups {
        let value = String::from_utf8_lossy(&group.group_values[0].data);
        shown.insert(value.into_owned(), group.count);
    }
    let expected = (matching.len() as i64, model);
    must_equal(&query, &(counted.count, shown), &expected, rows);
}

fn ids_of(rows: &[&Row]) -> Vec<String> {
    rows.iter().map(|row| row.id.clone()).collect()
}

fn must_equal<T: PartialEq + Debug>(query: &str, shown: &T, model: &T, rows: &[Row]) {
    ensure(shown == model, Invariant::ListsFollowAttributes, || {
        format!("`{query}` is {shown:?}, not {model:?} of {rows:?}")
    });
}
