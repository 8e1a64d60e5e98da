//! The write-back cache shows what a plain store would, and its store gets fewer changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use mainstay_storage::{
    MemoryState, StateBatch, StateStore, StateView, StorageError, WriteBackCache, suite,
};
use proptest::prelude::*;

type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// The cache, and how many changes have reached its store.
fn cache(store: &Arc<MemoryState>, limit: usize) -> (WriteBackCache, Arc<AtomicUsize>) {
    let written = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&written);
    let count = move |changes| _ = counter.fetch_add(changes, Ordering::Relaxed);
    (
        WriteBackCache::new(store.clone(), limit, Box::new(count)),
        written,
    )
}

fn key(shard: u8, row: u8) -> Vec<u8> {
    vec![0, 0, 0, shard, row]
}

fn put(shard: u8, rows: impl IntoIterator<Item = u8>, value: &[u8]) -> StateBatch {
    let mut batch = StateBatch::new();
    rows.into_iter()
        .for_each(|row| batch.put(key(shard, row), value.to_vec()));
    batch
}

fn delete(shard: u8, rows: impl IntoIterator<Item = u8>) -> StateBatch {
    let mut batch = StateBatch::new();
    rows.into_iter()
        .for_each(|row| batch.delete(key(shard, row)));
    batch
}

fn scan(view: &dyn StateView, from: &[u8], to: &[u8], limit: usize, is_reverse: bool) -> Rows {
    let mut rows = Rows::new();
    let read = if is_reverse {
        StateView::scan_reverse
    } else {
        StateView::scan
    };
    let mut visit = |key: &[u8], value: &[u8]| {
        rows.push((key.to_vec(), value.to_vec()));
        rows.len() < limit
    };
    read(view, from, to, &mut visit).expect("reads");
    rows
}

fn all(view: &dyn StateView) -> Rows {
    scan(view, &[], &[1], usize::MAX, false)
}

#[test]
fn it_passes_the_suite() {
    for limit in [0, 1, 1 << 20] {
        suite::state(&cache(&Arc::default(), limit).0);
    }
}

#[test]
fn the_store_gets_only_what_is_left() {
    let store = Arc::default();
    let (cache, written) = cache(&store, 1 << 20);
    cache.write(put(1, [1], b"stored")).expect("writes");
    cache.write_back().expect("writes");
    for value in [b"a", b"b", b"c"] {
        cache.write(put(1, [1, 2, 3], value)).expect("writes");
    }
    cache.write(delete(1, [1, 2])).expect("writes");
    assert_eq!(written.swap(0, Ordering::Relaxed), 1);
    cache.write_back().expect("writes");
    assert_eq!(all(&*store), [(key(1, 3), b"c".to_vec())]);
    assert_eq!(
        written.load(Ordering::Relaxed),
        2,
        "the row that stays, and a tombstone for the one that was stored"
    );
}

#[test]
fn dirty_bytes_are_bounded_and_count_as_used() {
    let store = Arc::default();
    let (cache, _) = cache(&store, 10_000);
    for row in 0..200 {
        cache
            .write(put(row % 4, [row], &[0; 1_000]))
            .expect("writes");
        let dirty = cache.usage().expect("tells").used - store.usage().expect("tells").used;
        assert!((1_000..12_000).contains(&dirty), "{dirty} bytes");
    }
}

#[test]
fn a_failed_write_back_loses_nothing() {
    let store = Arc::new(MemoryState::with_limit(100));
    store.write(put(9, [0], &[0; 80])).expect("fits");
    let (cache, _) = cache(&store, 1 << 20);
    cache.write(put(1, [1, 2], &[1; 10])).expect("writes");
    assert!(matches!(cache.flush(), Err(StorageError::Full { .. })));
    cache.write(delete(1, [1])).expect("writes");
    let left = [(key(1, 2), vec![1; 10])];
    assert_eq!(scan(&cache, &key(1, 0), &key(1, 9), 9, false), left);
    store.write(delete(9, [0])).expect("writes");
    cache.flush().expect("fits");
    assert_eq!(all(&*store), left);
}

/// Each batch gives all rows of a shard one value, so a scan that mixes two moments sees two values.
#[test]
fn a_scan_sees_one_moment_while_other_threads_write_and_write_back() {
    let (cache, _) = cache(&Arc::default(), 1 << 20);
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                cache.flush().expect("flushes");
            }
        });
        scope.spawn(|| {
            for number in 0..2_000_u32 {
                // The rows of one batch are not those of the one before.
                let (gone, new) = if number % 2 == 0 {
                    (4..8, 0..4)
                } else {
                    (0..4, 4..8)
                };
                let mut batch = put(1, new, &number.to_be_bytes());
                gone.for_each(|row| batch.delete(key(1, row)));
                cache.write(batch).expect("writes");
                std::thread::yield_now();
            }
            is_done.store(true, Ordering::Relaxed);
        });
        let mut last = Vec::new();
        while !is_done.load(Ordering::Relaxed) {
            let rows = scan(&cache, &key(1, 0), &key(1, 9), 9, false);
            let Some((_, value)) = rows.first() else {
                continue;
            };
            assert!(
                rows.len() == 4 && rows.iter().all(|(_, other)| other == value),
                "{rows:?}"
            );
            assert!(*value >= last, "{value:?} after {last:?}");
            last.clone_from(value);
        }
    });
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: 64, ..ProptestConfig::default() })]

    /// Shards 0 and 32 share a lock. Batches of up to 100 rows make scans both copy and share the dirty rows.
    #[test]
    fn it_equals_a_plain_store_and_its_store_is_one_of_its_past_states(
        steps in prop::collection::vec((0..12_u8, prop::sample::select(&[0_u8, 1, 32][..]), 0..100_u8, 0..100_u8), 0..40),
        limit in prop::sample::select(&[0_usize, 1, 5_000, 1 << 20][..]),
    ) {
        let (store, plain) = (Arc::<MemoryState>::default(), MemoryState::default());
        let (cache, _) = cache(&store, limit);
        let (mut past, mut views) = (vec![Rows::new()], Vec::new());
        for (number, (what, shard, a, b)) in (0_u8..).zip(steps) {
            let mut batch = if what % 2 == 0 { put(shard, a..=b, &[number]) } else { delete(shard, a..=b) };
            match what {
                0 => batch.delete_range(key(shard, b), key(shard + 1, a)),
                1 => batch.put(key(shard + 1, a), vec![number]),
                2 => cache.write_back().expect("writes"),
                3 => views.push((cache.view(), all(&plain))),
                4 => views.push((cache.export().expect("exports"), all(&plain))),
                _ => {}
            }
            plain.write(batch.clone()).expect("writes");
            cache.write(batch).expect("writes");
            past.push(all(&plain));
            prop_assert!(past.contains(&all(&*store)));
            prop_assert_eq!(Some(&all(&cache)), past.last());
            prop_assert_eq!(cache.get(&key(shard, a)), plain.get(&key(shard, a)));
            prop_assert_eq!(cache.view().get(&key(shard, b)), plain.get(&key(shard, b)));
            for (is_reverse, to) in [(false, key(shard, b)), (true, key(shard, 200)), (true, key(33, b))] {
                let read = |view: &dyn StateView| scan(view, &key(shard, a / 2), &to, usize::from(b), is_reverse);
                prop_assert_eq!(read(&cache), read(&plain));
            }
        }
        for (view, rows) in views {
            prop_assert_eq!(all(&*view), rows);
        }
    }
}
