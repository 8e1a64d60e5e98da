//! Fail-stop for Raft's tasks. One that has panicked replicates nothing any more, while its process still answers pings
//! and health checks. So the process ends: the others take over, and a supervisor starts it again.

use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use mainstay_runtime::Runtime;

/// The same task, which stops the node if it panics.
pub(super) fn supervised<R: Runtime, F: Future>(task: F) -> impl Future<Output = F::Output> {
    let mut task = Box::pin(task);
    poll_fn(move |context| {
        catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context))).unwrap_or_else(|panic| {
            // In a task of its own: a simulated node crashes by a panic, and must not give a second reason.
            drop(R::spawn(async { R::fatal("a Raft task panicked; please report this as a bug") }));
            resume_unwind(panic)
        })
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use mainstay_runtime::AsyncRuntime;
    use mainstay_runtime_tokio::TokioRuntime;

    use crate::wire::vote_limit::LongVotes;

    /// Tells this test that it is the process that is to end.
    const CHILD: &str = "MAINSTAY_TEST_RAFT_PANIC";

    #[test]
    fn a_panic_in_a_raft_task_ends_the_process() {
        if std::env::var_os(CHILD).is_some() {
            return TokioRuntime::new(1).block_on(async {
                drop(LongVotes::<TokioRuntime>::spawn(async { panic!("on purpose") }));
                TokioRuntime::sleep(Duration::from_secs(10)).await;
            });
        }
        let mut child = Command::new(std::env::current_exe().expect("has a path"));
        let ended = child.args(["--nocapture", "a_panic_in_a_raft_task"]).env(CHILD, "1").output().expect("starts");
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(!ended.status.success() && said.contains("fatal: a Raft task panicked"), "{said}");
    }
}
