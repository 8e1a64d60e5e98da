//! The state machine of a bare group. It keeps a row for each command, and a hash chain over all of them.
//!
//! Like a shard it has a cache, which is wrong once its rows were replaced. It tells the [`Record`] all that it applies.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};

use bytes::{Buf, Bytes};
use mainstay_base::sync::lock;
use mainstay_consensus::{Entry, Machine, StateRange, applied_index};
use mainstay_storage::{StateBatch, StateStore, StorageError};

use super::doubt::{Damage, Doubt};
use super::record::{Committed, Outcome, Record};

/// The first byte of all keys.
const SPACE: u8 = 7;
const CHAIN_KEY: [u8; 2] = [SPACE, b'c'];
const POSITION_KEY: [u8; 2] = [SPACE, b'p'];
const COMMAND_TABLE: u8 = b'r';
const WRONG_KEY: [u8; 2] = [SPACE, b'w'];

/// A machine whose entries write much takes only some of them at once.
const ENTRIES_AT_ONCE: usize = 7;

/// The rows of one replica.
#[derive(Clone)]
pub struct Rows(pub Arc<dyn StateStore>);

impl Rows {
    pub fn range(&self) -> StateRange {
        StateRange {
            store: Arc::clone(&self.0),
            from: vec![SPACE],
            to: vec![SPACE + 1],
            mark: POSITION_KEY.into(),
        }
    }

    /// The index of the last entry that the rows contain.
    pub fn applied(&self) -> Option<u64> {
        applied_index(self.0.get(&POSITION_KEY).ok()??).ok()?
    }

    /// The numbers of the commands that have a row.
    pub fn commands(&self) -> BTreeSet<u64> {
        let mut commands = BTreeSet::new();
        let (from, to) = ([SPACE, COMMAND_TABLE], [SPACE, COMMAND_TABLE + 1]);
        let scanned = self.0.scan(&from, &to, &mut |_, mut data| {
            commands.insert(data.get_u64());
            true
        });
        scanned.expect("the rows are readable");

        commands
    }

    /// Durably writes a row that no entry wrote. Replicas with the same `mistake` have the same rows.
    pub fn plant_wrong_row(&self, mistake: u8) {
        let mut batch = StateBatch::new();
        batch.put(WRONG_KEY, vec![mistake]);
        self.write_durably(batch);
    }

    pub fn remove_wrong_row(&self) {
        let mut batch = StateBatch::new();
        batch.delete(WRONG_KEY);
        self.write_durably(batch);
    }

    fn write_durably(&self, batch: StateBatch) {
        self.0.write(batch).expect("the rows are writable");
        self.0.flush().expect("the rows are writable");
    }

    /// The mistake of the row that no entry wrote, if there is one.
    pub fn mistake(&self) -> Option<u8> {
        let row = self.0.get(&WRONG_KEY).ok()??;
        row.first().copied()
    }

    /// Whether there are no rows of commands, as in a dormant replica.
    pub fn is_empty(&self) -> bool {
        self.0.get(&CHAIN_KEY) == Ok(None)
    }

    fn chain(&self) -> Result<u64, StorageError> {
        let row = self.0.get(&CHAIN_KEY)?;
        Ok(row.map_or(0, |mut row| row.get_u64()))
    }
}

/// The machine of one process.
pub struct ChainMachine {
    node: u64,
    rows: Rows,
    cached_chain: Mutex<u64>,
    record: Arc<Record>,
    doubt: Arc<Doubt>,
}

impl ChainMachine {
    pub fn open(node: u64, rows: Rows, record: Arc<Record>, doubt: Arc<Doubt>) -> Self {
        let chain = rows.chain().expect("the rows are readable");

        Self {
            node,
            rows,
            cached_chain: Mutex::new(chain),
            record,
            doubt,
        }
    }
}

fn wrong_checksum() -> StorageError {
    StorageError::Corrupt("checksum of a row".into())
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Machine for ChainMachine {
    type Reply = u64;

    fn applied(&self) -> Result<Option<Bytes>, StorageError> {
        self.rows.0.get(&POSITION_KEY)
    }

    fn durable(&self) -> Result<Option<Bytes>, StorageError> {
        self.rows.0.get_persisted(&POSITION_KEY)
    }

    fn apply(
        &self,
        entries: &[Entry],
        position_after: &dyn Fn(usize) -> Bytes,
    ) -> Result<Vec<Option<u64>>, StorageError> {
        if self.doubt.damage() == Some(Damage::HotRow) {
            return Err(wrong_checksum());
        }
        self.doubt.check_apply();

        let mut chain = *lock(&self.cached_chain);
        let mut batch = StateBatch::new();
        let mut replies = Vec::new();

        for Entry { index, term, data } in entries.iter().take(ENTRIES_AT_ONCE) {
            let (index, term) = (*index, *term);
            let command = data.clone().map(|mut data| data.get_u64());
            self.record
                .note_entry(self.node, index, Committed { term, command });

            if let (Some(command), Some(data)) = (command, data) {
                chain = hash((chain, command));
                self.record
                    .note_outcome(self.node, command, Outcome { index, chain });

                let key = [&[SPACE, COMMAND_TABLE][..], &index.to_be_bytes()].concat();
                batch.put(key, data.clone());
            }
            replies.push(command.map(|_| index));
        }

        batch.put(CHAIN_KEY, chain.to_be_bytes().to_vec());
        batch.put(POSITION_KEY, position_after(replies.len()));
        self.rows.0.write(batch)?;
        *lock(&self.cached_chain) = chain;

        Ok(replies)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.rows.0.flush()
    }

    fn range(&self) -> StateRange {
        self.rows.range()
    }

    fn digest(&self, taken: &mut dyn FnMut()) -> Result<u64, StorageError> {
        if self.doubt.damage().is_some() {
            return Err(wrong_checksum());
        }

        let StateRange { from, to, .. } = self.range();
        let mut digest = 0;
        self.rows.0.scan(&from, &to, &mut |key, value| {
            digest = hash((digest, key, value));
            true
        })?;
        taken();

        Ok(digest)
    }

    fn keep_evidence(&self, _reason: &str) {
        self.doubt.note_evidence();
    }

    fn replaced(&self) -> Result<(), StorageError> {
        *lock(&self.cached_chain) = self.rows.chain()?;
        self.doubt.note_replaced();

        Ok(())
    }
}
