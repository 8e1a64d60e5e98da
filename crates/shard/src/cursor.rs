//! Reads a snapshot of a shard's lists, row by row in list order, through the access path that a
//! query plan has chosen.
//!
//! A cursor merges *streams*. Each is a range of keys in list order: the list itself, or the
//! postings of one value. A stream reads ahead a little, and the row behind a posting is read only
//! when it is taken. An index that is not in list order, such as a range of values, is read whole
//! at the start and sorted.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mainstay_api::record::VisibilityRecord;
use mainstay_base::{Knob, sometimes};
use mainstay_storage::{StateView, StorageError};
use mainstay_visibility::plan::{Access, Point, Range, Span};
use prost::Message;

use crate::apply::decode_now;
use crate::index::{ListPosition, ListSpace};
use crate::keys::{Keys, after, read_posting};
use crate::{Shard, corrupt, listed};

/// How many entries a stream reads at first. Each later read doubles that, up to [`READ_MAX`].
const READ_FIRST: Knob<usize> = Knob::new("lists: entries of a cursor's first read", 32, &[1, 2]);
const READ_MAX: Knob<usize> = Knob::new("lists: entries of a cursor's later reads", 1_024, &[1, 4]);
/// A read also ends after this many bytes, because a row holds its memo, which may have megabytes.
const READ_BYTES_MAX: Knob<usize> =
    Knob::new("lists: bytes of a cursor's read", 1 << 20, &[1, 1_024]);

/// The time and run id of a row. It sorts in list order: newest first.
pub type ListPlace = (Reverse<i64>, String);

/// A range of keys: the first one, and the exclusive end.
type KeyRange = (Vec<u8>, Vec<u8>);

/// A snapshot of a shard's lists. It keeps old data alive, so it must not be held for long.
pub struct Lists<'a> {
    pub(crate) keys: Keys,
    pub(crate) view: Box<dyn StateView + 'a>,
}

/// The part of a list that a cursor reads.
#[derive(Clone, Copy, Debug)]
pub struct Section<'a> {
    /// The namespace whose list is read.
    pub namespace_id: &'a str,
    /// Which of its lists.
    pub space: ListSpace,
    /// The access path: the list itself, or an index.
    pub access: &'a Access,
    /// Bounds the time that orders the list: the close time of closed runs, else the start time.
    pub span: Span,
}

impl Shard {
    /// Takes a snapshot of the lists.
    #[must_use]
    pub fn lists(&self) -> Lists<'_> {
        Lists {
            keys: self.keys(),
            view: self.store().view(),
        }
    }
}

impl Lists<'_> {
    /// The shard's time at the snapshot. Nothing in the snapshot happened later.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn now(&self) -> Result<i64, StorageError> {
        decode_now(self.view.get(&self.keys.now())?)
    }

    /// How many runs of a namespace have each status, according to the counters. The slots in
    /// `moved`, which a split has given to another shard, are left out.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn counts(
        &self,
        namespace_id: &str,
        moved: std::ops::Range<u32>,
    ) -> Result<BTreeMap<i32, i64>, StorageError> {
        listed::counts(self.keys, self.view.as_ref(), namespace_id, moved)
    }

    /// Counts the entries of a section's access path, but no further than `max`. The planner
    /// compares paths by this.
    ///
    /// # Errors
    /// If the store fails.
    pub fn count(&self, section: &Section<'_>, max: usize) -> Result<usize, StorageError> {
        let mut count = 0;
        for (from, to) in self.ranges(section) {
            self.view.scan(&from, &to, &mut |_, _| {
                count += 1;
                count < max
            })?;
            if count >= max {
                break;
            }
        }
        Ok(count)
    }

    /// Opens a cursor over a section, which is the part of one list that a query reads. It starts at the beginning or
    /// after `position`.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn cursor<'a>(
        &'a self,
        section: &Section<'_>,
        position: Option<&ListPosition>,
    ) -> Result<Cursor<'a>, StorageError> {
        // A stream is a range of keys in list order, and the cursor merges them. `Scan` reads the list itself, and
        // `Points` the index entries of single values. A `Range` of values is not in list order, so it is read whole
        // and sorted.
        let mut streams = Vec::new();
        match section.access {
            Access::Scan => {
                let prefix = self.keys.list_space(section.namespace_id, section.space);
                streams.push(self.lazy_stream(prefix, section, position));
            }
            Access::Points(points) => {
                for point in points {
                    streams.push(self.point_stream(point, section, position)?);
                }
            }
            Access::Range(_) => streams.push(self.sorted_section(section, position)?),
        }

        // `Cursor::peek` cannot read, so each stream must have its next entry in its buffer.
        for stream in &mut streams {
            stream.fill(self.view.as_ref())?;
        }

        Ok(Cursor {
            lists: self,
            namespace_id: section.namespace_id.to_string(),
            space: section.space,
            streams,
            last_place: None,
        })
    }

    /// The stream of the rows with one value, one workflow id or one run id.
    fn point_stream(
        &self,
        point: &Point,
        section: &Section<'_>,
        position: Option<&ListPosition>,
    ) -> Result<Stream, StorageError> {
        match point {
            Point::Posting(posting) => {
                let prefix = self.postings(section, posting);
                Ok(self.lazy_stream(prefix, section, position))
            }
            Point::Workflow(_) | Point::Run(_) => {
                self.sorted_range(self.point_range(section, point), section, position)
            }
        }
    }

    /// The prefix of the postings of one value in a section's list.
    fn postings(&self, section: &Section<'_>, posting: &[u8]) -> Vec<u8> {
        self.keys
            .postings(section.namespace_id, section.space, posting)
    }

    /// The ranges of keys that are read for a section, the part of one list that a query reads: the list itself
    /// (`Scan`), the index entries of single values (`Points`), or a range of an index. The section's span of time
    /// narrows only those that are in list order.
    fn ranges(&self, section: &Section<'_>) -> Vec<KeyRange> {
        match section.access {
            Access::Scan => {
                let prefix = self.keys.list_space(section.namespace_id, section.space);
                vec![range_within(prefix, section.span)]
            }
            Access::Points(points) => points
                .iter()
                .map(|point| self.point_range(section, point))
                .collect(),
            Access::Range(Range::Postings(first, last)) => {
                let from = self.postings(section, first);
                let to = after(&self.postings(section, last));
                vec![(from, to)]
            }
            Access::Range(Range::WorkflowIds(id_prefix)) => {
                let from = self
                    .keys
                    .listed_by_workflows(section.namespace_id, id_prefix);
                let to = after(&from);
                vec![(from, to)]
            }
        }
    }

    /// The range of the index entries for one value, one workflow id or one run id.
    fn point_range(&self, section: &Section<'_>, point: &Point) -> KeyRange {
        let from = match point {
            Point::Posting(posting) => {
                return range_within(self.postings(section, posting), section.span);
            }
            Point::Workflow(id) => self.keys.listed_by_workflow(section.namespace_id, id),
            Point::Run(run_id) => self.keys.listed(section.namespace_id, run_id),
        };
        let to = after(&from);
        (from, to)
    }

    /// A stream over the keys with this prefix, which are in list order: the list itself, or the postings (index
    /// entries) of one value. It covers the section's span of time, after `position`. Nothing is read yet.
    fn lazy_stream(
        &self,
        prefix: Vec<u8>,
        section: &Section<'_>,
        position: Option<&ListPosition>,
    ) -> Stream {
        let (mut from, to) = range_within(prefix.clone(), section.span);
        debug_assert!(
            from.starts_with(&prefix),
            "rows of another list would be shown"
        );

        // The keys of the list itself have the rows as their values. A posting only leads to a row.
        let has_rows = *section.access == Access::Scan;
        if let Some(ListPosition { time_ns, run_id }) = position {
            let last_key = if has_rows {
                self.keys
                    .list(section.namespace_id, section.space, *time_ns, run_id)
            } else {
                self.keys.posting(&prefix, *time_ns, run_id)
            };
            from = from.max(after(&last_key));
        }

        Stream {
            from,
            to,
            has_rows,
            read_count: READ_FIRST.get(),
            buffer: VecDeque::new(),
        }
    }

    /// Reads all index entries of a section, and returns them as one stream in list order.
    fn sorted_section(
        &self,
        section: &Section<'_>,
        position: Option<&ListPosition>,
    ) -> Result<Stream, StorageError> {
        let mut stream = Stream::default();
        for range in self.ranges(section) {
            let entries = self.sorted_range(range, section, position)?.buffer;
            stream.buffer.extend(entries);
        }

        sometimes!(stream.buffer.len() > 1, "lists: range of an index sorted");
        let entries = stream.buffer.make_contiguous();
        entries.sort_by(|a, b| a.place.cmp(&b.place));
        Ok(stream)
    }

    /// Reads a whole range of an index. Returns a stream, in list order, of its runs that are in the
    /// section's list and span, and come after `position`.
    fn sorted_range(
        &self,
        (from, to): KeyRange,
        section: &Section<'_>,
        position: Option<&ListPosition>,
    ) -> Result<Stream, StorageError> {
        let mut places = if self.keys.is_listed_by_workflow(&from) {
            self.places_by_workflow(&from, &to, section)?
        } else {
            self.places_of_entries(&from, &to, section)?
        };

        let Span { from_ns, to_ns } = section.span;
        places.retain(|(Reverse(time_ns), run_id)| {
            let is_after_position = position.is_none_or(|position| {
                (Reverse(*time_ns), run_id) > (Reverse(position.time_ns), &position.run_id)
            });
            (from_ns..=to_ns).contains(time_ns) && is_after_position
        });

        let buffer = places
            .into_iter()
            .map(|place| Entry { place, row: None })
            .collect();
        Ok(Stream {
            buffer,
            ..Stream::default()
        })
    }

    /// The places (time and run id) in the section's list that a range of index entries leads to. Those
    /// are postings, which index a value, or pointers, which index a run id.
    fn places_of_entries(
        &self,
        from: &[u8],
        to: &[u8],
        section: &Section<'_>,
    ) -> Result<BTreeSet<ListPlace>, StorageError> {
        let mut places = BTreeSet::new();
        let mut is_damaged = false;

        self.view.scan(from, to, &mut |key, value| {
            // A posting has no value, and its key ends with the place. A pointer's value is the key
            // of the row, which may be in another list.
            let is_posting = value.is_empty();
            let place = if is_posting {
                read_posting(key)
            } else {
                self.keys
                    .read_place(section.namespace_id, section.space, value)
            };

            if let Some((time_ns, run_id)) = place {
                places.insert((Reverse(time_ns), run_id));
            } else if is_posting {
                is_damaged = true;
            }
            true
        })?;

        if is_damaged {
            return Err(corrupt("an index", "a posting does not decode"));
        }
        Ok(places)
    }

    /// The places in the section's list of the runs in a range of the index by workflow id.
    fn places_by_workflow(
        &self,
        from: &[u8],
        to: &[u8],
        section: &Section<'_>,
    ) -> Result<BTreeSet<ListPlace>, StorageError> {
        let mut run_ids = Vec::new();
        self.view.scan(from, to, &mut |key, _| {
            // The run id follows the terminator of the workflow id, whose last byte is 1.
            if let Some(run_id) = key.rsplit(|byte| *byte == 1).next() {
                run_ids.push(run_id.to_vec());
            }
            true
        })?;

        // This index has no times, so each run's pointer must be followed.
        let mut places = BTreeSet::new();
        for run_id in run_ids {
            let run_id =
                String::from_utf8(run_id).map_err(|error| corrupt("a listed run", error))?;
            let pointer_key = self.keys.listed(section.namespace_id, &run_id);
            let Some(row_key) = self.view.get(&pointer_key)? else {
                continue;
            };

            let place = self
                .keys
                .read_place(section.namespace_id, section.space, &row_key);
            if let Some((time_ns, run_id)) = place {
                places.insert((Reverse(time_ns), run_id));
            }
        }
        Ok(places)
    }
}

/// The keys under `prefix` whose time is within `span`. They must be in list order, so the range
/// begins at the latest time.
fn range_within(prefix: Vec<u8>, span: Span) -> KeyRange {
    let from = Keys::listed_at(prefix.clone(), span.to_ns);
    let to = after(&Keys::listed_at(prefix, span.from_ns));
    (from, to)
}

/// A row that a stream has read ahead.
struct Entry {
    place: ListPlace,
    /// `None` if the entry came from an index, and the row has yet to be read.
    row: Option<VisibilityRecord>,
}

impl Entry {
    fn of_list_row(value: &[u8]) -> Result<Self, StorageError> {
        let row = VisibilityRecord::decode(value).map_err(|error| corrupt("a list row", error))?;
        let ListPosition { time_ns, run_id } = ListPosition::of(&row);
        Ok(Self {
            place: (Reverse(time_ns), run_id),
            row: Some(row),
        })
    }

    fn of_posting(key: &[u8]) -> Result<Self, StorageError> {
        let (time_ns, run_id) =
            read_posting(key).ok_or_else(|| corrupt("an index", "a posting does not decode"))?;
        Ok(Self {
            place: (Reverse(time_ns), run_id),
            row: None,
        })
    }
}

/// A source of entries in list order.
#[derive(Default)]
struct Stream {
    /// The keys `from..to` have yet to be read. Once the range is empty, only `buffer` is left.
    from: Vec<u8>,
    to: Vec<u8>,
    /// Whether the range is the list itself, and not postings.
    has_rows: bool,
    /// How many entries the next read takes.
    read_count: usize,
    buffer: VecDeque<Entry>,
}

impl Stream {
    fn next_place(&self) -> Option<&ListPlace> {
        self.buffer.front().map(|entry| &entry.place)
    }

    /// Reads the next entries if the buffer is empty. Afterwards an empty buffer means that the
    /// stream has ended.
    fn fill(&mut self, view: &dyn StateView) -> Result<(), StorageError> {
        if !self.buffer.is_empty() || self.from >= self.to {
            return Ok(());
        }

        let mut failure = None;
        let mut last_key = None;
        let mut bytes = 0;
        view.scan(&self.from, &self.to, &mut |key, value| {
            let entry = if self.has_rows {
                Entry::of_list_row(value)
            } else {
                Entry::of_posting(key)
            };
            match entry {
                Ok(entry) => self.buffer.push_back(entry),
                Err(error) => failure = Some(error),
            }

            last_key = Some(key.to_vec());
            bytes += value.len();
            failure.is_none() && self.buffer.len() < self.read_count && bytes < READ_BYTES_MAX.get()
        })?;
        if let Some(error) = failure {
            return Err(error);
        }

        // A scan that no limit has stopped has reached the end of the range.
        let is_buffer_full = self.buffer.len() >= self.read_count;
        sometimes!(is_buffer_full, "lists: cursor reads another batch");
        let next_from = match last_key {
            Some(key) if is_buffer_full || bytes >= READ_BYTES_MAX.get() => after(&key),
            _ => self.to.clone(),
        };
        debug_assert!(
            next_from > self.from,
            "a stream that does not move on would be read for ever"
        );

        self.from = next_from;
        self.read_count = (self.read_count * 2).min(READ_MAX.get());
        Ok(())
    }
}

/// Iterates over the rows of a section in list order.
pub struct Cursor<'a> {
    lists: &'a Lists<'a>,
    namespace_id: String,
    space: ListSpace,
    streams: Vec<Stream>,
    /// The place of the row that was taken last, to skip duplicates.
    last_place: Option<ListPlace>,
}

impl Cursor<'_> {
    /// The place of the next row, or `None` at the end.
    #[must_use]
    pub fn peek(&self) -> Option<&ListPlace> {
        self.streams.iter().filter_map(Stream::next_place).min()
    }

    /// Advances the cursor, and returns the next row.
    ///
    /// It returns `None` for a duplicate, when several values lead to the same row. So only
    /// [`Cursor::peek`] tells whether the cursor has ended.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn take(&mut self) -> Result<Option<VisibilityRecord>, StorageError> {
        let next_stream = self
            .streams
            .iter_mut()
            .filter(|stream| !stream.buffer.is_empty())
            .min_by(|a, b| a.next_place().cmp(&b.next_place()));
        let Some(stream) = next_stream else {
            return Ok(None);
        };
        let Some(Entry { place, row }) = stream.buffer.pop_front() else {
            return Ok(None);
        };
        stream.fill(self.lists.view.as_ref())?;

        if self.last_place.as_ref() == Some(&place) {
            return Ok(None);
        }
        self.last_place = Some(place.clone());

        // An entry of the list itself comes with its row. One of an index has only the row's place (time and run id).
        match row {
            Some(row) => Ok(Some(row)),
            None => self.read_row(&place).map(Some),
        }
    }

    /// Reads the row that an index entry leads to.
    fn read_row(
        &self,
        (Reverse(time_ns), run_id): &ListPlace,
    ) -> Result<VisibilityRecord, StorageError> {
        let Lists { keys, view } = self.lists;
        let key = keys.list(&self.namespace_id, self.space, *time_ns, run_id);
        let Some(value) = view.get(&key)? else {
            return Err(corrupt("an index", "it leads to no row"));
        };
        VisibilityRecord::decode(value).map_err(|error| corrupt("a list row", error))
    }
}
