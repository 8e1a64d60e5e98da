//! Orders of applying, loading and changes of leadership, played by hand.

use futures_util::FutureExt;
use mainstay_api::peer::LoadId;
use mainstay_api::record::task_row::Kind;
use mainstay_api::record::{
    ClusterRecord, EntityMessage, MemberRecord, SlotsLeft, SlotsRecord, TaskRow,
};
use mainstay_base::{RunId, SLOT_COUNT, Timestamp};
use mainstay_engine::{MessageId, Note};
use mainstay_shard::{Effect, Page, ServedSlots, Shard};
use mainstay_storage::MemoryState;

use super::*;
use crate::state::NodeState;
use crate::state::matching::owners::Owners;

const SHARD: u32 = 1;
const NOW: Timestamp = Timestamp::from_nanos(0);

fn node() -> NodeState {
    NodeState::new(4, 1, 1, false, Arc::default())
}

fn locked(node: &NodeState) -> LockedGroup<'_> {
    node.lock_group(SHARD).expect("there is such a group")
}

fn begin_leading(node: &NodeState) -> Generation {
    let mut group = locked(node);
    group.become_leader(NOW);
    group.begin_load().expect("a new leader loads")
}

fn id(sequence: u64) -> MessageId {
    MessageId {
        source_slot: 7,
        sequence,
    }
}

fn message(sequence: u64) -> EntityMessage {
    EntityMessage {
        source_slot: 7,
        sequence,
        ..EntityMessage::default()
    }
}

fn task(sequence: u64) -> TaskRow {
    TaskRow {
        kind: Kind::Activity as i32,
        task_queue: "q".into(),
        sequence,
        ..TaskRow::default()
    }
}

#[test]
fn each_change_of_leadership_begins_an_epoch() {
    let node = node();
    let state = node.group(SHARD).expect("there is such a group");
    let changed = state.leadership_changed.notified();

    locked(&node).become_leader(NOW);
    assert!(state.leads() && changed.now_or_never().is_some());

    let epoch = state.leadership_epoch();
    locked(&node).become_leader(NOW);
    assert_ne!(
        state.leadership_epoch(),
        epoch,
        "who waited for the end of the first term is woken"
    );

    assert!(locked(&node).become_follower(NOW) && !state.leads());
    assert!(!locked(&node).become_follower(NOW));
}

#[test]
fn deposed_leader_leaves_the_notes_of_later_terms_to_its_successor() {
    let node = node();
    let state = node.group(SHARD).expect("there is such a group");
    state.led_term.store(4, Ordering::Release);

    for (term, effects_left) in [(4, 2), (5, 1)] {
        let ended = Note::RunEnded(RunId::from_bytes([7; 16]));
        let mut effects = vec![Effect::TaskRemoved(task(1)), Effect::Noted(ended)];
        node.drop_notes_of_successor(SHARD, term, &mut effects);

        assert_eq!(effects.len(), effects_left);
        assert!(matches!(effects[0], Effect::TaskRemoved(_)));
    }
}

#[test]
fn load_of_an_earlier_leadership_cannot_finish() {
    let node = node();
    let stale = begin_leading(&node);
    locked(&node).load_messages(&[message(1)]);

    locked(&node).become_follower(NOW);
    assert!(node.lock_generation(SHARD, stale).is_none());
    let current = begin_leading(&node);

    assert!(node.lock_generation(SHARD, stale).is_none());
    assert!(node.lock_generation(SHARD, current).is_some());
    assert!(!locked(&node).outbox().is_loaded());
}

#[test]
fn load_adds_no_row_that_was_deleted_while_its_page_was_read() {
    let node = node();
    begin_leading(&node);

    node.carry_out(SHARD, vec![Effect::TaskRemoved(task(1))], NOW);
    locked(&node).load_tasks(vec![task(1), task(2)], NOW);
    node.carry_out(SHARD, vec![Effect::MessageRemoved(id(1))], NOW);
    locked(&node).load_messages(&[message(1), message(2)]);

    let group = locked(&node);
    assert_eq!(
        [1, 2].map(|sequence| group.has_task(&task(sequence))),
        [Some(false), Some(true)]
    );
    assert_eq!(group.outbox().ids(), [id(2)].into());
}

/// A node that leads in term 4, and whose replica has these slots.
fn leader_with(slots: &SlotsRecord) -> NodeState {
    let node = node();
    let state = node.group(SHARD).expect("there is such a group");
    state.led_term.store(4, Ordering::Release);

    let serving = Box::new(ServedSlots::from(slots.clone()));
    node.carry_out(SHARD, vec![Effect::ServingChanged(serving)], NOW);
    begin_leading(&node);
    node
}

fn first_load_in(term: u64) -> LoadId {
    LoadId {
        term,
        generation: 1,
    }
}

#[test]
fn deposed_leader_leaves_the_tasks_of_a_split_in_its_successors_queues() {
    let arriving = SlotsRecord {
        arriving: true,
        ..SlotsRecord::default()
    };
    let all_slots = SlotsLeft {
        to: u32::from(SLOT_COUNT),
        ..SlotsLeft::default()
    };
    let frozen = SlotsRecord {
        left: vec![all_slots],
        ..SlotsRecord::default()
    };

    // The offering term is this node's own, or a successor's. Below the level of withdrawals none is announced.
    for (slots, offering_term, stays) in [
        (&arriving, None, true),
        (&frozen, Some(5), true),
        (&frozen, Some(4), false),
    ] {
        let node = leader_with(slots);
        if let Some(term) = offering_term {
            node.dispatch.announce_load(SHARD, first_load_in(term));
        }
        node.dispatch.offer_row(SHARD, task(1), NOW);

        locked(&node).load_tasks(vec![task(1)], NOW);
        let is_queued = node.dispatch.queued_rows().contains(&(SHARD, 1));
        assert_eq!(is_queued, stays, "{slots:?} in term {offering_term:?}");
    }
}

#[test]
fn deposed_leader_leaves_the_task_of_a_resumed_workflow_in_its_queue() {
    for (offering_term, stays) in [(5, true), (4, false)] {
        let node = leader_with(&SlotsRecord::default());
        node.dispatch
            .announce_load(SHARD, first_load_in(offering_term));
        node.dispatch.offer_row(SHARD, task(1), NOW);

        node.carry_out(SHARD, vec![Effect::TaskWithdrawn(task(1))], NOW);
        assert_eq!(node.dispatch.queued_rows().contains(&(SHARD, 1)), stays);
    }
}

#[test]
fn a_withdrawal_that_is_handled_twice_leaves_the_task_of_a_resumed_workflow_in_its_queue() {
    // This node leads, and node 1 owns all queues.
    let leader = NodeState::new(4, 1, 4, true, Arc::default());
    let owner = NodeState::new(4, 1, 1, true, Arc::default());
    let cluster = ClusterRecord {
        epoch: 1,
        members: vec![MemberRecord {
            node_id: 1,
            alive: true,
            ..MemberRecord::default()
        }],
    };
    leader.dispatch.set_owners(Owners::new(4, &cluster), NOW);
    owner.dispatch.set_owners(Owners::new(1, &cluster), NOW);
    let state = leader.group(SHARD).expect("there is such a group");
    state.led_term.store(4, Ordering::Release);

    let deliver = || {
        let (to, batch) = leader.dispatch.outbox.take().remove(0);
        owner.dispatch.receive(batch.clone(), NOW);
        leader.dispatch.outbox.done(to, None);
        batch
    };
    let load = || {
        let mut group = locked(&leader);
        group.begin_load().expect("a load is requested");
        group.announce_load();
        group.load_tasks(vec![task(1)], NOW);
        group.finish_load();
    };
    let is_queued = || owner.dispatch.queued_rows().contains(&(SHARD, 1));

    locked(&leader).become_leader(NOW);
    load();
    deliver();
    assert!(is_queued());

    leader.carry_out(SHARD, vec![Effect::TaskWithdrawn(task(1))], NOW);
    let withdrawal = deliver();
    assert!(!is_queued());

    leader.carry_out(SHARD, vec![Effect::Resumed], NOW);
    load();
    deliver();
    assert!(is_queued());

    // What was delivered above was the repetition. The batch that had timed out is handled only now.
    owner.dispatch.receive(withdrawal, NOW);
    assert!(is_queued());
}

fn call(sequence: u64) -> TaskRow {
    TaskRow {
        kind: Kind::Callback as i32,
        ..task(sequence)
    }
}

/// Loads 514 calls and ends the 512 that fit into their window. Returns that window, which needs a refill.
fn drain_window(node: &NodeState) -> call_windows::WindowKey {
    begin_leading(node);
    locked(node).load_tasks((1..=514).map(call).collect(), NOW);
    locked(node).finish_load();
    assert_eq!(node.nexus.calls.sequences(SHARD).len(), 512);

    let ends = (1..=512).map(call).map(Effect::TaskRemoved);
    node.carry_out(SHARD, ends.collect(), NOW);

    let group = locked(node);
    let window = group.call_windows().hungry().first().cloned();
    window.expect("two calls are spilled")
}

#[test]
fn refill_follows_the_entries_that_were_applied_while_its_page_was_read() {
    let node = node();
    let window = drain_window(&node);
    let refill = locked(&node).begin_refill(&window).expect("it has room");
    assert_eq!(refill.first, call(513));

    let page = Page {
        rows: vec![call(513), call(514)],
        next: None,
    };
    let effects = vec![Effect::TaskRemoved(call(513)), Effect::TaskAdded(call(515))];
    node.carry_out(SHARD, effects, NOW);
    locked(&node).finish_refill(&window, page);

    assert_eq!(node.nexus.calls.sequences(SHARD), [514].into());
    assert_eq!(locked(&node).has_task(&call(515)), Some(true));
    let refill = locked(&node).begin_refill(&window).expect("it has room");
    assert_eq!(refill.first, call(515));
}

#[test]
fn refill_that_a_load_has_superseded_loses_no_call() {
    let node = node();
    let window = drain_window(&node);
    let mut group = locked(&node);
    group.begin_refill(&window).expect("it has room");

    group.request_load();
    group.begin_load().expect("was requested");
    group.finish_load();

    let refill = group.begin_refill(&window).expect("it still has room");
    assert_eq!(refill.first, call(513));
}

#[test]
fn request_for_a_load_supersedes_the_one_under_way_and_keeps_a_loaded_outbox() {
    let node = node();
    let first = begin_leading(&node);
    locked(&node).request_load();
    assert!(node.lock_generation(SHARD, first).is_none());

    let mut group = locked(&node);
    group.begin_load().expect("was requested");
    group.load_messages(&[message(1)]);
    group.finish_load();
    group.request_load();

    assert!(group.outbox().is_loaded() && group.outbox().contains(id(1)));
    assert_eq!(group.loaded_generation(), None);
}

#[test]
fn snapshot_invalidates_the_cache_of_a_node_that_still_takes_itself_for_the_leader() {
    let node = node();
    begin_leading(&node);
    locked(&node).finish_load();

    // The snapshot may have brought message 20, for which no effect comes.
    let replaced = Shard::new(SHARD, Arc::new(MemoryState::default()));
    node.load(SHARD, &replaced, NOW).expect("reads");
    let effects = vec![
        Effect::MessageAdded {
            id: id(30),
            slot: 0,
        },
        Effect::MessageRemoved(id(30)),
    ];
    node.carry_out(SHARD, effects, NOW);

    assert_eq!(
        locked(&node).outbox_mut().begin_deliveries(true),
        [0; 0],
        "a mark of 31 would be told"
    );
    assert!(!node.leads(SHARD));
}

#[test]
fn the_timer_task_is_woken_by_earlier_timers_alone() {
    let timer = NextTimer::default();
    timer.armed_ns.store(100, Ordering::Release);
    timer.added(200);
    assert!(timer.earlier.notified().now_or_never().is_none());
    timer.added(50);
    assert!(timer.earlier.notified().now_or_never().is_some());
    assert_eq!(
        timer.lowest_ns.load(Ordering::Acquire),
        50,
        "where the next read of the index begins"
    );
}
