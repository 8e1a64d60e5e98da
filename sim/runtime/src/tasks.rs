//! A list of all tasks of a run, so that those which are left can be dropped when the run ends.
//!
//! tokio drops all tasks when it stops, madsim does not. A task that waits on a channel and also holds its other end
//! would then stay in memory for ever, and one process runs thousands of seeds.

use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Context, Poll};

use crate::delays::Gate;
use crate::metrics::TASK_POLLS;
use crate::world;

/// Boxed, so that the code of a task is compiled once for each type of result.
type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The future of a task. It can be dropped before the task is.
pub(crate) struct Held<T>(Mutex<Option<BoxFuture<T>>>);

/// A task's future with its result type erased, so that one list can hold all of them.
trait Ends: Send + Sync {
    /// Drops the future. Its task stays pending from then on.
    fn end(&self);
}

impl<T> Ends for Held<T> {
    fn end(&self) {
        let future = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        drop(future);
    }
}

thread_local! {
    /// The tasks of this thread's run, including some that have ended.
    static TASKS: RefCell<Vec<Weak<dyn Ends>>> = const { RefCell::new(Vec::new()) };
}

/// A future that [`end_all`] ends, and whose polls may be [delayed](crate::delays).
pub(crate) struct Task<T> {
    held: Arc<Held<T>>,
    gate: Gate,
}

impl<T: 'static> Task<T> {
    /// `type_name` is that of the future before it was boxed or wrapped. It tells where the task comes from.
    pub fn new(type_name: &'static str, future: BoxFuture<T>) -> Self {
        let held = Arc::new(Held(Mutex::new(Some(future))));
        let weak: Weak<dyn Ends> = Arc::downgrade(&held) as Weak<dyn Ends>;
        TASKS.with_borrow_mut(|tasks| {
            // The list is cleaned only when it would grow.
            if tasks.len() == tasks.capacity() {
                tasks.retain(|task| task.strong_count() > 0);
            }
            tasks.push(weak);
        });

        Self {
            held,
            gate: Gate::new(type_name),
        }
    }
}

impl<T> Drop for Task<T> {
    /// When madsim restarts a node that is paused, it drops the node's tasks from a timer, where destructors have no
    /// clock. Those futures are left to [`end_all`].
    fn drop(&mut self) {
        if world::is_between_tasks() {
            std::mem::forget(Arc::clone(&self.held));
        }
    }
}

impl<T> Future for Task<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        TASK_POLLS.set(TASK_POLLS.get() + 1);

        let Self { held, gate } = self.get_mut();
        match &mut *held.0.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(future) => gate.poll(context, future.as_mut()),
            None => Poll::Pending,
        }
    }
}

/// A future that is no [`Task`], and needs the same protection: it is leaked if madsim drops it from a timer.
pub(crate) struct DroppedOnlyInTasks<F>(Option<Pin<Box<F>>>);

impl<F> DroppedOnlyInTasks<F> {
    pub fn new(future: Pin<Box<F>>) -> Self {
        Self(Some(future))
    }

    pub fn as_pinned(&mut self) -> Pin<&mut F> {
        let future = self.0.as_mut().expect("only `drop` takes the future");
        future.as_mut()
    }
}

impl<F> Drop for DroppedOnlyInTasks<F> {
    fn drop(&mut self) {
        if world::is_between_tasks() {
            std::mem::forget(self.0.take());
        }
    }
}

/// Ends all tasks of this thread's run.
pub(crate) fn end_all() {
    for task in TASKS.take().iter().filter_map(Weak::upgrade) {
        task.end();
    }
}
