//! The in-memory stores against the suite's models, with crashes that keep any number of unsynced batches.

use std::sync::Arc;

use mainstay_storage::suite::{LogSubject, StateSubject, Step, log_script, state_script};
use mainstay_storage::{LogStore, MemoryLog, MemoryState, RowCache, StateStore};
use proptest::prelude::*;

struct Log(MemoryLog);

impl LogSubject for Log {
    fn store(&self) -> &dyn LogStore {
        &self.0
    }

    fn crash(&mut self, luck: u8) {
        self.0
            .crash_keeping(usize::from(luck) % (self.0.unsynced() + 1));
    }
}

struct State(MemoryState);

impl StateSubject for State {
    fn store(&self) -> &dyn StateStore {
        &self.0
    }

    fn crash(&mut self, luck: u8) {
        self.0
            .crash_keeping(usize::from(luck) % (self.0.unflushed() + 1));
    }
}

/// A state with so little memory that it forgets rows all the time.
struct Remembered {
    store: Arc<MemoryState>,
    rows: RowCache,
}

impl Remembered {
    fn new(store: Arc<MemoryState>) -> Self {
        Self {
            rows: RowCache::new(
                Arc::clone(&store) as Arc<dyn StateStore>,
                |key| key.len() != 2,
                300,
            ),
            store,
        }
    }
}

impl StateSubject for Remembered {
    fn store(&self) -> &dyn StateStore {
        &self.rows
    }

    fn crash(&mut self, luck: u8) {
        self.store
            .crash_keeping(usize::from(luck) % (self.store.unflushed() + 1));
        *self = Self::new(Arc::clone(&self.store));
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(any::<Step>(), 0..60)
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_log_equals_its_model(script in steps()) {
        log_script(&mut Log(MemoryLog::default()), &script);
    }

    #[test]
    fn the_state_equals_its_model(script in steps()) {
        state_script(&mut State(MemoryState::default()), &script);
    }

    #[test]
    fn with_a_row_cache_it_equals_its_model(script in steps()) {
        state_script(&mut Remembered::new(Arc::default()), &script);
    }
}
