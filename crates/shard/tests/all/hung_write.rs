//! Tasks ask for the digest and the changed keys of a split's slots on the threads that all tasks share. A write that hangs
//! must not block them. It must block the threads that copy rows, which would miss it otherwise.

use std::collections::BTreeSet;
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
/// A call that is not blocked mostly ends within this time.
const MOMENT: Duration = Duration::from_millis(200);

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

/// A shard on a [`HangingStore`], the receiver that is told of its writes, and the sender that releases them.
fn hanging_shard() -> (Shard, Receiver<()>, Sender<()>) {
    let (begun, has_begun) = mpsc::channel();
    let (release, released) = mpsc::channel();
    let store = HangingStore {
        rows: MemoryState::default(),
        begun,
        released: Mutex::new(released),
    };
    (Shard::new(1, Arc::new(store)), has_begun, release)
}

#[test]
fn digest_is_read_ended_and_begun_while_a_write_hangs() {
    let (shard, has_begun, release) = hanging_shard();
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

#[test]
fn changes_are_tracked_and_taken_while_a_write_hangs() {
    let (shard, has_begun, release) = hanging_shard();

    let (answered, has_answered) = mpsc::channel();
    let answer = thread::scope(|scope| {
        scope.spawn(|| shard.apply(&[], Bytes::new()).expect("applies"));
        has_begun.recv().expect("the position is written");

        scope.spawn(|| {
            let changes = shard.track_changes(SLOTS).expect("they are slots");
            assert!(!changes.is_filling());
            assert_eq!(changes.take(), Some(BTreeSet::new()));
            drop(changes);
            answered.send(()).expect("the test waits");
        });
        let answer = has_answered.recv_timeout(TIMEOUT);
        drop(release);
        answer
    });

    assert_eq!(answer, Ok(()), "the calls wait for the write");
}

#[test]
fn rows_are_not_copied_while_a_write_hangs() {
    let (shard, has_begun, release) = hanging_shard();
    let target = Shard::new(2, Arc::new(MemoryState::default()));

    let (copied, has_copied) = mpsc::channel();
    let early_copy = thread::scope(|scope| {
        scope.spawn(|| shard.apply(&[], Bytes::new()).expect("applies"));
        has_begun.recv().expect("the position is written");

        scope.spawn(|| {
            shard.differences(&target, SLOTS, &[]).expect("compares");
            copied.send("all rows").expect("the test waits");
        });
        scope.spawn(|| {
            let mut keys = BTreeSet::new();
            shard.changed_rows(SLOTS, &mut keys).expect("reads");
            copied.send("changed rows").expect("the test waits");
        });
        let early_copy = has_copied.recv_timeout(MOMENT).ok();
        drop(release);
        early_copy
    });

    assert_eq!(early_copy, None);
    assert_eq!(has_copied.try_iter().count(), 2);
}
