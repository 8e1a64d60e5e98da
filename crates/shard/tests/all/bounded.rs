//! A batch ends at its bytes, and rows do not outlive what they are for.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::{Command, Entry, FencePermits, PutNamespace, command::Op};
use mainstay_api::record::{NamespaceRecord, Permit};
use mainstay_shard::{Shard, kind_of_row};
use mainstay_storage::{MemoryState, StateView};
use prost::Message;

fn entries(version: u32, ops: impl IntoIterator<Item = Op>) -> Vec<(u64, Bytes)> {
    let entry = |op| {
        let command = Some(Command {
            namespace_id: "n".into(),
            op: Some(op),
            ..Default::default()
        });
        Entry {
            version,
            command,
            ..Entry::default()
        }
        .encode_to_vec()
        .into()
    };
    (1..).zip(ops.into_iter().map(entry)).collect()
}

fn limit(queues: &[&str]) -> Op {
    let queue_limits = queues
        .iter()
        .map(|queue| (queue.to_string(), Default::default()))
        .collect();
    Op::PutNamespace(PutNamespace {
        namespace: Some(NamespaceRecord {
            id: "n".into(),
            queue_limits,
            ..Default::default()
        }),
    })
}

#[test]
fn batch_ends_with_the_entry_that_reaches_its_bytes_and_stores_that_position() {
    let (shard, name) = (
        Shard::new(1, Arc::new(MemoryState::default())),
        "q".repeat(1_000),
    );
    let applied = shard.apply_first(&entries(4, vec![limit(&[&name]); 9]), 2_500, &|count| {
        count.to_string().into()
    });
    assert_eq!(
        (
            applied.expect("applies").len(),
            shard.applied().expect("reads")
        ),
        (3, Some("3".into()))
    );
}

#[test]
fn fence_of_a_cleared_limit_is_removed_from_level_4_on() {
    let fence = |queue: &str| {
        Op::FencePermits(FencePermits {
            task_queue: queue.into(),
            lowest: Some(Permit {
                term: 1,
                nonce: 1,
                number: 0,
            }),
            begins: true,
        })
    };
    for (level, expected) in [(3, 2), (4, 1)] {
        let (store, mut fences) = (Arc::new(MemoryState::default()), 0);
        let ops = [
            limit(&["kept", "cleared"]),
            fence("kept"),
            fence("cleared"),
            limit(&["kept"]),
        ];
        Shard::new(1, store.clone())
            .apply(&entries(level, ops), Bytes::new())
            .expect("applies");
        store
            .scan(&[0], &[1], &mut |key, _| {
                fences += usize::from(kind_of_row(key) == "the fence of a task queue");
                true
            })
            .expect("scans");
        assert_eq!(fences, expected);
    }
}
