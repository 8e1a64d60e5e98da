//! A parent that records many children in one entry gets the history that it would get from one entry for each, in fewer rows.

use mainstay_api::RawHistory;
use mainstay_api::record::RunRecord;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_base::features;
use mainstay_engine::Table;
use prost::Message;

use crate::support::machine::Machine;
use crate::support::rebuild;
use crate::wide_tree::Tree;

const CHILDREN: usize = 5;
const LEVEL: u32 = features::SHARED_CHILD_BATCHES;

/// What the parent does when the closes of its children arrive.
#[derive(Clone, Copy, Debug)]
enum Parent {
    HasScheduledTask,
    HasStartedTask,
    HasSpeculativeTask,
    IsIdle,
}

/// A parent that has recorded all starts in one entry, and all closes in another.
fn tree_at(level: u32, parent: Parent) -> Tree {
    let mut tree = Tree::initiated(Machine::at(level), CHILDREN);
    tree.deliver_all();
    tree.complete_children();

    if !matches!(parent, Parent::HasScheduledTask) {
        let token = tree.poll("parent").expect("the parent is told");
        if !matches!(parent, Parent::HasStartedTask) {
            tree.complete(token, Vec::new());
        }
    }
    if matches!(parent, Parent::HasSpeculativeTask) {
        assert!(tree.machine.speculate("wf"));
    }

    tree.deliver_all();
    assert_eq!(rebuild::check_all(&tree.machine.store), [""; 0]);
    tree
}

fn record(tree: &Tree) -> RunRecord {
    tree.machine.current("wf").expect("there is a parent")
}

fn events(tree: &Tree) -> Vec<HistoryEvent> {
    let events = tree.machine.store.events(&Machine::entity("wf"));
    let decode = |encoded| HistoryEvent::decode(encoded).expect("an event");
    events.into_iter().map(decode).collect()
}

/// The number of events in each batch of the parent's history.
fn batch_lengths(tree: &Tree) -> Vec<usize> {
    let run = record(tree).run_id.parse().expect("a run id");
    let store = &tree.machine.store;
    let batches = store.records::<RawHistory>(&Machine::entity("wf"), Table::History, run);
    batches
        .iter()
        .map(|(_, batch)| batch.events.len())
        .collect()
}

#[test]
fn events_and_transitions_are_those_of_a_parent_that_is_saved_for_each_child() {
    for parent in [
        Parent::HasScheduledTask,
        Parent::HasStartedTask,
        Parent::HasSpeculativeTask,
        Parent::IsIdle,
    ] {
        let saved_each_time = tree_at(LEVEL - 1, parent);
        let loaded = tree_at(LEVEL, parent);

        assert_eq!(events(&loaded), events(&saved_each_time), "{parent:?}");
        assert_eq!(
            record(&loaded).state_transition_count,
            record(&saved_each_time).state_transition_count,
            "{parent:?}"
        );
    }
}

#[test]
fn the_events_behind_a_scheduled_task_share_a_batch() {
    let after_first_task = |level| batch_lengths(&tree_at(level, Parent::IsIdle)).split_off(3);

    assert_eq!(after_first_task(LEVEL), [2, 4, 1, 1, 2, 4]);
    assert_eq!(
        after_first_task(LEVEL - 1),
        [2, 1, 1, 1, 1, 1, 1, 2, 1, 1, 1, 1]
    );
}

#[test]
fn a_reset_can_begin_at_any_event_of_a_shared_batch() {
    // The second task is scheduled behind the first four events, the Initiated events and the first Started event.
    let first_shared = 4 + CHILDREN as i64 + 3;

    for finish in first_shared..first_shared + 2 * CHILDREN as i64 - 1 {
        let [saved_each_time, loaded] = [LEVEL - 1, LEVEL].map(|level| {
            let mut tree = tree_at(level, Parent::HasScheduledTask);
            tree.reset(finish);
            assert_eq!(rebuild::check_all(&tree.machine.store), [""; 0]);
            events(&tree)
        });
        assert_eq!(loaded, saved_each_time, "reset to {finish}");
    }
}
