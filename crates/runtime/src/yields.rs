//! Whether a writer should let other tasks run before it writes.
//!
//! Under load they add to its batch. For a lone client they add nothing, and each yield wakes another thread in vain.

/// After so many yields in a row that added nothing, only every so many writes try one.
const MISSES_MAX: u32 = 4;
const PROBE_EVERY: u32 = 16;

/// The outcomes of a writer's last yields.
#[derive(Debug, Default)]
pub struct YieldPolicy {
    misses: u32,
}

impl YieldPolicy {
    /// Whether to yield before the next write.
    #[must_use]
    pub fn should_yield(&self) -> bool {
        self.misses < MISSES_MAX || self.misses.is_multiple_of(PROBE_EVERY)
    }

    /// To be called for each write: whether others have added to it.
    pub fn record(&mut self, was_shared: bool) {
        self.misses = if was_shared {
            0
        } else {
            self.misses.wrapping_add(1)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yields_become_rare_without_load_and_return_with_it() {
        let mut policy = YieldPolicy::default();
        let mut yields = |has_load: bool| {
            let write = |_: &u32| {
                let yields = policy.should_yield();
                policy.record(yields && has_load);
                yields
            };
            (0..100).filter(write).count()
        };
        assert_eq!([yields(false), yields(true)], [10, 88]);
    }
}
