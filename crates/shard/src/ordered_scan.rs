//! Reads one list of a shard in the order of an attribute, for ORDER BY.
//!
//! The rows with the same value form a *group*, which a cursor reads in list order. The next group
//! is found by one seek, forwards or backwards.
//!
//! All pages show runs as they were at the time of the first page. So a run that has closed *late*,
//! after that time, counts as open. Such runs are the newest closed rows of their group, so the
//! cursor meets them first. They are buffered, and sorted among the open runs.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mainstay_api::record::VisibilityRecord;
use mainstay_base::sometimes;
use mainstay_storage::StorageError;
use mainstay_visibility::ordered_scan::{self, By, Group, OrderedScan};
use mainstay_visibility::plan::Span;

use crate::corrupt;
use crate::cursor::{Cursor, Lists, Section};
use crate::index::{ListPosition, ListSpace};
use crate::keys::{Keys, after, split_posting};

/// The first part of a row's place within its group: open runs come before closed ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Class {
    Open,
    Closed,
    /// A position after all rows of the group. No row has it.
    End,
}

/// The place of a row within its group: its class, its start or close time, and its run id.
pub(crate) type PlaceInGroup = (Class, Reverse<i64>, String);

/// The list that is scanned, and its order and bounds.
#[derive(Clone, Copy)]
pub(crate) struct ScanRange<'a> {
    pub(crate) namespace_id: &'a str,
    pub(crate) space: ListSpace,
    pub(crate) scan: &'a OrderedScan,
    /// Bounds the time that orders the list: the close time of closed runs, else the start time.
    pub(crate) span: Span,
    /// Runs that closed later count as open.
    pub(crate) as_of_ns: i64,
}

/// Iterates over the rows of one list in the order of a scan.
pub(crate) struct ScannedRows<'a> {
    lists: &'a Lists<'a>,
    scan_range: ScanRange<'a>,
    /// The current group. `None` before the first one, and `Some(None)` for the rows without a value.
    group: Option<Group>,
    /// Reads the current group. `None` if this list has no further rows of it.
    cursor: Option<Cursor<'a>>,
    /// The runs of the current group that closed late. They come before the cursor's rows.
    closed_late: BTreeMap<PlaceInGroup, VisibilityRecord>,
}

impl<'a> ScannedRows<'a> {
    /// Begins a scan at its first row, or after `position`.
    pub(crate) fn new(
        lists: &'a Lists<'a>,
        scan_range: ScanRange<'a>,
        position: Option<(&Group, &PlaceInGroup)>,
    ) -> Result<Self, StorageError> {
        let mut scanned = Self {
            lists,
            scan_range,
            group: None,
            cursor: None,
            closed_late: BTreeMap::new(),
        };

        if let Some((group, place)) = position {
            sometimes!("lists: ordered scan resumed from a token");
            scanned.open_group(group.clone(), Some(place))?;
        }
        scanned.skip_empty_groups()?;
        Ok(scanned)
    }

    /// The group and the place of the next row, or `None` at the end.
    pub(crate) fn peek(&self) -> Option<(&Group, PlaceInGroup)> {
        let place = match self.closed_late.first_key_value() {
            Some((place, _)) => place.clone(),
            None => {
                let (time, run_id) = self.cursor.as_ref()?.peek()?;
                let class = if self.scan_range.space == ListSpace::Closed {
                    Class::Closed
                } else {
                    Class::Open
                };
                (class, *time, run_id.clone())
            }
        };
        Some((self.group.as_ref()?, place))
    }

    /// Advances the scan, and returns the next row. As with [`Cursor::take`], `None` may stand for a
    /// duplicate and does not mean the end.
    pub(crate) fn take(&mut self) -> Result<Option<VisibilityRecord>, StorageError> {
        let row = match (self.closed_late.pop_first(), &mut self.cursor) {
            (Some((_, row)), _) => Some(row),
            (None, Some(cursor)) => cursor.take()?,
            (None, None) => None,
        };
        self.skip_empty_groups()?;
        Ok(row)
    }

    /// Moves on until the current group has a row left, or the scan has ended.
    fn skip_empty_groups(&mut self) -> Result<(), StorageError> {
        while self.is_group_exhausted() {
            let Some(next) = self.next_group()? else {
                self.cursor = None;
                return Ok(());
            };
            debug_assert!(
                self.group.as_ref() != Some(&next),
                "the scan would look for the same group for ever"
            );
            self.open_group(next, None)?;
        }
        Ok(())
    }

    fn is_group_exhausted(&self) -> bool {
        let cursor = self.cursor.as_ref();
        self.closed_late.is_empty() && cursor.is_none_or(|cursor| cursor.peek().is_none())
    }

    /// The group after the current one, or `None` at the end of the scan.
    fn next_group(&self) -> Result<Option<Group>, StorageError> {
        let current_value = match &self.group {
            None => None,
            Some(Some(value)) => Some(value.as_slice()),
            // The rows without a value are the last group.
            Some(None) => return Ok(None),
        };

        let next_value = self.next_value(current_value)?;
        if next_value.is_none() && !self.scan_range.scan.has_rest() {
            return Ok(None);
        }
        Ok(Some(next_value))
    }

    /// Makes `group`, the rows with one value of the ordering attribute, the current group. Positions the
    /// scan at its first row or after `place`. It leaves no cursor if this list has nothing more of the group.
    fn open_group(
        &mut self,
        group: Group,
        place: Option<&PlaceInGroup>,
    ) -> Result<(), StorageError> {
        debug_assert!(
            self.closed_late.is_empty(),
            "rows of the group before would be shown as rows of this one"
        );
        let ScanRange {
            namespace_id,
            space,
            scan,
            span,
            as_of_ns,
        } = self.scan_range;
        let is_closed_list = space == ListSpace::Closed;

        let (access, group_span) = scan.access(&group, is_closed_list, as_of_ns);
        self.group = Some(group);
        self.cursor = None;

        // Within a group, all open runs come before all closed ones. The class of a place says among which of them it
        // is, and `End` is after all rows of the group.
        let position = match place {
            None => None,
            Some((Class::End, ..)) => return Ok(()),
            Some((Class::Closed, ..)) if !is_closed_list => return Ok(()),
            Some((Class::Open, ..)) if is_closed_list => None,
            Some((_, Reverse(time_ns), run_id)) => Some(ListPosition {
                time_ns: *time_ns,
                run_id: run_id.clone(),
            }),
        };

        let span = Span {
            from_ns: span.from_ns.max(group_span.from_ns),
            to_ns: span.to_ns.min(group_span.to_ns),
        };
        if span.from_ns > span.to_ns {
            return Ok(());
        }
        let section = Section {
            namespace_id,
            space,
            access: &access,
            span,
        };
        let mut cursor = self.lists.cursor(&section, position.as_ref())?;

        // Runs that closed after the first page count as open, so they are buffered to be sorted among the open ones.
        if is_closed_list {
            self.buffer_closed_late(&mut cursor, place)?;
        }
        self.cursor = Some(cursor);
        Ok(())
    }

    /// Takes the runs that closed late from the front of a cursor over closed runs. Each gets the
    /// place that it had as an open run, and is dropped unless that is after `resume_after`.
    fn buffer_closed_late(
        &mut self,
        cursor: &mut Cursor<'_>,
        resume_after: Option<&PlaceInGroup>,
    ) -> Result<(), StorageError> {
        while let Some((Reverse(close_ns), _)) = cursor.peek()
            && *close_ns > self.scan_range.as_of_ns
        {
            let Some(row) = cursor.take()? else {
                continue;
            };

            let place = (Class::Open, Reverse(row.start_ns), row.run_id.clone());
            if resume_after.is_none_or(|resume_after| place > *resume_after) {
                self.closed_late.insert(place, row);
            }
        }
        Ok(())
    }

    /// The value of the group that follows `previous` in the scan's direction, or that of the first
    /// group. `None` if there is no further value.
    fn next_value(&self, previous: Option<&[u8]>) -> Result<Option<Vec<u8>>, StorageError> {
        let is_closed_list = self.scan_range.space == ListSpace::Closed;
        match self.scan_range.scan.by {
            By::Posting | By::Type => self.next_posting(previous),
            // Closed runs have postings of their start times. The list of open runs is in that order.
            By::Start if is_closed_list => self.next_posting(previous),
            By::Start => {
                let previous_micros = previous.and_then(ordered_scan::start_of);
                let next_micros = self.next_time(previous_micros, self.scan_range.span)?;
                Ok(next_micros.map(ordered_scan::start))
            }
            By::WorkflowId => self.next_workflow_id(previous),
            By::Status => Ok(self.next_status(previous, is_closed_list)),
            By::Close => self.next_close_time(previous, is_closed_list),
        }
    }

    /// The name of the status after `previous`, among those that rows of this list can have.
    fn next_status(&self, previous: Option<&[u8]>, is_closed_list: bool) -> Option<Vec<u8>> {
        let scan = self.scan_range.scan;
        let mut names = scan.statuses(is_closed_list).into_iter();
        let Some(previous) = previous else {
            return names.next();
        };

        // `previous` need not be among the names: a page may end at a status of the other list.
        let previous: Group = Some(previous.to_vec());
        names.find(|name| scan.compare(&Some(name.clone()), &previous).is_gt())
    }

    /// The next value after `previous` that has a posting (an index entry) in this list, within the scan's
    /// bounds and in its direction.
    fn next_posting(&self, previous: Option<&[u8]>) -> Result<Option<Vec<u8>>, StorageError> {
        let ScanRange {
            namespace_id,
            space,
            scan,
            ..
        } = self.scan_range;
        let prefix_of = |value: &[u8]| self.lists.keys.postings(namespace_id, space, value);

        let (lowest, highest) = &scan.bounds;
        let (from, to) = match previous {
            None => (prefix_of(lowest), after(&prefix_of(highest))),
            Some(previous) if scan.descends => (prefix_of(lowest), prefix_of(previous)),
            Some(previous) => (after(&prefix_of(previous)), after(&prefix_of(highest))),
        };
        let Some(key) = self.seek(&from, &to, scan.descends)? else {
            return Ok(None);
        };

        let damaged = || corrupt("an index", "a posting does not decode");
        let mut value = split_posting(&key)
            .and_then(|key| key.strip_prefix(prefix_of(&[]).as_slice()))
            .ok_or_else(damaged)?;
        // The posting of a workflow type ends with a status, which is no part of the group.
        if scan.by == By::Type {
            let (_status, workflow_type) = value.split_last().ok_or_else(damaged)?;
            value = workflow_type;
        }
        Ok(Some(value.to_vec()))
    }

    /// The next microsecond after `previous_micros`, in the scan's direction and within `span`, at
    /// which the list itself has a row.
    fn next_time(
        &self,
        previous_micros: Option<i64>,
        span: Span,
    ) -> Result<Option<i64>, StorageError> {
        let ScanRange {
            namespace_id,
            space,
            scan,
            ..
        } = self.scan_range;

        // Narrow the span to what lies beyond the whole previous microsecond.
        let mut oldest_ns = span.from_ns;
        let mut newest_ns = span.to_ns;
        if let Some(previous_micros) = previous_micros {
            let previous_ns = previous_micros.saturating_mul(1_000);
            if scan.descends {
                newest_ns = newest_ns.min(previous_ns.saturating_sub(1));
            } else {
                oldest_ns = oldest_ns.max(previous_ns.saturating_add(1_000));
            }
        }

        // The list is newest first, so an ascending scan seeks backwards.
        let prefix = self.lists.keys.list_space(namespace_id, space);
        let from = Keys::listed_at(prefix.clone(), newest_ns);
        let to = after(&Keys::listed_at(prefix, oldest_ns));
        let key = self.seek(&from, &to, !scan.descends)?;

        let place = key.and_then(|key| self.lists.keys.read_place(namespace_id, space, &key));
        Ok(place.map(|(time_ns, _)| time_ns.div_euclid(1_000)))
    }

    /// The group of the next close time after `previous`.
    ///
    /// Open runs and those that closed after the first page was read form one group, whose close time is
    /// the end of time. It comes first in a descending scan, and last in an ascending one.
    fn next_close_time(
        &self,
        previous: Option<&[u8]>,
        is_closed_list: bool,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        let ScanRange {
            scan,
            span,
            as_of_ns,
            ..
        } = self.scan_range;

        let open_group = ordered_scan::never_closed();
        let is_after_open_group = previous == Some(open_group.as_slice());
        if scan.descends && previous.is_none() {
            return Ok(Some(open_group));
        }
        if !scan.descends && is_after_open_group {
            return Ok(None);
        }

        if is_closed_list {
            let previous_micros = if is_after_open_group {
                None
            } else {
                previous.and_then(ordered_scan::close_of)
            };
            let closed_in_time = Span {
                to_ns: span.to_ns.min(as_of_ns),
                ..span
            };
            if let Some(micros) = self.next_time(previous_micros, closed_in_time)? {
                return Ok(Some(ordered_scan::close(micros)));
            }
        }

        Ok(if scan.descends {
            None
        } else {
            Some(open_group)
        })
    }

    /// The next workflow id after `previous` that has a listed run, open or closed.
    fn next_workflow_id(&self, previous: Option<&[u8]>) -> Result<Option<Vec<u8>>, StorageError> {
        let ScanRange {
            namespace_id, scan, ..
        } = self.scan_range;
        let keys = self.lists.keys;

        let mut from = keys.listed_by_workflows(namespace_id, "");
        let mut to = after(&from);
        if let Some(previous) = previous {
            let prefix = keys.listed_by_workflow(namespace_id, &String::from_utf8_lossy(previous));
            if scan.descends {
                to = prefix;
            } else {
                from = after(&prefix);
            }
        }
        let Some(key) = self.seek(&from, &to, scan.descends)? else {
            return Ok(None);
        };

        let workflow_id = keys
            .read_listed_workflow(namespace_id, &key)
            .ok_or_else(|| corrupt("an index", "a workflow id does not decode"))?;
        Ok(Some(workflow_id.into_bytes()))
    }

    /// The first key in `from..to`, or the last one if `is_backwards`.
    fn seek(
        &self,
        from: &[u8],
        to: &[u8],
        is_backwards: bool,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        if from >= to {
            return Ok(None);
        }

        let mut first_key = None;
        let visit = &mut |key: &[u8], _: &[u8]| {
            first_key = Some(key.to_vec());
            false
        };
        if is_backwards {
            self.lists.view.scan_reverse(from, to, visit)?;
        } else {
            self.lists.view.scan(from, to, visit)?;
        }
        Ok(first_key)
    }
}
