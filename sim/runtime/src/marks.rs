//! The coverage marks that a run reaches: how often each, and breakpoints that act at one of them.

use std::cell::RefCell;
use std::collections::BTreeMap;

use madsim::task::NodeId;

/// How often each mark was reached, by name.
pub type Counts = BTreeMap<&'static str, u64>;

/// Is given the node that reached the mark, and says whether it has acted. Then it is removed.
type Action = Box<dyn FnMut(NodeId) -> bool>;

thread_local! {
    static COUNTS: RefCell<Counts> = RefCell::default();
    static BREAKPOINTS: RefCell<Vec<(String, Action)>> = RefCell::default();
}

/// Calls `action` inside the production code that reaches a mark, each time, until it says that it has acted.
pub fn break_at(mark: &str, action: impl FnMut(NodeId) -> bool + 'static) {
    BREAKPOINTS.with_borrow_mut(|breakpoints| breakpoints.push((mark.into(), Box::new(action))));
}

fn reached(name: &'static str) {
    COUNTS.with_borrow_mut(|counts| *counts.entry(name).or_default() += 1);
    BREAKPOINTS.with_borrow_mut(|all| {
        all.retain_mut(|(mark, action)| mark != name || !action(madsim::plugin::node()))
    });
}

/// Whether this run has reached a mark.
#[must_use]
pub fn was_reached(mark: &str) -> bool {
    COUNTS.with_borrow(|counts| counts.contains_key(mark))
}

/// Those that this run has reached so far.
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

pub(crate) fn begin() {
    mainstay_base::mark::observe(reached);
}

pub(crate) fn end() -> Counts {
    mainstay_base::mark::observe(|_| ());
    mainstay_base::mark::observe_facts(None);
    drop(BREAKPOINTS.take());
    COUNTS.take()
}
