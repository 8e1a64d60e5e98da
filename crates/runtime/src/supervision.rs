//! Fail-stop for background tasks. After a panic, a task would fire no timers or replicate no entries while its process still passes
//! health checks. So the process ends: the other nodes take over, and the service manager restarts it.

use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;

use crate::Runtime;

/// Wraps a task so that a panic in it ends the process. The task is boxed so that this is compiled once for each type of result.
pub fn supervised<R: Runtime, T: Send + 'static>(
    name: &'static str,
    mut task: Pin<Box<dyn Future<Output = T> + Send>>,
) -> impl Future<Output = T> + Send + 'static {
    poll_fn(move |context| {
        catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context))).unwrap_or_else(|panic| {
            // The process is ended from a task of its own: a simulated node crashes by a panic, and must not give a second reason.
            drop(R::spawn(async move { R::fatal(&panic_message(name)) }));
            resume_unwind(panic)
        })
    })
}

/// The reason with which a process ends after a panic in this task.
#[must_use]
pub fn panic_message(task: &str) -> String {
    format!("the task `{task}` panicked; please report this as a bug")
}
