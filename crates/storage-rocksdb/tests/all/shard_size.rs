//! The size by which a shard is split counts its large payloads, although they are in blob files.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::{self, Entry, command::Op};
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::common::v1::{Payload, Payloads, WorkflowType};
use mainstay_api::temporal::enums::v1::NamespaceState;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1::StartWorkflowExecutionRequest;
use mainstay_base::{Prng, SLOT_COUNT};
use mainstay_shard::Shard;
use mainstay_storage::StateStore;
use mainstay_storage_rocksdb::RocksState;
use prost::Message;

const NAMESPACE: &str = "ns-id";
const SLOTS: u32 = SLOT_COUNT as u32;
const WORKFLOWS: u64 = 600;
const INPUT_BYTES: u64 = 40_000;

fn apply(shard: &Shard, index: u64, workflow_id: &str, op: Op) {
    let entry = Entry {
        command_id: index.to_be_bytes().repeat(2).into(),
        now_ns: 1_000_000_000_000 + index as i64,
        seed_high: index,
        seed_low: index,
        version: 1,
        command: Some(log::Command {
            namespace_id: NAMESPACE.into(),
            workflow_id: workflow_id.into(),
            op: Some(op),
            ..Default::default()
        }),
        ..Entry::default()
    };

    let mark = Bytes::copy_from_slice(&index.to_be_bytes());
    let applied = shard.apply(&[(index, entry.encode_to_vec().into())], mark);
    let applied = applied.expect("applies");
    assert!(applied.iter().all(|one| one.reply.is_ok()));
}

/// Starts [`WORKFLOWS`] workflows with this input.
fn fill(shard: &Shard, input: &[u8]) {
    let namespace = Some(NamespaceRecord {
        id: NAMESPACE.into(),
        name: "ns".into(),
        state: NamespaceState::Registered as i32,
        revision: 1,
        ..NamespaceRecord::default()
    });
    apply(
        shard,
        1,
        "",
        Op::PutNamespace(log::PutNamespace { namespace }),
    );

    for number in 0..WORKFLOWS {
        let workflow_id = format!("order-{number}");
        let payload = Payload {
            data: input.to_vec().into(),
            ..Payload::default()
        };
        let request = Some(StartWorkflowExecutionRequest {
            namespace: "ns".into(),
            workflow_id: workflow_id.clone(),
            workflow_type: Some(WorkflowType { name: "T".into() }),
            task_queue: Some(TaskQueue {
                name: "tq".into(),
                ..TaskQueue::default()
            }),
            input: Some(Payloads {
                payloads: vec![payload],
            }),
            request_id: workflow_id.clone(),
            ..Default::default()
        });
        let start = Op::StartWorkflow(log::StartWorkflow { request });
        apply(shard, number + 2, &workflow_id, start);
    }
}

#[test]
fn each_half_of_each_shard_is_about_as_large_as_its_inputs() {
    let directory = tempfile::tempdir().expect("a directory");
    let state = Arc::new(RocksState::open(directory.path()).expect("opens"));
    let mut prng = Prng::new(1);
    let input: Vec<u8> = (0..INPUT_BYTES).map(|_| prng.next_u64() as u8).collect();

    let shards = [1, 2].map(|group| Shard::new(group, state.clone()));
    for shard in &shards {
        fill(shard, &input);
    }
    state.flush().expect("flushes");
    assert!(state.figures().blob_bytes >= 2 * WORKFLOWS * INPUT_BYTES);

    let inputs_of_a_half = (WORKFLOWS * INPUT_BYTES / 2) as f64;
    for shard in &shards {
        for half in [0..SLOTS / 2, SLOTS / 2..SLOTS] {
            let share = shard.estimate_bytes(half.clone()) as f64 / inputs_of_a_half;
            assert!((0.8..1.25).contains(&share), "{half:?}: {share}");
        }
    }
}
