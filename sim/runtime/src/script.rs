//! A scripted run: one machine draws from a generator of its own, and the wall clock begins at a fixed time.
//!
//! So that machine sends the same requests with any seed and any code of the servers, and only the interleaving differs.

use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

use madsim::task::NodeId;
use mainstay_base::Prng;

/// 2027-03-27T23:59:30.5Z, just before the day on which Europe changes its clocks.
const EPOCH: Duration = Duration::from_millis(1_806_191_970_500);

struct Script {
    machine: Option<NodeId>,
    prng: Prng,
}

thread_local! {
    static SCRIPT: RefCell<Option<Script>> = const { RefCell::new(None) };
}

/// Call it before anything reads a clock.
pub fn begin(seed: u64) {
    SCRIPT.set(Some(Script {
        machine: None,
        prng: Prng::new(seed.into()),
    }));
}

/// This machine follows the script, if the run has one.
pub fn assign(machine: NodeId) {
    SCRIPT.with_borrow_mut(|script| {
        script
            .iter_mut()
            .for_each(|script| script.machine = Some(machine))
    });
}

/// A setting of a server: drawn, but the same in all scripted runs.
#[must_use]
pub fn setting(range: Range<u64>) -> u64 {
    if epoch().is_some() {
        range.start.midpoint(range.end)
    } else {
        crate::draw(range)
    }
}

pub(crate) fn next() -> Option<u64> {
    SCRIPT.with_borrow_mut(|script| {
        script
            .as_mut()
            .filter(|script| script.machine == Some(madsim::plugin::node()))
            .map(|it| it.prng.next_u64())
    })
}

/// The true time at the start of the run.
pub(crate) fn epoch() -> Option<Duration> {
    SCRIPT.with_borrow(|script| script.as_ref().map(|_| EPOCH))
}
