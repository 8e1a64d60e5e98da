//! Nexus operations in a recovery from quorum loss. A caller or a handler that a retention rule has deleted is not lost.

use mainstay_api::log::command::Op;
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::log::{EndNexusAttempt, NexusOperationReference, NexusResult};
use mainstay_api::record::nexus_token_source::Source;
use mainstay_api::record::{NexusTokenSource, task_row};
use mainstay_api::temporal::common::v1::link::workflow_event::{EventReference, Reference};
use mainstay_api::temporal::common::v1::{Callback, Link, callback, link};
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_shard::{NexusVerdict, Placement, reconcile_nexus};

use super::repeated_starts::survivors;
use super::world::{NAMESPACE, SECOND, World, complete, id_in};

const CALLERS_SHARD: u32 = 1;
const HANDLERS_SHARD: u32 = 2;
/// The event that follows the completion of the caller's first workflow task.
const SCHEDULED_EVENT_ID: i64 = 5;

/// A workflow that has scheduled an operation, in a namespace that keeps completed runs for 10 seconds.
fn caller() -> (World, NexusOperationReference) {
    let caller = id_in(CALLERS_SHARD, "caller");
    let mut world = World::new();
    world.set_rule("mainstay.retention.Completed", "10s");
    world.start(&caller);
    world.schedule_operation(&caller);

    let operation = NexusOperationReference {
        namespace_id: NAMESPACE.into(),
        run_id: world.run_id(&caller),
        entity_id: caller,
        scheduled_event_id: SCHEDULED_EVENT_ID,
        ..Default::default()
    };
    (world, operation)
}

/// Starts the handler's workflow, and gives the caller the answer that links to it. Returns the workflow's id. It gets no
/// callback, since that would be lost or deleted with it.
fn start_linked_handler(world: &mut World, operation: &NexusOperationReference) -> String {
    let handler = id_in(HANDLERS_SHARD, "handler");
    world.start(&handler);

    let started = link::WorkflowEvent {
        namespace: NAMESPACE.into(),
        workflow_id: handler.clone(),
        run_id: world.run_id(&handler),
        reference: Some(Reference::EventRef(EventReference {
            event_id: 1,
            event_type: EventType::WorkflowExecutionStarted as i32,
        })),
    };
    let answer = EndNexusAttempt {
        kind: task_row::Kind::NexusStart as i32,
        run_id: operation.run_id.clone(),
        id: SCHEDULED_EVENT_ID,
        attempt: 1,
        result: Some(NexusResult {
            result: Some(Outcome::Started("token".into())),
            links: vec![Link {
                variant: Some(link::Variant::WorkflowEvent(started)),
            }],
        }),
        token_source: Some(NexusTokenSource {
            source: Some(Source::NamespaceId(NAMESPACE.into())),
        }),
    };

    let answered = world.try_at(&operation.entity_id, Op::EndNexusAttempt(answer));
    answered.expect("is accepted");
    handler
}

fn start_handler_with_callback(world: &mut World) {
    let callback = Callback {
        variant: Some(callback::Variant::Nexus(callback::Nexus::default())),
        ..Default::default()
    };
    world.start_with_callbacks(&id_in(HANDLERS_SHARD, "handler"), vec![callback]);
}

/// Has a shard lose all but its first entries, and reconciles the operations. Every callback is one of `operation`.
fn recover(
    world: &mut World,
    group: u32,
    kept: usize,
    operation: &NexusOperationReference,
) -> Vec<NexusVerdict> {
    let mut groups = survivors(world, group, kept);
    groups[0].shard = world.metadata_with_endpoint();

    let placement = Placement::of(2, &Default::default());
    let operation_of = |_: &str, _: &callback::Nexus| Some(operation.clone());
    let findings = reconcile_nexus(&mut groups, &placement, &operation_of).expect("reads");
    findings.iter().map(|finding| finding.verdict).collect()
}

#[test]
fn an_expired_handler_is_not_started_again() {
    let (mut world, operation) = caller();
    let handler = start_linked_handler(&mut world, &operation);
    let before_result = world.logs[&CALLERS_SHARD].len();
    world.work(&handler, [complete()]);
    world.wait(10 * SECOND);
    assert_eq!(world.run(&handler), None);

    let verdicts = recover(&mut world, CALLERS_SHARD, before_result, &operation);

    assert_eq!(verdicts, [NexusVerdict::Undecided]);
}

#[test]
fn a_lost_handler_is_started_again_despite_a_rule() {
    let (mut world, operation) = caller();
    let before_start = world.logs[&HANDLERS_SHARD].len();
    start_linked_handler(&mut world, &operation);

    let verdicts = recover(&mut world, HANDLERS_SHARD, before_start, &operation);

    assert_eq!(verdicts, [NexusVerdict::StartedAgain]);
}

#[test]
fn an_expired_caller_has_not_forgotten_its_operation() {
    let (mut world, operation) = caller();
    start_handler_with_callback(&mut world);
    world.wake(&operation.entity_id);
    world.work(&operation.entity_id, [complete()]);
    world.wait(10 * SECOND);
    assert_eq!(world.run(&operation.entity_id), None);

    let all_entries = world.logs[&CALLERS_SHARD].len();
    let verdicts = recover(&mut world, CALLERS_SHARD, all_entries, &operation);

    assert!(verdicts.is_empty(), "{verdicts:?}");
}

#[test]
fn a_lost_caller_has_forgotten_its_operation_despite_a_rule() {
    let (mut world, operation) = caller();
    start_handler_with_callback(&mut world);

    // The first two entries are the namespace and its rule.
    let verdicts = recover(&mut world, CALLERS_SHARD, 2, &operation);

    assert_eq!(verdicts, [NexusVerdict::Forgotten]);
}
