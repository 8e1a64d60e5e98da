//! Buggify: sizes and time limits that are constants in production, and that each simulated run draws anew.
//!
//! Production's pages, batches and windows are far larger than a simulated load, so a second page would never be read.
//! A [`Knob`] lists other values with which the code must be just as correct.

use std::time::Duration;

/// A constant with alternatives for simulation. It is not `Debug`, so that no message shows it in place of its value.
pub struct Knob<T: 'static> {
    name: &'static str,
    production: T,
    alternatives: Alternatives<T>,
}

enum Alternatives<T: 'static> {
    Listed(&'static [T]),
    Near([T; 2]),
}

impl Knob<Duration> {
    /// A duration that may be a tenth shorter or longer, so that nothing depends on two periods being equal or in step. One that is longer than
    /// a simulated run needs short alternatives instead.
    #[must_use]
    pub const fn near(name: &'static str, production: Duration) -> Self {
        let tenth = Duration::from_nanos(production.as_nanos() as u64 / 10);
        Self {
            name,
            production,
            alternatives: Alternatives::Near([
                production.saturating_sub(tenth),
                production.saturating_add(tenth),
            ]),
        }
    }
}

impl<T: Copy + std::fmt::Debug> Knob<T> {
    /// The name reads `area: what it limits`, and is unique: a run draws by it.
    #[must_use]
    pub const fn new(name: &'static str, production: T, alternatives: &'static [T]) -> Self {
        assert!(
            !alternatives.is_empty(),
            "a knob without alternatives is a constant"
        );
        Self {
            name,
            production,
            alternatives: Alternatives::Listed(alternatives),
        }
    }

    /// For assertions at compile time.
    #[must_use]
    pub const fn production(&self) -> T {
        self.production
    }

    /// Production's value. In a simulated run perhaps an alternative: the same one on all nodes, for the whole run.
    #[inline]
    #[must_use]
    pub fn get(&self) -> T {
        let alternatives = match &self.alternatives {
            Alternatives::Listed(all) => *all,
            Alternatives::Near(both) => both,
        };
        drawn(self.name, alternatives).unwrap_or(self.production)
    }
}

#[cfg(not(feature = "simulation"))]
#[inline]
const fn drawn<T>(_name: &'static str, _alternatives: &[T]) -> Option<T> {
    None
}

#[cfg(feature = "simulation")]
use simulated::drawn;
#[cfg(feature = "simulation")]
pub use simulated::{Draw, changed, choose, set};

#[cfg(feature = "simulation")]
mod simulated {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;

    use xxhash_rust::xxh3::xxh3_64_with_seed;

    /// How a run sets its knobs. Each is decided by its name alone, so a new knob changes no other.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Draw {
        /// Decides which knobs leave production's value, and for which alternative.
        pub seed: u64,
        /// How many of them do, in percent.
        pub percent: u64,
    }

    thread_local! {
        static DRAW: Cell<Draw> = const { Cell::new(Draw { seed: 0, percent: 0 }) };
        static CHANGED: RefCell<BTreeMap<&'static str, String>> = const { RefCell::new(BTreeMap::new()) };
        static CHOSEN: RefCell<BTreeMap<String, usize>> = const { RefCell::new(BTreeMap::new()) };
    }

    /// Sets the knobs of this thread.
    pub fn set(draw: Draw) {
        DRAW.set(draw);
        CHANGED.take();
        CHOSEN.take();
    }

    /// The knobs of these names have the alternative of this index, whatever is drawn.
    pub fn choose(alternatives: BTreeMap<String, usize>) {
        CHOSEN.set(alternatives);
    }

    /// The knobs that were read and did not have production's value.
    #[must_use]
    pub fn changed() -> BTreeMap<&'static str, String> {
        CHANGED.with_borrow(Clone::clone)
    }

    /// The alternative that a knob has in this thread's run, which is recorded for [`changed`]. `None` for production's value.
    pub(super) fn drawn<T: Copy + std::fmt::Debug>(
        name: &'static str,
        alternatives: &[T],
    ) -> Option<T> {
        let index = CHOSEN
            .with_borrow(|chosen| chosen.get(name).copied())
            .or_else(|| drawn_index(name, alternatives.len()))?;
        let value = *alternatives.get(index)?;

        CHANGED.with_borrow_mut(|changed| {
            changed.entry(name).or_insert_with(|| format!("{value:?}"));
        });
        Some(value)
    }

    /// Which of its `count` alternatives the run's seed gives a knob, if any.
    fn drawn_index(name: &str, count: usize) -> Option<usize> {
        // A development server shares this crate with the simulator, and draws nothing.
        let Draw { seed, percent } = DRAW.get();
        if percent == 0 {
            return None;
        }

        let hash = xxh3_64_with_seed(name.as_bytes(), seed);
        if hash % 100 >= percent {
            return None;
        }
        Some((hash / 100 % count as u64) as usize)
    }
}
