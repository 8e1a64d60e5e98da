//! What the tests share: a cluster on loopback, a state machine that keeps every command as a row, and stores whose
//! power can be cut.

#![allow(dead_code)]

pub mod cluster;
pub mod ledger;
pub mod proven;
pub mod rows;
pub mod wire;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use mainstay_storage::{
    LogBounds, LogOp, LogStore, MemoryLog, MemoryState, StateBatch, StateStore, StateView,
    StorageError, Usage, Visit,
};

pub use rows::Rows;

/// Whether anything still reaches the disks.
#[derive(Debug)]
pub struct Power {
    on: AtomicBool,
    /// Milliseconds that each sync of the log takes more than it would.
    sync_takes: AtomicU64,
    /// Read by what changes the disks, written by who wants them to stand still.
    moment: RwLock<()>,
}

impl Default for Power {
    fn default() -> Self {
        Self {
            on: AtomicBool::new(true),
            sync_takes: AtomicU64::new(0),
            moment: RwLock::default(),
        }
    }
}

impl Power {
    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::SeqCst)
    }

    pub fn cut(&self) {
        self.on.store(false, Ordering::SeqCst);
    }

    /// From now on each sync of the log takes so long.
    pub fn slow_syncs(&self, takes: Duration) {
        let millis = takes.as_millis().try_into().expect("is short");
        self.sync_takes.store(millis, Ordering::SeqCst);
    }

    /// Both disks at one moment.
    pub fn at_once<T>(&self, look: impl FnOnce() -> T) -> T {
        let _still = self.moment.write().expect("not poisoned");
        look()
    }

    fn change<T>(&self, change: impl FnOnce() -> T) -> T {
        let _moment = self.moment.read().expect("not poisoned");
        change()
    }
}

/// A state that pretends to work when its power is cut, and stands still for a look at both disks.
pub struct State {
    pub disk: Arc<MemoryState>,
    pub power: Arc<Power>,
}

impl StateView for State {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.disk.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.disk.scan(from, to, visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.disk.scan_reverse(from, to, visit)
    }
}

impl StateStore for State {
    fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        if self.power.is_on() {
            self.power.change(|| self.disk.write(batch))
        } else {
            Ok(())
        }
    }

    fn flush(&self) -> Result<(), StorageError> {
        if self.power.is_on() {
            self.power.change(|| self.disk.flush())
        } else {
            Ok(())
        }
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.disk.get_persisted(key)
    }

    fn view(&self) -> Box<dyn StateView + '_> {
        self.disk.view()
    }

    fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
        self.disk.export()
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        self.disk.usage()
    }
}

/// A log that pretends to work when its power is cut.
pub struct Log {
    pub disk: Arc<MemoryLog>,
    pub power: Arc<Power>,
}

impl LogStore for Log {
    fn write(&self, ops: &[LogOp]) -> Result<(), StorageError> {
        if self.power.is_on() {
            self.power.change(|| self.disk.write(ops))
        } else {
            Ok(())
        }
    }

    fn sync(&self) -> Result<(), StorageError> {
        std::thread::sleep(Duration::from_millis(
            self.power.sync_takes.load(Ordering::SeqCst),
        ));
        if self.power.is_on() {
            self.power.change(|| self.disk.sync())
        } else {
            Ok(())
        }
    }

    fn scan(
        &self,
        group: u32,
        range: Range<u64>,
        visit: &mut dyn FnMut(u64, Bytes) -> bool,
    ) -> Result<(), StorageError> {
        self.disk.scan(group, range, visit)
    }

    fn bounds(&self, group: u32) -> Result<LogBounds, StorageError> {
        self.disk.bounds(group)
    }

    fn vote(&self, group: u32) -> Result<Option<Bytes>, StorageError> {
        self.disk.vote(group)
    }

    fn committed(&self, group: u32) -> Result<Option<Bytes>, StorageError> {
        self.disk.committed(group)
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        self.disk.usage()
    }
}
