//! Keeps the list of booleans complete: a new one in any request or command needs a case, or a reason why it has none.

use std::collections::BTreeSet;

use prost_reflect::Kind;

use super::BOOLEANS;
use crate::descriptors::METHODS;
use crate::usage;
use crate::violation::{Invariant, ensure};

/// Lines of names, below comments that give their reason.
const WITHOUT_CASE: &str = include_str!("../../../../booleans-without-case.txt");

/// The boolean fields at any depth of any request, which includes commands. What `unused-api.txt` names is left out.
fn booleans_of_requests() -> BTreeSet<String> {
    let unused: BTreeSet<&str> = usage::exempt().collect();
    let methods = METHODS
        .values()
        .filter(|method| !unused.contains(method.name()));
    let mut messages: Vec<_> = methods.map(|method| method.input()).collect();

    let mut visited = BTreeSet::new();
    let mut booleans = BTreeSet::new();
    while let Some(message) = messages.pop() {
        for field in message.fields() {
            let name = usage::name_of(&field);
            if unused.contains(name.as_str()) || !visited.insert(name.clone()) {
                continue;
            }
            match field.kind() {
                Kind::Bool => drop(booleans.insert(name)),
                Kind::Message(inner) => messages.push(inner),
                _ => {}
            }
        }
    }
    booleans
}

/// # Panics
/// If a boolean has neither a case nor a reason, or both, or if a case or a reason names no boolean.
pub(crate) fn check_every_boolean_has_a_case() {
    let booleans = booleans_of_requests();
    let all: BTreeSet<&str> = booleans.iter().map(String::as_str).collect();
    let with_case: BTreeSet<&str> = BOOLEANS.iter().map(|case| case.name).collect();
    let with_reason: BTreeSet<&str> = usage::listed_in(WITHOUT_CASE).collect();
    let known = &with_case | &with_reason;

    for (names, mistake) in [
        (
            &all - &known,
            "need a case in `BOOLEANS`, or a reason in booleans-without-case.txt",
        ),
        (&known - &all, "are no booleans of requests"),
        (&with_case & &with_reason, "have a case, and need no reason"),
    ] {
        ensure(names.is_empty(), Invariant::GuardsAreExact, || {
            format!("{names:?} {mistake}")
        });
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_boolean_has_a_case_or_a_reason() {
        super::check_every_boolean_has_a_case();
    }
}
