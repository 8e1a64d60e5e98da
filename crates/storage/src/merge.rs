//! A scan of changed rows over a scan of the rows below them.

use std::ops::Bound;

use bytes::Bytes;

use crate::{StateView, StorageError};

/// Gets each row of a scan, and answers whether it wants more.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

/// A key with its new value; none if the row was deleted.
pub(crate) type RowChange<'a> = (&'a [u8], Option<&'a Bytes>);

/// The keys from `from` (inclusive) to `to` (exclusive), and the direction in which they are read.
#[derive(Clone, Copy)]
pub struct Scan<'a> {
    /// The first key.
    pub from: &'a [u8],
    /// The key after the last.
    pub to: &'a [u8],
    /// Whether keys descend.
    pub is_reverse: bool,
}

impl<'a> Scan<'a> {
    /// The range as bounds for a `BTreeMap`. An end before the beginning, on which the map would panic, gives an empty range.
    pub fn bounds(self) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
        (
            Bound::Included(self.from),
            Bound::Excluded(self.to.max(self.from)),
        )
    }

    /// Visits the rows of a view.
    pub fn of(self, view: &dyn StateView, visit: Visit<'_>) -> Result<(), StorageError> {
        if self.is_reverse {
            view.scan_reverse(self.from, self.to, visit)
        } else {
            view.scan(self.from, self.to, visit)
        }
    }

    /// Visits the rows that `below` visits, as they are after these changes, which are in ascending order.
    pub fn merged<'c>(
        self,
        mut changes: impl DoubleEndedIterator<Item = RowChange<'c>>,
        below: &dyn Fn(Visit<'_>) -> Result<(), StorageError>,
        visit: Visit<'_>,
    ) -> Result<(), StorageError> {
        let next = || {
            if self.is_reverse {
                changes.next_back()
            } else {
                changes.next()
            }
        };
        let mut changes = std::iter::from_fn(next).peekable();
        let precedes = |one: &[u8], other: &[u8]| {
            if self.is_reverse {
                one > other
            } else {
                one < other
            }
        };

        let mut wants_more = true;
        below(&mut |key, value| {
            // First the changes that come before this row. A deletion is not visited.
            while wants_more
                && let Some((changed_key, change)) =
                    changes.next_if(|(changed_key, _)| precedes(changed_key, key))
            {
                wants_more = change.is_none_or(|value| visit(changed_key, value));
            }

            // Then the row itself, unless a change replaces or deletes it.
            if wants_more {
                wants_more = match changes.next_if(|(changed_key, _)| *changed_key == key) {
                    Some((_, change)) => change.is_none_or(|value| visit(key, value)),
                    None => visit(key, value),
                };
            }
            wants_more
        })?;

        // The changes after the last row below.
        while wants_more && let Some((changed_key, change)) = changes.next() {
            wants_more = change.is_none_or(|value| visit(changed_key, value));
        }
        Ok(())
    }
}
