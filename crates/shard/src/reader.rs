//! Reads of a shard as it is now: rows of an entity, and history by ranges of events.

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_api::record::{ExecutionRecord, RunRecord};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::wire::{NamedMessage, decode_stored};
use mainstay_base::RunId;
use mainstay_engine::{EntityKey, Row, Table};
use mainstay_storage::StorageError;
use prost::Message;

use crate::keys::after;
use crate::{Shard, corrupt, decode};

/// Batches that are looked up one by one. For more, a scan costs less.
const LOOKED_UP: usize = 4;

/// A batch of history: the id of its first event, and its events as stored.
pub type Batch = (i64, RawHistory);

impl Shard {
    /// One row, decoded.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn record<M: NamedMessage>(
        &self,
        entity: &EntityKey,
        row: &Row,
    ) -> Result<Option<M>, StorageError> {
        let value = self.store().get(&self.keys().row(entity, row))?;
        value
            .map(|bytes| decode_stored(bytes).map_err(|e| corrupt("a row", e)))
            .transpose()
    }

    /// The run that a start request began or was attached to, whichever run is current now.
    ///
    /// # Errors
    /// If the store fails or holds no run id there.
    pub fn run_of_start(
        &self,
        entity: &EntityKey,
        request_id: &str,
    ) -> Result<Option<RunId>, StorageError> {
        let value = self.store().get(
            &self
                .keys()
                .row(entity, &mainstay_engine::row_of_start(request_id)),
        )?;
        let id = value.map(|bytes| {
            <[u8; 16]>::try_from(bytes.as_ref()).map_err(|e| corrupt("a request's run", e))
        });
        Ok(id.transpose()?.map(RunId::from_bytes))
    }

    /// All rows of a table of a run, or of the entity itself, decoded, in order of id.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn records_of<M: NamedMessage>(
        &self,
        entity: &EntityKey,
        table: Table,
        run: Option<RunId>,
    ) -> Result<Vec<(Vec<u8>, M)>, StorageError> {
        let prefix = self.keys().rows(entity, table, run);
        let mut found = Vec::new();
        let mut failed = None;
        self.store().scan(
            &prefix,
            &after(&prefix),
            &mut |key, value| match decode_stored(Bytes::copy_from_slice(value)) {
                Ok(record) => {
                    found.push((key.get(prefix.len()..).unwrap_or_default().to_vec(), record));
                    true
                }
                Err(error) => {
                    failed = Some(corrupt("a row", error));
                    false
                }
            },
        )?;
        failed.map_or(Ok(found), Err)
    }

    /// What is current of a workflow id.
    ///
    /// # Errors
    /// As [`Shard::record`].
    pub fn execution(&self, entity: &EntityKey) -> Result<Option<ExecutionRecord>, StorageError> {
        self.record(
            entity,
            &Row {
                table: Table::Execution,
                run: None,
                id: Vec::new(),
            },
        )
    }

    /// A run.
    ///
    /// # Errors
    /// As [`Shard::record`].
    pub fn run(&self, entity: &EntityKey, run: RunId) -> Result<Option<RunRecord>, StorageError> {
        self.record(
            entity,
            &Row {
                table: Table::Run,
                run: Some(run),
                id: Vec::new(),
            },
        )
    }

    /// Visits the batches that begin in `first..end` (event ids), in order or newest first, until `visit` answers false.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn history(
        &self,
        entity: &EntityKey,
        run: RunId,
        first: i64,
        end: i64,
        reverse: bool,
        visit: &mut dyn FnMut(Batch) -> bool,
    ) -> Result<(), StorageError> {
        debug_assert!(
            first <= end,
            "a range of events is read forwards or backwards, but given in order"
        );
        let prefix = self.keys().rows(entity, Table::History, Some(run));
        let at = |id: i64| [prefix.as_slice(), &id.to_be_bytes()].concat();
        let mut first = first.max(0);
        if !reverse {
            match self.latest_history(&at, first, end, visit)? {
                Some(next) => first = next,
                None => return Ok(()),
            }
        }
        let (from, to) = (at(first), at(end.max(0)));
        let mut failed = None;
        let mut each = |key: &[u8], value: &[u8]| {
            let id = key
                .get(prefix.len()..)
                .and_then(|id| <[u8; 8]>::try_from(id).ok())
                .map(i64::from_be_bytes);
            let (Some(id), Ok(batch)) = (id, RawHistory::decode(Bytes::copy_from_slice(value)))
            else {
                failed = Some(corrupt("a batch of history", "does not decode"));
                return false;
            };
            visit((id, batch))
        };
        if reverse {
            self.store().scan_reverse(&from, &to, &mut each)?;
        } else {
            self.store().scan(&from, &to, &mut each)?;
        }
        failed.map_or(Ok(()), Err)
    }

    /// One event of a run's history.
    ///
    /// # Errors
    /// As [`Shard::record`].
    pub fn event(
        &self,
        entity: &EntityKey,
        run: RunId,
        event_id: i64,
    ) -> Result<Option<HistoryEvent>, StorageError> {
        if event_id < 1 {
            return Ok(None);
        }

        // The event is in the last batch that does not begin after it.
        let mut found: Option<Batch> = None;
        self.history(
            entity,
            run,
            0,
            event_id.saturating_add(1),
            true,
            &mut |batch| {
                found = Some(batch);
                false
            },
        )?;

        let encoded = found
            .and_then(|(first, batch)| batch.events.into_iter().nth((event_id - first) as usize));
        encoded
            .map(|encoded| decode("an event", &encoded))
            .transpose()
    }

    /// Looks up the first batches one by one: workers and waiting clients ask for the newest events, which are in memory. Returns where a scan has
    /// to go on; none if the range has ended, or `visit` wants no more.
    fn latest_history(
        &self,
        key: &dyn Fn(i64) -> Vec<u8>,
        first: i64,
        end: i64,
        visit: &mut dyn FnMut(Batch) -> bool,
    ) -> Result<Option<i64>, StorageError> {
        let mut next = first;
        for _ in 0..LOOKED_UP {
            if next >= end {
                return Ok(None);
            }
            // A batch may also begin before the range.
            let Some(value) = self.store().get(&key(next))? else {
                break;
            };
            let batch = RawHistory::decode(value).map_err(|e| corrupt("a batch of history", e))?;
            let count = batch.events.len() as i64;
            if !visit((next, batch)) {
                return Ok(None);
            }
            // The events of a run have numbers without gaps, and so have its batches.
            next += count.max(1);
        }
        Ok(Some(next))
    }
}
