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
        $crate::mark::submit!($crate::mark::Mark { name: $name, file: file!(), line: line!() });
        $crate::mark::reach($name);
    }};
    ($condition:expr, $name:literal) => {{
        if $condition {
            $crate::sometimes!($name);
        }
    }};
}

/// Tells the simulator's oracles the bytes of one piece of work.
#[cfg(not(feature = "simulation"))]
#[macro_export]
macro_rules! measure {
    ($name:literal, $bytes:expr) => {{
        let _ = || -> usize { $bytes };
    }};
}

/// Tells the simulator's oracles the bytes of one piece of work.
#[cfg(feature = "simulation")]
#[macro_export]
macro_rules! measure {
    ($name:literal, $bytes:expr) => {
        $crate::mark::record($name, $bytes)
    };
}

#[cfg(feature = "simulation")]
pub use simulated::{Mark, all, observe, observe_bytes, reach, record, submit};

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
        static BYTES_OBSERVER: Cell<fn(&'static str, usize)> = const { Cell::new(|_, _| ()) };
    }

    /// All marks of this program, reached or not, by name.
    #[must_use]
    pub fn all() -> Vec<Mark> {
        let mut marks: Vec<Mark> = inventory::iter::<Mark>().copied().collect();
        marks.sort_unstable();
        marks
    }

    /// Sets who is told of the marks that this thread reaches.
    pub fn observe(observer: fn(&'static str)) {
        OBSERVER.set(observer);
    }

    /// Sets who is told what this thread [measures](crate::measure).
    pub fn observe_bytes(observer: fn(&'static str, usize)) {
        BYTES_OBSERVER.set(observer);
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
