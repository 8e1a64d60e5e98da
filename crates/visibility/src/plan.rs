//! How the rows of a filter are found: which part of the index is read, and which range of time.
//!
//! Every condition that all rows must satisfy is a candidate if the index knows it. Candidates are compared by how many rows they
//! would bring, which the caller counts up to a bound; without any, lists are scanned in their order. Whatever is read is tested
//! against the whole filter.
//!
//! Rows of one value come in list order, so a page stops as soon as it is full. Rows of a range of values come in no order, so all
//! of them are read for each page: such a range is used only while it is small.
//!
//! Where another order is asked for, few rows are sorted, and else the index with that order is scanned ([`crate::ordered_scan`]).

use std::fmt;

use mainstay_api::temporal::enums::v1::{
    IndexedValueType as Kind, WorkflowExecutionStatus as Status,
};

use crate::attributes::{Attribute, Column, Place};
use crate::condition::{Comparison, Condition};
use crate::fixed_columns::{self, Openness};
use crate::index;
use crate::literal::{Literal, status_name};
use crate::order::Order;
use crate::ordered_scan::OrderedScan;

/// A range is used only if it has fewer rows than this.
pub const RANGE_MAX: usize = 10_000;
/// To compare candidates, their rows are counted, but no further than this.
pub const COUNTED_MAX: usize = 1_000;
/// Up to so many rows are sorted. With more, the index that has the order is scanned instead.
pub const SORTED_MAX: usize = 20_000;
/// A condition with more values than this (`IN (…)`) is no candidate: each value costs a seek.
const POINTS_MAX: usize = 100;

/// The most candidates that are taken from one AND.
const CANDIDATES_MAX: usize = 16;

/// The rows of one value, which come in list order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Point {
    /// Those of one posting.
    Posting(Vec<u8>),
    /// The runs of a workflow id.
    Workflow(String),
    /// One run.
    Run(String),
}

/// The rows of a range of values, which come in no order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Range {
    /// Postings from the first, inclusive, to those that begin with the second, inclusive.
    Postings(Vec<u8>, Vec<u8>),
    /// Workflow ids that begin with this.
    WorkflowIds(String),
}

/// An access path: how rows are read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Access {
    /// The lists themselves.
    Scan,
    /// Rows of any of these.
    Points(Vec<Point>),
    /// Rows of a range.
    Range(Range),
}

impl Access {
    /// How far its rows are counted if no order is asked for.
    fn counted_max(&self) -> usize {
        match self {
            Self::Range(_) => RANGE_MAX,
            Self::Points(_) | Self::Scan => COUNTED_MAX,
        }
    }
}

/// Times in nanoseconds, both inclusive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    /// The earliest.
    pub from_ns: i64,
    /// The latest.
    pub to_ns: i64,
}

impl Span {
    /// All of time.
    pub const ALL: Self = Self {
        from_ns: i64::MIN,
        to_ns: i64::MAX,
    };

    /// Narrows the span to its intersection with another.
    fn cut(&mut self, from_ns: i64, to_ns: i64) {
        self.from_ns = self.from_ns.max(from_ns);
        self.to_ns = self.to_ns.min(to_ns);
    }
}

/// How a filter's rows are found.
#[derive(Clone, PartialEq, Debug)]
pub struct Plan {
    /// The access path.
    pub access: Access,
    /// Start times of open runs.
    pub open: Span,
    /// Close times of closed runs.
    pub closed: Span,
    /// Only open or only closed runs.
    pub openness: Option<Openness>,
    /// The index to scan instead, if an order is asked for and sorting would take more.
    pub walk: Option<OrderedScan>,
    /// What the chosen candidate looks up, for the plan's description.
    label: String,
    /// How many rows the chosen candidate yields. `None` if no candidate was chosen by counting.
    estimate: Option<Estimate>,
}

/// The number of a candidate's rows, counted up to a limit.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Estimate {
    rows: usize,
    /// Whether counting stopped at the limit, so that there may be more rows.
    reached_limit: bool,
}

/// A condition that the index knows.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Candidate {
    pub(crate) access: Access,
    /// What it looks up, for the plan's description.
    label: String,
    /// Whether its rows have the statuses that the filter asks for.
    has_status: bool,
}

impl Plan {
    /// A plan that scans the list of open runs, that of closed runs, or both.
    #[must_use]
    pub fn scan(openness: Option<Openness>) -> Self {
        Self {
            access: Access::Scan,
            open: Span::ALL,
            closed: Span::ALL,
            openness,
            walk: None,
            label: String::new(),
            estimate: None,
        }
    }

    /// The plan for a filter with ORDER BY: few rows are sorted, and otherwise an index with that order is scanned, if
    /// there is one. `count` returns how many rows an access path yields, up to a limit.
    pub(crate) fn ordered(
        condition: Option<&Condition>,
        order: &Order,
        count: &mut dyn FnMut(&Access, usize) -> usize,
    ) -> Self {
        // Sorting is worth it up to SORTED_MAX rows, so candidates are counted that far.
        let mut plan = match condition {
            Some(condition) => Self::chosen(condition, Some(SORTED_MAX), count),
            None => Self::scan(None),
        };

        // There is no estimate if no index lookup serves the filter. `walk` is the scan of an index in the requested
        // order.
        let is_small = plan
            .estimate
            .is_some_and(|estimate| !estimate.reached_limit);
        if !is_small && let Some(mut walk) = OrderedScan::of(order, condition) {
            walk.allow_for_lists(count);
            plan.access = Access::Scan;
            plan.walk = Some(walk);
            plan.estimate = None;
        }
        plan
    }

    /// The plan for a filter without ORDER BY.
    pub(crate) fn of(
        condition: &Condition,
        count: &mut dyn FnMut(&Access, usize) -> usize,
    ) -> Self {
        Self::chosen(condition, None, count)
    }

    /// Chooses the candidate, a condition that the index can look up, with the fewest rows. Without a usable one the
    /// plan is a scan. Rows are counted up to `count_limit`; without it, each kind of access has its own limit.
    fn chosen(
        condition: &Condition,
        count_limit: Option<usize>,
        count: &mut dyn FnMut(&Access, usize) -> usize,
    ) -> Self {
        let mut plan = Self::scan(fixed_columns::openness(condition));
        plan.bound(condition);
        let mut candidates = candidates_with_status(condition, plan.openness);

        // Points, which look up single values, yield rows in list order. So they are usable however many rows they
        // have, and a single such candidate needs no count.
        let is_obvious = count_limit.is_none()
            && matches!(candidates.as_slice(), [only] if matches!(only.access, Access::Points(_)));
        if is_obvious && let Some(only) = candidates.pop() {
            plan.take(only, None);
            return plan;
        }

        let mut best: Option<(Estimate, Candidate)> = None;
        for candidate in candidates {
            let limit = count_limit.unwrap_or_else(|| candidate.access.counted_max());
            let rows = count(&candidate.access, limit).min(limit);
            let reached_limit = rows >= limit;

            // A range is read whole for each page, so it must be small.
            let is_usable = !reached_limit || matches!(candidate.access, Access::Points(_));
            if is_usable && best.as_ref().is_none_or(|(least, _)| rows < least.rows) {
                best = Some((
                    Estimate {
                        rows,
                        reached_limit,
                    },
                    candidate,
                ));
            }
        }

        if let Some((estimate, candidate)) = best {
            plan.take(candidate, Some(estimate));
        }
        plan
    }

    /// Makes a candidate the plan's access path.
    fn take(&mut self, candidate: Candidate, estimate: Option<Estimate>) {
        self.access = candidate.access;
        self.label = candidate.label;
        self.estimate = estimate;
    }

    /// Narrows the plan's spans of time by the conditions that every row must satisfy. `open` bounds the start times of
    /// open runs, and `closed` the close times of closed runs.
    fn bound(&mut self, condition: &Condition) {
        if let Condition::And(parts) = condition {
            for part in parts {
                self.bound(part);
            }
            return;
        }

        let Some((attribute, from, to)) = times(condition) else {
            return;
        };
        let from_ns = from.map_or(i64::MIN, |micros| micros.saturating_mul(1_000));
        let to_ns = to.map_or(i64::MAX, |micros| {
            micros.saturating_mul(1_000).saturating_add(999)
        });

        match attribute.place {
            Place::Column(Column::StartTime) => {
                self.open.cut(from_ns, to_ns);
                // A run closes no earlier than it starts, but any time later.
                self.closed.cut(from_ns, i64::MAX);
            }
            Place::Column(Column::CloseTime) => self.closed.cut(from_ns, to_ns),
            _ => {}
        }
    }
}

impl fmt::Display for Plan {
    /// Describes the plan in one line. `walk` is the scan of an index in the order that the query asks for.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.access, &self.walk) {
            (_, Some(walk)) => write!(f, "{walk}")?,
            (Access::Scan, _) => write!(f, "scan")?,
            (Access::Points(_), _) => write!(f, "index on {}", self.label)?,
            (Access::Range(_), _) => write!(f, "index range on {}, sorted", self.label)?,
        }
        if let Some(Estimate {
            rows,
            reached_limit,
        }) = self.estimate
        {
            write!(
                f,
                " ({rows}{} rows)",
                if reached_limit { " or more" } else { "" }
            )?;
        }

        match self.openness {
            Some(Openness::Open) => write!(f, " of open runs")?,
            Some(Openness::Closed) => write!(f, " of closed runs")?,
            None if self.walk.is_some() => write!(f, " of open and closed runs")?,
            None => write!(f, " of open runs, then closed ones")?,
        }

        for (what, span) in [("start", self.open), ("close", self.closed)] {
            if span != Span::ALL {
                let from = if span.from_ns == i64::MIN {
                    "any".into()
                } else {
                    span.from_ns.to_string()
                };
                let to = if span.to_ns == i64::MAX {
                    "any".into()
                } else {
                    span.to_ns.to_string()
                };
                write!(f, ", {what} {from} to {to} ns")?;
            }
        }

        write!(f, "; each row is tested")
    }
}

/// The earliest and latest microsecond that a condition on a time lets through.
pub(crate) fn times(condition: &Condition) -> Option<(&Attribute, Option<i64>, Option<i64>)> {
    match condition {
        Condition::Compare {
            attribute,
            comparison,
            value: Literal::Time(time),
        } => {
            let (from, to) = ends(*comparison, *time)?;
            Some((attribute, from, to))
        }
        Condition::Between {
            attribute,
            negated: false,
            from: Literal::Time(from),
            to: Literal::Time(to),
        } => Some((attribute, Some(*from), Some(*to))),
        _ => None,
    }
}

/// The lowest and the highest value that a comparison lets through. `<` is treated as `<=`: the filter itself is tested later.
fn ends<T: Copy>(comparison: Comparison, value: T) -> Option<(Option<T>, Option<T>)> {
    Some(match comparison {
        Comparison::Equal => (Some(value), Some(value)),
        Comparison::Less | Comparison::LessOrEqual => (None, Some(value)),
        Comparison::Greater | Comparison::GreaterOrEqual => (Some(value), None),
        Comparison::NotEqual => return None,
    })
}

/// Returns the candidates of a filter, which are the index lookups that could serve it. A lookup by status alone is
/// added where that can help. `openness` says whether the filter admits only open or only closed runs.
fn candidates_with_status(condition: &Condition, openness: Option<Openness>) -> Vec<Candidate> {
    let statuses = fixed_columns::statuses(condition);
    let mut candidates = candidates(condition, statuses.as_deref());
    let Some(statuses) = statuses else {
        return candidates;
    };

    // A posting is an index key. Those of workflow types include the status, so beside a candidate that uses them, one
    // by status alone could only bring more rows.
    let has_narrower = candidates.iter().any(|candidate| candidate.has_status);
    // Running workflows have no postings of their status.
    let has_running = statuses.contains(&(Status::Running as i32));
    let has_postings = openness == Some(Openness::Closed) || !has_running;

    if has_postings && !has_narrower {
        let points = statuses
            .iter()
            .map(|status| Point::Posting(index::of_status(*status)))
            .collect();
        candidates.push(Candidate {
            access: Access::Points(points),
            label: status_label(&statuses),
            has_status: true,
        });
    }
    candidates
}

/// The candidates of a condition. `statuses` are those that the whole filter allows, if it restricts them.
fn candidates(condition: &Condition, statuses: Option<&[i32]>) -> Vec<Candidate> {
    match condition {
        Condition::And(parts) => parts
            .iter()
            .flat_map(|part| candidates(part, statuses))
            .take(CANDIDATES_MAX)
            .collect(),
        Condition::Or(parts) => either(parts, statuses).into_iter().collect(),
        other => points(other, statuses)
            .or_else(|| range(other))
            .into_iter()
            .collect(),
    }
}

/// The index lookup for an OR: the union of its parts' lookups of single values (points). `None` if a part has no such
/// lookup, since rows would be missed, or if there are too many points.
fn either(parts: &[Condition], statuses: Option<&[i32]>) -> Option<Candidate> {
    let mut all = Vec::new();
    let mut labels = Vec::new();
    for part in parts {
        let mut of_part = candidates(part, statuses).into_iter();
        let (points, name) = of_part.find_map(|candidate| match candidate.access {
            Access::Points(points) => Some((points, candidate.label)),
            _ => None,
        })?;

        all.extend(points);
        labels.push(name);
        if all.len() > POINTS_MAX {
            return None;
        }
    }

    Some(Candidate {
        access: Access::Points(all),
        label: labels.join(" or "),
        has_status: false,
    })
}

/// The index lookup for a condition that fixes an attribute to some values, with a point for each index key to read.
/// `None` if the index cannot look them up, or they are too many. `statuses` are those that the filter admits.
fn points(condition: &Condition, statuses: Option<&[i32]>) -> Option<Candidate> {
    let (attribute, points) = match condition {
        Condition::Holds {
            attribute,
            negated: false,
            any,
            ..
        } => {
            let Place::Attribute(name) = &attribute.place else {
                return None;
            };
            (
                attribute,
                any.iter()
                    .map(|value| Point::Posting(index::of_keyword(name, value)))
                    .collect(),
            )
        }
        Condition::Mentions {
            attribute,
            negated: false,
            phrases,
            ..
        } => {
            // A text that has a phrase has each of its words, so it is enough to look up the longest.
            let longest_words = phrases
                .iter()
                .filter_map(|phrase| phrase.iter().max_by_key(|word| word.len()));
            (attribute, word_points(attribute, longest_words)?)
        }
        Condition::MatchesText {
            attribute,
            negated: false,
            query,
        } => {
            let words = query.indexed_words()?;
            (attribute, word_points(attribute, words.iter())?)
        }
        other => {
            let (attribute, values) = fixed_columns::values(other)?;
            let mut points = Vec::new();
            for value in values {
                points.extend(equal(attribute, value, statuses)?);
            }
            (attribute, points)
        }
    };
    if points.is_empty() || points.len() > POINTS_MAX {
        return None;
    }

    // Only the postings of types include the status.
    let is_type = attribute.place == Place::Column(Column::WorkflowType);
    let label = match statuses {
        Some(statuses) if is_type => format!("{} and {}", attribute.alias, status_label(statuses)),
        _ => attribute.alias.clone(),
    };
    Some(Candidate {
        access: Access::Points(points),
        label,
        has_status: is_type && statuses.is_some(),
    })
}

/// The index lookups (points) that find the rows whose Text attribute has any of these words. Texts with too many words
/// to index have a posting of their own, which is read as well.
fn word_points<'a>(
    attribute: &Attribute,
    words: impl Iterator<Item = &'a String>,
) -> Option<Vec<Point>> {
    let Place::Attribute(name) = &attribute.place else {
        return None;
    };

    let postings = words
        .map(|word| index::of_word(name, word))
        .chain([index::of_many_words(name)]);
    Some(postings.map(Point::Posting).collect())
}

/// The index lookups (points) that find the rows in which `attribute` equals `value`. `None` if the index cannot look
/// that up. The key of a workflow type includes the status, so it takes one lookup for each of `statuses`, or for all.
pub(crate) fn equal(
    attribute: &Attribute,
    value: &Literal,
    statuses: Option<&[i32]>,
) -> Option<Vec<Point>> {
    let one = |posting| Some(vec![Point::Posting(posting)]);
    match (&attribute.place, attribute.kind, value) {
        (Place::Column(Column::WorkflowId), _, Literal::Text(id)) => {
            Some(vec![Point::Workflow(id.clone())])
        }
        (Place::Column(Column::RunId), _, Literal::Text(id)) => Some(vec![Point::Run(id.clone())]),
        (Place::Column(Column::WorkflowType), _, Literal::Text(name)) => {
            let every = every_status();
            let of_type = |status: &i32| Point::Posting(index::of_type(name, *status));
            Some(statuses.unwrap_or(&every).iter().map(of_type).collect())
        }
        (Place::Column(Column::ParentWorkflowId), _, Literal::Text(id)) => {
            one(index::of_parent(id))
        }
        // A workflow without a parent is its own root.
        (Place::Column(Column::RootWorkflowId), _, Literal::Text(id)) => Some(vec![
            Point::Posting(index::of_root(id)),
            Point::Workflow(id.clone()),
        ]),
        (Place::Attribute(name), Kind::Keyword, Literal::Text(text)) => {
            one(index::of_keyword(name, text))
        }
        (
            Place::Attribute(name),
            Kind::Int | Kind::Double,
            Literal::Int(_) | Literal::Double(_),
        ) => one(index::of_number(name, number(value)?)),
        (Place::Attribute(name), Kind::Bool, Literal::Bool(value)) => {
            one(index::of_number(name, f64::from(*value)))
        }
        (Place::Attribute(name), Kind::Datetime, Literal::Time(time)) => {
            one(index::of_time(name, *time))
        }
        _ => None,
    }
}

/// The candidate for a condition that bounds an attribute or asks for a prefix, if the index has that range.
pub(crate) fn range(condition: &Condition) -> Option<Candidate> {
    let (attribute, range) = match condition {
        Condition::StartsWith {
            attribute,
            negated: false,
            prefix: Literal::Text(prefix),
        } if !prefix.is_empty() => {
            let range = match &attribute.place {
                Place::Column(Column::WorkflowId) => Range::WorkflowIds(prefix.clone()),
                Place::Column(Column::WorkflowType) => begins(index::of_type_prefix(prefix)),
                Place::Attribute(name) if attribute.kind == Kind::Keyword => {
                    begins(index::of_keyword_prefix(name, prefix))
                }
                _ => return None,
            };
            (attribute, range)
        }
        Condition::Compare {
            attribute,
            comparison,
            value,
        } => {
            let (from, to) = ends(*comparison, value)?;
            (attribute, between(attribute, from, to)?)
        }
        Condition::Between {
            attribute,
            negated: false,
            from,
            to,
        } => (attribute, between(attribute, Some(from), Some(to))?),
        _ => return None,
    };

    Some(Candidate {
        access: Access::Range(range),
        label: attribute.alias.clone(),
        has_status: false,
    })
}

/// The range of all postings that begin with `prefix`.
fn begins(prefix: Vec<u8>) -> Range {
    Range::Postings(prefix.clone(), prefix)
}

/// The range of postings (index keys) of a numeric or time search attribute between two values. A missing end is
/// unbounded. `None` for a built-in column, or if a value does not fit the attribute's type.
fn between(attribute: &Attribute, from: Option<&Literal>, to: Option<&Literal>) -> Option<Range> {
    let Place::Attribute(name) = &attribute.place else {
        return None;
    };
    let posting = |value: &Literal| match (attribute.kind, value) {
        (Kind::Int | Kind::Double, Literal::Int(_) | Literal::Double(_)) => {
            Some(index::of_number(name, number(value)?))
        }
        (Kind::Datetime, Literal::Time(time)) => Some(index::of_time(name, *time)),
        _ => None,
    };

    // The prefix of all of the attribute's postings serves as an open end, on either side.
    let all = if attribute.kind == Kind::Datetime {
        index::of_times(name)
    } else {
        index::of_numbers(name)
    };
    let end = |value: Option<&Literal>| value.map_or(Some(all.clone()), posting);
    Some(Range::Postings(end(from)?, end(to)?))
}

fn number(value: &Literal) -> Option<f64> {
    match value {
        Literal::Int(value) => Some(*value as f64),
        Literal::Double(value) => Some(*value),
        _ => None,
    }
}

/// Every status that a run can have.
pub(crate) fn every_status() -> Vec<i32> {
    (1..)
        .map_while(|number| Status::try_from(number).ok())
        .map(|status| status as i32)
        .collect()
}

/// Names statuses for a plan's description.
fn status_label(statuses: &[i32]) -> String {
    let name = |status: &i32| status_name(Status::try_from(*status).unwrap_or_default());
    format!(
        "ExecutionStatus {}",
        statuses.iter().map(name).collect::<Vec<_>>().join(" or ")
    )
}
