//! Large values of the state: they are written once, and their space comes back however they are deleted.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::LazyLock;

use mainstay_base::Prng;
use mainstay_storage::{StateBatch, StateStore, StateView};
use mainstay_storage_rocksdb::RocksState;
use tempfile::TempDir;

const VALUE_BYTES: u64 = 50_000;
/// So many values fill eight blob files.
const VALUES: u32 = 640;
const MIB: u64 = 1 << 20;

/// Does not compress, and differs for each number.
fn value(number: u32) -> Vec<u8> {
    static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut prng = Prng::new(1);
        (0..VALUE_BYTES).map(|_| prng.next_u64() as u8).collect()
    });
    [&number.to_be_bytes(), &NOISE[4..]].concat()
}

struct Store {
    state: RocksState,
    directory: TempDir,
}

impl Store {
    fn filled() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let state = RocksState::open(directory.path()).expect("opens");

        let mut batch = StateBatch::new();
        for number in 0..VALUES {
            batch.put(number.to_be_bytes(), value(number));
        }
        state.write(batch).expect("writes");
        state.flush().expect("flushes");
        Self { state, directory }
    }

    fn delete(&self, is_deleted: impl Fn(u32) -> bool) {
        let mut batch = StateBatch::new();
        for number in (0..VALUES).filter(|number| is_deleted(*number)) {
            batch.delete(number.to_be_bytes());
        }
        self.state.write(batch).expect("writes");
        self.state.flush().expect("flushes");
    }

    fn blob_files(&self) -> BTreeMap<PathBuf, u64> {
        fs::read_dir(self.directory.path())
            .expect("lists")
            .map(|entry| entry.expect("lists").path())
            .filter(|path| path.extension().is_some_and(|ending| ending == "blob"))
            .filter_map(|path| Some((path.clone(), fs::metadata(path).ok()?.len())))
            .collect()
    }

    fn blob_bytes(&self) -> u64 {
        self.state.figures().blob_bytes
    }

    fn assert_values(&self, is_deleted: impl Fn(u32) -> bool) {
        for number in 0..VALUES {
            let expected = (!is_deleted(number)).then(|| value(number).into());
            let is_as_expected = self.state.get(&number.to_be_bytes()) == Ok(expected);
            assert!(is_as_expected, "value {number}");
        }
    }
}

#[test]
fn compaction_copies_no_value_and_drops_files_of_deleted_ones() {
    let store = Store::filled();
    let before = store.blob_files();
    assert_eq!(before.len(), 8);

    let is_deleted = |number| number >= VALUES / 2;
    store.delete(is_deleted);
    store.state.reclaim().expect("reclaims");

    let first_half: BTreeMap<_, _> = before.into_iter().take(4).collect();
    assert_eq!(store.blob_files(), first_half);
    store.assert_values(is_deleted);
}

#[test]
fn garbage_in_shared_files_is_not_counted_as_live() {
    let store = Store::filled();
    store.delete(|number| number % 2 == 0);

    // The export keeps the garbage from being collected.
    let _export = store.state.export().expect("exports");
    store.state.reclaim().expect("reclaims");

    let half = u64::from(VALUES) * VALUE_BYTES / 2;
    assert!(store.blob_bytes() >= 2 * half);
    assert!((half..half + MIB).contains(&store.state.live_blob_bytes()));
}

#[test]
fn reclaiming_frees_files_that_few_values_keep_once_no_export_has_them() {
    let store = Store::filled();
    let before = store.blob_files();
    let export = store.state.export().expect("exports");

    let is_deleted = |number| number % 16 != 0;
    store.delete(is_deleted);
    store.state.reclaim().expect("reclaims");

    assert_eq!(store.blob_files(), before);
    assert!(store.state.figures().reclaimable_blob_bytes > 0);
    assert!(export.get(&1_u32.to_be_bytes()) == Ok(Some(value(1).into())));

    drop(export);
    store.state.reclaim().expect("reclaims");

    let live = u64::from(VALUES / 16) * VALUE_BYTES;
    let on_disk: u64 = store.blob_files().values().sum();
    assert!(on_disk < live + 5 * MIB, "{on_disk} bytes for {live}");
    assert_eq!(store.state.figures().reclaimable_blob_bytes, 0);
    store.assert_values(is_deleted);
}

#[test]
fn busy_store_frees_files_that_few_values_keep() {
    let store = Store::filled();
    let is_deleted = |number| number % 16 != 0;
    store.delete(is_deleted);

    // Each flush adds a table over all keys, and RocksDB stalls flushes that get far ahead of its compactions.
    let bound = u64::from(VALUES / 16) * VALUE_BYTES + 5 * MIB;
    for _ in 0..500 {
        if store.blob_bytes() < bound {
            break;
        }
        store.delete(|number| number == 1 || number == VALUES - 1);
    }

    assert!(store.blob_bytes() < bound, "{} bytes", store.blob_bytes());
    store.assert_values(is_deleted);
}
