//! Fairness between the tasks of one priority, by stride scheduling: each fairness key is served in proportion to its weight, however many
//! tasks it has.
//!
//! A task gets a number when it is added, its *pass*, and the key with the lowest pass has its turn first. The pass is the last one of the
//! same key plus a stride, and a key with twice the weight has half the stride. A key that had no tasks for a while starts at the pass that
//! was handed out last, so it cannot save up turns. As long as no task of a queue names a key, every pass is 0, and age decides.

use std::collections::BTreeMap;

use mainstay_base::{Knob, sometimes};

use crate::types::Fairness;

/// The stride of weight 1.
const STRIDE: u64 = 1_000_000;
/// With more keys than this, those whose last pass was already dispatched are forgotten. Their next pass does not depend on it.
const KEYS_KEPT: Knob<usize> = Knob::new("fairness: keys kept", 1_000, &[1]);

/// The turns of one priority of one queue.
#[derive(Default)]
pub struct Turns {
    /// The highest pass that was dispatched.
    reached: u64,
    /// The last pass assigned to each key.
    last_passes: BTreeMap<u64, u64>,
    /// Whether any task ever had a fairness key.
    has_seen_key: bool,
}

impl Turns {
    /// Assigns the pass of a new task: its place in stride scheduling, where the lowest pass goes first. Key 0 means no
    /// fairness key. `self.reached` is the highest pass that was dispatched.
    pub fn next(&mut self, fairness: Fairness) -> u64 {
        self.has_seen_key |= fairness.key != 0;
        if !self.has_seen_key {
            return 0;
        }

        if self.last_passes.len() > KEYS_KEPT.get() {
            sometimes!("fairness: idle keys forgotten");
            let reached = self.reached;
            self.last_passes.retain(|_, pass| *pass > reached);
        }

        let last_pass = self.last_passes.entry(fairness.key).or_default();
        sometimes!(
            fairness.key != 0 && *last_pass > self.reached,
            "fairness: task queued behind others of its key"
        );

        // A key that was idle starts where the queue is now, so it cannot save up turns.
        let start = (*last_pass).max(self.reached);
        let stride = STRIDE * 1_000 / u64::from(fairness.weight_thousandths.max(1));
        *last_pass = start.saturating_add(stride.max(1));
        *last_pass
    }

    /// Records that the turn with this pass was dispatched.
    pub fn reach(&mut self, pass: u64) {
        self.reached = self.reached.max(pass);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys in the order in which their tasks go; each is (key, weight, how many).
    fn order(keys: &[(u64, u32, usize)]) -> Vec<u64> {
        let mut turns = Turns::default();
        let mut tasks = Vec::new();
        for (key, weight_thousandths, count) in keys {
            for _ in 0..*count {
                let pass = turns.next(Fairness {
                    key: *key,
                    weight_thousandths: *weight_thousandths,
                });
                tasks.push((pass, tasks.len(), *key));
            }
        }
        tasks.sort_unstable();
        tasks.into_iter().map(|(_, _, key)| key).collect()
    }

    #[test]
    fn a_key_with_few_tasks_does_not_wait_for_one_with_many() {
        assert_eq!(
            order(&[(1, 1_000, 6), (2, 1_000, 2)]),
            [1, 2, 1, 2, 1, 1, 1, 1]
        );
    }

    #[test]
    fn weights_are_proportions() {
        let first_six = &order(&[(1, 1_000, 9), (2, 2_000, 9)])[..6];
        assert_eq!(first_six.iter().filter(|key| **key == 2).count(), 4);
    }

    #[test]
    fn a_late_key_begins_where_the_queue_is() {
        let mut turns = Turns::default();
        let one = |turns: &mut Turns, key| {
            turns.next(Fairness {
                key,
                weight_thousandths: 1_000,
            })
        };
        let passes: Vec<u64> = (0..5).map(|_| one(&mut turns, 1)).collect();
        turns.reach(passes[3]);
        assert_eq!(one(&mut turns, 2), passes[4]);
    }

    #[test]
    fn without_keys_age_alone_counts() {
        let mut turns = Turns::default();
        assert_eq!(
            (
                turns.next(Fairness::default()),
                turns.next(Fairness::default())
            ),
            (0, 0)
        );
    }
}
