//! Bugs of stores.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use mainstay_api::record::SlotsRecord;
use mainstay_base::features;
use mainstay_engine::Table;
use mainstay_storage::{
    LogBounds, LogOp, LogStore, StateBatch, StateOp, StateStore, StateView, StorageError, Usage,
    Visit,
};

use mainstay_sim_node::Around;
use prost::Message;

use super::Mutant;

/// A row's space within its shard: the byte after the shard's number, as the shard writes keys.
const SPACE: usize = 4;
const ENTITY: u8 = 1;
const TASK: u8 = 2;
const TIMER: u8 = 3;
const LIST: u8 = 4;
const OUTBOX: u8 = 8;
const MESSAGE_OUTCOME: u8 = 9;
const COMMAND_OUTCOME: u8 = 30;
/// No release has such rows.
const UNKNOWN: u8 = 99;
/// Ends the key of what a shard says of its slots.
const SLOTS: &[u8] = b"slots";
/// Ends the key of a shard's feature level.
const LEVEL: &[u8] = b"level";
/// Field 2000 of a message, with the value 1: no release knows it.
const UNKNOWN_FIELD: [u8; 3] = [0x80, 0x7d, 1];

/// A bug of stores, around those of a node. None if it is another kind of bug.
#[must_use]
pub fn around(mutant: Option<Mutant>) -> Option<Arc<dyn Around>> {
    let mutant = mutant.filter(|mutant| of_logs(*mutant) || of_states(*mutant))?;
    Some(Arc::new(Stores(mutant)))
}

fn of_logs(mutant: Mutant) -> bool {
    matches!(
        mutant,
        Mutant::SyncLate | Mutant::LoseLogSuffix | Mutant::PurgeTooFar | Mutant::ForgetVote
    )
}

fn of_states(mutant: Mutant) -> bool {
    matches!(
        mutant,
        Mutant::SkipStateFlush
            | Mutant::TearBatch
            | Mutant::DropTimerRow
            | Mutant::DropTaskRow
            | Mutant::DropBufferedEvent
            | Mutant::ForgetRequestIds
            | Mutant::DropListRow
            | Mutant::DropMessage
            | Mutant::ForgetMessageOutcomes
            | Mutant::ForgetCommandOutcomes
            | Mutant::KeepTimerRow
            | Mutant::KeepTaskRow
            | Mutant::ExportWithoutOutcomes
            | Mutant::ExportTorn
            | Mutant::RestartSequences
            | Mutant::WriteFieldEarly
            | Mutant::IndexWhenOpened
            | Mutant::TakeOwnLevel
            | Mutant::GoOnEarly
            | Mutant::BackUpBehind
    )
}

struct Stores(Mutant);

impl Around for Stores {
    fn log(&self, inner: Arc<dyn LogStore>) -> Arc<dyn LogStore> {
        if !of_logs(self.0) {
            return inner;
        }
        if self.0 == Mutant::LoseLogSuffix {
            lose_suffix(inner.as_ref());
        }
        Arc::new(Log {
            inner,
            mutant: self.0,
            held: Mutex::default(),
        })
    }

    fn state(&self, inner: Arc<dyn StateStore>, newest: u32) -> Arc<dyn StateStore> {
        if !of_states(self.0) {
            return inner;
        }
        if self.0 == Mutant::IndexWhenOpened && newest > features::FIRST {
            add_index(inner.as_ref());
        }
        Arc::new(State {
            inner,
            mutant: self.0,
            newest,
            batches: AtomicU64::new(0),
            flushed: Mutex::default(),
        })
    }
}

/// Writes a row for each listed run, as if a later release had one more index.
fn add_index(state: &dyn StateStore) {
    let mut index = StateBatch::new();
    let _ = state.scan(&[], &[0xff], &mut |key, _| {
        if space(key) == LIST {
            let mut key = key.to_vec();
            key[SPACE] = UNKNOWN;
            index.put(key, Bytes::new());
        }
        true
    });
    let _ = state.write(index);
}

/// Whether a key is that of a row about the whole cluster: the metadata group has them.
fn is_of_cluster(key: &[u8], name: &[u8]) -> bool {
    key == [&[0; SPACE + 1][..], name].concat()
}

fn space(key: &[u8]) -> u8 {
    key.get(SPACE).copied().unwrap_or_default()
}

fn lose_suffix(log: &dyn LogStore) {
    for group in 1..8 {
        if let Ok(LogBounds {
            first: Some(first),
            last: Some(last),
            ..
        }) = log.bounds(group)
            && last > first
        {
            let _ = log.write(&[LogOp::Truncate { group, from: last }]);
        }
    }
}

struct Log {
    inner: Arc<dyn LogStore>,
    mutant: Mutant,
    /// Written batches that a late sync has not passed on.
    held: Mutex<u64>,
}

impl LogStore for Log {
    fn write(&self, ops: &[LogOp]) -> Result<(), StorageError> {
        if self.mutant == Mutant::PurgeTooFar {
            let further = |op: &LogOp| match op {
                LogOp::Purge {
                    group,
                    upto,
                    mark,
                    position,
                } => LogOp::Purge {
                    group: *group,
                    upto: upto + 2,
                    mark: mark.clone(),
                    position: position.clone(),
                },
                other => other.clone(),
            };
            return self
                .inner
                .write(&ops.iter().map(further).collect::<Vec<_>>());
        }
        if self.mutant == Mutant::ForgetVote {
            let kept: Vec<LogOp> = ops
                .iter()
                .filter(|op| !matches!(op, LogOp::Vote { .. }))
                .cloned()
                .collect();
            return self.inner.write(&kept);
        }
        self.inner.write(ops)
    }

    fn sync(&self) -> Result<(), StorageError> {
        if self.mutant == Mutant::SyncLate {
            let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
            *held += 1;
            if !held.is_multiple_of(3) {
                return Ok(());
            }
        }
        self.inner.sync()
    }

    fn scan(
        &self,
        group: u32,
        range: Range<u64>,
        visit: &mut dyn FnMut(u64, Bytes) -> bool,
    ) -> Result<(), StorageError> {
        self.inner.scan(group, range, visit)
    }

    fn bounds(&self, group: u32) -> Result<LogBounds, StorageError> {
        self.inner.bounds(group)
    }

    fn vote(&self, group: u32) -> Result<Option<Bytes>, StorageError> {
        self.inner.vote(group)
    }

    fn committed(&self, group: u32) -> Result<Option<Bytes>, StorageError> {
        self.inner.committed(group)
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        self.inner.usage()
    }
}

struct State {
    inner: Arc<dyn StateStore>,
    mutant: Mutant,
    /// The newest feature level that the release knows which opened it.
    newest: u32,
    batches: AtomicU64,
    /// The rows as of the last two flushes, for [`Mutant::BackUpBehind`].
    flushed: Mutex<VecDeque<Arc<dyn StateView>>>,
}

impl State {
    /// Whether this change gets lost. Only some batches are hit, so that the bug is not all there is to see.
    fn loses(&self, number: u64, place: usize, op: &StateOp) -> bool {
        let key = match op {
            StateOp::Put(key, _) => key,
            StateOp::Delete(key) => {
                return number.is_multiple_of(20)
                    && match self.mutant {
                        Mutant::KeepTimerRow => space(key) == TIMER,
                        Mutant::KeepTaskRow => space(key) == TASK,
                        _ => false,
                    };
            }
            StateOp::DeleteRange(..) => return false,
        };
        let space = space(key);
        match self.mutant {
            Mutant::TearBatch => {
                number.is_multiple_of(20) && place as u64 == number / 20 % 4 && space == ENTITY
            }
            Mutant::DropTimerRow => number.is_multiple_of(20) && space == TIMER,
            Mutant::DropTaskRow => number.is_multiple_of(20) && space == TASK,
            Mutant::DropListRow => number.is_multiple_of(20) && space == LIST,
            Mutant::DropMessage => number.is_multiple_of(5) && space == OUTBOX,
            Mutant::ForgetMessageOutcomes => space == MESSAGE_OUTCOME,
            Mutant::ForgetCommandOutcomes => space == COMMAND_OUTCOME,
            Mutant::DropBufferedEvent => is_row_of(key, Table::Buffered),
            Mutant::ForgetRequestIds => is_row_of(key, Table::RequestId),
            _ => false,
        }
    }

    /// What is written in place of a value.
    fn changed(&self, key: &[u8], value: Bytes) -> Bytes {
        match self.mutant {
            Mutant::RestartSequences if key.ends_with(SLOTS) => restarted(value),
            Mutant::WriteFieldEarly if self.is_ahead(key) && is_row_of(key, Table::RunDetails) => {
                [value.as_ref(), &UNKNOWN_FIELD[..]].concat().into()
            }
            _ => value,
        }
    }

    /// Whether the release knows a higher feature level than the row's shard has.
    fn is_ahead(&self, key: &[u8]) -> bool {
        let level = [&key[..SPACE], &[0], LEVEL].concat();
        self.newest > features::FIRST && self.inner.get(&level).is_ok_and(|level| level.is_none())
    }
}

/// What a shard says of its slots, with a base of its sequences that is too low.
fn restarted(value: Bytes) -> Bytes {
    let Ok(mut record) = SlotsRecord::decode(value.clone()) else {
        return value;
    };
    record.sequence_base = record.sequence_base.min(1);
    record.encode_to_vec().into()
}

/// Whether a key is that of a run's row in this table: the entity's names end with `00 01`, then comes `01`, the run, and the table.
fn is_row_of(key: &[u8], table: Table) -> bool {
    if space(key) != ENTITY || key.len() <= SPACE + 5 {
        return false;
    }
    let rest = &key[SPACE + 3..];
    let end = |from: usize| {
        rest[from..]
            .windows(2)
            .position(|pair| pair == [0, 1])
            .map(|place| from + place + 2)
    };
    let Some(run) = end(0).and_then(end) else {
        return false;
    };
    rest.get(run) == Some(&1) && rest.get(run + 17) == Some(&(table as u8))
}

impl StateView for State {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if self.mutant == Mutant::TakeOwnLevel
            && self.newest > features::FIRST
            && is_of_cluster(key, LEVEL)
        {
            return Ok(Some(Bytes::copy_from_slice(&self.newest.to_be_bytes())));
        }
        self.inner.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.inner.scan(from, to, visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.inner.scan_reverse(from, to, visit)
    }
}

impl StateStore for State {
    fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        let number = self.batches.fetch_add(1, Ordering::Relaxed) + 1;
        let mut kept = StateBatch::new();
        for (place, op) in batch.into_ops().into_iter().enumerate() {
            if self.loses(number, place, &op) {
                continue;
            }
            match op {
                StateOp::Put(key, value) => {
                    let value = self.changed(&key, value);
                    kept.put(key, value);
                }
                StateOp::Delete(key) => kept.delete(key),
                StateOp::DeleteRange(from, to) => kept.delete_range(from, to),
            }
        }
        self.inner.write(kept)
    }

    fn flush(&self) -> Result<(), StorageError> {
        if self.mutant == Mutant::BackUpBehind {
            let mut flushed = self.flushed.lock().unwrap_or_else(PoisonError::into_inner);
            flushed.push_back(self.inner.export()?.into());
            if flushed.len() > 2 {
                flushed.pop_front();
            }
        }
        if self.mutant == Mutant::SkipStateFlush {
            Ok(())
        } else {
            self.inner.flush()
        }
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if self.mutant == Mutant::SkipStateFlush {
            self.inner.get(key)
        } else {
            self.inner.get_persisted(key)
        }
    }

    fn view(&self) -> Box<dyn StateView + '_> {
        self.inner.view()
    }

    fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
        let view = self.inner.export()?;
        Ok(match self.mutant {
            mutant @ (Mutant::ExportWithoutOutcomes | Mutant::ExportTorn) => {
                Box::new(Exported { view, mutant })
            }
            Mutant::GoOnEarly | Mutant::BackUpBehind => {
                let behind = self
                    .flushed
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .front()
                    .cloned();
                let store = Arc::clone(&self.inner);
                Box::new(InTurns {
                    view,
                    store,
                    behind,
                    asked: Mutex::default(),
                    own: Mutex::default(),
                })
            }
            _ => view,
        })
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        self.inner.usage()
    }
}

/// What a backup is made of, if not all groups are of one moment. Who reads a single group gets what it should.
struct InTurns {
    view: Box<dyn StateView>,
    store: Arc<dyn StateStore>,
    /// What every other group is read from. None: each is read as it is when its rows are first asked for.
    behind: Option<Arc<dyn StateView>>,
    /// Groups whose position was asked for.
    asked: Mutex<BTreeSet<Vec<u8>>>,
    /// What groups are read from.
    own: Mutex<BTreeMap<Vec<u8>, Arc<dyn StateView>>>,
}

impl InTurns {
    fn of(&self, from: &[u8]) -> Result<Option<Arc<dyn StateView>>, StorageError> {
        let group = from.get(..SPACE).unwrap_or_default().to_vec();
        if self
            .asked
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .len()
            < 2
        {
            return Ok(None);
        }
        let mut own = self.own.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(view) = own.get(&group) {
            return Ok(Some(Arc::clone(view)));
        }
        let view: Arc<dyn StateView> = match &self.behind {
            Some(_) if group.last().is_some_and(|number| number % 2 == 0) => return Ok(None),
            Some(behind) => Arc::clone(behind),
            None => self.store.export()?.into(),
        };
        own.insert(group, Arc::clone(&view));
        Ok(Some(view))
    }
}

impl StateView for InTurns {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let group = key.get(..SPACE).unwrap_or_default().to_vec();
        self.asked
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(group);
        self.view.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        match self.of(from)? {
            Some(own) => own.scan(from, to, visit),
            None => self.view.scan(from, to, visit),
        }
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.view.scan_reverse(from, to, visit)
    }
}

/// A state as another replica gets it.
struct Exported {
    view: Box<dyn StateView>,
    mutant: Mutant,
}

impl Exported {
    fn shows(&self, key: &[u8]) -> bool {
        let space = key.get(SPACE).copied().unwrap_or_default();
        match self.mutant {
            Mutant::ExportWithoutOutcomes => space != MESSAGE_OUTCOME && space != COMMAND_OUTCOME,
            _ => space != ENTITY || key.last().is_none_or(|last| last % 16 != 7),
        }
    }
}

impl StateView for Exported {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.view.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.view.scan(from, to, &mut |key, value| {
            !self.shows(key) || visit(key, value)
        })
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.view.scan_reverse(from, to, &mut |key, value| {
            !self.shows(key) || visit(key, value)
        })
    }
}
