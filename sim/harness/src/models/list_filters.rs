//! Random filters with every operator on every column, and the rows that they match by the rules of SQL.

use std::cmp::Ordering::{Equal, Greater, Less};
use std::collections::BTreeMap;

use mainstay_sim_runtime::draw;

use crate::client::namespace::pick;

/// Its variant decides which operators a column has.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    Keyword(String),
    /// A number or a time: its place in the order, and how it can be written.
    Ordered(i64, Vec<String>),
    /// A status or a truth value, as it is written.
    Constant(String),
    Keywords(Vec<&'static str>),
    Words(Vec<&'static str>),
    /// The close time of an open run: NULL, and later than every time.
    Never,
}

/// The columns of a row that are not NULL.
pub(crate) type Cells = BTreeMap<&'static str, Value>;

pub(crate) struct Filter {
    pub(crate) text: String,
    /// For each row. None is SQL's unknown.
    pub(crate) matches: Vec<Option<bool>>,
}

impl Value {
    fn literal(&self) -> String {
        match self {
            Self::Keyword(text) if draw(0..3) == 0 => format!("{text:?}"),
            Self::Keyword(text) => format!("'{}'", text.replace('\'', pick(&["''", "\\'"]))),
            Self::Ordered(_, spellings) => pick(&Vec::from_iter(spellings)).clone(),
            Self::Constant(text) => text.clone(),
            Self::Keywords(_) | Self::Words(_) | Self::Never => {
                unreachable!("{self:?} is no operand")
            }
        }
    }
}

impl Filter {
    pub(crate) fn draw(rows: &[Cells], depth: u32) -> Self {
        match if depth == 0 { 0 } else { draw(0..8) } {
            0..3 => {
                let cells = rows
                    .iter()
                    .flatten()
                    .filter(|(_, value)| **value != Value::Never);
                Self::of_column(rows, pick(&Vec::from_iter(cells)).0)
            }
            3 => {
                let Self { text, matches } = Self::draw(rows, depth - 1);
                Self {
                    text: format!("NOT ({text})"),
                    matches: matches.into_iter().map(|it| Some(!it?)).collect(),
                }
            }
            _ => {
                let (word, decisive) = pick(&[("AND", false), ("and", false), ("OR", true)]);
                let [one, other] = [(); 2].map(|()| Self::draw(rows, depth - 1));
                let join = |(a, b): (Option<bool>, _)| {
                    if [a, b].contains(&Some(decisive)) {
                        Some(decisive)
                    } else {
                        a.and(b)
                    }
                };
                let matches = one
                    .matches
                    .into_iter()
                    .zip(other.matches)
                    .map(join)
                    .collect();
                Self {
                    text: format!("({} {word} {})", one.text, other.text),
                    matches,
                }
            }
        }
    }

    /// Its operands are values of rows, so that it meets the boundaries.
    fn of_column(rows: &[Cells], column: &str) -> Self {
        let cells: Vec<Option<&Value>> = rows.iter().map(|row| row.get(column)).collect();
        let values: Vec<&Value> = cells
            .iter()
            .flatten()
            .copied()
            .filter(|value| **value != Value::Never)
            .collect();
        let ([one, other], is_negated) = ([(); 2].map(|()| pick(&values)), draw(0..4) == 0);
        let (not, equals) = if is_negated {
            ("NOT ", pick(&["!=", "<>"]))
        } else {
            ("", "=")
        };
        let name = if draw(0..4) == 0 {
            format!("`{column}`")
        } else {
            column.to_owned()
        };
        let filter = |text: String, test: &dyn Fn(Option<&Value>) -> Option<bool>| Self {
            text: format!("{name} {text}"),
            matches: cells
                .iter()
                .map(|cell| Some(test(*cell)? != is_negated))
                .collect(),
        };
        let has = |cell: Option<&Value>, any: &[&str]| {
            Some(
                matches!(cell, Some(Value::Keywords(own) | Value::Words(own)) if any.iter().any(|it| own.contains(it))),
            )
        };
        match (draw(0..8), one, other) {
            (0, ..) => filter(format!("IS {not}NULL"), &|cell| {
                Some(matches!(cell, None | Some(Value::Never)))
            }),
            (
                form,
                Value::Keywords(first) | Value::Words(first),
                Value::Keywords(second) | Value::Words(second),
            ) => {
                let words @ [first, second] = [pick(first), pick(second)];
                match one {
                    _ if form < 4 => {
                        filter(format!("{equals} '{first}'"), &|cell| has(cell, &[first]))
                    }
                    Value::Words(_) => filter(
                        format!("{equals} '{first} {}'", second.to_uppercase()),
                        &|cell| has(cell, &words),
                    ),
                    _ => filter(format!("{not}IN ('{first}', '{second}')"), &|cell| {
                        has(cell, &words)
                    }),
                }
            }
            (1, ..) => filter(
                format!("{not}IN ({}, {})", one.literal(), other.literal()),
                &|cell| Some([one, other].contains(&cell?)),
            ),
            (2 | 3, ..) | (_, Value::Constant(_), _) => {
                filter(format!("{equals} {}", one.literal()), &|cell| {
                    Some(cell? == one)
                })
            }
            (4, ..) => filter(
                format!("{not}BETWEEN {} AND {}", one.literal(), other.literal()),
                &|cell| Some((one..=other).contains(&cell?)),
            ),
            (5, Value::Keyword(text), _) => {
                let prefix = &text[..=draw(0..text.len() as u64) as usize];
                filter(
                    format!(
                        "{not}STARTS_WITH {}",
                        Value::Keyword(prefix.into()).literal()
                    ),
                    &|cell| Some(matches!(cell?, Value::Keyword(own) if own.starts_with(prefix))),
                )
            }
            _ => {
                let (signs, orders) = pick(&[
                    (["<", ">="], [Less; 2]),
                    (["<=", ">"], [Less, Equal]),
                    ([">", "<="], [Greater; 2]),
                    ([">=", "<"], [Greater, Equal]),
                ]);
                filter(
                    format!("{} {}", signs[usize::from(is_negated)], one.literal()),
                    &|cell| Some(orders.contains(&cell?.cmp(one))),
                )
            }
        }
    }
}
