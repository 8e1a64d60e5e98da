//! Lists in attributes of any type: their postings, and the scan for an order. Also the index under Postgres's rules.

use mainstay_api::record::VisibilityRecord;
use mainstay_api::temporal::common::v1::{Payload, SearchAttributes};
use mainstay_visibility::plan::{Access, Point};
use mainstay_visibility::{FilterRules, Query, index};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::custom;

fn row(name: &str, value: &Value, has_indexed_lists: bool) -> VisibilityRecord {
    let payload = Payload {
        data: value.to_string().into(),
        ..Payload::default()
    };
    VisibilityRecord {
        search_attributes: Some(SearchAttributes {
            indexed_fields: [(name.to_owned(), payload)].into(),
        }),
        has_indexed_lists,
        ..VisibilityRecord::default()
    }
}

/// Whether the plan of a filter leads to a row.
fn is_read(query: &Query, row: &VisibilityRecord) -> bool {
    let Access::Points(points) = query.plan(&mut |_, _| 0).access else {
        return true;
    };
    let mut postings = index::postings(row).into_iter();
    postings.any(|posting| points.contains(&Point::Posting(posting)))
}

#[test]
fn a_row_of_an_earlier_level_keeps_its_postings() {
    let without_value = index::postings(&row("I", &Value::Null, false));
    let sizes = json!([7, 70]);
    assert_eq!(index::postings(&row("I", &sizes, false)), without_value);

    let query = Query::parse("I = 70", &custom()).expect("it is valid");
    assert!(query.matches(&row("I", &sizes, false)));
    assert!(is_read(&query, &row("I", &sizes, true)));
}

#[test]
fn an_ordered_scan_begins_earlier_only_if_there_are_lists() {
    for (filter, first_item) in [("I > 5 ORDER BY I", 1), ("I < 5 ORDER BY I DESC", 9)] {
        let query = Query::parse_list(filter, &custom()).expect("it is valid");
        let covers_row = |rows_with_lists: usize| {
            let plan = query.plan(&mut |access, max| match access {
                Access::Points(_) => rows_with_lists,
                _ => max,
            });
            let scan = plan.walk.expect("there are too many rows to sort");

            let group = scan.group(&row("I", &json!([1, 9]), true));
            assert_eq!(group, scan.group(&row("I", &json!(first_item), false)));
            let group = group.expect("it has a value");
            let (lowest, highest) = &scan.bounds;
            group >= *lowest && (group < *highest || group.starts_with(highest))
        };
        assert!(covers_row(1), "{filter}");
        assert!(!covers_row(0), "{filter}");
    }
}

#[test]
fn a_text_query_of_postgres_is_not_nested_without_end() {
    let filter = format!("T = '{}a'", "!(".repeat(1_000));
    let query = Query::parse(&filter, &custom()).expect("it is valid by default");
    let refusal = query.with_rules(FilterRules::Postgres).err();
    assert!(refusal.is_some_and(|text| text.ends_with("(it is nested more than 32 deep)")));
}

proptest! {
    #[test]
    fn the_index_misses_no_text_that_matches_on_postgres(
        text in "[aAΣ1 '\\\\:,-]{0,7}",
        searched in "[aAΣ1 '\\\\:,*&!-]{1,3}",
    ) {
        let filter = format!("T = '{}'", searched.replace('\\', "\\\\").replace('\'', "''"));
        let query = Query::parse(&filter, &custom()).and_then(|query| query.with_rules(FilterRules::Postgres));
        let row = row("T", &json!(text), false);
        if let Ok(query) = query {
            prop_assert!(!query.matches(&row) || is_read(&query, &row));
        }
    }
}
