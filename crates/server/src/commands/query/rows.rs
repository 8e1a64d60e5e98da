//! Formats workflows and counts as a table, as CSV or as JSON lines.

use std::io::{self, Write};

use comfy_table::{ColumnConstraint, ContentArrangement, Table, Width, presets};
use mainstay_api::temporal::common::v1::{Payload, SearchAttributes};
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1::CountWorkflowExecutionsResponse;
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;

use super::Export;
use crate::output::{printable, printable_json, printable_record};

/// Columns of the table.
const TABLE_COLUMNS: [&str; 6] = [
    "status",
    "workflow id",
    "type",
    "started",
    "closed",
    "task queue",
];
/// Columns of CSV; custom attributes follow as one JSON object.
pub const EXPORTED: [&str; 14] = [
    "workflowId",
    "runId",
    "type",
    "status",
    "taskQueue",
    "startTime",
    "executionTime",
    "closeTime",
    "historyLength",
    "historySizeBytes",
    "stateTransitionCount",
    "parentWorkflowId",
    "rootWorkflowId",
    "searchAttributes",
];

/// Writes a list of workflows page by page, as a table or in an export format.
pub struct Writer<W> {
    out: W,
    export: Option<Export>,
    /// The widest content of each column of the table so far. `None` before the first page.
    widths: Option<Vec<u16>>,
    /// Whether a page was written, and with it the header of the CSV.
    has_begun: bool,
}

impl<W: Write> Writer<W> {
    pub fn new(out: W, export: Option<Export>) -> Self {
        Self {
            out,
            export,
            widths: None,
            has_begun: false,
        }
    }

    /// Writes and flushes a page. The first one, even if it is empty, brings the header.
    pub fn page(&mut self, rows: &[WorkflowExecutionInfo]) -> io::Result<()> {
        let text = match self.export {
            None => self.table(rows),
            Some(Export::Csv) => {
                let header = if self.has_begun {
                    String::new()
                } else {
                    EXPORTED.join(",") + "\r\n"
                };
                rows.iter()
                    .fold(header, |text, row| text + &csv(&exported(row)))
            }
            Some(Export::Jsonl) => rows.iter().map(|row| json(&exported(row))).collect(),
        };

        self.has_begun = true;
        self.out.write_all(text.as_bytes())?;
        self.out.flush()
    }

    /// Flushes the output after the last page.
    pub fn end(&mut self) -> io::Result<()> {
        self.out.flush()
    }

    /// Formats a page as a table. Only the first page has a header, and no column is narrower than on earlier pages.
    fn table(&mut self, rows: &[WorkflowExecutionInfo]) -> String {
        let mut table = Table::new();
        table
            .load_style(presets::NOTHING)
            .set_content_arrangement(ContentArrangement::Disabled);
        if self.widths.is_none() {
            table.set_header(TABLE_COLUMNS);
        } else if rows.is_empty() {
            return String::new();
        }

        for row in rows {
            table.add_row(table_row(row));
        }

        // A boundary includes the padding of one space on each side.
        let page_widths = table.column_max_content_widths();
        let earlier_widths = self.widths.clone().unwrap_or_else(|| page_widths.clone());
        let bounds = earlier_widths
            .iter()
            .map(|width| ColumnConstraint::LowerBoundary(Width::Fixed(width + 2)));
        table.set_constraints(bounds.collect::<Vec<_>>());

        let widths = page_widths
            .iter()
            .zip(&earlier_widths)
            .map(|(page, earlier)| *page.max(earlier));
        self.widths = Some(widths.collect());

        table.trim_fmt() + "\n"
    }
}

/// A value of an exported row.
enum Cell {
    Text(String),
    Number(i64),
    /// Text that is valid JSON as it is.
    Json(String),
    /// An empty field in CSV, and an omitted one in JSON.
    Nothing,
}

/// Returns the cells of [`TABLE_COLUMNS`].
fn table_row(row: &WorkflowExecutionInfo) -> Vec<String> {
    let execution = row.execution.clone().unwrap_or_default();
    [
        status(row),
        execution.workflow_id,
        row.r#type.clone().unwrap_or_default().name,
        time(row.start_time.as_ref()).unwrap_or_default(),
        time(row.close_time.as_ref()).unwrap_or_default(),
        row.task_queue.clone(),
    ]
    .into_iter()
    .map(|text| printable(&text).into_owned())
    .collect()
}

/// Returns the status as filters spell it, such as `ContinuedAsNew`.
fn status(row: &WorkflowExecutionInfo) -> String {
    let name = row
        .status()
        .as_str_name()
        .trim_start_matches("WORKFLOW_EXECUTION_STATUS_");
    mainstay_api::camel(name)
}

/// Formats a time as RFC 3339, with nine decimals unless it is a whole second.
fn time(time: Option<&prost_types::Timestamp>) -> Option<String> {
    time.map(|time| {
        let whole = rfc3339(Timestamp::from_parts(time.seconds, 0));
        let fraction = if time.nanos == 0 {
            String::new()
        } else {
            format!(".{:09}", time.nanos)
        };
        whole.replace('Z', &format!("{fraction}Z"))
    })
}

/// Returns the cells of [`EXPORTED`], each with its column's name.
fn exported(row: &WorkflowExecutionInfo) -> [(&'static str, Cell); 14] {
    let execution = row.execution.clone().unwrap_or_default();
    let text = |text: String| {
        if text.is_empty() {
            Cell::Nothing
        } else {
            Cell::Text(text)
        }
    };
    let at = |value: Option<&prost_types::Timestamp>| time(value).map_or(Cell::Nothing, Cell::Text);

    let values = [
        text(execution.workflow_id),
        text(execution.run_id),
        text(row.r#type.clone().unwrap_or_default().name),
        text(status(row)),
        text(row.task_queue.clone()),
        at(row.start_time.as_ref()),
        at(row.execution_time.as_ref()),
        at(row.close_time.as_ref()),
        Cell::Number(row.history_length),
        Cell::Number(row.history_size_bytes),
        Cell::Number(row.state_transition_count),
        text(row.parent_execution.clone().unwrap_or_default().workflow_id),
        text(row.root_execution.clone().unwrap_or_default().workflow_id),
        row.search_attributes
            .as_ref()
            .map_or(Cell::Nothing, |all| Cell::Json(attributes(all))),
    ];

    let mut values = values.into_iter();
    EXPORTED.map(|name| (name, values.next().unwrap_or(Cell::Nothing)))
}

/// Formats search attributes as a JSON object. No codec applies to them, so their payloads are JSON.
fn attributes(all: &SearchAttributes) -> String {
    let fields = all
        .indexed_fields
        .iter()
        .map(|(name, value)| format!("{}:{}", quoted(name), json_of(value)));
    format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
}

fn json_of(payload: &Payload) -> String {
    String::from_utf8(payload.data.to_vec()).unwrap_or_else(|_| "null".into())
}

/// Formats text as a JSON string.
fn quoted(text: &str) -> String {
    serde_json::Value::String(text.to_owned()).to_string()
}

/// Formats a row as a line of JSON.
fn json(cells: &[(&'static str, Cell)]) -> String {
    let field = |(name, cell): &(&str, Cell)| match cell {
        Cell::Text(text) => Some(format!("\"{name}\":{}", quoted(text))),
        Cell::Number(number) => Some(format!("\"{name}\":{number}")),
        Cell::Json(text) => Some(format!("\"{name}\":{text}")),
        Cell::Nothing => None,
    };
    printable_json(&format!(
        "{{{}}}\n",
        cells.iter().filter_map(field).collect::<Vec<_>>().join(",")
    ))
}

/// Formats a row as a line of CSV.
fn csv(cells: &[(&'static str, Cell)]) -> String {
    let field = |(_, cell): &(&str, Cell)| match cell {
        Cell::Text(text) => csv_text(text),
        Cell::Json(json) => csv_text(&printable_json(json)),
        Cell::Number(number) => number.to_string(),
        Cell::Nothing => String::new(),
    };
    cells.iter().map(field).collect::<Vec<_>>().join(",") + "\r\n"
}

/// Formats a field as RFC 4180 says. An apostrophe keeps a spreadsheet from taking it for a formula.
fn csv_text(text: &str) -> String {
    let text = printable_record(text);
    let looks_like_formula = text.starts_with(['=', '+', '-', '@', '\t', '\r']);
    let text = if looks_like_formula {
        format!("'{text}")
    } else {
        text.into_owned()
    };

    if text.contains([',', '"', '\n', '\r']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text
    }
}

/// Formats a count or, if it has groups, the count of each, largest first.
pub fn counts(counted: &CountWorkflowExecutionsResponse, export: Option<Export>) -> String {
    if counted.groups.is_empty() {
        return match export {
            None => format!("{}\n", counted.count),
            Some(Export::Csv) => format!("count\r\n{}\r\n", counted.count),
            Some(Export::Jsonl) => format!("{{\"count\":{}}}\n", counted.count),
        };
    }

    let mut groups: Vec<(String, i64)> = Vec::new();
    for group in &counted.groups {
        let values = group.group_values.iter().map(json_of).collect::<Vec<_>>();
        groups.push((printable_json(&values.join(",")), group.count));
    }
    groups.sort_by(|(a, a_count), (b, b_count)| b_count.cmp(a_count).then_with(|| a.cmp(b)));

    let unquoted =
        |json: &str| serde_json::from_str::<String>(json).unwrap_or_else(|_| json.to_owned());
    match export {
        Some(Export::Jsonl) => groups
            .iter()
            .map(|(group, count)| format!("{{\"group\":{group},\"count\":{count}}}\n"))
            .collect(),
        Some(Export::Csv) => groups
            .iter()
            .fold("group,count\r\n".to_owned(), |text, (group, count)| {
                text + &format!("{},{count}\r\n", csv_text(&unquoted(group)))
            }),
        None => {
            let mut table = Table::new();
            table
                .load_style(presets::NOTHING)
                .set_header(["count", "group"]);
            for (group, count) in &groups {
                table.add_row([count.to_string(), printable(&unquoted(group)).into_owned()]);
            }
            table.trim_fmt() + "\n"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_is_quoted_and_no_formula() {
        let cells = [
            ("a", Cell::Text("x,\"y\"".into())),
            ("b", Cell::Text("=1+1".into())),
            ("c", Cell::Nothing),
        ];
        assert_eq!(csv(&cells), "\"x,\"\"y\"\"\",'=1+1,\r\n");
        assert_eq!(json(&cells), "{\"a\":\"x,\\\"y\\\"\",\"b\":\"=1+1\"}\n");
    }

    #[test]
    fn a_terminal_is_not_moved() {
        let cells = [("a", Cell::Text("a\u{1b}[2J\u{9b}\nb".into()))];
        assert_eq!(csv(&cells), "\"a\\u{1b}[2J\\u{9b}\nb\"\r\n");
        assert_eq!(json(&cells), "{\"a\":\"a\\u001b[2J\\u009b\\nb\"}\n");
    }
}
