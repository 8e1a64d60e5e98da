//! Values that a filter fixes for every row that it lets through: with `ExecutionStatus = 'Running'`, closed runs need not be read at all.
//! Only conditions that all rows must satisfy fix something: the filter as a whole, or the parts of its outermost AND.

use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;

use crate::Tally;
use crate::attributes::{Attribute, Column, Place};
use crate::condition::{Comparison, Condition, END_OF_TIME};
use crate::literal::Literal;

/// Which half of all rows a filter lets through.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Openness {
    /// Only runs that still run.
    Open,
    /// Only runs that have closed.
    Closed,
}

/// Calls `ask` on each condition that all rows must satisfy, and returns the first answer.
fn first<'a, T>(condition: &'a Condition, ask: &impl Fn(&'a Condition) -> Option<T>) -> Option<T> {
    match condition {
        Condition::And(parts) => parts.iter().find_map(|part| first(part, ask)),
        other => ask(other),
    }
}

/// For `attribute = value` and `attribute IN (…)`, the attribute and the values. `None` for any other condition.
pub fn values(condition: &Condition) -> Option<(&Attribute, &[Literal])> {
    match condition {
        Condition::Compare {
            attribute,
            comparison: Comparison::Equal,
            value,
        } => Some((attribute, std::slice::from_ref(value))),
        Condition::In {
            attribute,
            negated: false,
            any,
        } => Some((attribute, any)),
        _ => None,
    }
}

/// Returns whether the filter admits only open or only closed runs. `None` if it may admit both.
pub fn openness(condition: &Condition) -> Option<Openness> {
    first(condition, &|part| match part {
        Condition::IsNull { attribute, negated } if attribute.is_close_time() => {
            Some(if *negated {
                Openness::Closed
            } else {
                Openness::Open
            })
        }
        Condition::Compare {
            attribute,
            comparison,
            value: Literal::Time(time),
        } if attribute.is_close_time() => {
            // Open runs compare as if they closed at END_OF_TIME. If that time fails the test, only closed runs can
            // match.
            if comparison.accepts(END_OF_TIME.cmp(time)) {
                None
            } else {
                Some(Openness::Closed)
            }
        }
        other => match values(other)? {
            (attribute, any) if attribute.is_status() => openness_of(&known_statuses(any)?),
            _ => None,
        },
    })
}

/// The statuses that matching rows may have, if the filter restricts them.
pub fn statuses(condition: &Condition) -> Option<Vec<i32>> {
    first(condition, &|part| match values(part)? {
        (attribute, any) if attribute.is_status() => known_statuses(any),
        _ => None,
    })
}

/// The workflow types and statuses that rows must have. `None` if the filter asks for anything else, or for one of them twice.
pub fn only_type_and_status(condition: &Condition) -> Option<Tally> {
    let parts = match condition {
        Condition::And(parts) => parts.as_slice(),
        other => std::slice::from_ref(other),
    };

    let mut types = None;
    let mut statuses = None;
    for part in parts {
        let (attribute, any) = values(part)?;
        if attribute.is_status() && statuses.is_none() {
            statuses = Some(known_statuses(any)?);
        } else if attribute.place == Place::Column(Column::WorkflowType) && types.is_none() {
            let name = |value: &Literal| match value {
                Literal::Text(text) => Some(text.clone()),
                _ => None,
            };
            types = Some(any.iter().map(name).collect::<Option<_>>()?);
        } else {
            return None;
        }
    }

    Some(Tally {
        types: types.unwrap_or_default(),
        statuses,
    })
}

/// The status numbers among `any`, without duplicates. `None` if there is no value, or if one is no `i32`.
fn known_statuses(any: &[Literal]) -> Option<Vec<i32>> {
    let mut known = Vec::new();
    for value in any {
        let Literal::Int(number) = value else {
            return None;
        };
        let status = i32::try_from(*number).ok()?;
        if !known.contains(&status) {
            known.push(status);
        }
    }

    if known.is_empty() { None } else { Some(known) }
}

/// Whether all of the statuses are those of open runs, or all those of closed runs. `None` if they are mixed.
fn openness_of(statuses: &[i32]) -> Option<Openness> {
    let open = [Status::Running as i32, Status::Paused as i32];
    if statuses.iter().all(|status| open.contains(status)) {
        Some(Openness::Open)
    } else if statuses.iter().any(|status| open.contains(status)) {
        None
    } else {
        Some(Openness::Closed)
    }
}
