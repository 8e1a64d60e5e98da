//! What the simulator knows of a bare group, and no replica does: every entry that was applied anywhere, and every
//! command that was acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use mainstay_base::sync::lock;
use tokio::sync::Notify;

/// What a command came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Its place in the log.
    pub index: u64,
    /// The hash of this command and of all before it.
    pub chain: u64,
}

/// A committed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    pub term: u64,
    /// The number of its command. None for an entry that the group has made itself.
    pub command: Option<u64>,
}

/// The record of one group. Replicas write to it from inside production code, so it notes a breach and never panics.
#[derive(Default)]
pub struct Record {
    state: Mutex<State>,
    breached: Notify,
}

#[derive(Default)]
struct State {
    commands_made: u64,
    /// By index, as the first replica has applied it.
    entries: BTreeMap<u64, Committed>,
    /// By the number of the command, as the first replica has applied it.
    outcomes: BTreeMap<u64, Outcome>,
    acknowledged: BTreeSet<u64>,
    /// By node, the highest index that it has ever applied.
    applied: BTreeMap<u64, u64>,
    /// By node and term, how often that node has begun to serve as the leader.
    leaderships: BTreeMap<(u64, u64), u32>,
    allows_fork: bool,
    breach: Option<String>,
}

impl Record {
    /// Returns a number that no other command has.
    pub fn next_command(&self) -> u64 {
        let mut state = lock(&self.state);
        state.commands_made += 1;
        state.commands_made
    }

    /// Notes that a node applies an entry, which must be the one that all others have at that index.
    pub fn note_entry(&self, node: u64, index: u64, entry: Committed) {
        let mut state = lock(&self.state);
        let highest = state.applied.entry(node).or_default();
        *highest = index.max(*highest);

        let first = *state.entries.entry(index).or_insert(entry);
        let is_lost = first != entry && !state.allows_fork;
        drop(state);

        if is_lost {
            self.note_breach(format!(
                "entry {index} was committed as {first:?}, and node {node} applies {entry:?} there"
            ));
        }
    }

    /// Notes what a command comes to on a node. That depends on all commands before it, so it differs from the outcome
    /// on other nodes if this one has skipped one, applied one twice, or mixed two logs.
    pub fn note_outcome(&self, node: u64, command: u64, outcome: Outcome) {
        let first = *lock(&self.state).outcomes.entry(command).or_insert(outcome);

        if first != outcome {
            self.note_breach(format!(
                "command {command} came to {first:?}, and on node {node} to {outcome:?}"
            ));
        }
    }

    /// Notes that the proposer of a command was answered.
    pub fn note_acknowledged(&self, command: u64) {
        lock(&self.state).acknowledged.insert(command);
    }

    /// The commands that were acknowledged so far.
    pub fn acknowledged(&self) -> BTreeSet<u64> {
        lock(&self.state).acknowledged.clone()
    }

    pub fn outcome(&self, command: u64) -> Option<Outcome> {
        lock(&self.state).outcomes.get(&command).copied()
    }

    /// The highest index that a node has ever applied. Its log reaches that far, whatever crash came since.
    pub fn applied_by(&self, node: u64) -> u64 {
        let state = lock(&self.state);
        state.applied.get(&node).copied().unwrap_or_default()
    }

    /// The index of the last entry that was committed before a term. None if the log may have forked.
    pub fn committed_before(&self, term: u64) -> Option<u64> {
        let state = lock(&self.state);
        let mut latest_first = state.entries.iter().rev();
        let (index, _) = latest_first.find(|(_, entry)| entry.term < term)?;

        (!state.allows_fork).then_some(*index)
    }

    pub fn note_leader(&self, node: u64, term: u64) {
        *lock(&self.state)
            .leaderships
            .entry((node, term))
            .or_default() += 1;
    }

    /// Whether a node has led again in a term that it had forgotten.
    pub fn has_led_a_term_twice(&self, node: u64) -> bool {
        let state = lock(&self.state);
        let mut terms = state.leaderships.range((node, 0)..=(node, u64::MAX));
        terms.any(|(_, times)| *times > 1)
    }

    /// From now on committed entries may be replaced, since the run goes beyond what the group promises to bear.
    pub fn allow_fork(&self) {
        lock(&self.state).allows_fork = true;
    }

    /// Notes that a promise was broken. The first one counts.
    pub fn note_breach(&self, breach: String) {
        lock(&self.state).breach.get_or_insert(breach);
        self.breached.notify_one();
    }

    /// Waits until a promise is broken, and returns which.
    pub async fn breach(&self) -> String {
        self.breached.notified().await;
        lock(&self.state).breach.clone().unwrap_or_default()
    }
}
