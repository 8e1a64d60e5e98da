//! Which methods and request fields a series has used, and in how many of its runs.

use std::fmt::Write as _;

use super::report::Line;
use crate::usage::{self, Use, exempt};

/// How a series used a method or a field.
pub struct Row {
    name: &'static str,
    /// Runs in which it was sent, and in which such a call succeeded.
    sent: usize,
    accepted: usize,
}

impl Row {
    fn is_method(&self) -> bool {
        !self.name.contains('.')
    }

    /// A method must succeed. Some fields are there to be refused.
    #[must_use]
    pub fn is_gap(&self) -> bool {
        if self.is_method() {
            self.accepted == 0
        } else {
            self.sent == 0
        }
    }
}

/// All that is not exempt: methods, then fields, the rarest first.
#[must_use]
pub fn of(lines: &[Line]) -> Vec<Row> {
    let row = |place: usize| {
        let runs = |least| {
            lines
                .iter()
                .filter(|line| line.report.usage.get(place) >= Some(&least))
                .count()
        };
        Row {
            name: &usage::names()[place],
            sent: runs(Use::Refused),
            accepted: runs(Use::Accepted),
        }
    };
    let exempt: Vec<&str> = exempt().collect();
    let mut rows: Vec<Row> = usage::all_but(&|name| exempt.contains(&name))
        .into_iter()
        .map(row)
        .collect();
    rows.sort_by_key(|row| (!row.is_method(), row.accepted, row.sent));
    rows
}

/// One line.
#[must_use]
pub fn summary(rows: &[Row]) -> String {
    let [methods, fields] = [true, false].map(|is_method| {
        let rows = rows.iter().filter(|row| row.is_method() == is_method);
        format!(
            "{} of {}",
            rows.clone().filter(|row| row.accepted > 0).count(),
            rows.count()
        )
    });
    format!("{methods} methods and {fields} request fields were in a successful call")
}

/// A line for each.
pub fn table<'a>(rows: impl IntoIterator<Item = &'a Row>) -> String {
    let mut text = format!("{:>7} {:>10}  method or field\n", "sent", "accepted");
    for Row {
        name,
        sent,
        accepted,
    } in rows
    {
        let _ = writeln!(text, "{sent:>7} {accepted:>10}  {name}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exempt_names_exist() {
        assert_eq!(
            exempt().find(|exempt| !usage::names().iter().any(|name| name == exempt)),
            None
        );
    }

    #[test]
    fn gaps_are_methods_that_never_succeed_and_fields_that_are_never_sent() {
        let gaps = |how| {
            let mut line = Line::default();
            line.report.usage = vec![how; usage::names().len()];
            let rows = of(&[line]);
            [true, false].map(|is_method| {
                rows.iter()
                    .any(|row| row.is_gap() && row.is_method() == is_method)
            })
        };
        assert_eq!(
            [Use::Never, Use::Refused, Use::Accepted].map(gaps),
            [[true, true], [true, false], [false, false]]
        );
    }
}
