//! Conditions on a row, with SQL's three answers: yes, no, and unknown where the row holds no value.
//!
//! An attribute of any type may hold a list. As in Elasticsearch, a condition is then true if it is true of any item, and
//! its negation (`!=`, `NOT IN`, `NOT BETWEEN`, `NOT STARTS_WITH`) if it is true of none.

use std::cmp::Ordering;

use mainstay_api::record::VisibilityRecord;

use crate::attributes::Attribute;
use crate::letters::words;
use crate::literal::{self, Literal};
use crate::postgres_text::TextQuery;
use crate::row::{Cell, read};

/// When an open run counts as closed in comparisons: 9999-12-31T23:59:59Z.
pub const END_OF_TIME: i64 = 253_402_300_799_000_000;

/// An order comparison.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    /// Whether the comparison is true of two values that are ordered so.
    pub fn accepts(self, order: Ordering) -> bool {
        match self {
            Self::Equal => order.is_eq(),
            Self::NotEqual => order.is_ne(),
            Self::Less => order.is_lt(),
            Self::LessOrEqual => order.is_le(),
            Self::Greater => order.is_gt(),
            Self::GreaterOrEqual => order.is_ge(),
        }
    }
}

/// A test of a row.
#[derive(Clone, PartialEq, Debug)]
pub enum Condition {
    Compare {
        attribute: Attribute,
        comparison: Comparison,
        value: Literal,
    },
    In {
        attribute: Attribute,
        negated: bool,
        any: Vec<Literal>,
    },
    Between {
        attribute: Attribute,
        negated: bool,
        from: Literal,
        to: Literal,
    },
    IsNull {
        attribute: Attribute,
        negated: bool,
    },
    StartsWith {
        attribute: Attribute,
        negated: bool,
        prefix: Literal,
    },
    /// A KeywordList holds one of these.
    Holds {
        attribute: Attribute,
        negated: bool,
        any: Vec<String>,
        /// Whether a row without a list holds one: no by Elasticsearch's rules, and unknown by those of Postgres.
        if_missing: Option<bool>,
    },
    /// A text has one of these phrases; a row without a text has none.
    Mentions {
        attribute: Attribute,
        negated: bool,
        phrases: Vec<Vec<String>>,
        /// The filter's string, which Postgres's rules read in another way.
        written: String,
    },
    /// A text matches by Postgres's rules.
    MatchesText {
        attribute: Attribute,
        negated: bool,
        query: TextQuery,
    },
    Not(Box<Condition>),
    And(Vec<Condition>),
    Or(Vec<Condition>),
}

impl Condition {
    /// Tests a row; `None` is SQL's unknown. `comparable` reads a value as `read` does, except that an open run's close
    /// time is the end of time instead of null.
    pub fn test(&self, row: &VisibilityRecord) -> Option<bool> {
        match self {
            Self::Compare {
                attribute,
                comparison,
                value,
            } => compare(&comparable(row, attribute), *comparison, value),
            Self::In {
                attribute,
                negated,
                any,
            } => {
                let is_listed = any_item(&comparable(row, attribute), |item| {
                    let is_equal = |value| order(item, value) == Some(Ordering::Equal);
                    Some(any.iter().any(is_equal))
                })?;
                Some(is_listed != *negated)
            }
            Self::Between {
                attribute,
                negated,
                from,
                to,
            } => {
                let is_between = any_item(&comparable(row, attribute), |item| {
                    Some(order(item, from)?.is_ge() && order(item, to)?.is_le())
                })?;
                Some(is_between != *negated)
            }
            Self::IsNull { attribute, negated } => {
                Some((read(row, attribute) == Cell::Null) != *negated)
            }
            Self::StartsWith {
                attribute,
                negated,
                prefix,
            } => {
                let cell = comparable(row, attribute);
                Some(any_item(&cell, |item| starts_with(item, prefix))? != *negated)
            }
            Self::Holds {
                attribute,
                negated,
                any,
                if_missing,
            } => {
                let is_held = match read(row, attribute) {
                    Cell::List(items) => items.iter().any(|item| any.contains(item)),
                    _ => (*if_missing)?,
                };
                Some(is_held != *negated)
            }
            // This tests whether a Text contains any of the phrases. A missing text is false, not unknown.
            Self::Mentions {
                attribute,
                negated,
                phrases,
                ..
            } => {
                let is_mentioned = any_item(&read(row, attribute), |item| {
                    Some(mentions(&words(item.text()?), phrases))
                });
                Some(is_mentioned.unwrap_or(false) != *negated)
            }
            Self::MatchesText {
                attribute,
                negated,
                query,
            } => {
                let cell = read(row, attribute);
                Some(any_item(&cell, |item| Some(query.matches(item.text()?)))? != *negated)
            }
            Self::Not(inner) => inner.test(row).map(|answer| !answer),
            // The flag is the answer that settles the whole: one false part for AND, one true part for OR.
            Self::And(parts) => all(parts.iter().map(|part| part.test(row)), false),
            Self::Or(parts) => all(parts.iter().map(|part| part.test(row)), true),
        }
    }
}

/// Whether `test` is true of a cell's value, or of any item of its list. Unknown if the cell is null.
fn any_item(cell: &Cell<'_>, test: impl Fn(&Cell<'_>) -> Option<bool>) -> Option<bool> {
    if *cell == Cell::Null {
        return None;
    }
    all(cell.items().iter().map(test), true)
}

/// Whether a comparison is true of a cell. A list differs from a value only if all of its items do.
fn compare(cell: &Cell<'_>, comparison: Comparison, value: &Literal) -> Option<bool> {
    if comparison == Comparison::NotEqual {
        return compare(cell, Comparison::Equal, value).map(|is_equal| !is_equal);
    }
    any_item(cell, |item| Some(comparison.accepts(order(item, value)?)))
}

/// Joins answers as SQL does: for AND `decisive` is false, for OR true. One decisive answer settles it; else one unknown makes the whole unknown.
fn all(answers: impl Iterator<Item = Option<bool>>, decisive: bool) -> Option<bool> {
    let mut result = Some(!decisive);
    for answer in answers {
        match answer {
            Some(answer) if answer == decisive => return Some(decisive),
            Some(_) => {}
            None => result = None,
        }
    }
    result
}

/// The cell as comparisons see it: an open run closes at the end of time.
fn comparable<'a>(row: &'a VisibilityRecord, attribute: &Attribute) -> Cell<'a> {
    match read(row, attribute) {
        Cell::Null if attribute.is_close_time() => Cell::Time(END_OF_TIME),
        cell => cell,
    }
}

/// Compares a cell with a value; `None` if the cell is null or a list. A value of another type is converted to the cell's type. Where that
/// fails, numbers come before texts.
fn order(cell: &Cell<'_>, value: &Literal) -> Option<Ordering> {
    Some(match (cell, value) {
        (Cell::Null | Cell::List(_) | Cell::Several(_), _) => return None,
        (Cell::Text(text), Literal::Text(value)) => text.as_ref().cmp(value),
        (Cell::Text(text), Literal::Bool(value)) => {
            text.as_ref().cmp(if *value { "1" } else { "0" })
        }
        (Cell::Text(text), other) => text.as_ref().cmp(&other.show()),
        (Cell::Int(cell), Literal::Int(value) | Literal::Time(value)) => cell.cmp(value),
        (Cell::Int(cell), Literal::Bool(value)) => cell.cmp(&i64::from(*value)),
        (Cell::Int(cell), Literal::Double(value)) => order_mixed(*cell, *value),
        (Cell::Double(cell), Literal::Int(value) | Literal::Time(value)) => {
            order_mixed(*value, *cell).reverse()
        }
        (Cell::Double(cell), Literal::Bool(value)) => {
            cell.partial_cmp(&f64::from(u8::from(*value)))?
        }
        (Cell::Double(cell), Literal::Double(value)) => cell.partial_cmp(value)?,
        (Cell::Int(_) | Cell::Double(_), Literal::Text(text)) => match literal::number(text.trim())
        {
            Some(number) => order(cell, &number)?,
            None => Ordering::Less,
        },
        (Cell::Time(cell), Literal::Time(value)) => cell.cmp(value),
        (Cell::Time(_), _) => Ordering::Greater,
    })
}

/// Compares an integer with a float exactly. Converting the integer would round those beyond 2^53.
fn order_mixed(int: i64, float: f64) -> Ordering {
    const PAST_I64: f64 = 9_223_372_036_854_775_808.0;
    if float >= PAST_I64 {
        return Ordering::Less;
    }
    if float < -PAST_I64 {
        return Ordering::Greater;
    }

    // If the whole parts are equal, the float's fraction decides.
    let whole = float.trunc();
    let by_fraction = 0f64
        .partial_cmp(&(float - whole))
        .unwrap_or(Ordering::Equal);
    int.cmp(&(whole as i64)).then(by_fraction)
}

/// Whether a cell, written as text, begins with `prefix`; `None` if it is null or a list. Two times must be equal.
fn starts_with(cell: &Cell<'_>, prefix: &Literal) -> Option<bool> {
    let text = match (cell, prefix) {
        (Cell::Null | Cell::List(_) | Cell::Several(_), _) => return None,
        (Cell::Time(cell), Literal::Time(value)) => return Some(cell == value),
        (Cell::Text(text), _) => text.to_string(),
        (Cell::Int(value) | Cell::Time(value), _) => value.to_string(),
        (Cell::Double(value), _) => value.to_string(),
    };
    match prefix {
        Literal::Text(prefix) => Some(text.starts_with(prefix.as_str())),
        other => Some(text.starts_with(&other.show())),
    }
}

/// Whether one of the phrases stands in the text, its words side by side. A phrase without words stands nowhere.
fn mentions(text: &[String], phrases: &[Vec<String>]) -> bool {
    phrases.iter().any(|phrase| {
        !phrase.is_empty() && text.windows(phrase.len()).any(|window| window == phrase)
    })
}
