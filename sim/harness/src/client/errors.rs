//! Which errors a server may answer with, and when.

use std::cell::Cell;
use std::time::Duration;

use mainstay_base::{knob, sometimes};
use mainstay_sim_runtime::{has_any_disk_failed, trace};
use tonic::{Code, Status};

use crate::engine_panic;
use crate::fault::delays::undelayed;
use crate::fault::recent;
use crate::violation::{Invariant, violated};

/// So long after a fault, leaders are elected and nodes have caught up.
const RECOVERY: Duration = Duration::from_secs(10);
/// Only the calls of a burst have such deadlines.
const SHORT_DEADLINE: Duration = Duration::from_millis(500);
/// The next longer deadline that a burst may have.
const BURST_DEADLINE: Duration = Duration::from_secs(1);
/// A node trusts its copy of the API keys for so long after a renewal.
const ACCESS_LEASE: Duration = Duration::from_secs(10);
/// The pause between two renewals, and the time that one takes without delays.
const RENEWAL_CYCLE: Duration = Duration::from_secs(3);

thread_local! {
    /// The namespace whose limits are so small that random calls fill its runs.
    static SMALL_NAMESPACE: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// From now on, calls in this namespace may be told to retry because a run is full.
pub(crate) fn expect_full_runs(namespace: &'static str) {
    SMALL_NAMESPACE.set(Some(namespace));
}

/// Whether an encoded request to that namespace was refused because its run is full.
fn meets_full_run(request: &[u8], status: &Status) -> bool {
    let is_full = says(status, "history is full") || says(status, "concurrent in-flight updates");
    let is_named = |namespace: &str| String::from_utf8_lossy(request).contains(namespace);
    is_full && SMALL_NAMESPACE.get().is_some_and(is_named)
}

/// Whether a call may be repeated after this answer.
///
/// # Panics
/// If the answer tells of a fault inside the server.
#[must_use]
pub fn passing(name: &str, status: &Status) -> bool {
    match status.code() {
        Code::Internal if is_of_failing_disk(status) || engine_panic::explains(status) => true,
        Code::Internal | Code::Unknown | Code::DataLoss | Code::Unimplemented => {
            let what = format!("{name} answered {:?}: {}", status.code(), status.message());
            violated(Invariant::NoInternalErrors, what)
        }
        code => is_retryable(code),
    }
}

fn is_retryable(code: Code) -> bool {
    matches!(
        code,
        Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::ResourceExhausted
            | Code::Aborted
    )
}

/// Of one of several operations, the details say it.
fn says(status: &Status, text: &str) -> bool {
    status.message().contains(text) || String::from_utf8_lossy(status.details()).contains(text)
}

fn is_of_failing_disk(status: &Status) -> bool {
    let is_recent = recent::any_since(trace::now().saturating_sub(RECOVERY), |fault| {
        ["damage", "disk-error"].contains(&fault)
    });
    let is_explained = says(status, "cannot be read") && has_any_disk_failed() && is_recent;
    sometimes!(is_explained, "excuse: a read fails while a disk does");
    is_explained
}

/// Whether delays of tasks have left a node less of its lease than it needs to renew it once.
fn have_delays_used_up_lease() -> bool {
    let now = trace::now();
    undelayed(now.saturating_sub(ACCESS_LEASE)..now) < RENEWAL_CYCLE
}

/// Whether the cluster had recovered from all faults by then, and has had none since.
pub(crate) fn is_calm_since(time: Duration) -> bool {
    !recent::any_since(time.saturating_sub(RECOVERY), |_| true)
}

/// A calm cluster asks for no retry, unless the caller's own load or workflow is the reason.
pub(super) fn check_retryable(method: &str, request: &[u8], status: &Status, began: Duration) {
    if !is_retryable(status.code()) || !is_calm_since(began) {
        return;
    }
    let awaits_worker = [
        "QueryWorkflow",
        "UpdateWorkflowExecution",
        "PollWorkflowExecutionUpdate",
        "ExecuteMultiOperation",
    ]
    .contains(&method);
    let says_any = |texts: &[&str]| texts.iter().any(|text| says(status, text));
    let is_short = trace::now() < began + SHORT_DEADLINE;
    // A burst can queue more lists than a server with small limits answers within a second.
    let is_list_of_burst = method == "ListWorkflowExecutions"
        && String::from_utf8_lossy(request).contains("overload")
        && trace::now() < began + 2 * BURST_DEADLINE;
    let is_of_burst = status.code() == Code::DeadlineExceeded && (is_short || is_list_of_burst);
    // The server has timeouts of its own within a call, which end it with other codes.
    let is_held_up = !is_short && undelayed(began..trace::now()) < SHORT_DEADLINE;
    let exceeds_limit = status.code() == Code::ResourceExhausted
        && says_any(&[
            "query buffer is full",
            "Max concurrent batch",
            "admission queue is full",
            "updates that wait",
        ]);
    match status.code() {
        Code::DeadlineExceeded if awaits_worker => {
            sometimes!("excuse: no worker answers a query or an update in time")
        }
        _ if is_held_up => sometimes!("excuse: delays of tasks use up the time of a call"),
        _ if is_of_burst || exceeds_limit => {
            sometimes!("excuse: callers exceed a limit of concurrent work")
        }
        Code::ResourceExhausted
            if method == "RespondActivityTaskCompleted" && says(status, "large results") =>
        {
            sometimes!("excuse: large results exceed their share of memory");
        }
        Code::ResourceExhausted
            if method == "GetWorkflowExecutionHistory"
                && says(status, "large responses")
                && knob::changed().contains_key("memory: budget of a node") =>
        {
            sometimes!(
                "rare excuse: large histories that are read at once exceed a small memory budget"
            );
        }
        // Only the call that creates a namespace waits until all nodes know it. One that is told that it exists does not.
        Code::Unavailable if says(status, "has just learned of namespace probes") => {
            sometimes!("rare excuse: several probes register their namespace at once");
        }
        Code::ResourceExhausted if meets_full_run(request, status) => {
            sometimes!("rare excuse: random calls fill a run with small limits");
        }
        _ if says_any(&["workflow is closing", "aborted by closing workflow"]) => {
            sometimes!("excuse: a call meets a closing workflow")
        }
        Code::Unavailable
            if method == "SignalWorkflowExecution"
                && says(status, "namespace migrated is held") =>
        {
            sometimes!("excuse: a namespace is held for a migration");
        }
        Code::Unavailable if says(status, "has lost contact") && have_delays_used_up_lease() => {
            sometimes!("rare excuse: delays of tasks use up a node's lease of the API keys")
        }
        Code::Unavailable if says(status, "archival: sim://") => {
            sometimes!("excuse: the store of archived histories fails")
        }
        // The archiver takes its own restore points meanwhile. `mainstay cluster fence` tries again.
        Code::Aborted if method == "FenceCluster" && says(status, "another backup") => {}
        Code::Aborted if says(status, "earlier pages") => {
            sometimes!("excuse: a worker has left out a page")
        }
        Code::Unavailable if says(status, "a fault injected by the server") => {
            sometimes!("excuse: chaos has refused a call")
        }
        _ => violated(
            Invariant::CalmCallsSucceed,
            format!("{method} answered {status:?}"),
        ),
    }
}
