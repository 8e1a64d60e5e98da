//! Tasks ask for the digest of a split's slots on the threads that all tasks share. A write that hangs must not block them.

use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use mainstay_base::sync::lock;
use mainstay_shard::{DigestGeneration, Shard};
use mainstay_storage::{
    MemoryState, StateBatch, StateStore, StateView, StorageError, Usage, Visit,
};

const SLOTS: (u32, u32) = (0, 256);
/// Only a call that is blocked takes so long.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A store whose writes tell that they have begun, and hang until the sender of `released` is dropped.
struct HangingStore {
    rows: MemoryState,
    begun: Sender<()>,
    released: Mutex<Receiver<()>>,
}

impl StateView for HangingStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.rows.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.rows.scan(from, to, visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.rows.scan_reverse(from, to, visit)
    }
}

impl StateStore for HangingStore {
    fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        self.begun.send(()).expect("the test waits");
        let _dropped = lock(&self.released).recv();
        self.rows.write(batch)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.rows.flush()
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.rows.get_persisted(key)
    }

    fn view(&self) -> Box<dyn StateView + '_> {
        self.rows.view()
    }

    fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
        self.rows.export()
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        self.rows.usage()
    }
}

fn generation(session: u64) -> DigestGeneration {
    DigestGeneration {
        session,
        installs: 0,
    }
}

#[test]
fn digest_is_read_ended_and_begun_while_a_write_hangs() {
    let (begun, has_begun) = mpsc::channel();
    let (release, released) = mpsc::channel();
    let store = HangingStore {
        rows: MemoryState::default(),
        begun,
        released: Mutex::new(released),
    };
    let shard = Shard::new(1, Arc::new(store));
    let begin = |session| {
        let ticket = shard.begin_slot_digest(SLOTS, generation(session));
        ticket.expect("they are slots").expect("it is new")
    };
    let ticket = begin(1);
    shard.scan_for_slot_digest(ticket).expect("scans");

    let (answered, has_answered) = mpsc::channel();
    let answer = thread::scope(|scope| {
        scope.spawn(|| shard.apply(&[], Bytes::new()).expect("applies"));
        has_begun.recv().expect("the position is written");

        scope.spawn(|| {
            assert_eq!(shard.slot_digest(generation(1)), Some(0));
            assert!(shard.keeps_slot_digest(ticket));
            shard.end_slot_digest(ticket);
            begin(2);
            answered.send(()).expect("the test waits");
        });
        let answer = has_answered.recv_timeout(TIMEOUT);
        drop(release);
        answer
    });

    assert_eq!(answer, Ok(()), "the calls wait for the write");
}
