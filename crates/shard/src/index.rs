//! The rows that are read across entities: tasks by queue, timers by due time, runs in list order, namespaces.

use bytes::Bytes;
use mainstay_api::record::{
    EntityMessage, ListSpace as Space, TaskRow, TimerRow, VisibilityRecord,
};
use mainstay_api::wire::NamedMessage;
use mainstay_engine::{Change, MessageId};
use mainstay_storage::StorageError;
use mainstay_visibility::Openness;
use mainstay_visibility::plan::{Plan, Span};
use prost::Message;

use crate::keys::after;
use crate::overlay::Overlay;
use crate::{Shard, decode, listed};

/// Which rows a list reads: each kind has an order of its own. The number is part of the stored key and of page tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum ListSpace {
    /// Open runs, by start, newest first.
    Open = 0,
    /// Closed runs, by close, newest first.
    Closed = 1,
    /// Schedules, by creation, newest first.
    Schedules = 2,
    /// Batch jobs, by start, newest first.
    Batches = 3,
    /// Standalone Nexus operations, by start, newest first.
    NexusOperations = 4,
    /// Standalone activities, by start, newest first.
    Activities = 5,
}

/// A position in a list: that of the last row which the reader has seen.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListPosition {
    /// Start or close time of that row, in nanoseconds.
    pub time_ns: i64,
    /// Its run.
    pub run_id: String,
}

impl ListPosition {
    /// The position of this row.
    #[must_use]
    pub fn of(row: &VisibilityRecord) -> Self {
        let time_ns = if ListSpace::of(row) == ListSpace::Closed {
            row.close_ns
        } else {
            row.start_ns
        };
        Self {
            time_ns,
            run_id: row.run_id.clone(),
        }
    }
}

/// Translates one change of the engine into writes to the overlay.
pub(crate) fn write(overlay: &mut Overlay<'_>, change: &Change) -> Result<(), StorageError> {
    let keys = overlay.keys;
    match change {
        Change::Put { entity, row, value } => {
            overlay.put(overlay.row_key(entity, row), value.clone())
        }
        Change::Delete { entity, row } => overlay.delete(overlay.row_key(entity, row)),
        Change::AddTask(row) => overlay.put(keys.task(row), row.encode_to_vec().into()),
        Change::RemoveTask(row) => overlay.delete(keys.task(row)),
        Change::AddTimer(row) => overlay.put(keys.timer(row), row.encode_to_vec().into()),
        Change::RemoveTimer(row) => overlay.delete(keys.timer(row)),
        Change::PutVisibility(row) => listed::put(overlay, row)?,
        Change::RemoveVisibility(row) => listed::remove(overlay, row)?,
        Change::PutNamespace(record) => overlay.put_namespace(record),
        Change::PutMessage(message) => {
            debug_assert!(
                message_id(message).is_some(),
                "a message of no slot would be lost"
            );
            if let Some(id) = message_id(message) {
                overlay.put(keys.message(id), message.encode_to_vec().into());
            }
        }
        Change::RemoveMessage(id) => overlay.delete(keys.message(*id)),
        Change::PutOutcome(id, outcome) => {
            overlay.put(keys.message_outcome(*id), outcome.encode_to_vec().into())
        }
        Change::RaiseLowWaterMark(lowest) => raise_low_water_mark(overlay, *lowest)?,
        Change::RemoveNamespace(id) => overlay.remove_namespace(id),
    }
    Ok(())
}

/// The id of a message; none for a slot that does not exist, which no engine sends from.
#[must_use]
pub fn message_id(message: &EntityMessage) -> Option<MessageId> {
    let source_slot = u16::try_from(message.source_slot).ok()?;
    Some(MessageId {
        source_slot,
        sequence: message.sequence,
    })
}

/// Stores the low-water mark of a source slot, below which all of its messages are acknowledged, and deletes the
/// outcomes that were kept to deduplicate those. Both happen in one entry, so a late copy of a message meets either its
/// outcome or the mark.
fn raise_low_water_mark(overlay: &mut Overlay<'_>, lowest: MessageId) -> Result<(), StorageError> {
    let keys = overlay.keys;
    overlay.put(
        keys.message_low_water_mark(lowest.source_slot),
        Bytes::copy_from_slice(&lowest.sequence.to_be_bytes()),
    );

    let mut settled = Vec::new();
    let from = keys.message_outcome(MessageId {
        sequence: 0,
        ..lowest
    });
    overlay.visit(&from, &keys.message_outcome(lowest), &mut |key, _| {
        settled.push(key.to_vec());
        true
    })?;
    for key in settled {
        overlay.delete(key);
    }
    Ok(())
}

impl ListSpace {
    /// The list that a row is in.
    #[must_use]
    pub fn of(row: &VisibilityRecord) -> Self {
        match row.space() {
            Space::Schedule => Self::Schedules,
            Space::Batch => Self::Batches,
            Space::NexusOperation => Self::NexusOperations,
            Space::Activity => Self::Activities,
            Space::Unspecified if row.close_ns == 0 => Self::Open,
            Space::Unspecified => Self::Closed,
        }
    }

    /// Whether a query's plan rules out every row of this list.
    #[must_use]
    pub fn is_excluded(self, plan: &Plan) -> bool {
        match plan.openness {
            Some(Openness::Open) => self == Self::Closed,
            Some(Openness::Closed) => self == Self::Open,
            None => false,
        }
    }

    /// The time range of this list that a query's plan needs to read.
    #[must_use]
    pub fn span(self, plan: &Plan) -> Span {
        match self {
            Self::Open => plan.open,
            Self::Closed => plan.closed,
            Self::Schedules | Self::Batches | Self::NexusOperations | Self::Activities => Span::ALL,
        }
    }
}

impl Shard {
    /// Visits every task row, by kind, namespace, queue and sequence, until `visit` answers false.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn tasks(&self, visit: &mut dyn FnMut(TaskRow) -> bool) -> Result<(), StorageError> {
        let from = self.keys().tasks();
        self.records("a task row", &from, &after(&from), visit)
    }

    /// The task row with the kind, namespace, queue and sequence of this one.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn task(&self, key: &TaskRow) -> Result<Option<TaskRow>, StorageError> {
        self.store()
            .get(&self.keys().task(key))?
            .map(|bytes| decode("a task row", &bytes))
            .transpose()
    }

    /// Visits the timer rows due at `from_ns` or later, earliest first, until `visit` answers false.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn timers_from(
        &self,
        from_ns: i64,
        visit: &mut dyn FnMut(TimerRow) -> bool,
    ) -> Result<(), StorageError> {
        self.scan_timers(from_ns, &after(&self.keys().timers()), visit)
    }

    /// Like [`Self::timers_from`], but ends before the rows that are due at `until_ns`.
    ///
    /// # Errors
    /// As [`Self::timers_from`].
    pub fn timers_between(
        &self,
        from_ns: i64,
        until_ns: i64,
        visit: &mut dyn FnMut(TimerRow) -> bool,
    ) -> Result<(), StorageError> {
        self.scan_timers(from_ns, &self.keys().timers_from(until_ns), visit)
    }

    /// The end is a key, since no time as an exclusive bound would include the rows that are due at `i64::MAX`.
    fn scan_timers(
        &self,
        from_ns: i64,
        end_key: &[u8],
        visit: &mut dyn FnMut(TimerRow) -> bool,
    ) -> Result<(), StorageError> {
        let start_key = self.keys().timers_from(from_ns);
        self.records("a timer row", &start_key, end_key, visit)
    }

    /// Visits every message of the outbox, by source slot and sequence, until `visit` answers false.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn messages(
        &self,
        visit: &mut dyn FnMut(EntityMessage) -> bool,
    ) -> Result<(), StorageError> {
        let from = self.keys().outbox();
        self.records("a message", &from, &after(&from), visit)
    }

    /// One message of the outbox, as it is now.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn message(&self, id: MessageId) -> Result<Option<EntityMessage>, StorageError> {
        let value = self.store().get(&self.keys().message(id))?;
        value.map(|bytes| decode("a message", &bytes)).transpose()
    }

    /// Visits the runs of a namespace in list order behind `position`, until `visit` answers false.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn list(
        &self,
        namespace_id: &str,
        space: ListSpace,
        position: Option<&ListPosition>,
        visit: &mut dyn FnMut(VisibilityRecord) -> bool,
    ) -> Result<(), StorageError> {
        let prefix = self.keys().list_space(namespace_id, space);
        let from = match position {
            None => prefix.clone(),
            Some(position) => after(&self.keys().list(
                namespace_id,
                space,
                position.time_ns,
                &position.run_id,
            )),
        };

        self.records("a list row", &from, &after(&prefix), visit)
    }

    /// The list row of a run.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn list_row(
        &self,
        namespace_id: &str,
        run_id: &str,
    ) -> Result<Option<VisibilityRecord>, StorageError> {
        // The row under the run's id holds the key of its list row.
        let Some(key) = self
            .store()
            .get(&self.keys().listed(namespace_id, run_id))?
        else {
            return Ok(None);
        };

        self.store()
            .get(&key)?
            .map(|row| crate::decode("a list row", &row))
            .transpose()
    }

    /// Visits the namespaces that this shard's log knows.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn namespaces(
        &self,
        visit: &mut dyn FnMut(mainstay_api::record::NamespaceRecord) -> bool,
    ) -> Result<(), StorageError> {
        let from = self.keys().namespaces();
        self.records("a namespace", &from, &after(&from), visit)
    }

    /// Decodes and visits the rows in `from..to`, until `visit` returns false. `what` names a row that does not decode.
    pub(crate) fn records<M: NamedMessage>(
        &self,
        what: &str,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(M) -> bool,
    ) -> Result<(), StorageError> {
        let mut decode_error = None;
        self.store()
            .scan(from, to, &mut |_, value| match decode(what, value) {
                Ok(record) => visit(record),
                Err(error) => {
                    decode_error = Some(error);
                    false
                }
            })?;
        decode_error.map_or(Ok(()), Err)
    }
}
