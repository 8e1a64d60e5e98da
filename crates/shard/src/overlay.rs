//! What a batch has changed so far, over what the store holds: later entries of a batch see earlier ones.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::record::{EntityMessage, MessageOutcome, NamespaceRecord, TimerRow};
use mainstay_api::wire::{NamedMessage, decode_stored};
use mainstay_base::RunId;
use mainstay_engine::{EntityKey, Fault, MessageId, Row, Store, Table};
use mainstay_storage::{Scan, StateBatch, StateView, StorageError};
use prost::Message;

use crate::keys::{self, Keys, after};
use crate::{corrupt, fault};

/// A store and the changes of one batch over it.
#[derive(Clone)]
pub(crate) struct Overlay<'a> {
    pub(crate) keys: Keys,
    view: &'a dyn StateView,
    /// The batch's changes by key. None is a deletion.
    written: BTreeMap<Vec<u8>, Option<Bytes>>,
    /// The bytes of all values that were looked up in the store or written. Assertions add to it, so no row may depend on it.
    pub(crate) bytes: Cell<usize>,
    /// A cache of the entity that was used last, and of the prefix of its keys.
    entity: RefCell<(EntityKey, Vec<u8>)>,
    /// A cache of the namespaces that this batch has read.
    namespaces: RefCell<BTreeMap<String, Arc<NamespaceRecord>>>,
    /// Whether a read of the store failed, or panicked. That is this replica's disk, and not the fault of an entry.
    store_failed: Cell<bool>,
    /// See [`mainstay_base::Failpoint`].
    pub(crate) failpoint: Option<String>,
}

impl<'a> Overlay<'a> {
    pub(crate) fn new(keys: Keys, view: &'a dyn StateView) -> Self {
        let no_entity = EntityKey {
            namespace_id: String::new(),
            workflow_id: String::new(),
        };
        Self {
            keys,
            view,
            written: BTreeMap::new(),
            bytes: Cell::new(0),
            entity: RefCell::new((no_entity, Vec::new())),
            namespaces: RefCell::default(),
            store_failed: Cell::new(false),
            failpoint: None,
        }
    }

    pub(crate) fn has_store_failed(&self) -> bool {
        self.store_failed.get()
    }

    /// Adds a value to [`Self::bytes`].
    fn count(&self, value: &Bytes) {
        self.bytes.set(self.bytes.get() + value.len());
    }

    /// Runs a read of the store, and notes whether it failed. The flag is set first, so that it stays set after a panic.
    fn read<T>(&self, read: impl FnOnce() -> Result<T, StorageError>) -> Result<T, StorageError> {
        let had_failed = self.store_failed.replace(true);
        let result = read();
        self.store_failed.set(had_failed || result.is_err());
        result
    }

    /// The key of a row.
    pub(crate) fn row_key(&self, entity: &EntityKey, row: &Row) -> Vec<u8> {
        let mut key = self.rows_key(entity, row.table, row.run);
        key.extend_from_slice(&row.id);
        key
    }

    /// The prefix of an entity's rows in a table. An entry's rows are mostly of one entity, so its part of the key is cached.
    fn rows_key(&self, entity: &EntityKey, table: Table, run: Option<RunId>) -> Vec<u8> {
        let mut cached = self.entity.borrow_mut();
        if cached.1.is_empty() || cached.0 != *entity {
            *cached = (entity.clone(), self.keys.entity(entity));
        }
        Keys::within(&cached.1, table, run)
    }

    pub(crate) fn put(&mut self, key: Vec<u8>, value: Bytes) {
        debug_assert!(
            !self.is_cached_namespace(&key),
            "the entries behind this one would not obey a change of their namespace"
        );
        debug_assert!(self.keys.owns(&key), "a shard writes below its own number");

        self.count(&value);
        self.written.insert(key, Some(value));
    }

    pub(crate) fn delete(&mut self, key: Vec<u8>) {
        debug_assert!(self.keys.owns(&key), "a shard deletes below its own number");
        self.written.insert(key, None);
    }

    /// Reads a key as the batch has left it, or else from the store.
    pub(crate) fn value(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        debug_assert!(self.keys.owns(key), "a shard reads below its own number");
        match self.written.get(key) {
            Some(value) => Ok(value.clone()),
            None => Ok(self
                .read(|| self.view.get(key))?
                .inspect(|value| self.count(value))),
        }
    }

    /// Reads and decodes a row. `what` names it in the error.
    pub(crate) fn record<M: NamedMessage>(
        &self,
        key: &[u8],
        what: &str,
    ) -> Result<Option<M>, StorageError> {
        self.value(key)?
            .map(|bytes| decode_stored(bytes).map_err(|e| corrupt(what, e)))
            .transpose()
    }

    /// Visits the keys in `from..to` in order, as they are with this batch's changes, until `visit` answers false.
    pub(crate) fn visit(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), StorageError> {
        debug_assert!(self.keys.owns(from), "a shard looks through its own rows");

        let scan = Scan {
            from,
            to,
            is_reverse: false,
        };
        let batch_rows = self
            .written
            .range::<[u8], _>(scan.bounds())
            .map(|(key, value)| (key.as_slice(), value.as_ref()));
        let visit = &mut |key: &[u8], value: &[u8]| visit(key, Bytes::copy_from_slice(value));

        scan.merged(
            batch_rows,
            &|below| self.read(|| self.view.scan(from, to, below)),
            visit,
        )
    }

    /// Whether a key is that of a cached namespace. Only [`Self::put_namespace`] may write it, since the cache would go stale.
    fn is_cached_namespace(&self, key: &[u8]) -> bool {
        let id = key
            .get(5..)
            .filter(|_| key.get(4) == Some(&keys::NAMESPACE));
        id.and_then(|id| std::str::from_utf8(id).ok())
            .is_some_and(|id| self.namespaces.borrow().contains_key(id))
    }

    /// Writes a namespace's row, and evicts it from the cache.
    pub(crate) fn put_namespace(&mut self, record: &NamespaceRecord) {
        debug_assert!(!record.id.is_empty(), "a namespace is found by its id");
        self.namespaces.borrow_mut().remove(&record.id);
        self.put(
            self.keys.namespace(&record.id),
            record.encode_to_vec().into(),
        );
    }

    /// Deletes a namespace's row, and evicts it from the cache.
    pub(crate) fn remove_namespace(&mut self, id: &str) {
        self.namespaces.borrow_mut().remove(id);
        self.delete(self.keys.namespace(id));
    }

    /// Turns the changes into a batch for the store, which has each key once.
    pub(crate) fn into_batch(self) -> StateBatch {
        let mut batch = StateBatch::new();
        for (key, change) in self.written {
            match change {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
        batch
    }
}

impl Store for Overlay<'_> {
    fn get(&self, entity: &EntityKey, row: &Row) -> Result<Option<Bytes>, Fault> {
        self.value(&self.row_key(entity, row)).map_err(fault)
    }

    /// Visits the ids and values of one table of an entity or run, from the id `from` on, until `visit` returns false.
    fn scan(
        &self,
        entity: &EntityKey,
        table: Table,
        run: Option<RunId>,
        from: &[u8],
        visit: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), Fault> {
        let prefix = self.rows_key(entity, table, run);
        let mut start = prefix.clone();
        start.extend_from_slice(from);

        let length = prefix.len();
        let visit_row = &mut |key: &[u8], value| {
            debug_assert!(
                key.starts_with(&prefix),
                "a run would have the rows of the next one"
            );
            visit(key.get(length..).unwrap_or_default(), value)
        };
        self.visit(&start, &after(&prefix), visit_row)
            .map_err(fault)
    }

    fn namespace(&self, id: &str) -> Result<Option<Arc<NamespaceRecord>>, Fault> {
        if let Some(cached) = self.namespaces.borrow().get(id) {
            return Ok(Some(Arc::clone(cached)));
        }

        let value = self.value(&self.keys.namespace(id)).map_err(fault)?;
        let Some(value) = value else { return Ok(None) };
        let record =
            NamespaceRecord::decode(value).map_err(|e| fault(corrupt("a namespace", e)))?;
        let record = Arc::new(record);

        self.namespaces
            .borrow_mut()
            .insert(id.to_string(), Arc::clone(&record));
        Ok(Some(record))
    }

    fn has_timer(&self, row: &TimerRow) -> Result<bool, Fault> {
        Ok(self.value(&self.keys.timer(row)).map_err(fault)?.is_some())
    }

    fn message(&self, id: MessageId) -> Result<Option<EntityMessage>, Fault> {
        self.record(&self.keys.message(id), "a message")
            .map_err(fault)
    }

    fn outcome(&self, id: MessageId) -> Result<Option<MessageOutcome>, Fault> {
        self.record(&self.keys.message_outcome(id), "the outcome of a message")
            .map_err(fault)
    }

    fn low_water_mark(&self, source_slot: u16) -> Result<u64, Fault> {
        let Some(value) = self
            .value(&self.keys.message_low_water_mark(source_slot))
            .map_err(fault)?
        else {
            return Ok(0);
        };
        let bytes = <[u8; 8]>::try_from(value.as_ref())
            .map_err(|e| fault(corrupt("a low-water mark of messages", e)))?;
        Ok(u64::from_be_bytes(bytes))
    }

    fn failpoint(&self) -> Option<&str> {
        self.failpoint.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mainstay_storage::{MemoryState, StateStore};

    #[test]
    fn a_scan_sees_the_store_with_the_batch_over_it() {
        let key = |number: u8| vec![0, 0, 0, 0, number];
        let store = MemoryState::default();
        let mut batch = StateBatch::new();
        for number in [1u8, 3, 5, 7] {
            batch.put(key(number), Bytes::from(vec![number]));
        }
        store.write(batch).expect("writes");
        let mut overlay = Overlay::new(Keys(0), &store);
        overlay.put(key(0), Bytes::from_static(b"a"));
        overlay.put(key(4), Bytes::from_static(b"b"));
        overlay.put(key(5), Bytes::from_static(b"c"));
        overlay.delete(key(3));
        overlay.put(key(9), Bytes::from_static(b"d"));
        let seen = |limit: usize| {
            let mut seen = Vec::new();
            let visit = &mut |key: &[u8], _: Bytes| {
                seen.push(key[4]);
                seen.len() < limit
            };
            overlay.visit(&key(0), &key(10), visit).expect("scans");
            seen
        };
        assert_eq!(seen(9), [0, 1, 4, 5, 7, 9]);
        assert_eq!(seen(3), [0, 1, 4]);
    }
}
