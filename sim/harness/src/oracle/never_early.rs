//! Nothing fires before its time: true time, less the tolerance that clocks are allowed.
//!
//! A worker cannot see when the server sets or fires a timer. But it is set no earlier than the worker sends the
//! command, and has fired no later than a worker sees the event: those two times are the evidence. A timer that was set
//! by the earlier of two disagreeing clocks is excused, by as much as that clock was behind.

use std::time::Duration;

use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_base::sometimes;
use mainstay_sim_runtime::{marks, trace};

use crate::ledger::Ledger;
use crate::violation::{Invariant, ensure};

/// How far a clock may be ahead of true time.
pub const TOLERANCE: Duration = Duration::from_millis(500);

/// Checks that each timer which a worker sees as fired is due by now.
///
/// # Panics
/// If one fired early.
pub fn timers(ledger: &Ledger, execution: &WorkflowExecution, events: &[HistoryEvent]) {
    let promises = ledger.promises();
    for event in events {
        let Some(Event::TimerFiredEventAttributes(fired)) = event.attributes.as_ref() else {
            continue;
        };
        let key = (execution.run_id.clone(), fired.timer_id.clone());
        let Some(due) = promises.timers.get(&key) else {
            continue;
        };

        // `due` is the true time before which the timer must not fire. `clock_behind` is how much earlier it may fire
        // if it was set by the earlier of two clocks that disagree.
        let early = due.saturating_sub(trace::now() + promises.tolerance);
        // Two nodes cannot tell which clock is right, and the time jumps ahead when the third returns.
        let is_excused = early <= promises.clock_behind
            && marks::was_reached("clock: the earlier of two clocks decides");
        sometimes!(
            !early.is_zero() && is_excused,
            "rare excuse: a timer was set by the earlier of two clocks"
        );

        ensure(early.is_zero() || is_excused, Invariant::NeverEarly, || {
            format!(
                "timer {} of {execution:?} fired {early:?} before {due:?}, tolerance included",
                fired.timer_id
            )
        });
    }
}
