//! The coverage marks that a run reaches: how often each, and breakpoints that act at one of them.

use std::cell::RefCell;
use std::collections::BTreeMap;

use madsim::task::NodeId;

/// How often each mark was reached, by name.
pub type Counts = BTreeMap<&'static str, u64>;

/// What a breakpoint does. It gets the node that reached the mark, and returns true once it has acted and can be
/// removed.
type Action = Box<dyn FnMut(NodeId) -> bool>;

thread_local! {
    static COUNTS: RefCell<Counts> = RefCell::default();
    static BREAKPOINTS: RefCell<Vec<(String, Action)>> = RefCell::default();
}

/// Calls `action` inside the production code that reaches a mark, each time, until it returns true.
pub fn break_at(mark: &str, action: impl FnMut(NodeId) -> bool + 'static) {
    BREAKPOINTS.with_borrow_mut(|breakpoints| breakpoints.push((mark.into(), Box::new(action))));
}

/// Counts a mark, and runs its breakpoints.
fn reached(name: &'static str) {
    COUNTS.with_borrow_mut(|counts| *counts.entry(name).or_default() += 1);

    BREAKPOINTS.with_borrow_mut(|breakpoints| {
        breakpoints.retain_mut(|(mark, action)| {
            let has_acted = mark == name && action(madsim::plugin::node());
            !has_acted
        });
    });
}

/// Whether this run has reached a mark.
#[must_use]
pub fn was_reached(mark: &str) -> bool {
    COUNTS.with_borrow(|counts| counts.contains_key(mark))
}

/// Returns the counts of the marks that this run has reached so far.
#[must_use]
pub fn counts() -> Counts {
    COUNTS.with_borrow(Clone::clone)
}

/// Runs production code for an oracle: its marks neither count nor trigger a breakpoint.
pub fn unobserved<T>(work: impl FnOnce() -> T) -> T {
    mainstay_base::mark::observe(|_| ());
    let result = work();
    begin();
    result
}

/// The machine whose task runs.
#[must_use]
pub fn machine() -> NodeId {
    madsim::plugin::node()
}

/// Begins to observe the marks of this thread.
pub(crate) fn begin() {
    mainstay_base::mark::observe(reached);
}

/// Stops observing, drops the breakpoints, and returns the run's counts.
pub(crate) fn end() -> Counts {
    mainstay_base::mark::observe(|_| ());
    mainstay_base::mark::observe_facts(None);
    drop(BREAKPOINTS.take());
    COUNTS.take()
}
