//! A state machine that keeps each command as a row under its index, and answers the index. `sim/consensus` uses it,
//! too.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_consensus::{Entry, Machine, StateRange};
use mainstay_storage::{StateBatch, StateStore, StorageError};

pub struct Rows {
    pub group: u8,
    pub store: Arc<dyn StateStore>,
}

const POSITION: u8 = b'm';
const ROW: u8 = b'r';

impl Rows {
    pub fn new(group: u8, store: Arc<dyn StateStore>) -> Self {
        Self { group, store }
    }

    fn key(&self, table: u8, index: u64) -> Vec<u8> {
        [&[self.group, table][..], &index.to_be_bytes()].concat()
    }

    /// All commands with their indexes.
    pub fn all(&self) -> Vec<(u64, Bytes)> {
        let mut rows = Vec::new();
        let scanned = self.store.scan(
            &[self.group, ROW],
            &[self.group, ROW + 1],
            &mut |key, value| {
                let index = key[2..].try_into().expect("eight bytes of index");
                rows.push((u64::from_be_bytes(index), Bytes::copy_from_slice(value)));
                true
            },
        );
        scanned.expect("the store is readable");
        rows
    }
}

impl Machine for Rows {
    type Reply = u64;

    fn applied(&self) -> Result<Option<Bytes>, StorageError> {
        self.store.get(&self.key(POSITION, 0))
    }

    fn durable(&self) -> Result<Option<Bytes>, StorageError> {
        self.store.get_persisted(&self.key(POSITION, 0))
    }

    fn apply(
        &self,
        entries: &[Entry],
        position_after: &dyn Fn(usize) -> Bytes,
    ) -> Result<Vec<Option<Self::Reply>>, StorageError> {
        let (mut batch, mut replies) = (StateBatch::new(), Vec::new());
        // Not all of them, as a machine does whose entries write much.
        for Entry { index, data, .. } in entries.iter().take(7) {
            data.iter()
                .for_each(|data| batch.put(self.key(ROW, *index), data.clone()));
            replies.push(data.as_ref().map(|_| *index));
        }
        batch.put(self.key(POSITION, 0), position_after(replies.len()));
        self.store.write(batch)?;
        Ok(replies)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.store.flush()
    }

    fn range(&self) -> StateRange {
        StateRange {
            store: self.store.clone(),
            from: vec![self.group],
            to: vec![self.group + 1],
            mark: self.key(POSITION, 0),
        }
    }

    fn digest(&self, taken: &mut dyn FnMut()) -> Result<u64, StorageError> {
        let mut rows = Vec::new();
        self.store
            .scan(&[self.group], &[self.group + 1], &mut |key, value| {
                rows.extend_from_slice(key);
                rows.extend_from_slice(value);
                true
            })?;
        taken();
        Ok(rows.iter().fold(0, |sum, byte| {
            u64::wrapping_add(sum, u64::from(*byte)).wrapping_mul(31)
        }))
    }

    fn replaced(&self) -> Result<(), StorageError> {
        Ok(())
    }
}
