//! Finds the exceptions that name no type of the tests. They are valid, since only some of a project's tests may run,
//! but often they are typos.

use std::collections::BTreeSet;

use mainstay_workflow_testing::journal::Observation;

use super::flags::TestFlags;
use super::project_file;

/// A type is suggested if its Jaro similarity to the written name is at least this, whatever the case.
const SIMILARITY_MIN: f64 = 0.85;

/// Returns warnings about the exceptions that have no effect on the workflows of a run.
pub fn warnings(flags: &TestFlags, seen: &Observation) -> Vec<String> {
    let workflows = seen.workflow_types();
    let activities = seen.activity_types();
    let all: BTreeSet<&str> = workflows.union(&activities).copied().collect();
    let tables = [
        ("spare", &flags.spare, &all),
        ("may-fail", &flags.may_fail, &workflows),
        ("may-differ", &flags.may_differ, &workflows),
    ];

    let mut warnings = Vec::new();
    let mut unknown = Vec::new();
    for (table, names, types) in tables {
        // A name may stand both in the file and on the command line.
        let names: BTreeSet<&str> = names.iter().map(String::as_str).collect();

        for &name in names.difference(types) {
            let key = project_file::key(table, name);
            if activities.contains(name) {
                warnings.push(format!(
                    "{key} names an activity, and has no effect: {table} takes types of workflows"
                ));
            } else if let Some(similar) = most_similar(name, types) {
                warnings.push(format!(
                    "{key} matches no type that the tests ran; did you mean {similar:?}?"
                ));
            } else {
                unknown.push(key);
            }
        }
    }

    // These share a line, since a run of a single test leaves most of a project's exceptions unused.
    if !unknown.is_empty() {
        warnings.push(format!(
            "no effect, since the tests ran no such type: {}",
            unknown.join(", ")
        ));
    }
    warnings
}

fn most_similar<'a>(name: &str, types: &BTreeSet<&'a str>) -> Option<&'a str> {
    let name = name.to_lowercase();
    types
        .iter()
        .map(|&known| (strsim::jaro(&name, &known.to_lowercase()), known))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .max_by(|one, other| one.0.total_cmp(&other.0))
        .map(|(_, known)| known)
}
