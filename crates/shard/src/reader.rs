//! Reads of a shard's current state: the rows of an entity, and ranges of a run's history.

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

/// This many batches of history are read by their keys. For more, a scan costs less.
const BATCHES_READ_BY_KEY: usize = 4;

/// A batch of history: the id of its first event, and its events as stored.
pub type Batch = (i64, RawHistory);

impl Shard {
    /// Reads and decodes one row of an entity.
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
        let row = mainstay_engine::row_of_start(request_id);
        let Some(value) = self.store().get(&self.keys().row(entity, &row))? else {
            return Ok(None);
        };

        let run_id = <[u8; 16]>::try_from(value.as_ref())
            .map_err(|error| corrupt("a request's run", error))?;
        Ok(Some(RunId::from_bytes(run_id)))
    }

    /// The ids and decoded values of all rows in one table, in order of id. `run` is `None` for a
    /// table of the entity itself.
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
        let mut records = Vec::new();
        let mut failure = None;

        self.store()
            .scan(&prefix, &after(&prefix), &mut |key, value| {
                let id = key.get(prefix.len()..).unwrap_or_default();
                match decode_stored(Bytes::copy_from_slice(value)) {
                    Ok(record) => records.push((id.to_vec(), record)),
                    Err(error) => failure = Some(corrupt("a row", error)),
                }
                failure.is_none()
            })?;

        failure.map_or(Ok(records), Err)
    }

    /// The record that names the current run of a workflow id.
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

    /// The record of a run.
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

    /// Visits the batches of a run's history whose first event id is in `first..end`, until `visit`
    /// returns false. With `reverse`, the newest batch comes first.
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
        let key_of = |event_id: i64| [prefix.as_slice(), &event_id.to_be_bytes()].concat();

        let mut first = first.max(0);
        if !reverse {
            match self.read_batches_by_key(&key_of, first, end, visit)? {
                Some(next_event_id) => first = next_event_id,
                None => return Ok(()),
            }
        }

        let mut failure = None;
        let mut visit_row = |key: &[u8], value: &[u8]| {
            let first_event_id = key
                .get(prefix.len()..)
                .and_then(|id| <[u8; 8]>::try_from(id).ok())
                .map(i64::from_be_bytes);
            let events = RawHistory::decode(Bytes::copy_from_slice(value));
            let (Some(first_event_id), Ok(events)) = (first_event_id, events) else {
                failure = Some(corrupt("a batch of history", "does not decode"));
                return false;
            };
            visit((first_event_id, events))
        };

        let from = key_of(first);
        let to = key_of(end.max(0));
        if reverse {
            self.store().scan_reverse(&from, &to, &mut visit_row)?;
        } else {
            self.store().scan(&from, &to, &mut visit_row)?;
        }
        failure.map_or(Ok(()), Err)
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
        let mut last_batch: Option<Batch> = None;
        self.history(
            entity,
            run,
            0,
            event_id.saturating_add(1),
            true,
            &mut |batch| {
                last_batch = Some(batch);
                false
            },
        )?;

        let encoded = last_batch
            .and_then(|(first, batch)| batch.events.into_iter().nth((event_id - first) as usize));
        encoded
            .map(|encoded| decode("an event", &encoded))
            .transpose()
    }

    /// Visits the first few batches of `first..end` by looking up their keys. Workers and waiting
    /// clients ask for the newest events, which a lookup finds in memory.
    ///
    /// Returns the event id from which a scan must go on, or `None` if the range has ended or
    /// `visit` has returned false.
    fn read_batches_by_key(
        &self,
        key_of: &dyn Fn(i64) -> Vec<u8>,
        first: i64,
        end: i64,
        visit: &mut dyn FnMut(Batch) -> bool,
    ) -> Result<Option<i64>, StorageError> {
        let mut next_event_id = first;
        for _ in 0..BATCHES_READ_BY_KEY {
            if next_event_id >= end {
                return Ok(None);
            }
            // The range may begin in the middle of a batch. Then only a scan finds the next one.
            let Some(value) = self.store().get(&key_of(next_event_id))? else {
                break;
            };

            let batch =
                RawHistory::decode(value).map_err(|error| corrupt("a batch of history", error))?;
            let event_count = batch.events.len() as i64;
            if !visit((next_event_id, batch)) {
                return Ok(None);
            }
            // Event ids have no gaps, so the next batch begins right after this one.
            next_event_id += event_count.max(1);
        }
        Ok(Some(next_event_id))
    }
}
