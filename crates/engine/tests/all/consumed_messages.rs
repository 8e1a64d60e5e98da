//! The release and the close of a child leave no outcome, and still take effect only once.

use mainstay_api::record::EntityMessage;
use mainstay_base::features;
use mainstay_engine::Change;

use crate::support::machine::Machine;
use crate::wide_tree::{Tree, child, done};

const CHILDREN: usize = 3;
/// The parent's second workflow task is scheduled behind its first four events, the Initiated events and the first Started event.
const BEHIND_SECOND_TASK: i64 = 4 + CHILDREN as i64 + 3;

/// Delivers and acknowledges the outbox once, without low-water marks. Returns the messages, and how many outcomes they left.
fn exchange(machine: &mut Machine) -> (Vec<EntityMessage>, usize) {
    let messages = machine.outbox();
    let outcomes_before = machine.store.outcomes.len();

    let (outcomes, _) = machine.deliver(messages.clone(), false);
    machine.acknowledge(&messages, &outcomes);
    (messages, machine.store.outcomes.len() - outcomes_before)
}

/// Checks that late copies of messages would change no workflow now.
fn assert_copies_do_nothing(machine: &mut Machine, messages: &[EntityMessage]) {
    // A copy may leave an outcome, which would answer the next one.
    let outcomes_before = machine.store.outcomes.clone();
    let (_, changes) = machine.deliver(messages.to_vec(), false);
    machine.store.outcomes = outcomes_before;

    let is_outcome = |change: &Change| matches!(change, Change::PutOutcome(..));
    assert!(changes.iter().all(is_outcome), "{changes:?}");
}

#[test]
fn only_the_start_of_a_child_leaves_an_outcome() {
    let outcomes_at = |level| {
        let mut tree = Tree::initiated(Machine::at(level), CHILDREN);
        let (_, of_starts) = exchange(&mut tree.machine);
        let (_, of_releases) = exchange(&mut tree.machine);
        tree.complete_children();
        let (_, of_closes) = exchange(&mut tree.machine);
        [of_starts, of_releases, of_closes]
    };

    assert_eq!(outcomes_at(features::CONSUMED_MESSAGES), [CHILDREN, 0, 0]);
    assert_eq!(outcomes_at(features::CONSUMED_MESSAGES - 1), [CHILDREN; 3]);
}

#[test]
fn late_copies_do_nothing_while_the_parent_runs_closes_and_is_reset() {
    let mut tree = Tree::initiated(Machine::new(), CHILDREN);
    exchange(&mut tree.machine);
    let (mut messages, _) = exchange(&mut tree.machine);
    assert_copies_do_nothing(&mut tree.machine, &messages);

    tree.complete_children();
    messages.extend(exchange(&mut tree.machine).0);
    assert_eq!(messages.len(), 2 * CHILDREN);
    assert_copies_do_nothing(&mut tree.machine, &messages);

    let token = tree.poll("parent").expect("the parent is told");
    tree.complete(token, vec![done()]);
    assert_copies_do_nothing(&mut tree.machine, &messages);

    // At this point the parent waited for all children.
    tree.reset(BEHIND_SECOND_TASK);
    tree.deliver_all();
    assert_copies_do_nothing(&mut tree.machine, &messages);

    // Here it had asked for none, and it now asks for others with the same ids.
    tree.reset(4);
    let token = tree.poll("parent").expect("the new run has a task");
    tree.complete(token, (0..CHILDREN).map(child).collect());
    assert_copies_do_nothing(&mut tree.machine, &messages);
}

#[test]
fn a_close_for_a_parent_that_was_reset_leaves_an_outcome() {
    let mut tree = Tree::initiated(Machine::new(), CHILDREN);
    tree.deliver_all();
    tree.reset(BEHIND_SECOND_TASK);
    tree.deliver_all();

    tree.complete_children();
    let (closes, outcomes) = exchange(&mut tree.machine);

    assert_eq!((closes.len(), outcomes), (CHILDREN, CHILDREN));
    let parent = tree.machine.current("wf").expect("the new run");
    assert_eq!(parent.child_count, 0);
}
