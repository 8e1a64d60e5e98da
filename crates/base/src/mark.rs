//! Coverage marks ("sometimes" assertions): [`sometimes!`](crate::sometimes) names a rare branch that simulation must
//! reach. The simulator counts each, fails a long series in which one is never reached, and aims crashes at them.
//!
//! Without the feature `simulation` a mark compiles to nothing, and its condition is not evaluated.

/// Marks a rare branch, or a rare condition. The name reads `area: what happened`, and is unique.
#[cfg(not(feature = "simulation"))]
#[macro_export]
macro_rules! sometimes {
    ($name:literal) => {{}};
    ($condition:expr, $name:literal) => {{
        // It must compile, and use its variables, in both builds.
        let _: bool = false && $condition;
    }};
}

/// Marks a rare branch, or a rare condition. The name reads `area: what happened`, and is unique.
#[cfg(feature = "simulation")]
#[macro_export]
macro_rules! sometimes {
    ($name:literal) => {{
        $crate::mark::submit!($crate::mark::Mark {
            name: $name,
            file: file!(),
            line: line!()
        });
        $crate::mark::reach($name);
    }};
    ($condition:expr, $name:literal) => {{
        if $condition {
            $crate::sometimes!($name);
        }
    }};
}

/// Reports the size in bytes of one piece of work to the simulator's oracles. In this build it is not evaluated.
#[cfg(not(feature = "simulation"))]
#[macro_export]
macro_rules! measure {
    ($name:literal, $bytes:expr) => {{
        let _ = || -> usize { $bytes };
    }};
}

/// Reports the size in bytes of one piece of work to the simulator's oracles.
#[cfg(feature = "simulation")]
#[macro_export]
macro_rules! measure {
    ($name:literal, $bytes:expr) => {
        $crate::mark::record($name, $bytes)
    };
}

/// What production code tells the simulator at an inner boundary.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "each variant explains its fields")]
pub enum Fact<'a> {
    /// A node has read its clock.
    Clock { ns: i64 },
    /// A replica has applied a command.
    Applied { group: u32, index: u64 },
    /// A replica at this index is taken as up to date for a read that began so long ago.
    Read {
        group: u32,
        index: u64,
        waited: std::time::Duration,
    },
    /// A message has reached its receiver.
    Delivered { slot: u16, sequence: u64 },
    /// Its sender takes it as delivered.
    Acknowledged { slot: u16, sequence: u64 },
    /// A node calls a service of another one.
    Called { service: u16, body: &'a [u8] },
}

/// Reports a fact to the simulator's oracles. Outside the simulator the closure is not called.
#[inline]
pub fn tell<'a>(fact: impl FnOnce() -> Fact<'a>) {
    #[cfg(feature = "simulation")]
    if let Some(observer) = simulated::FACT_OBSERVER.get() {
        observer(fact());
    }
    #[cfg(not(feature = "simulation"))]
    let _ = fact;
}

#[cfg(feature = "simulation")]
pub use simulated::{Mark, all, observe, observe_bytes, observe_facts, reach, record, submit};

#[cfg(feature = "simulation")]
mod simulated {
    use std::cell::Cell;

    #[doc(hidden)]
    pub use inventory::submit;

    /// A mark in the source.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub struct Mark {
        /// What happened there.
        pub name: &'static str,
        /// Its file.
        pub file: &'static str,
        /// Its line.
        pub line: u32,
    }

    inventory::collect!(Mark);

    thread_local! {
        static OBSERVER: Cell<fn(&'static str)> = const { Cell::new(|_| ()) };
        pub(super) static FACT_OBSERVER: Cell<Option<fn(super::Fact<'_>)>> = const { Cell::new(None) };
        static BYTES_OBSERVER: Cell<fn(&'static str, usize)> = const { Cell::new(|_, _| ()) };
    }

    /// All marks of this program, reached or not, by name.
    #[must_use]
    pub fn all() -> Vec<Mark> {
        let mut marks: Vec<Mark> = inventory::iter::<Mark>().copied().collect();
        marks.sort_unstable();
        marks
    }

    /// Sets the observer of the marks that this thread reaches.
    pub fn observe(observer: fn(&'static str)) {
        OBSERVER.set(observer);
    }

    /// Sets the observer of what this thread [measures](crate::measure).
    pub fn observe_bytes(observer: fn(&'static str, usize)) {
        BYTES_OBSERVER.set(observer);
    }

    /// Sets the observer of the facts that this thread [reports](super::tell).
    pub fn observe_facts(observer: Option<fn(super::Fact<'_>)>) {
        FACT_OBSERVER.set(observer);
    }

    #[doc(hidden)]
    pub fn record(name: &'static str, bytes: usize) {
        BYTES_OBSERVER.get()(name, bytes);
    }

    #[doc(hidden)]
    pub fn reach(name: &'static str) {
        OBSERVER.get()(name);
    }
}
