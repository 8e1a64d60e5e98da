//! The long poll for a change of one run.

use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::node::Node;
use crate::state::run_watchers::Wait;

/// Calls `read` now and after each change of the run, until it returns something. None if the time is up or the node stops first.
pub(crate) async fn wait_for_run<R: Runtime, T>(
    node: &Node<R>,
    wait: Wait<'_>,
    deadline: R::Instant,
    mut read: impl FnMut() -> Result<Option<T>, Error>,
) -> Result<Option<T>, Error> {
    loop {
        // The wait begins before the read, so that no change is missed.
        let changed = wait.changed();
        if let Some(result) = read()? {
            return Ok(Some(result));
        }
        if node.within(deadline, changed).await.is_none() {
            return Ok(None);
        }
    }
}
