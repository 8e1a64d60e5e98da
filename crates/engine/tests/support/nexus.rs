//! What a leader and a handler would propose for Nexus.

use mainstay_api::log::command::Op;
use mainstay_api::log::{
    CalledEndpoint, CompleteNexusOperation, EndNexusAttempt, NexusCompletion, NexusFacts,
    NexusOperationReference, NexusResult,
};
use mainstay_api::record::{NexusOperationRecord, TaskRow};
use mainstay_engine::{EntityKey, Table, outbound};

use super::store::MemStore;

/// The endpoint `ep` may be called, and `private` may not.
pub fn facts() -> NexusFacts {
    let endpoint = |name: &str, is_allowed| CalledEndpoint {
        name: name.into(),
        id: format!("{name}-id"),
        is_allowed,
    };
    NexusFacts {
        endpoints: vec![endpoint("ep", true), endpoint("private", false)],
        invalid_inputs: Vec::new(),
        operations_max: 3,
    }
}

/// The calls that are due, the oldest first.
pub fn calls(store: &MemStore) -> Vec<TaskRow> {
    let mut rows: Vec<TaskRow> = store
        .tasks
        .values()
        .filter(|row| outbound::is_call(row))
        .cloned()
        .collect();
    rows.sort_by_key(|row| row.sequence);
    rows
}

pub fn end_attempt(row: &TaskRow, result: NexusResult) -> Op {
    let (kind, run_id, id, attempt) = (
        row.kind,
        row.run_id.clone(),
        row.scheduled_event_id,
        row.attempt,
    );
    Op::EndNexusAttempt(EndNexusAttempt {
        token_source: None,
        kind,
        run_id,
        id,
        attempt,
        result: Some(result),
    })
}

/// What the tokens of a workflow's operations stand for, those of closed runs included.
pub fn references(store: &MemStore, entity: &EntityKey) -> Vec<NexusOperationReference> {
    let of_run = |run| {
        store
            .records::<NexusOperationRecord>(entity, Table::NexusOperation, run)
            .into_iter()
            .map(move |(_, record)| NexusOperationReference {
                run_id: run.to_string(),
                scheduled_event_id: record.scheduled_event_id,
                request_id: record.request_id,
                ..NexusOperationReference::default()
            })
    };
    store.runs(entity).into_iter().flat_map(of_run).collect()
}

pub fn complete(operation: NexusOperationReference, outcome: NexusResult) -> Op {
    let completion = NexusCompletion {
        outcome: Some(outcome),
        token: "early".into(),
        started_ns: 0,
    };
    Op::CompleteNexusOperation(CompleteNexusOperation {
        operation: Some(operation),
        completion: Some(completion),
    })
}
