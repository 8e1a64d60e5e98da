//! Lists the runs in archival by close time, the last first. In that order a run that was uploaded twice meets itself.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use mainstay_api::record::VisibilityRecord;
use mainstay_api::wire::decode_stored;
use mainstay_base::limits::LIST_PAGE_SIZE_MAX;
use mainstay_base::{Knob, sometimes};
use mainstay_visibility::Query;
use prost::Message;

use super::location::{Batch, day_of};
use super::{Location, NamespaceFolder};
use crate::Problem;

/// After so many batches a page ends as soon as it can, possibly empty.
const BATCHES_MAX: Knob<usize> = Knob::new("archival: batches that a page reads", 32, &[1, 2]);

/// A position in a list of the runs in archival, which is ordered by close time, the last first, and then
/// by run id. A page begins behind it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListPosition {
    close_ns: Reverse<i64>,
    run_id: String,
}

impl ListPosition {
    /// Before all runs that closed at this time.
    fn before(close_ns: i64) -> Self {
        Self {
            close_ns: Reverse(close_ns),
            run_id: String::new(),
        }
    }

    /// Encodes the position as a page token.
    pub(super) fn token(&self) -> Vec<u8> {
        format!("{} {}", self.close_ns.0, self.run_id).into_bytes()
    }

    /// Decodes a page token. `None` if it is empty or malformed.
    pub(super) fn of_token(token: &[u8]) -> Option<Self> {
        let (time, run_id) = str::from_utf8(token).ok()?.split_once(' ')?;
        Some(Self {
            close_ns: Reverse(time.parse().ok()?),
            run_id: run_id.to_owned(),
        })
    }
}

/// The first rows among those that were read.
#[derive(Default)]
struct Page {
    rows: BTreeMap<ListPosition, VisibilityRecord>,
    bytes: usize,
    /// Where the next page begins, once rows had to be left out.
    end: Option<ListPosition>,
}

impl Page {
    /// Whether a row at this position may still belong to the page.
    fn reaches(&self, position: &ListPosition) -> bool {
        self.end.as_ref().is_none_or(|end| position <= end)
    }

    /// Adds a row, and drops the last rows while the page has more than `size` or too many bytes. One
    /// row always stays.
    fn add(&mut self, position: ListPosition, row: VisibilityRecord, size: usize) {
        self.bytes += row.encoded_len();
        let duplicate = self.rows.insert(position, row);
        sometimes!(
            duplicate.is_some(),
            "archival: duplicate run dropped from a list"
        );
        self.bytes -= duplicate.map_or(0, |row| row.encoded_len());

        while self.rows.len() > 1
            && (self.rows.len() > size || self.bytes > LIST_PAGE_SIZE_MAX.get())
        {
            self.bytes -= self.rows.pop_last().map_or(0, |(_, row)| row.encoded_len());
            self.end = self.rows.keys().next_back().cloned();
        }
    }
}

impl Location {
    /// Lists a page of the archived runs that match, the last closed first, beginning behind `after`. Also returns
    /// where the next page begins, if there is one. Reads only within the filter's `CloseTime`.
    ///
    /// Runs are stored in *batches*, one for each upload and day. A position is a place in the order of the list, so a
    /// greater position has an earlier close time.
    ///
    /// # Errors
    /// If the store is unreachable, or an object is damaged.
    pub async fn list(
        &self,
        folder: &NamespaceFolder,
        query: &Query,
        size: usize,
        after: Option<ListPosition>,
    ) -> Result<(Vec<VisibilityRecord>, Option<ListPosition>), Problem> {
        // Only the plan's range of close times is needed, so the estimates of row counts do not matter.
        let span = query.plan(&mut |_, _| 0).closed;
        let span_start = ListPosition::before(span.to_ns);
        let after = match after {
            Some(after) => span_start.max(after),
            None => span_start,
        };
        let days = day_of(span.from_ns)..=day_of(after.close_ns.0);

        let mut page = Page::default();
        let mut batches_read = 0;
        'days: for day in self.days(folder).await? {
            if !days.contains(&day) {
                continue;
            }
            for batch in Batch::among(&self.entries(&format!("{}/{day}", folder.0)).await?) {
                // Batches come in the order of their first positions, so no later one has an earlier row. The search
                // ends at one that is older than the filter allows, or that begins behind the end of a full page.
                let first = ListPosition::before(batch.last_close_ns);
                if batch.last_close_ns < span.from_ns || !page.reaches(&first) {
                    break 'days;
                }
                // A page reads a limited number of batches. It ends early only if the next page then begins behind
                // `after`, or paging would make no progress.
                if batches_read >= BATCHES_MAX.get() && first > after {
                    page.rows.split_off(&first);
                    page.end = Some(first);
                    break 'days;
                }
                // All runs of this batch closed later than `after`, so they come before this page.
                if batch.first_close_ns > after.close_ns.0 {
                    continue;
                }

                batches_read += 1;
                let name = format!("{}.rows", batch.stem);
                let (pairs, _memory) = self.read(folder, &name).await?;
                for (_, row) in pairs {
                    let row = self.decode_row(&name, &row)?;
                    let position = ListPosition {
                        close_ns: Reverse(row.close_ns),
                        run_id: row.run_id.clone(),
                    };
                    if position > after && page.reaches(&position) && query.matches(&row) {
                        page.add(position, row, size);
                    }
                }
            }
        }
        Ok((page.rows.into_values().collect(), page.end))
    }

    /// Decodes a list row. `name` is the object that it came from, for the error.
    pub(super) fn decode_row(&self, name: &str, row: &[u8]) -> Result<VisibilityRecord, Problem> {
        decode_stored(Bytes::copy_from_slice(row))
            .map_err(|error| Problem::damaged(&self.path(name), error.to_string()))
    }
}
