//! Whether a writer should let other tasks run before it writes.
//!
//! Under load they add to its batch. For a lone client they add nothing, and each yield wakes another thread in vain.

/// After this many writes in a row that no other task added to, a writer stops yielding.
const MISSES_MAX: u32 = 4;
/// It then still yields before one in this many writes, to notice when the load returns.
const PROBE_EVERY: u32 = 16;

/// The outcomes of a writer's last yields.
#[derive(Debug, Default)]
pub struct YieldPolicy {
    /// Writes in a row that no other task added to.
    misses: u32,
}

impl YieldPolicy {
    /// Whether to yield before the next write.
    #[must_use]
    pub fn should_yield(&self) -> bool {
        self.misses < MISSES_MAX || self.misses.is_multiple_of(PROBE_EVERY)
    }

    /// Records whether other tasks added to a write. Call it for each write, also for those without a yield.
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
