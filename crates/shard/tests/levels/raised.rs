//! How a shard's feature level rises, and what it decides.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::{
    Command, CompleteWorkflowTask, Entry, PutNamespace, RaiseLevel, StartWorkflow, command::Op,
};
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::command::v1 as commands;
use mainstay_api::temporal::common::v1::{Payload, SearchAttributes};
use mainstay_api::temporal::enums::v1::CommandType;
use mainstay_api::temporal::workflowservice::v1::{
    RespondWorkflowTaskCompletedRequest, StartWorkflowExecutionRequest,
};
use mainstay_base::features;
use mainstay_engine::Error;
use mainstay_shard::{Effect, EntryOutcome, Shard};
use mainstay_storage::{MemoryState, StorageError};
use prost::Message;

fn shard(newest: u32) -> Shard {
    Shard::new(1, Arc::new(MemoryState::default())).knowing(newest)
}

fn entry(version: u32, workflow_id: &str, op: Option<Op>) -> Bytes {
    let command = Command {
        namespace_id: "n".into(),
        workflow_id: workflow_id.into(),
        op,
        ..Command::default()
    };
    Entry {
        now_ns: 1,
        version,
        command: Some(command),
        ..Entry::default()
    }
    .encode_to_vec()
    .into()
}

fn namespace(version: u32) -> Bytes {
    let namespace = NamespaceRecord {
        id: "n".into(),
        name: "n".into(),
        ..NamespaceRecord::default()
    };
    entry(
        version,
        "",
        Some(Op::PutNamespace(PutNamespace {
            namespace: Some(namespace),
        })),
    )
}

fn start(version: u32) -> Bytes {
    let request = StartWorkflowExecutionRequest {
        request_id: "r".into(),
        ..StartWorkflowExecutionRequest::default()
    };
    entry(
        version,
        "w",
        Some(Op::StartWorkflow(StartWorkflow {
            request: Some(request),
        })),
    )
}

fn raise(version: u32) -> Bytes {
    entry(version, "", Some(Op::RaiseLevel(RaiseLevel::default())))
}

fn apply(shard: &Shard, entries: &[Bytes]) -> Result<Vec<EntryOutcome>, StorageError> {
    let entries: Vec<(u64, Bytes)> = (1..).zip(entries.iter().cloned()).collect();
    shard.apply(&entries, Bytes::from_static(b"mark"))
}

fn digest(entries: &[Bytes]) -> u64 {
    let shard = shard(features::NEWEST);
    apply(&shard, entries).expect("applies");
    shard.digest().expect("reads")
}

#[test]
fn the_first_entry_of_a_level_raises_the_shard() {
    let shard = shard(features::NEWEST);
    let applied = apply(&shard, &[namespace(1), raise(2), start(2)]).expect("applies");
    let told: Vec<bool> = applied
        .iter()
        .map(|done| done.effects.contains(&Effect::LevelRaised(2)))
        .collect();
    assert_eq!(told, [false, true, false]);
    assert_eq!(shard.level().expect("reads"), 2);
}

#[test]
fn entries_of_leaders_that_have_not_heard_of_it_are_applied_at_the_level_of_the_shard() {
    assert_eq!(
        digest(&[namespace(1), raise(2), start(1)]),
        digest(&[namespace(1), raise(2), start(2)])
    );
    assert_ne!(
        digest(&[namespace(1), start(1)]),
        digest(&[namespace(1), start(2)])
    );
    // The first release stamps 1; 0 is what a message without a version has.
    assert_eq!(
        digest(&[namespace(0), start(0)]),
        digest(&[namespace(1), start(1)])
    );
}

/// An upsert of a search attribute that is larger than the default limit.
fn large_upsert() -> commands::Command {
    let value = Payload {
        metadata: [("encoding".into(), "json/plain".into())].into(),
        data: format!("\"{}\"", "x".repeat(3_000)).into(),
        ..Payload::default()
    };
    let indexed_fields = [("BatcherUser".into(), value)].into();
    let upsert = commands::UpsertWorkflowSearchAttributesCommandAttributes {
        search_attributes: Some(SearchAttributes { indexed_fields }),
    };
    commands::Command {
        command_type: CommandType::UpsertWorkflowSearchAttributes as i32,
        attributes: Some(
            commands::command::Attributes::UpsertWorkflowSearchAttributesCommandAttributes(upsert),
        ),
        ..commands::Command::default()
    }
}

#[test]
fn an_entry_that_could_not_carry_the_limits_of_attributes_is_not_held_to_their_defaults() {
    let level = features::LIMITS_ON_EVERY_WAY_IN;
    let refusal_if_stamped = |version| {
        let shard = shard(features::NEWEST);
        let request = Some(StartWorkflowExecutionRequest {
            request_id: "r".into(),
            request_eager_execution: true,
            ..StartWorkflowExecutionRequest::default()
        });
        let start = entry(
            level,
            "w",
            Some(Op::StartWorkflow(StartWorkflow { request })),
        );
        let mut applied = apply(&shard, &[namespace(level), start]).expect("applies");
        let started = applied.remove(1).reply.expect("starts");

        let completion = Op::CompleteWorkflowTask(CompleteWorkflowTask {
            token: started.eager_workflow_task.expect("is eager").token,
            request: Some(RespondWorkflowTaskCompletedRequest {
                commands: vec![large_upsert()],
                ..RespondWorkflowTaskCompletedRequest::default()
            }),
            ..CompleteWorkflowTask::default()
        });
        let entries = [(3, entry(version, "w", Some(completion)))];
        let applied = shard.apply(&entries, Bytes::from_static(b"mark"));
        let answer = applied.expect("applies").remove(0).reply;
        answer.err().map(|error| error.to_string())
    };

    assert_eq!(refusal_if_stamped(level - 1), None);
    let refusal = refusal_if_stamped(level).expect("is refused");
    assert!(refusal.contains("exceeds size limit 2048"), "{refusal}");
}

#[test]
fn what_only_a_later_release_knows_stops_the_replica() {
    let unknown = entry(1, "w", None);
    for (newest, bad, release) in [
        (features::FIRST, raise(2), "release 0.1.1"),
        (features::FIRST, start(2), "release 0.1.1"),
        (
            features::NEWEST,
            start(features::NEWEST + 1),
            "a later release",
        ),
        (features::NEWEST, unknown, "a later release"),
    ] {
        let shard = shard(newest);
        let error = apply(&shard, &[namespace(1), bad]).expect_err("it is not known");
        assert!(
            matches!(&error, StorageError::TooNew(text) if text.contains(release)),
            "{error}"
        );
        assert_eq!(shard.applied().expect("reads"), None, "nothing was written");
    }
}

#[test]
fn an_older_release_does_not_open_the_shard() {
    let store = Arc::new(MemoryState::default());
    let shard = |newest| Shard::new(1, store.clone()).knowing(newest);
    apply(&shard(2), &[namespace(1), raise(2)]).expect("applies");
    assert!(matches!(
        shard(1).complete_index(),
        Err(StorageError::TooNew(_))
    ));
}

#[test]
fn no_level_rises_by_an_entry_of_the_first() {
    let shard = shard(features::NEWEST);
    let applied = apply(&shard, &[namespace(1), raise(1)]).expect("applies");
    assert!(
        matches!(applied[1].reply, Err(Error::Unimplemented(_))),
        "as the first release answers"
    );
    assert_eq!(shard.level().expect("reads"), features::FIRST);
}
