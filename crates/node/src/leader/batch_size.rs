//! How much work a background entry does. A shard applies its entries one after the other, so large entries make
//! clients wait. The size follows from how long the last entries took, including their own wait: the busier the shard,
//! the smaller the entries.

use mainstay_base::Knob;
use std::time::Duration;

/// How long an entry should take at most.
const GOAL: Knob<Duration> = Knob::near("leader batch size: goal", Duration::from_millis(20));

/// A size between two bounds that adapts to the load.
#[derive(Debug)]
pub(crate) struct BatchSize {
    size: usize,
    min: usize,
    max: usize,
}

impl BatchSize {
    /// Begins with the smallest size.
    pub(crate) fn new(min: usize, max: usize) -> Self {
        Self {
            size: min,
            min,
            max,
        }
    }

    /// Begins with the largest size.
    pub(crate) fn from_most(min: usize, max: usize) -> Self {
        Self {
            size: max,
            min,
            max,
        }
    }

    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Adapts the size to how long an entry of the full size took.
    pub(crate) fn took(&mut self, time: Duration) {
        if time > GOAL.get() {
            self.size = (self.size / 2).max(self.min);
        } else if time < GOAL.get() / 4 {
            self.size = (self.size * 2).min(self.max);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_shrink_fast_grow_fast_and_stay_within_bounds() {
        let mut batch_size = BatchSize::new(4, 20);
        let mut after = |millis| {
            batch_size.took(Duration::from_millis(millis));
            batch_size.size()
        };
        assert_eq!(
            [
                after(1),
                after(1),
                after(1),
                after(10),
                after(21),
                after(900),
                after(900)
            ],
            [8, 16, 20, 20, 10, 5, 4]
        );
    }
}
