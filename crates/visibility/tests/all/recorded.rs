//! Every filter of the recorded conformance suite: the same refusals, word for word, and no refusal elsewhere.

use std::collections::BTreeMap;
use std::path::Path;

use mainstay_api::temporal::enums::v1::IndexedValueType;
use mainstay_visibility::Query;
use serde_json::Value;

/// As long as the condition that the recorder added to most filters, because positions count it.
const SCOPE: &str = " AND WorkflowType = 'T-0123456789-0123456789ab'";

fn custom() -> BTreeMap<String, IndexedValueType> {
    use IndexedValueType::*;
    let kinds = [
        ("CustomKeywordField", Keyword),
        ("CustomTextField", Text),
        ("CustomIntField", Int),
        ("CustomDatetimeField", Datetime),
        ("CustomDoubleField", Double),
        ("CustomBoolField", Bool),
        ("CustomKeywordListField", KeywordList),
    ];
    kinds
        .into_iter()
        .map(|(name, kind)| (name.to_string(), kind))
        .collect()
}

fn entries() -> Vec<(String, Value)> {
    let folder =
        Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo says where the crate is"))
            .join("../../tests/conformance/golden/visibility");
    let mut found = Vec::new();
    for file in std::fs::read_dir(folder).expect("recorded suite") {
        let path = file.expect("entry").path();
        let text = std::fs::read_to_string(&path).expect("readable");
        let recorded: Value = serde_json::from_str(&text).expect("JSON");
        let name = path
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        for entry in recorded["transcript"].as_array().expect("transcript") {
            found.push((name.clone(), entry.clone()));
        }
    }
    found
}

/// The recorder joins runs of blanks.
fn squeezed(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn answer(filter: &str, counts: bool) -> String {
    let result = if counts {
        Query::parse(filter, &custom())
    } else {
        Query::parse_list(filter, &custom())
    };
    result.err().map(|text| squeezed(&text)).unwrap_or_default()
}

#[test]
fn refusals_are_word_for_word() {
    let mut checked = 0;
    let mut wrong = Vec::new();
    for (scenario, entry) in entries() {
        let request = &entry["request"];
        let Some(filter) = entry["query"]
            .as_str()
            .or_else(|| request["query"].as_str())
        else {
            continue;
        };
        let error = &entry["error"];
        let wanted = error["message"].as_str().unwrap_or_default();
        // Times were made illegible by the recorder; an unknown namespace comes before the filter; one quirk reads the names
        // of storage fields.
        if filter.contains("<time>")
            || error["code"] == "NOT_FOUND"
            || filter.starts_with("Keyword01")
        {
            continue;
        }
        if request["namespace"].is_string()
            || wanted.starts_with("Namespace")
            || scenario == "list_archived"
        {
            continue;
        }
        // Here negative numbers are read, and values of another type refused.
        if filter == "CustomDoubleField = -0.25" || crate::OTHER_TYPES.contains(&filter) {
            continue;
        }
        // Here lists can be ordered, and counts grouped by any keyword.
        let is_listed = entry["call"] != "CountWorkflowExecutions" && !entry["note"].is_object();
        let orders = is_listed && wanted.ends_with("'ORDER BY' clause");
        let groups = wanted.contains("'GROUP BY' clause is not supported for search attribute")
            && ["WorkflowType", "CustomKeywordField", "TaskQueue"]
                .iter()
                .any(|name| wanted.ends_with(name));
        if orders || groups {
            continue;
        }
        let counts = entry["call"] == "CountWorkflowExecutions" || entry["note"].is_object();
        let plain = answer(filter, counts);
        let scoped = answer(&format!("({filter}){SCOPE}"), counts);
        let end = if filter.contains("-- comment") {
            "syntax error at position"
        } else {
            "\0"
        };
        let same = [&plain, &scoped]
            .into_iter()
            .any(|got| *got == wanted || (got.contains(end) && wanted.contains(end)));
        // Positions depend on the scenario's own workflow type where a grouping filter shows it.
        let grouped = filter.contains("GROUP BY ")
            && wanted.contains("position")
            && plain.contains("position");
        checked += 1;
        if !same && !grouped {
            wrong.push(format!(
                "{scenario}: {filter}\n   wanted {wanted}\n   got    {plain}\n   or     {scoped}"
            ));
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {checked}:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
    assert!(checked > 300, "only {checked} filters found");
}
