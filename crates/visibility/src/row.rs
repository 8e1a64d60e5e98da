//! Values of one row, as a filter sees them.

use std::borrow::Cow;

use mainstay_api::record::VisibilityRecord;
use mainstay_api::temporal::common::v1::SearchAttributes;
use mainstay_api::temporal::enums::v1::IndexedValueType as Kind;
use serde_json::Value;

use crate::attributes::{Attribute, Column, Place};
use crate::literal::{micros, status_name, time};

/// What a row holds at one attribute.
#[derive(Clone, PartialEq, Debug)]
pub enum Cell<'a> {
    Null,
    Text(Cow<'a, str>),
    Int(i64),
    Double(f64),
    /// Microseconds since the epoch.
    Time(i64),
    /// The value of a KeywordList.
    List(Vec<String>),
    /// Two or more values in an attribute of another type. None of them is null or a list.
    Several(Vec<Cell<'static>>),
}

impl Cell<'_> {
    /// The values that a condition tests one by one: those of [`Cell::Several`], or else the cell itself.
    pub fn items(&self) -> &[Cell<'_>] {
        match self {
            Self::Several(items) => items,
            single => std::slice::from_ref(single),
        }
    }

    /// The string of a Keyword or a Text.
    pub fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }
}

/// Reads an attribute of a row.
pub fn read<'a>(row: &'a VisibilityRecord, attribute: &Attribute) -> Cell<'a> {
    match &attribute.place {
        Place::Column(column) => read_column(row, *column),
        Place::Attribute(name) => read_attribute(row, name, attribute.kind),
    }
}

/// Whether a run is closed.
pub fn is_closed(row: &VisibilityRecord) -> bool {
    row.close_ns != 0
}

/// Reads a built-in column of a row. The columns that are known only at a run's end are null while it is open.
fn read_column<'a>(row: &'a VisibilityRecord, column: Column) -> Cell<'a> {
    let text = |text: &'a str| Cell::Text(Cow::Borrowed(text));
    let optional = |value: &'a str| {
        if value.is_empty() {
            Cell::Null
        } else {
            text(value)
        }
    };
    let if_closed = |value: Cell<'a>| if is_closed(row) { value } else { Cell::Null };
    // A workflow without a stored root is its own root.
    let root_or_self =
        |root_id: &'a str, own_id: &'a str| text(if root_id.is_empty() { own_id } else { root_id });

    match column {
        Column::WorkflowId => text(&row.workflow_id),
        Column::RunId => text(&row.run_id),
        Column::WorkflowType => text(&row.workflow_type),
        Column::Status => Cell::Int(i64::from(row.status)),
        Column::StatusName => Cell::Text(Cow::Owned(status_name(row.status()))),
        Column::StartTime => Cell::Time(micros(row.start_ns)),
        Column::ExecutionTime => Cell::Time(micros(row.execution_ns)),
        Column::CloseTime => if_closed(Cell::Time(micros(row.close_ns))),
        Column::TaskQueue => text(&row.task_queue),
        Column::HistoryLength => if_closed(Cell::Int(row.history_length)),
        Column::ExecutionDuration => {
            if_closed(Cell::Int(row.close_ns.saturating_sub(row.execution_ns)))
        }
        Column::StateTransitionCount => if_closed(Cell::Int(row.state_transition_count)),
        Column::HistorySizeBytes => if_closed(Cell::Int(row.history_size_bytes)),
        Column::ParentWorkflowId => optional(&row.parent_workflow_id),
        Column::ParentRunId => optional(&row.parent_run_id),
        Column::RootWorkflowId => root_or_self(&row.root_workflow_id, &row.workflow_id),
        Column::RootRunId => root_or_self(&row.root_run_id, &row.run_id),
    }
}

/// Reads a search attribute. A value that does not fit its type counts as null.
fn read_attribute(row: &VisibilityRecord, name: &str, kind: Kind) -> Cell<'static> {
    let payload = row
        .search_attributes
        .as_ref()
        .and_then(|all| all.indexed_fields.get(name));
    let Some(payload) = payload else {
        return Cell::Null;
    };
    let Ok(value) = serde_json::from_slice::<Value>(&payload.data) else {
        return Cell::Null;
    };

    let cell = match value {
        Value::Array(items) if kind != Kind::KeywordList => cell_of_list(items, kind),
        single => cell(single, kind),
    };
    cell.unwrap_or(Cell::Null)
}

/// Converts a list in an attribute that is no KeywordList. Returns `None` if it is empty, or an item has another type.
fn cell_of_list(items: Vec<Value>, kind: Kind) -> Option<Cell<'static>> {
    let cells = items.into_iter().map(|item| cell(item, kind));
    let mut cells: Vec<_> = cells.collect::<Option<_>>()?;

    // A list of one stands for its item.
    if cells.len() > 1 {
        Some(Cell::Several(cells))
    } else {
        cells.pop()
    }
}

/// Converts search attributes to the form that list responses have. The registered type becomes the payload's `type`, and a list of one
/// element becomes that element, unless the attribute is a KeywordList.
pub fn shown(mut attributes: SearchAttributes) -> SearchAttributes {
    for payload in attributes.indexed_fields.values_mut() {
        if let Some(registered) = payload.metadata.remove(mainstay_api::INDEXED_TYPE) {
            payload.metadata.insert("type".into(), registered);
        }

        let is_json_array = payload.data.first() == Some(&b'[');
        let is_keyword_list = || {
            payload
                .metadata
                .get("type")
                .is_some_and(|kind| kind == "KeywordList")
        };
        if !is_json_array || is_keyword_list() {
            continue;
        }
        if let Ok(Value::Array(items)) = serde_json::from_slice::<Value>(&payload.data)
            && let [item] = items.as_slice()
        {
            payload.data = item.to_string().into();
        }
    }
    attributes
}

/// Converts a JSON value to a cell. Returns `None` if it is no value of the type `kind`.
fn cell(value: Value, kind: Kind) -> Option<Cell<'static>> {
    Some(match (kind, value) {
        (Kind::Keyword | Kind::Text, Value::String(text)) => Cell::Text(Cow::Owned(text)),
        (Kind::KeywordList, Value::String(text)) => Cell::List(vec![text]),
        (Kind::KeywordList, Value::Array(items)) if !items.is_empty() => Cell::List(
            items
                .iter()
                .filter_map(Value::as_str)
                .map(str::to_string)
                .collect(),
        ),
        (Kind::Int, Value::Number(number)) => Cell::Int(number.as_i64()?),
        (Kind::Double, Value::Number(number)) => Cell::Double(number.as_f64()?),
        (Kind::Bool, Value::Bool(value)) => Cell::Int(i64::from(value)),
        (Kind::Datetime, Value::String(text)) => Cell::Time(time(&text)?),
        _ => return None,
    })
}
