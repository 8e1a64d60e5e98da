//! Lists archived runs by close time, the last first. In that order a run that was archived twice meets itself.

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

/// A place in that order. A page begins behind it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListPosition(Reverse<i64>, String);

impl ListPosition {
    /// Before all runs that closed at this time.
    fn before(close_ns: i64) -> Self {
        Self(Reverse(close_ns), String::new())
    }

    pub(super) fn token(&self) -> Vec<u8> {
        format!("{} {}", self.0.0, self.1).into_bytes()
    }

    pub(super) fn of_token(token: &[u8]) -> Option<Self> {
        let (time, run_id) = str::from_utf8(token).ok()?.split_once(' ')?;
        Some(Self(Reverse(time.parse().ok()?), run_id.to_owned()))
    }
}

/// The first rows among those that were read.
#[derive(Default)]
struct Page {
    rows: BTreeMap<ListPosition, VisibilityRecord>,
    bytes: usize,
    /// Behind it rows were left out.
    end: Option<ListPosition>,
}

impl Page {
    fn reaches(&self, position: &ListPosition) -> bool {
        self.end.as_ref().is_none_or(|end| position <= end)
    }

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
    /// A page of the runs that match, and where the next one begins. Reads only within the filter's `CloseTime`.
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
        let span = query.plan(&mut |_, _| 0).closed;
        let after = after
            .into_iter()
            .fold(ListPosition::before(span.to_ns), Ord::max);
        let (mut page, mut read, days) =
            (Page::default(), 0, day_of(span.from_ns)..=day_of(after.0.0));
        'days: for day in self.days(folder).await? {
            if !days.contains(&day) {
                continue;
            }
            for batch in Batch::among(&self.entries(&format!("{}/{day}", folder.0)).await?) {
                let first = ListPosition::before(batch.last_close_ns);
                if batch.last_close_ns < span.from_ns || !page.reaches(&first) {
                    break 'days;
                }
                if read >= BATCHES_MAX.get() && first > after {
                    page.rows.split_off(&first);
                    page.end = Some(first);
                    break 'days;
                }
                if batch.first_close_ns > after.0.0 {
                    continue;
                }
                read += 1;
                let name = format!("{}.rows", batch.stem);
                let (pairs, _memory) = self.read(folder, &name).await?;
                for (_, row) in pairs {
                    let row = self.decode_row(&name, &row)?;
                    let position = ListPosition(Reverse(row.close_ns), row.run_id.clone());
                    if position > after && page.reaches(&position) && query.matches(&row) {
                        page.add(position, row, size);
                    }
                }
            }
        }
        Ok((page.rows.into_values().collect(), page.end))
    }

    pub(super) fn decode_row(&self, name: &str, row: &[u8]) -> Result<VisibilityRecord, Problem> {
        decode_stored(Bytes::copy_from_slice(row))
            .map_err(|error| Problem::damaged(&self.path(name), error.to_string()))
    }
}
