//! A scripted run: one machine draws from a generator of its own, and the wall clock begins at a fixed time.
//!
//! So that machine sends the same requests with any seed and any code of the servers, and only the interleaving
//! differs.

use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

use madsim::task::NodeId;
use mainstay_base::Prng;

/// 2027-03-27T23:59:30.5Z, just before the day on which Europe changes its clocks.
const EPOCH: Duration = Duration::from_millis(1_806_191_970_500);

/// The generator of a scripted run, and the machine that draws from it.
struct Script {
    machine: Option<NodeId>,
    prng: Prng,
}

thread_local! {
    static SCRIPT: RefCell<Option<Script>> = const { RefCell::new(None) };
}

/// Makes this thread's run a scripted one. Call it before anything reads a clock.
pub fn begin(seed: u64) {
    SCRIPT.set(Some(Script {
        machine: None,
        prng: Prng::new(seed.into()),
    }));
}

/// Makes `machine` draw from the script, if the run has one.
pub fn assign(machine: NodeId) {
    SCRIPT.with_borrow_mut(|script| {
        if let Some(script) = script {
            script.machine = Some(machine);
        }
    });
}

/// Draws a setting of a server. A scripted run gets the middle of the range, so that all of them have the same.
#[must_use]
pub fn setting(range: Range<u64>) -> u64 {
    if epoch().is_some() {
        range.start.midpoint(range.end)
    } else {
        crate::draw(range)
    }
}

/// Draws the script's next number, if the current machine follows a script.
pub(crate) fn next() -> Option<u64> {
    SCRIPT.with_borrow_mut(|script| {
        script
            .as_mut()
            .filter(|script| script.machine == Some(madsim::plugin::node()))
            .map(|script| script.prng.next_u64())
    })
}

/// Returns the true time at the start of the run, if the run is scripted.
pub(crate) fn epoch() -> Option<Duration> {
    SCRIPT.with_borrow(|script| script.as_ref().map(|_| EPOCH))
}
