//! An audit finds nothing in the rows that recorded logs make, and names each row that is taken from them or changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::record::timer_row;
use mainstay_shard::{About, Audit, Shard};
use mainstay_storage::{MemoryState, StateBatch, StateStore, StateView};

use crate::recorded;
use crate::released::releases;

const TIMER: u8 = 3;

/// What the logs of servers make, with the name of each.
fn shards() -> Vec<(String, Arc<MemoryState>, Shard)> {
    let mut shards = Vec::new();
    for logs in releases() {
        for file in std::fs::read_dir(logs).expect("there are logs") {
            let path = file.expect("can be listed").path();
            let name = path.display().to_string();
            // The others were composed, and lack what was not needed.
            if !name.ends_with(".log") || name.contains("crafted") || name.contains("walk") {
                continue;
            }
            let state = Arc::new(MemoryState::default());
            let entries = recorded::read(&path);
            let shard = crate::released::replaying(
                Shard::new(recorded::shard_of(&path), state.clone()),
                &entries,
            );
            shard
                .apply(&entries, Bytes::from_static(b"mark"))
                .expect("applies");
            shards.push((name, state, shard));
        }
    }
    assert!(shards.len() > 5, "few logs are recorded");
    shards
}

fn audit(shard: &Shard) -> Audit {
    shard.audit(&mut |_| {})
}

fn rows(state: &MemoryState, shard: &Shard) -> BTreeMap<Vec<u8>, Bytes> {
    let (_, from, to, _) = shard.range();
    let mut rows = BTreeMap::new();
    let mut add = |key: &[u8], value: &[u8]| {
        rows.insert(key.to_vec(), Bytes::copy_from_slice(value));
        true
    };
    state.scan(&from, &to, &mut add).expect("reads");
    rows
}

#[test]
fn recorded_rows_agree_and_lists_can_be_made_again() {
    for (name, state, shard) in shards() {
        let found = audit(&shard);
        assert_eq!(found.problems, [], "{name}");
        if !shard.serving().expect("reads").serves_all() {
            continue;
        }
        let before = rows(&state, &shard);
        shard.rebuild_lists().expect("writes");
        let now = rows(&state, &shard);
        let changed = now
            .iter()
            .find(|(key, value)| before.get(*key) != Some(value));
        assert_eq!(
            changed.map(|(key, value)| (key, before.get(key), value)),
            None,
            "{name}"
        );
        assert_eq!(now.len(), before.len(), "{name}");
    }
}

#[test]
fn what_is_missing_is_named() {
    let (_, state, shard) = shards()
        .into_iter()
        .find(|(name, ..)| name.contains("sdk-1"))
        .expect("was recorded");
    let (_, from, to, _) = shard.range();
    // The fifth byte of a key says what the row is.
    let without = |kind: u8, at: usize| {
        let mut keys = Vec::new();
        state
            .scan(&from, &to, &mut |key, _| {
                // The end of a batch job's retention is looked up by nobody.
                let is_of_batch =
                    key[4] == TIMER && key[key.len() - 9] == timer_row::Kind::Batch as u8;
                if key[4] == kind && !is_of_batch {
                    keys.push(key.to_vec());
                }
                true
            })
            .expect("reads");
        let key = keys
            .get(at % keys.len())
            .expect("there are such rows")
            .clone();
        let value = state.get(&key).expect("reads").expect("is there");
        let mut batch = StateBatch::new();
        batch.delete(key.clone());
        state.write(batch).expect("writes");
        let found = audit(&shard);
        let mut batch = StateBatch::new();
        batch.put(key.clone(), value);
        state.write(batch).expect("writes");
        (key, found)
    };
    for (kind, about) in [
        (3, About::Work),
        (4, About::Lists),
        (5, About::Lists),
        (6, About::Lists),
        (33, About::Lists),
        (34, About::Lists),
    ] {
        for at in [0, 7, 40] {
            let (key, found) = without(kind, at);
            assert!(
                found.problems.iter().any(|(known, _)| *known == about),
                "without {key:02x?}: {found:?}"
            );
        }
    }
    assert_eq!(audit(&shard).problems, []);
}
