//! Reads a page of a list with ORDER BY from several shards.
//!
//! If few rows match the filter, they are all read and sorted. Otherwise the index that has the
//! order is scanned, in all shards at once, until the page is full. Both ways use the same page
//! tokens, since the plan may change from page to page.
//!
//! A scan goes through *groups* of rows with the same value. A group is *exact* if its rows already
//! come in the requested order. Any other group must be read whole and sorted.
//!
//! A scan reads at most [`SCANNED_MAX`] rows for a page. If few of them match, the page is short or
//! empty, and its token continues after the last row that was read. A list that must be sorted as a
//! whole is refused beyond [`SORTED_MAX`] rows.

use std::cmp::{Ordering, Reverse};

use mainstay_api::record::VisibilityRecord;
use mainstay_base::{Knob, sometimes};
use mainstay_storage::StorageError;
use mainstay_visibility::ordered_scan::{Group, OrderedScan};
use mainstay_visibility::plan::Plan;
use mainstay_visibility::{Best, Order, Query, as_of};

use crate::cursor::{Lists, Section};
use crate::index::ListSpace;
use crate::ordered_scan::{Class, PlaceInGroup, ScanRange, ScannedRows};

/// The most rows that a scan reads for one page. A group that must be sorted is read to its end all
/// the same.
pub const SCANNED_MAX: usize = 50_000;
const SCAN_LIMIT: Knob<usize> = Knob::new(
    "lists: rows scanned for an ordered page",
    SCANNED_MAX,
    &[3, 16],
);
/// The most rows that are sorted for one page.
pub const SORTED_MAX: usize = 100_000;

/// The position after which the next page begins. It is the content of a page token.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OrderedPosition {
    /// The shards' time when the first page was read.
    #[prost(sfixed64, tag = "1")]
    as_of_ns: i64,
    /// The greatest sort key of a row that was shown or read. Later pages show only greater keys.
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
    /// The group in which a scan resumes. `None` for the group of rows without a value.
    #[prost(bytes = "vec", optional, tag = "3")]
    group: Option<Vec<u8>>,
    /// With the next two fields, the place within that group. This is the number of a `Class`.
    #[prost(uint32, tag = "4")]
    class: u32,
    #[prost(sfixed64, tag = "5")]
    time_ns: i64,
    #[prost(string, tag = "6")]
    run_id: String,
}

/// The request for one page of an ordered list.
pub struct OrderedPage<'a> {
    /// The namespace whose rows are listed.
    pub namespace_id: &'a str,
    /// The filter that rows must match.
    pub query: &'a Query,
    /// The order of the rows.
    pub order: &'a Order,
    /// How the rows are found.
    pub plan: &'a Plan,
    /// The lists to read.
    pub spaces: &'a [ListSpace],
    /// Where the previous page ended. `None` for the first page.
    pub position: Option<&'a OrderedPosition>,
    /// For a first page, the time as of which runs count as open or closed. By default it is the
    /// latest of the shards' times.
    pub as_of_ns: Option<i64>,
    /// The most rows of the page.
    pub size: usize,
    /// Whether a row belongs to the shard that it was read from, given that shard's index among the
    /// lists. During a split two shards have copies of a row, and only one may count.
    pub has: &'a dyn Fn(usize, &VisibilityRecord) -> bool,
    /// Whether the caller has given up. It is checked at each row.
    pub is_cancelled: &'a dyn Fn() -> bool,
}

/// Why there is no page.
#[derive(Debug)]
pub enum PageError {
    /// The store failed, or holds bytes that do not decode.
    Storage(StorageError),
    /// The page token is not a position in this order.
    Position,
    /// More than [`SORTED_MAX`] rows would have to be sorted. The text is for the user.
    TooMany(String),
    /// The caller no longer waits for the page.
    Cancelled,
}

impl From<StorageError> for PageError {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}

/// The rows of a page, and the position for the next page if there may be more rows.
pub type OrderedRows = (Vec<VisibilityRecord>, Option<OrderedPosition>);

impl OrderedPage<'_> {
    /// Reads the page from snapshots of the shards' lists. This call blocks.
    ///
    /// # Errors
    /// If the store fails, the position is not of this order, too much would have to be sorted, or
    /// the request is cancelled.
    pub fn read(&self, lists: &[Lists<'_>]) -> Result<OrderedRows, PageError> {
        // All pages show runs as of the same time, so that a run which closes meanwhile keeps its
        // place in the order.
        let as_of_ns = match (self.position, self.as_of_ns) {
            (Some(position), _) => position.as_of_ns,
            (None, Some(as_of_ns)) => as_of_ns,
            (None, None) => latest_time(lists)?,
        };

        match &self.plan.walk {
            Some(scan) => self.read_by_scan(lists, scan, as_of_ns),
            None => self.read_by_sorting(lists, as_of_ns),
        }
    }

    /// Reads all rows on the plan's access path, and keeps those that come first in the order. `lists` has a snapshot
    /// for each shard. Runs are sorted as they were at `as_of_ns`, the time of the first page. Returns the rows, and
    /// the position of the next page if this one is full.
    fn read_by_sorting(
        &self,
        lists: &[Lists<'_>],
        as_of_ns: i64,
    ) -> Result<OrderedRows, PageError> {
        let mut best = self.collector(as_of_ns);
        let mut rows_read = 0;

        for space in self.spaces_to_read() {
            let section = Section {
                namespace_id: self.namespace_id,
                space,
                access: &self.plan.access,
                span: space.span(self.plan),
            };
            for (shard_index, shard_lists) in lists.iter().enumerate() {
                let mut cursor = shard_lists.cursor(&section, None)?;
                // `take` returns `None` for a duplicate, when several index entries lead to the same row.
                while cursor.peek().is_some() {
                    let Some(row) = cursor.take()? else {
                        continue;
                    };

                    rows_read += 1;
                    if (self.is_cancelled)() {
                        return Err(PageError::Cancelled);
                    }
                    if rows_read > SORTED_MAX {
                        return Err(self.too_many_to_sort());
                    }

                    if self.is_wanted(shard_index, &row) {
                        best.add(row);
                    }
                }
            }
        }

        let is_full = best.is_full();
        let rows = best.page();
        sometimes!(is_full, "lists: sorted page is full");
        let next_page = match rows.last() {
            Some(last_row) if is_full => Some(self.position_of(last_row, as_of_ns)),
            _ => None,
        };
        Ok((rows, next_page))
    }

    /// Merges the ordered scans of all shards and lists, until the page is full, the scan limit is
    /// reached, or no row is left.
    ///
    /// A group is the rows with the same value of the ordering attribute. It is exact if the index has
    /// them in the requested order; otherwise it is read whole and sorted. Runs are shown as they were at
    /// `as_of_ns`, the time of the first page. Returns the rows, and the position of the next page.
    fn read_by_scan(
        &self,
        lists: &[Lists<'_>],
        scan: &OrderedScan,
        as_of_ns: i64,
    ) -> Result<OrderedRows, PageError> {
        let mut streams = self.open_streams(lists, scan, as_of_ns)?;
        let mut best = self.collector(as_of_ns);
        // How far the scan has read, including rows that did not match.
        let mut progress = self.position.cloned().unwrap_or(OrderedPosition {
            as_of_ns,
            ..OrderedPosition::default()
        });
        let mut rows_read = 0;
        let mut rows_in_group = 0;
        let mut last_group: Option<Group> = None;
        let mut last_place: Option<PlaceInGroup> = None;

        while let Some(stream) = next_stream(&mut streams, scan) {
            let Some((group, place)) = stream.rows.peek() else {
                break;
            };
            let group = group.clone();
            debug_assert!(
                last_group
                    .as_ref()
                    .is_none_or(|last_group| scan.compare(last_group, &group).is_le()),
                "the next page would leave out what comes too late"
            );

            // A page cannot end inside a group that must be sorted. Nor can it end between two rows
            // at the same place: during a split two shards have the row, and the copy that counts
            // may be the second.
            let is_exact = scan.is_exact(&group);
            let is_new_group = last_group.as_ref() != Some(&group);
            let is_copy = !is_new_group && last_place.as_ref() == Some(&place);
            let may_end_here = (is_new_group || is_exact) && !is_copy;
            if may_end_here && (best.is_full() || rows_read >= SCAN_LIMIT.get()) {
                sometimes!(
                    !best.is_full(),
                    "lists: ordered page ended at the scan limit"
                );
                // A sorted group was read whole, so the next page need not read it again.
                if last_group.is_some_and(|last_group| !scan.is_exact(&last_group)) {
                    progress.class = Class::End as u32;
                }
                return Ok(self.end_page(best, progress));
            }

            rows_in_group = if is_new_group { 1 } else { rows_in_group + 1 };
            rows_read += 1;
            if (self.is_cancelled)() {
                return Err(PageError::Cancelled);
            }
            if !is_exact && rows_in_group > SORTED_MAX {
                return Err(self.too_many_in_group());
            }

            if let Some(row) = stream.rows.take()? {
                // The access path of a group may also yield rows of other groups.
                let is_in_group = scan.group(&as_of(&row, as_of_ns)) == group;
                let sort_key = is_in_group.then(|| self.order.key(&row, as_of_ns));
                progress.advance(&group, &place, sort_key);

                if is_in_group && self.is_wanted(stream.shard_index, &row) {
                    best.add(row);
                }
            }
            last_group = Some(group);
            last_place = Some(place);
        }

        // All rows were read. Only a full page can have left some of them out.
        let is_full = best.is_full();
        let (rows, next_page) = self.end_page(best, progress);
        Ok((rows, if is_full { next_page } else { None }))
    }

    /// Ends a scanned page. The next one begins after the last row of a full page, and otherwise
    /// after all that the scan has read.
    fn end_page(&self, best: Best<'_>, progress: OrderedPosition) -> OrderedRows {
        let is_full = best.is_full();
        let rows = best.page();
        debug_assert!(
            rows.len() <= self.size.max(1),
            "what is beyond the page belongs to the next one"
        );

        let end = match rows.last() {
            Some(last_row) if is_full => self.position_of(last_row, progress.as_of_ns),
            _ => progress,
        };
        debug_assert!(
            self.position.is_none_or(|start| start.key <= end.key),
            "the next page would show this one's rows again"
        );
        (rows, Some(end))
    }

    /// Begins an ordered scan of each list in each shard, after the previous page.
    fn open_streams<'b>(
        &'b self,
        lists: &'b [Lists<'_>],
        scan: &'b OrderedScan,
        as_of_ns: i64,
    ) -> Result<Vec<ShardStream<'b>>, PageError> {
        let resume_point = match self.position {
            Some(position) => Some(position.resume_point(scan).ok_or(PageError::Position)?),
            None => None,
        };
        let resume_after = resume_point.as_ref().map(|(group, place)| (group, place));

        let mut streams = Vec::new();
        for space in self.spaces_to_read() {
            let scan_range = ScanRange {
                namespace_id: self.namespace_id,
                space,
                scan,
                span: space.span(self.plan),
                as_of_ns,
            };
            for (shard_index, shard_lists) in lists.iter().enumerate() {
                let rows = ScannedRows::new(shard_lists, scan_range, resume_after)?;
                streams.push(ShardStream { shard_index, rows });
            }
        }
        Ok(streams)
    }

    /// The collector that keeps the first rows after the previous page, in the requested order.
    fn collector(&self, as_of_ns: i64) -> Best<'_> {
        let after_key: &[u8] = self.position.map_or(&[], |position| &position.key);
        Best::new(self.order, as_of_ns, after_key, self.size)
    }

    /// Whether a row belongs to the shard that it was read from, and matches the filter.
    fn is_wanted(&self, shard_index: usize, row: &VisibilityRecord) -> bool {
        (self.has)(shard_index, row) && self.query.matches(row)
    }

    /// The lists that the plan does not exclude.
    fn spaces_to_read(&self) -> impl Iterator<Item = ListSpace> + '_ {
        self.spaces
            .iter()
            .copied()
            .filter(|space| !space.is_excluded(self.plan))
    }

    fn position_of(&self, row: &VisibilityRecord, as_of_ns: i64) -> OrderedPosition {
        OrderedPosition::of(self.query, self.order, row, as_of_ns)
    }

    fn too_many_to_sort(&self) -> PageError {
        let name = self.order.first_name();
        PageError::TooMany(format!(
            "no index has the order of {name}, so at most {SORTED_MAX} rows are sorted by it, and the \
             filter brings more: ask for fewer"
        ))
    }

    fn too_many_in_group(&self) -> PageError {
        PageError::TooMany(format!(
            "more than {SORTED_MAX} rows have the same {}, too many to sort them by what follows: ask for fewer",
            self.order.first_name()
        ))
    }
}

/// The ordered scan of one list in one shard.
struct ShardStream<'a> {
    /// The shard's index among the lists that the page is read from.
    shard_index: usize,
    rows: ScannedRows<'a>,
}

/// The stream whose next row comes first. `None` if all have ended.
fn next_stream<'s, 'a>(
    streams: &'s mut [ShardStream<'a>],
    scan: &OrderedScan,
) -> Option<&'s mut ShardStream<'a>> {
    let (_, index) = streams
        .iter()
        .enumerate()
        .filter_map(|(index, stream)| Some((stream.rows.peek()?, index)))
        .min_by(|((group_a, place_a), _), ((group_b, place_b), _)| {
            scan.compare(group_a, group_b)
                .then_with(|| place_a.cmp(place_b))
        })?;
    streams.get_mut(index)
}

/// The latest of the shards' times.
fn latest_time(lists: &[Lists<'_>]) -> Result<i64, StorageError> {
    let mut latest_ns = 0;
    for shard_lists in lists {
        latest_ns = latest_ns.max(shard_lists.now()?);
    }
    Ok(latest_ns)
}

impl OrderedPosition {
    /// The position of a row, after which the next page begins. It describes the row as it was at `as_of_ns`, the time
    /// of the first page. `group` is the row's value of the ordering attribute, and `class` says whether the run was
    /// open.
    #[must_use]
    pub fn of(query: &Query, order: &Order, row: &VisibilityRecord, as_of_ns: i64) -> Self {
        let row_then = as_of(row, as_of_ns);
        let was_closed = row_then.close_ns != 0;
        let class = if was_closed {
            Class::Closed
        } else {
            Class::Open
        };

        Self {
            as_of_ns,
            key: order.key(row, as_of_ns),
            group: query.ordered_scan().and_then(|scan| scan.group(&row_then)),
            class: class as u32,
            time_ns: if was_closed {
                row.close_ns
            } else {
                row.start_ns
            },
            run_id: row.run_id.clone(),
        }
    }

    /// The time as of which runs count as open or closed, on this page and all later ones.
    #[must_use]
    pub fn as_of_ns(&self) -> i64 {
        self.as_of_ns
    }

    /// The sort key up to which rows were shown or read.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Orders two positions. `scan` is `None` if the order has no index.
    ///
    /// With an index the keys alone do not tell: a page that ends at the scan limit may end well
    /// after the last key that it saw.
    #[must_use]
    pub fn compare(&self, other: &Self, scan: Option<&OrderedScan>) -> Ordering {
        let Some(scan) = scan else {
            return self.key.cmp(&other.key);
        };
        let by_group = scan.compare(&self.group, &other.group);
        if by_group.is_ne() {
            return by_group;
        }

        let is_at_end = |position: &Self| position.class == Class::End as u32;
        if is_at_end(self) || is_at_end(other) {
            is_at_end(self).cmp(&is_at_end(other))
        } else if scan.is_exact(&self.group) {
            let place = (self.class, Reverse(self.time_ns), &self.run_id);
            let other_place = (other.class, Reverse(other.time_ns), &other.run_id);
            place.cmp(&other_place)
        } else {
            self.key.cmp(&other.key)
        }
    }

    /// Raises the key to that of a row that was `shown` before this position. The next page may be
    /// sorted instead of scanned, and then goes by the key alone.
    #[must_use]
    pub fn covering(self, shown: Self) -> Self {
        Self {
            key: self.key.max(shown.key),
            ..self
        }
    }

    /// Moves to a row that a scan has read. `sort_key` is the row's, or `None` if the row belongs to
    /// another group.
    fn advance(&mut self, group: &Group, place: &PlaceInGroup, sort_key: Option<Vec<u8>>) {
        let (class, Reverse(time_ns), run_id) = place;
        self.group.clone_from(group);
        self.class = *class as u32;
        self.time_ns = *time_ns;
        self.run_id = run_id.clone();

        // In a group that is not exact, keys come in any order.
        if let Some(sort_key) = sort_key
            && sort_key > self.key
        {
            self.key = sort_key;
        }
    }

    /// The group and the place after which a scan resumes. `None` if the position, which comes from
    /// a client's token, is not valid for this scan.
    fn resume_point(&self, scan: &OrderedScan) -> Option<(Group, PlaceInGroup)> {
        let class = [Class::Open, Class::Closed, Class::End]
            .into_iter()
            .find(|class| *class as u32 == self.class)?;
        if !scan.knows(&self.group) {
            return None;
        }

        // A group that must be sorted is read from its beginning again. The key then filters out
        // the rows that were shown already.
        let is_inside_sorted_group = class != Class::End && !scan.is_exact(&self.group);
        let place = if is_inside_sorted_group {
            (Class::Open, Reverse(i64::MAX), String::new())
        } else {
            (class, Reverse(self.time_ns), self.run_id.clone())
        };
        Some((self.group.clone(), place))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn scan(order: &str) -> OrderedScan {
        Query::parse_list(order, &BTreeMap::<String, i32>::new())
            .expect("parses")
            .ordered_scan()
            .expect("is indexed")
    }

    fn at(group: &str, class: Class, time_ns: i64, key: u8) -> OrderedPosition {
        let group = Some(group.as_bytes().to_vec());
        OrderedPosition {
            group,
            class: class as u32,
            time_ns,
            key: vec![key],
            ..OrderedPosition::default()
        }
    }

    #[test]
    fn the_end_of_a_sorted_group_is_behind_its_rows_in_all_shards() {
        let scan = scan("ORDER BY WorkflowId ASC, StartTime ASC");
        let end = at("a", Class::End, 0, 1);
        assert!(
            at("a", Class::Open, 0, 2)
                .compare(&end, Some(&scan))
                .is_lt()
        );
        assert!(
            at("b", Class::Open, 0, 3)
                .compare(&end, Some(&scan))
                .is_gt()
        );
    }

    #[test]
    fn in_an_exact_group_the_place_counts_and_not_the_last_key() {
        let scan = scan("ORDER BY WorkflowId ASC");
        assert!(
            at("a", Class::Open, 9, 2)
                .compare(&at("a", Class::Open, 5, 1), Some(&scan))
                .is_lt()
        );
    }
}
