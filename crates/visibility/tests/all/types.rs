//! Values of each type against attributes of each type, in each operator: what is taken, what is refused, and in which words.

use std::collections::BTreeMap;

use mainstay_api::record::VisibilityRecord;
use mainstay_api::temporal::common::v1::{Payload, SearchAttributes};
use mainstay_api::temporal::enums::v1::IndexedValueType;
use mainstay_visibility::Query;

/// What a real server takes, row by row.
const RECORDED: &str = include_str!("types.txt");

fn custom() -> BTreeMap<String, IndexedValueType> {
    use IndexedValueType::*;
    let kinds = [Keyword, Text, Int, Double, Bool, Datetime, KeywordList];
    kinds
        .into_iter()
        .map(|kind| (format!("Custom{kind:?}Field"), kind))
        .collect()
}

fn refusal(filter: &str) -> String {
    Query::parse(filter, &custom()).err().unwrap_or_default()
}

#[test]
fn each_type_takes_the_values_that_a_real_server_takes() {
    let mut lines = RECORDED.lines().filter(|line| !line.starts_with('#'));
    let values: Vec<&str> = lines
        .next()
        .and_then(|line| line.strip_prefix("values: "))
        .expect("values")
        .split(' ')
        .collect();
    let (mut checked, mut wrong) = (0, Vec::new());
    for (taken, form) in lines.map(|line| line.split_once(' ').expect("a row")) {
        assert_eq!(taken.len(), values.len(), "{form}");
        for (taken, value) in taken.chars().zip(&values) {
            let filter = form.replace('?', value);
            let refusal = refusal(&filter);
            checked += 1;

            // A number in quotes is taken wherever the number is, as by the servers before the recorded one.
            let is_quoted_number = *value == "'5'"
                && ["CustomIntField", "CustomDoubleField", "HistoryLength"]
                    .iter()
                    .any(|name| form.starts_with(name));
            let is_taken = if is_quoted_number {
                self::refusal(&form.replace('?', "5")).is_empty()
            } else {
                taken == '+'
            };
            if refusal.is_empty() != is_taken {
                wrong.push(format!("{filter}: {refusal}"));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {checked}:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
    assert!(checked > 1_500, "only {checked}");
}

#[test]
fn what_is_refused_says_what_does_not_fit() {
    let of_type = "invalid query: invalid expression: invalid value type for search attribute";
    let table = [
        ("CustomIntField = 'x'", format!("{of_type} CustomIntField of type Int: \"x\" (type: string)")),
        ("CustomIntField IN (1, '5x')", format!("{of_type} CustomIntField of type Int: \"5x\" (type: string)")),
        ("HistoryLength > true", format!("{of_type} HistoryLength of type Int: true (type: bool)")),
        (
            "CustomDoubleField BETWEEN 1 AND 'two'",
            format!("{of_type} CustomDoubleField of type Double: \"two\" (type: string)"),
        ),
        ("CustomKeywordField = 5", format!("{of_type} CustomKeywordField of type Keyword: 5 (type: int64)")),
        ("ScheduleId = -5", format!("{of_type} ScheduleId of type Keyword: -5 (type: int64)")),
        ("WorkflowId != 1.5", format!("{of_type} WorkflowId of type Keyword: 1.5 (type: float64)")),
        ("CustomBoolField = 1", format!("{of_type} CustomBoolField of type Bool: 1 (type: int64)")),
        ("CustomBoolField = 'maybe'", format!("{of_type} CustomBoolField of type Bool: \"maybe\" (type: string)")),
        ("StartTime = true", format!("{of_type} StartTime of type Datetime: true (type: bool)")),
        ("ExecutionStatus = true", format!("{of_type} ExecutionStatus of type Keyword: true (type: bool)")),
        ("ExecutionDuration = false", format!("{of_type} ExecutionDuration of type Int: false (type: bool)")),
        ("ExecutionStatus = 77", "invalid query: invalid expression: invalid ExecutionStatus value 77".into()),
        (
            "ExecutionDuration > 1.5",
            "invalid query: invalid expression: unexpected value type float64 for search attribute ExecutionDuration"
                .into(),
        ),
    ];
    for (filter, wanted) in table {
        assert_eq!(refusal(filter), wanted, "{filter}");
        assert_eq!(
            refusal(&format!("NOT (WorkflowType = 'T' OR {filter})")),
            wanted,
            "{filter}"
        );
        let listed = Query::parse_list(filter, &custom())
            .err()
            .unwrap_or_default();
        assert_eq!(listed, wanted, "{filter}");
    }
}

fn row(int: i64, double: f64, time: &str) -> VisibilityRecord {
    let values = [
        ("CustomIntField", int.to_string()),
        ("CustomDoubleField", double.to_string()),
        ("CustomDatetimeField", format!("\"{time}\"")),
        ("CustomKeywordField", "\"5\"".into()),
    ];
    let payload = |data: String| Payload {
        data: data.into(),
        ..Payload::default()
    };
    let indexed_fields = values
        .into_iter()
        .map(|(name, value)| (name.to_string(), payload(value)))
        .collect();
    VisibilityRecord {
        search_attributes: Some(SearchAttributes { indexed_fields }),
        ..VisibilityRecord::default()
    }
}

#[test]
fn numbers_may_be_negative() {
    let rows = [
        row(-7, -0.25, "1960-03-04T05:06:07Z"),
        row(1, 1.0, "2011-03-04T05:06:07Z"),
        row(5, 2.5, "2011-03-04T05:06:07Z"),
    ];
    let table = [
        ("CustomDoubleField = -0.25", "a"),
        ("CustomDoubleField = -.25", "a"),
        ("CustomDoubleField = -25e-2", "a"),
        ("CustomDoubleField = - 0.25", "a"),
        ("CustomDoubleField = +2.5", "c"),
        ("CustomDoubleField > -0.25", "bc"),
        ("CustomDoubleField > -1.5", "abc"),
        ("CustomDoubleField BETWEEN -1.5 AND +1.5", "ab"),
        ("CustomDoubleField NOT BETWEEN -1.5 AND 1.5", "c"),
        ("CustomDoubleField IN (-0.25, 2.5)", "ac"),
        ("CustomIntField = -7", "a"),
        ("CustomIntField = -7.0", "a"),
        ("CustomIntField > -7.5", "abc"),
        ("CustomIntField > -99999999999999999999", "abc"),
        ("CustomDatetimeField < -1", "a"),
    ];
    for (filter, wanted) in table {
        let query = Query::parse(filter, &custom()).unwrap_or_else(|why| panic!("{filter}: {why}"));
        let found: String = rows
            .iter()
            .zip("abc".chars())
            .filter(|(row, _)| query.matches(row))
            .map(|(_, id)| id)
            .collect();
        assert_eq!(found, wanted, "{filter}");
    }
    for filter in [
        "CustomIntField = -'7'",
        "CustomIntField = -0x7",
        "CustomIntField = --7",
        "CustomIntField = -true",
    ] {
        assert!(!refusal(filter).is_empty(), "{filter}");
    }
}

#[test]
fn a_quoted_number_means_the_same_on_every_page_of_a_batch_job() {
    let row = row(5, 2.5, "2011-03-04T05:06:07Z");
    for parse in [Query::parse_filter, Query::parse_begun] {
        let query = parse(
            "CustomIntField = '5' AND CustomDoubleField < '3'",
            &custom(),
        );
        assert!(query.expect("it is valid").matches(&row));
    }
}

#[test]
fn a_batch_job_that_has_begun_keeps_the_meaning_of_its_filter() {
    let row = row(5, 2.5, "2011-03-04T05:06:07Z");
    for filter in [
        "CustomKeywordField = 5",
        "CustomIntField STARTS_WITH '5'",
        "NOT CustomIntField = 'x'",
    ] {
        assert!(Query::parse_filter(filter, &custom()).is_err(), "{filter}");
        assert!(
            Query::parse_begun(filter, &custom())
                .expect(filter)
                .matches(&row),
            "{filter}"
        );
    }
}
