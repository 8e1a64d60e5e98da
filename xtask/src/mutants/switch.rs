//! What switches one mutant on at run time. [`schemata`](super::schemata) copies this file into each mutated crate.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// Names the mutant that is on.
pub const MUTANT_VARIABLE: &str = "MAINSTAY_MUTANT";
/// If this is set, a process prints which mutants it reaches.
pub const REPORT_VARIABLE: &str = "MAINSTAY_REPORT_MUTANTS";

/// Begins the line for a mutant whose code was executed.
pub const REACHED: &str = "reached mutant ";
/// Begins the line for a mutant that would have had another value than the original, as far as that can be told.
pub const DIFFERS: &str = "differing mutant ";

pub struct Switch {
    name: &'static str,
    is_on: OnceLock<bool>,
    reached: AtomicU64,
    differed: AtomicU64,
}

impl Switch {
    pub const fn new(name: &'static str) -> Self {
        Self {
            name,
            is_on: OnceLock::new(),
            reached: AtomicU64::new(0),
            differed: AtomicU64::new(0),
        }
    }

    #[inline(never)]
    pub fn is_on(&self) -> bool {
        self.report(&self.reached, REACHED);

        *self
            .is_on
            .get_or_init(|| std::env::var_os(MUTANT_VARIABLE).is_some_and(|name| name == self.name))
    }

    /// Is called where the original is executed.
    #[inline(never)]
    pub fn differs_if(&self, differs: bool) {
        if differs {
            self.report(&self.differed, DIFFERS);
        }
    }

    /// Prints a line the first time, the fourth, the 16th and so on.
    fn report(&self, counter: &AtomicU64, prefix: &str) {
        // A run has one thread, so this needs no atomic addition, which would be slower.
        let times = counter.load(Ordering::Relaxed) + 1;
        counter.store(times, Ordering::Relaxed);

        let is_power_of_four = times.is_power_of_two() && times.trailing_zeros().is_multiple_of(2);
        if is_power_of_four && std::env::var_os(REPORT_VARIABLE).is_some() {
            println!("{prefix}{}", self.name);
        }
    }
}
