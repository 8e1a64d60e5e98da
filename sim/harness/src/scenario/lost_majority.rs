//! Scenario `lost-majority`: quorum loss. Two of three nodes lose their disks for good, at a random time amid work and
//! faults. What the third one has becomes a new cluster.
//!
//! Its shards end at different times: it has been behind in each of them, by some entries or by none.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::admin::{BackupGroup, BackupPoint};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::workflowservice::v1::TerminateWorkflowExecutionRequest;
use mainstay_base::{Prng, sometimes};
use mainstay_consensus::offline;
use mainstay_node::{RecoveryError, SurvivingReplicas, Survivor, range_of};
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::{Reconciliation, SPLITS_MAX, Shard};
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::{Crash, Handle, SimRuntime, draw, trace};
use mainstay_storage::{LogOp, LogStore, MemoryState, Scratch, StateBatch, StateStore};

use super::backup::Copy;
use crate::client::{CALL_TIMEOUT, Client, NAMESPACE, insist};
use crate::fault::{Fault, Kind};
use crate::mutants::Mutant;
use crate::oracle::Remembered;
use crate::oracle::reconciled::operations::Operations;
use crate::oracle::reconciled::{self, Surviving, expired, relations};
use crate::shape::Shape;
use crate::worker::plan::{End, Plan, Step};
use crate::workload::operation::{Action, Manner, Operation};
use crate::workload::tenants::Tenant;
use crate::world::{World, membership, splits};

/// Entries that the survivor lacks of a group at most.
const BEHIND_MAX: u64 = 300;
/// After so long, an operator ends the children that no parent has asked for again.
const ORPHANS_END_AFTER: Duration = Duration::from_secs(100);

pub(super) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let span = Duration::from_secs(12);
    let mut shape = Shape::of(prng, seed, span).on(prng, 3);
    let count = prng.below(4);
    // Work goes on when the last of them is over.
    shape.faults = Fault::draw(prng, count, 3, span / 3);
    // What was lost is told from what was deleted by clocks that are not far apart.
    shape
        .faults
        .retain(|fault| !matches!(fault.kind, Kind::ClockJump(_)));
    shape.shards += 1;
    add_families(&mut shape, prng, span);
    // Of what a state has, its log cannot lack anything: so most are not flushed.
    if prng.below(5) == 0 {
        shape.purge(prng);
    }
    shape.rest = Duration::from_millis(1_000 + prng.below(10_000));
    if prng.below(4) == 0 {
        shape.split(prng, 3, span / 3);
    }
    shape.loses_majority = true;
    shape.splits_at_loss = prng.below(3) == 0;

    let nexus = Tenant::draw_nexus(prng, span, false);
    if !nexus.has_partner() {
        shape.tenants.push(nexus);
        postpone_nexus(&mut shape);
    }
    shape
}

/// The majority is lost soon after the last fault, amid work that begins then.
pub(super) fn add(shape: &mut Shape, prng: &mut Prng) {
    add_late_work(shape, prng);
    shape.loses_majority = true;
    shape.splits_at_loss = prng.below(2) == 0;
    postpone_nexus(shape);
}

/// Nexus operations begin after the last fault, so that some are pending at the loss.
fn postpone_nexus(shape: &mut Shape) {
    let healed_at = shape.healed_at();

    for tenant in shape.tenants.iter_mut().filter(|tenant| tenant.is_nexus()) {
        tenant.at = healed_at;
    }
}

/// Work that is in progress when the cluster is given up, after all other faults.
pub(super) fn add_late_work(shape: &mut Shape, prng: &mut Prng) {
    let span = Duration::from_secs(10);
    let mut families = Shape {
        operations: Vec::new(),
        ..shape.clone()
    };
    add_families(&mut families, prng, span);
    let healed_at = shape.healed_at();
    let later = families.operations.into_iter().map(|family| Operation {
        at: healed_at + family.at,
        ..family
    });
    shape.operations.extend(later);
    shape.operations.sort_by_key(|operation| operation.at);
    shape.rest = Duration::from_millis(1_000 + prng.below(10_000));
}

/// More workflows, each of which has many children.
fn add_families(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    for number in 0..15 + prng.below(25) {
        let groups = (0..2 + prng.below(4))
            .map(|_| (0..1 + prng.below(3)).map(|_| Step::child(prng)).collect());
        let plan = Plan {
            groups: groups.collect(),
            end: End::Complete,
            obeys: true,
        };
        shape.operations.push(Operation {
            label: format!("family-{number}"),
            client: prng.below(shape.clients as u64) as usize,
            at: Duration::from_micros(prng.below(span.as_micros() as u64)),
            workflow: 1_000 + number,
            action: Action::Start {
                plan,
                conflict: Default::default(),
                reuse: Default::default(),
                signal: false,
                follow: Default::default(),
            },
            manner: Manner::Insist,
        });
    }
    shape.operations.sort_by_key(|operation| operation.at);
}

/// The majority dies, and then the survivor. Answers what was made of the rest, unless a split has deleted the only copy of its rows.
pub async fn lose(world: &World, shape: &Shape) -> Option<(Copy, Remembered)> {
    membership::await_full_voters(world, 0).await;
    if shape.splits_at_loss {
        splits::reach_any_step(world).await;
    }
    let survivor = draw(0..world.nodes.len() as u64) as usize;
    for (_, lost) in world
        .nodes
        .iter()
        .enumerate()
        .filter(|(number, _)| *number != survivor)
    {
        lost.lose_disk();
    }
    SimRuntime::sleep(Duration::from_millis(draw(0..200))).await;
    trace::event("clients die");
    Handle::current().kill(world.clients.id());
    let survivor = &world.nodes[survivor];
    world.kill(survivor, Crash::Power);
    recover(survivor, shape)
}

fn recover(node: &SimNode, shape: &Shape) -> Option<(Copy, Remembered)> {
    let (log, stored) = node.disk.open();
    fall_behind(&*log, &stored);
    let surviving = surviving(&*log, &*stored);
    let view = stored.export().expect("the state can be read");
    let state: Arc<dyn StateStore> = Arc::new(Scratch::over(view));
    let survivor = Survivor {
        node: node.id(),
        log,
        state: Arc::clone(&state),
    };
    let mut remains = match SurvivingReplicas::of(&[survivor], shape.shards) {
        Err(RecoveryError::MovedRowsLost { .. } | RecoveryError::NoReplica { .. })
            if had_dropped_only_copy(&stored, &state) =>
        {
            sometimes!("rare excuse: the survivor had deleted moved rows that its new shard lacks");
            return None;
        }
        remains => remains.expect("the survivor has every group"),
    };
    assert_eq!(remains.alive(&[node.id()]), 0, "no group has a majority");
    let table = reconciled::table_of(&remains, shape.shards);
    reconciled::check_groups(&surviving, &remains, &table);

    let kept = received(&remains, &*state);
    let mut remembered = Remembered::by(&remains);
    let reconciliation = match shape.mutant {
        Some(Mutant::LeaveShardsApart) => Reconciliation::default(),
        _ => {
            // The workflows that clients delete have neither parents nor children, so only rules count here.
            let deleted = expired::workflow_ids();
            let operations = Operations::read(&remains, &table);
            let reported =
                relations::reconcile_and_check(&surviving, &mut remains, &table, &deleted);
            operations.check_reconciled(&surviving, &remains, &table, &reported.operations);
            expired::check(&surviving, &remains, &table);
            reported
        }
    };
    if shape.mutant == Some(Mutant::KeepMessageOutcomes) {
        state.write(kept).expect("memory can be written");
    }
    let Reconciliation {
        started_again,
        orphans,
        missing,
        messages,
        operations,
    } = &reconciliation;
    trace::event(format!(
        "what did not fit: Mended {{ started_again: {started_again:?}, orphans: {orphans:?}, missing: {missing:?}, \
         messages: {messages} }}"
    ));
    trace::event(format!("Nexus operations: {operations:?}"));
    remembered.orphans = reconciliation.orphans;
    Some((copy_of(&remains), remembered))
}

/// What the survivor has of each group: its rows, and the rest of its log. A replica that is set aside has no rows.
fn surviving(log: &dyn LogStore, stored: &dyn StateStore) -> Surviving {
    let view = stored.export().expect("the state can be read");
    let state: Arc<dyn StateStore> = Arc::new(Scratch::over(view));
    let has_log = |group: &u32| log.bounds(*group).is_ok_and(|bounds| bounds.last.is_some());

    let mut surviving = Surviving::default();
    for group in (0..=SPLITS_MAX).filter(has_log) {
        let shard = Shard::new(group, Arc::clone(&state));
        if offline::unusable_reason(group, &range_of(&shard)) != Ok(None) {
            continue;
        }

        let mut entries = Vec::new();
        let position = shard.applied().expect("the state can be read");
        let read = offline::replay(log, group, position, &mut |read, position| {
            entries.extend(read.into_iter().map(|entry| (entry, position.clone())));
            Ok(())
        });
        read.expect("the log can be read");
        surviving.add(group, Arc::clone(&state), &entries);
    }
    surviving
}

/// The backup that `mainstay cluster recover` writes.
pub(crate) fn copy_of(remains: &SurvivingReplicas) -> Copy {
    let mut rows = StateBatch::new();
    let mut groups = Vec::new();
    for (group, recovered) in (0..).zip(&remains.groups) {
        let (store, from, to, _) = recovered.shard.range();
        let read = store.scan(&from, &to, &mut |key, value| {
            rows.put(key, value.to_vec());
            true
        });
        read.expect("memory can be read");

        let applied = recovered.applied;
        groups.push(BackupGroup { group, applied });
    }

    let state = MemoryState::default();
    state.write(rows).expect("memory can be written");

    let ends = remains.replicas.iter().map(|replica| replica.end_ns);
    Copy {
        point: BackupPoint {
            cluster_id: "lost".into(),
            taken_ns: ends.max().unwrap_or_default(),
            groups,
            ..BackupPoint::default()
        },
        state: Arc::new(state),
        promised: Arc::default(),
    }
}

/// Whether the source of a split had begun to delete rows in the `stored` state, and the target is not complete even in the
/// state that has `followed` its log.
fn had_dropped_only_copy(stored: &Arc<dyn StateStore>, followed: &Arc<dyn StateStore>) -> bool {
    let shard = |state, group| Shard::new(group, Arc::clone(state));
    let slots = |state, group| shard(state, group).serving().expect("is read");

    let splits = shard(followed, 0).splits().expect("is read").splits;
    splits.iter().any(|split| {
        slots(stored, split.source).has_begun_to_drop(split.target)
            && !slots(followed, split.target).has_arrived()
    })
}

/// What the survivor would have if it had been further behind: its logs lose their ends, as far as the state has not
/// applied them.
fn fall_behind(log: &dyn LogStore, state: &Arc<dyn StateStore>) {
    for group in 1.. {
        let Some(last) = log.bounds(group).expect("memory can be read").last else {
            return;
        };
        let applied = offline::applied(
            Shard::new(group, Arc::clone(state))
                .applied()
                .expect("memory can be read"),
        );
        let applied = applied.expect("it can be read").index.unwrap_or_default();
        let lost = if draw(0..3) == 0 {
            0
        } else {
            draw(0..BEHIND_MAX).min(last.saturating_sub(applied))
        };
        if lost > 0 {
            trace::event(format!("group {group} is {lost} entries behind"));
            log.write(&[LogOp::Truncate {
                group,
                from: last + 1 - lost,
            }])
            .expect("memory can be written");
        }
    }
}

/// What all shards remember of messages that they received.
fn received(remains: &SurvivingReplicas, state: &dyn StateStore) -> StateBatch {
    let mut rows = StateBatch::new();
    for group in 0..remains.groups.len() as u32 {
        let key = |space: u8| [&group.to_be_bytes()[..], &[space]].concat();
        let read = state.scan(&key(9), &key(11), &mut |key, value| {
            rows.put(key, value.to_vec());
            true
        });
        read.expect("memory can be read");
    }
    rows
}

/// An operator ends the children that are left over, as `cluster recover` says.
pub fn end_orphans(world: &World, orphans: Vec<String>) {
    let operator = Client::new(&world.addresses(), 0, "operator");
    drop(world.clients.spawn(async move {
        SimRuntime::sleep(ORPHANS_END_AFTER).await;
        for workflow_id in orphans {
            let request = TerminateWorkflowExecutionRequest {
                namespace: NAMESPACE.into(),
                workflow_execution: Some(WorkflowExecution {
                    workflow_id,
                    run_id: String::new(),
                }),
                reason: "no parent asked for it".into(),
                ..TerminateWorkflowExecutionRequest::default()
            };
            let _may_have_ended = insist!(
                operator.stub,
                CALL_TIMEOUT,
                terminate_workflow_execution,
                request.clone()
            );
        }
    }));
}
