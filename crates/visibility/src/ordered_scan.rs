//! Reading rows in the order of an attribute from an index that has this order, so that a page reads only the rows that it shows.
//!
//! All rows with the same value are a *group*. Groups come in the order of the attribute, and last the group of rows without a value, if the
//! filter lets such rows through. Within a group, rows are in list order. If that is the order asked for, the group is *exact*. Otherwise the
//! caller must read and sort the whole group: the order has further attributes, or the index does not tell all values apart (it cuts
//! long texts, and keeps integers as floats).
//!
//! A row with a list is met in the group of each item, and belongs to the first of them.
//!
//! What has no ordered index is not scanned: `HistoryLength`, `ExecutionDuration` and the like.

use std::cmp::Ordering;
use std::fmt;

use mainstay_api::record::VisibilityRecord;
use mainstay_api::temporal::enums::v1::{
    IndexedValueType as Kind, WorkflowExecutionStatus as Status,
};

use crate::attributes::{Attribute, Column, Place};
use crate::condition::{Condition, END_OF_TIME};
use crate::index::{self, TEXT_MAX};
use crate::literal::{Literal, status_name};
use crate::order::{Order, cell};
use crate::plan::{Access, Point, Range, Span, equal, every_status, range, times};
use crate::row::Cell;

/// 2^53: integers of a smaller magnitude are exact as floats.
const EXACT_FLOATS: f64 = 9_007_199_254_740_992.0;
/// Bytes of the longest letter. The index cuts texts between letters, so a text that was cut may be this much shorter than the limit.
const LETTER_MAX: usize = 4;

/// The value that the rows of a group share, encoded as in the index. `None` is the group of rows without a value.
pub type Group = Option<Vec<u8>>;

/// Which index is scanned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum By {
    /// Postings of values, and the starts of closed runs: a group is a posting.
    Posting,
    /// Postings of types: a group is what those of all statuses begin with.
    Type,
    /// A group is a status's name.
    Status,
    /// As postings; of open runs the list itself has the order.
    Start,
    /// The list of closed runs has the order. Open ones are one group, that of the end of time.
    Close,
    /// A group is a workflow id.
    WorkflowId,
}

/// An index in its order.
#[derive(Clone, PartialEq, Debug)]
pub struct OrderedScan {
    /// Which one.
    pub by: By,
    /// Whether from the greatest value down.
    pub descends: bool,
    /// Only groups from the first of these up to those that begin with the second can match the filter.
    pub bounds: (Vec<u8>, Vec<u8>),
    /// What all groups of the attribute begin with.
    prefix: Vec<u8>,
    attribute: Attribute,
    /// Whether rows without a value can exist and match the filter.
    has_rest: bool,
    /// Whether the order has no further attribute.
    is_only_attribute: bool,
}

impl OrderedScan {
    /// The scan for an order, if its first attribute has an ordered index. `condition` bounds the scan.
    pub(crate) fn of(order: &Order, condition: Option<&Condition>) -> Option<Self> {
        let first_term = order.terms().first()?;
        let attribute = &first_term.subject;
        // `prefix` begins the attribute's index keys (postings). `has_rest` says that rows without a value may exist.
        let (by, prefix, has_rest) = match (&attribute.place, attribute.kind) {
            (Place::Column(Column::WorkflowType), _) => {
                (By::Type, index::of_type_prefix(""), false)
            }
            (Place::Column(Column::Status), _) => (By::Status, Vec::new(), false),
            (Place::Column(Column::StartTime), _) => (By::Start, index::of_starts(), false),
            (Place::Column(Column::CloseTime), _) => (By::Close, Vec::new(), false),
            (Place::Column(Column::WorkflowId), _) => (By::WorkflowId, Vec::new(), false),
            (Place::Column(Column::ParentWorkflowId), _) => {
                (By::Posting, index::of_parents(), true)
            }
            (Place::Attribute(name), Kind::Keyword) => {
                (By::Posting, index::of_keyword_prefix(name, ""), true)
            }
            (Place::Attribute(name), Kind::Int | Kind::Double | Kind::Bool) => {
                (By::Posting, index::of_numbers(name), true)
            }
            (Place::Attribute(name), Kind::Datetime) => (By::Posting, index::of_times(name), true),
            _ => return None,
        };

        let bounds = (prefix.clone(), prefix.clone());
        let mut scan = Self {
            by,
            descends: first_term.descends,
            bounds,
            prefix,
            attribute: attribute.clone(),
            has_rest,
            is_only_attribute: order.terms().len() == 1,
        };
        if let Some(condition) = condition {
            scan.bound(condition);
        }
        Some(scan)
    }

    /// Narrows the scan to the values that can satisfy a condition on its attribute. Other conditions are ignored.
    ///
    /// `bounds` are index keys (postings): the scan goes from the first up to those that begin with the second.
    /// `has_rest` says that it also reads the rows without a value.
    fn bound(&mut self, condition: &Condition) {
        if let Condition::And(parts) = condition {
            for part in parts {
                self.bound(part);
            }
            return;
        }

        let tested = match condition {
            Condition::IsNull {
                attribute,
                negated: false,
            } if attribute.place == self.attribute.place => {
                // Only rows without a value match. No posting begins with this byte, so no group is between the bounds.
                self.bounds.0 = vec![u8::MAX];
                return;
            }
            Condition::Compare { attribute, .. }
            | Condition::In { attribute, .. }
            | Condition::Between { attribute, .. }
            | Condition::StartsWith { attribute, .. }
            | Condition::IsNull {
                attribute,
                negated: true,
            } => attribute,
            _ => return,
        };
        if tested.place != self.attribute.place {
            return;
        }

        // No row without a value satisfies any of these conditions.
        self.has_rest = false;

        let Some((from, to)) = self.ends(condition) else {
            return;
        };
        let (lower, upper) = &mut self.bounds;
        if from > *lower {
            *lower = from;
        }
        // The upper bound is a prefix, so of two that begin alike the longer one is narrower.
        let is_narrower = !upper.starts_with(&to) && (to.starts_with(upper) || to < *upper);
        if is_narrower {
            *upper = to;
        }
    }

    /// Makes the scan begin at the first value, if the filter has it begin later and the attribute holds lists. A row can
    /// match by one item, and have the place of an earlier one. `count` returns how many rows an access path yields.
    pub(crate) fn allow_for_lists(&mut self, count: &mut dyn FnMut(&Access, usize) -> usize) {
        let Place::Attribute(name) = &self.attribute.place else {
            return;
        };
        let first_bound = if self.descends {
            &mut self.bounds.1
        } else {
            &mut self.bounds.0
        };

        // A bound outside the attribute's postings is that of `IS NULL`, which no list matches.
        let begins_late = *first_bound != self.prefix && first_bound.starts_with(&self.prefix);
        let rows_with_lists = Access::Points(vec![Point::Posting(index::of_several(name))]);
        if begins_late && count(&rows_with_lists, 1) > 0 {
            first_bound.clone_from(&self.prefix);
        }
    }

    /// The lower and upper bound that a condition on the scanned attribute implies, in the form of [`Self::bounds`].
    fn ends(&self, condition: &Condition) -> Option<(Vec<u8>, Vec<u8>)> {
        if self.by == By::Start {
            let (_, from, to) = times(condition)?;
            let end = |micros: Option<i64>| micros.map_or_else(index::of_starts, index::of_start);
            return Some((end(from), end(to)));
        }
        if self.by != By::Posting {
            return None;
        }

        if let Some((attribute, [value])) = crate::fixed_columns::values(condition)
            && let Some([Point::Posting(posting)]) = equal(attribute, value, None).as_deref()
        {
            return Some((posting.clone(), posting.clone()));
        }
        match range(condition)?.access {
            Access::Range(Range::Postings(from, to)) => Some((from, to)),
            _ => None,
        }
    }

    /// The group of a row: its encoded value of the scanned attribute, or `None` if it has no value. The row must be as
    /// it was when the first page was read ([`crate::as_of`]).
    #[must_use]
    pub fn group(&self, row: &VisibilityRecord) -> Group {
        Some(match (self.by, cell(row, &self.attribute, self.descends)) {
            (_, Cell::Null | Cell::List(_)) => return None,
            (By::Type, Cell::Text(name)) => index::of_type_of_any_status(&name),
            (By::Start, Cell::Time(micros)) => index::of_start(micros),
            (By::Close, Cell::Time(micros)) => close(micros),
            (By::Status | By::WorkflowId, Cell::Text(text)) => text.as_bytes().to_vec(),
            (_, cell) => {
                let literal = match cell {
                    Cell::Text(text) => Literal::Text(text.into_owned()),
                    Cell::Int(value) => Literal::Double(value as f64),
                    Cell::Double(value) => Literal::Double(value),
                    Cell::Time(micros) => Literal::Time(micros),
                    Cell::Null | Cell::List(_) | Cell::Several(_) => return None,
                };
                match (&self.attribute.place, literal) {
                    (Place::Attribute(name), Literal::Double(value)) => {
                        index::of_number(name, value)
                    }
                    (_, literal) => match equal(&self.attribute, &literal, None)?.pop()? {
                        Point::Posting(posting) => posting,
                        _ => return None,
                    },
                }
            }
        })
    }

    /// Whether a group is well-formed for this scan. One that comes from a client's page token need not be.
    #[must_use]
    pub fn knows(&self, group: &Group) -> bool {
        let Some(group) = group else {
            return self.has_rest;
        };
        match self.by {
            By::Close => group.len() == 8,
            By::Start => group.len() == self.prefix.len() + 8 && group.starts_with(&self.prefix),
            By::WorkflowId => std::str::from_utf8(group).is_ok(),
            By::Status => true,
            By::Posting | By::Type => group.starts_with(&self.prefix),
        }
    }

    /// Whether the index has the rows of a group in the requested order, so that the caller need not sort them.
    #[must_use]
    pub fn is_exact(&self, group: &Group) -> bool {
        let Some(group) = group else {
            return self.is_only_attribute;
        };

        // The index truncates long texts and rounds large integers, so such a group may mix several values.
        let value = group.get(self.prefix.len()..).unwrap_or_default();
        let is_whole = match (self.by, self.attribute.kind) {
            (By::Type, _) | (By::Posting, Kind::Keyword) => value.len() + LETTER_MAX < TEXT_MAX,
            (By::Posting, Kind::Int) => {
                index::read_number(value).is_some_and(|value| value.abs() < EXACT_FLOATS)
            }
            _ => true,
        };
        self.is_only_attribute && is_whole
    }

    /// Which of two groups comes first: rows without a value are last.
    #[must_use]
    pub fn compare(&self, a: &Group, b: &Group) -> Ordering {
        match (a, b) {
            (Some(a), Some(b)) if self.descends => b.cmp(a),
            (Some(a), Some(b)) => a.cmp(b),
            (a, b) => a.is_none().cmp(&b.is_none()),
        }
    }

    /// Whether rows without a value can match. They come last.
    #[must_use]
    pub fn has_rest(&self) -> bool {
        self.has_rest
    }

    /// Returns how to read a group, the rows with one value, from the list of open or of closed runs: the access path
    /// and the span of time in that list. `as_of_ns` is when the first page was read.
    ///
    /// For some groups this also brings rows of other groups. The caller tells them apart by [`OrderedScan::group`].
    #[must_use]
    pub fn access(&self, group: &Group, is_closed: bool, as_of_ns: i64) -> (Access, Span) {
        // The rows without a value have no index key.
        let Some(group) = group else {
            return (Access::Scan, Span::ALL);
        };

        let postings = |postings: Vec<Vec<u8>>| {
            Access::Points(postings.into_iter().map(Point::Posting).collect())
        };
        let closed_since_first_page = Span {
            from_ns: as_of_ns.saturating_add(1),
            to_ns: i64::MAX,
        };
        let closed_by_first_page = Span {
            from_ns: i64::MIN,
            to_ns: as_of_ns,
        };

        match self.by {
            // The list of open runs is in order of their start, so it needs no index.
            By::Start if !is_closed => (
                Access::Scan,
                start_of(group).map_or(Span::ALL, microsecond_span),
            ),
            By::Posting | By::Start => (postings(vec![group.clone()]), Span::ALL),
            By::Type => {
                let of_status = |status: i32| [group.as_slice(), &[status as u8]].concat();
                (
                    postings(every_status().into_iter().map(of_status).collect()),
                    Span::ALL,
                )
            }
            By::WorkflowId => (
                Access::Points(vec![Point::Workflow(
                    String::from_utf8_lossy(group).into_owned(),
                )]),
                Span::ALL,
            ),
            By::Close if !is_closed => (Access::Scan, Span::ALL),
            By::Close => match close_of(group) {
                // Runs that were open at the first page stay in the group of open runs, even if they have closed since.
                Some(END_OF_TIME) | None => (Access::Scan, closed_since_first_page),
                Some(micros) => {
                    let mut span = microsecond_span(micros);
                    span.to_ns = span.to_ns.min(as_of_ns);
                    (Access::Scan, span)
                }
            },
            By::Status => match status_of(group) {
                // Running has no posting, so its rows are scanned: the open runs, and those that have closed since the first page.
                Some(status) if status != Status::Running => {
                    let span = if is_closed {
                        closed_by_first_page
                    } else {
                        Span::ALL
                    };
                    (postings(vec![index::of_status(status as i32)]), span)
                }
                _ if is_closed => (Access::Scan, closed_since_first_page),
                _ => (Access::Scan, Span::ALL),
            },
        }
    }

    /// The statuses that rows of the list of open or closed runs can have, in the order of the scan. Closed runs may have been running when the
    /// first page was read, so `Running` is in both.
    #[must_use]
    pub fn statuses(&self, is_closed: bool) -> Vec<Vec<u8>> {
        let open = [Status::Running as i32, Status::Paused as i32];
        let can_have =
            |status: &i32| *status == Status::Running as i32 || open.contains(status) != is_closed;
        let name = |status| {
            Status::try_from(status)
                .ok()
                .map(|status| status_name(status).as_bytes().to_vec())
        };

        let mut names: Vec<Vec<u8>> = every_status()
            .into_iter()
            .filter(can_have)
            .filter_map(name)
            .collect();
        names.sort();
        if self.descends {
            names.reverse();
        }
        names
    }
}

impl fmt::Display for OrderedScan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let direction = if self.descends {
            "descending"
        } else {
            "ascending"
        };
        write!(
            f,
            "index in order of {}, {direction},",
            self.attribute.alias
        )
    }
}

/// The status whose name a group is.
fn status_of(group: &[u8]) -> Option<Status> {
    let known = |status: &i32| Status::try_from(*status).ok();
    every_status()
        .iter()
        .filter_map(known)
        .find(|status| status_name(*status).as_bytes() == group)
}

/// The span of nanoseconds that one microsecond covers.
fn microsecond_span(micros: i64) -> Span {
    let from_ns = micros.saturating_mul(1_000);
    Span {
        from_ns,
        to_ns: from_ns.saturating_add(999),
    }
}

/// The group of a close time in microseconds.
#[must_use]
pub fn close(micros: i64) -> Vec<u8> {
    crate::order::sortable(micros).to_be_bytes().to_vec()
}

/// The group of open runs in the order of close times: they close at the end of time.
#[must_use]
pub fn never_closed() -> Vec<u8> {
    close(END_OF_TIME)
}

/// The microseconds of a close time's group.
#[must_use]
pub fn close_of(group: &[u8]) -> Option<i64> {
    let bytes = <[u8; 8]>::try_from(group).ok()?;
    Some((u64::from_be_bytes(bytes) ^ (1 << 63)) as i64)
}

/// The group of a start time in microseconds.
#[must_use]
pub fn start(micros: i64) -> Vec<u8> {
    index::of_start(micros)
}

/// The microseconds of a start time's group.
#[must_use]
pub fn start_of(group: &[u8]) -> Option<i64> {
    close_of(group.strip_prefix(index::of_starts().as_slice())?)
}
