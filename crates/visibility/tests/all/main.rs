//! One binary for all tests of this crate, since each one more would be compiled and linked with everything below it.

mod lists;
mod meaning;
mod orders;
mod plans;
mod recorded;
mod types;

use std::collections::BTreeMap;

use mainstay_api::temporal::enums::v1::IndexedValueType as Kind;

/// A namespace's attributes, one of each type.
fn custom() -> BTreeMap<String, i32> {
    let kinds = [
        ("K", Kind::Keyword),
        ("L", Kind::KeywordList),
        ("T", Kind::Text),
        ("I", Kind::Int),
        ("D", Kind::Double),
        ("B", Kind::Bool),
        ("W", Kind::Datetime),
    ];
    kinds
        .into_iter()
        .map(|(name, kind)| (name.to_string(), kind as i32))
        .collect()
}

/// Filters that match here as on Postgres, and matched nothing in the recorded store.
const QUOTED_BOOLEANS: [&str; 3] = [
    "CustomBoolField = 'TRUE'",
    "CustomBoolField = 'true'",
    "CustomBoolField = 'yes'",
];

/// Filters with a value of another type than their attribute's: the recorded store compared them by accident. Newer releases of Temporal
/// refuse them, and so does this crate.
const OTHER_TYPES: [&str; 19] = [
    "CustomBoolField = 1",
    "CustomDatetimeField > true",
    "CustomDoubleField = 'x'",
    "CustomDoubleField = false",
    "CustomIntField = '2020-01-01T00:00:00Z'",
    "CustomIntField = 'x'",
    "CustomIntField = true",
    "CustomIntField STARTS_WITH '5'",
    "CustomKeywordField = 1",
    "CustomKeywordField = 1.5",
    "CustomKeywordField = true",
    "CustomKeywordField > 0",
    "CustomKeywordField IN (1, '1')",
    "ExecutionDuration < 1.5",
    "ExecutionDuration < true",
    "ExecutionStatus = 99",
    "ExecutionStatus = true",
    "HistoryLength = 'x'",
    "WorkflowId = 1",
];
