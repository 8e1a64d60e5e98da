//! The order that a list is asked for by `ORDER BY`: each row has a key, and rows are sorted as their keys are, byte by byte.
//!
//! A key holds the values in question, each with its direction in it, and then the row's place in lists: open runs, newest start first,
//! then closed ones, newest close first. That is how an index has rows of one value, so a page stops when it is full.
//! Rows without a value come last, whichever the direction; but a run that is open closes at the end of time, as in filters.
//! A row with a list has the place of its least item, or of its greatest if the order descends, as in Elasticsearch.
//!
//! A run may close between two pages. So all pages of a list see rows as they were when its first page was read: what closed since
//! is still open to the order ([`as_of`]). Thereby a row keeps its key, and a key is all that a page token needs.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use mainstay_api::record::VisibilityRecord;
use mainstay_api::temporal::enums::v1::{
    IndexedValueType as Kind, WorkflowExecutionStatus as Status,
};
use mainstay_base::limits::LIST_PAGE_SIZE_MAX;
use prost::Message;

use crate::ast::OrderTerm;
use crate::attributes::Attribute;
use crate::condition::END_OF_TIME;
use crate::index::indexed_cell;
use crate::literal::status_name;
use crate::row::{Cell, is_closed};

/// The most attributes that one list can be ordered by.
pub(crate) const ATTRIBUTES_MAX: usize = 4;

// The byte before each value in a key. It is never inverted, so rows without a value come last in both directions.
const SOME: u8 = 0;
const NONE: u8 = 1;

/// The order of ORDER BY. Each term breaks the ties of those before it.
#[derive(Clone, PartialEq, Debug)]
pub struct Order {
    terms: Vec<OrderTerm<Attribute>>,
}

/// A row as it was at an earlier time, as far as orders look at it: a run that has closed since is shown as running.
#[must_use]
pub fn as_of(row: &VisibilityRecord, time_ns: i64) -> Cow<'_, VisibilityRecord> {
    if row.close_ns <= time_ns {
        return Cow::Borrowed(row);
    }

    Cow::Owned(VisibilityRecord {
        close_ns: 0,
        status: Status::Running as i32,
        ..row.clone()
    })
}

impl Order {
    pub(crate) fn new(terms: Vec<OrderTerm<Attribute>>) -> Self {
        Self { terms }
    }

    /// Whether rows can be ordered by an attribute: its type has single values, which are compared as a whole.
    pub(crate) fn allows(attribute: &Attribute) -> bool {
        !matches!(attribute.kind, Kind::Text | Kind::KeywordList)
    }

    /// The terms, beginning with the one that decides first.
    pub(crate) fn terms(&self) -> &[OrderTerm<Attribute>] {
        &self.terms
    }

    /// What the filter calls the attribute that decides first.
    #[must_use]
    pub fn first_name(&self) -> &str {
        self.terms
            .first()
            .map_or("", |term| term.subject.alias.as_str())
    }

    /// The sort key of a row as it was at `time_ns`. A row comes before those with greater keys, and no two runs have the same key.
    #[must_use]
    pub fn key(&self, row: &VisibilityRecord, time_ns: i64) -> Vec<u8> {
        let row = as_of(row, time_ns);
        let mut key = Vec::new();
        for term in &self.terms {
            let value = cell(&row, &term.subject, term.descends);
            append(&mut key, &value, term.descends);
        }

        // Ties are in list order: open runs first, then the latest time, then the run id.
        let is_closed = is_closed(&row);
        let list_time_ns = if is_closed {
            row.close_ns
        } else {
            row.start_ns
        };
        key.push(u8::from(is_closed));
        key.extend((!sortable(list_time_ns)).to_be_bytes());
        key.extend(row.run_id.as_bytes());
        key
    }
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, term) in self.terms.iter().enumerate() {
            let comma = if number == 0 { "" } else { ", " };
            let direction = if term.descends {
                "descending"
            } else {
                "ascending"
            };
            write!(f, "{comma}{} {direction}", term.subject.alias)?;
        }
        Ok(())
    }
}

/// The value by which a row is ordered. Statuses are ordered by name, and an open run closes at the end of time.
pub(crate) fn cell<'a>(
    row: &'a VisibilityRecord,
    attribute: &Attribute,
    descends: bool,
) -> Cell<'a> {
    // Sorted pages must agree with those that are read from the index.
    match indexed_cell(row, attribute) {
        Cell::Several(items) => {
            let sort_key = |item: &Cell<'_>| {
                let mut key = Vec::new();
                append(&mut key, item, descends);
                key
            };
            items.into_iter().min_by_key(sort_key).unwrap_or(Cell::Null)
        }
        Cell::Int(status) if attribute.is_status() => {
            let status = i32::try_from(status)
                .ok()
                .and_then(|status| Status::try_from(status).ok());
            Cell::Text(status_name(status.unwrap_or_default()).into())
        }
        Cell::Null if attribute.is_close_time() => Cell::Time(END_OF_TIME),
        cell => cell,
    }
}

/// Appends a value to a sort key, so that keys sort by it. A missing value comes last in either direction.
///
/// For descending order the value's bytes are inverted. That works because no encoded value is a prefix of another.
fn append(key: &mut Vec<u8>, cell: &Cell<'_>, descends: bool) {
    key.push(SOME);
    let value_start = key.len();

    match cell {
        Cell::Text(text) => {
            // A zero byte becomes `00 ff`, and the end is `00 01`, so a text sorts before its continuations.
            for byte in text.bytes() {
                key.push(byte);
                if byte == 0 {
                    key.push(0xff);
                }
            }
            key.extend([0, 1]);
        }
        Cell::Int(value) | Cell::Time(value) => key.extend(sortable(*value).to_be_bytes()),
        Cell::Double(value) => key.extend(crate::index::sortable(*value).to_be_bytes()),
        Cell::Null | Cell::List(_) | Cell::Several(_) => {
            key.pop();
            key.push(NONE);
        }
    }

    if descends {
        for byte in key.iter_mut().skip(value_start) {
            *byte = !*byte;
        }
    }
}

/// Maps a signed number to an unsigned one with the same order, by flipping the sign bit.
pub(crate) fn sortable(value: i64) -> u64 {
    (value as u64) ^ (1 << 63)
}

/// Collects one page of an ordered list. Of the rows that are added, in any order, it keeps the first ones after the previous page.
#[derive(Debug)]
pub struct Best<'a> {
    order: &'a Order,
    as_of_ns: i64,
    /// The key of the last row of the previous page.
    behind: &'a [u8],
    size: usize,
    rows: BTreeMap<Vec<u8>, VisibilityRecord>,
    /// The encoded size of `rows`.
    bytes: usize,
}

impl<'a> Best<'a> {
    /// The first `size` rows, at least one, whose keys as of a time are greater than `behind`.
    #[must_use]
    pub fn new(order: &'a Order, as_of_ns: i64, behind: &'a [u8], size: usize) -> Self {
        Self {
            order,
            as_of_ns,
            behind,
            size: size.max(1),
            rows: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Adds a row if it belongs on the page, and drops the last rows if they no longer fit.
    pub fn add(&mut self, row: VisibilityRecord) {
        let key = self.order.key(&row, self.as_of_ns);
        let is_beyond = self.is_full()
            && self
                .rows
                .last_key_value()
                .is_some_and(|(last, _)| key > *last);
        // `behind` is the key of the previous page's last row.
        if key.as_slice() <= self.behind || is_beyond {
            return;
        }

        self.bytes += row.encoded_len();
        if let Some(replaced) = self.rows.insert(key, row) {
            self.bytes -= replaced.encoded_len();
        }

        // The page may exceed the byte limit by its last row. So it stays full after a drop, and takes no later row.
        while let Some(last) = self.rows.last_key_value().map(|(_, row)| row.encoded_len())
            && (self.rows.len() > self.size || self.bytes - last > LIST_PAGE_SIZE_MAX.get())
        {
            self.rows.pop_last();
            self.bytes -= last;
        }
    }

    /// Whether it has as many rows or bytes as a page.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.rows.len() >= self.size || self.bytes > LIST_PAGE_SIZE_MAX.get()
    }

    /// The rows in order.
    #[must_use]
    pub fn page(self) -> Vec<VisibilityRecord> {
        self.rows.into_values().collect()
    }
}
