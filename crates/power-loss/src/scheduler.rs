//! A cooperative scheduler for real threads: one runs at a time, until it blocks or changes a file, and the seed
//! chooses the next.
//!
//! It waits with Rust's own locks, which use futexes and so do not come back here through the replaced functions.

use std::cell::Cell;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use mainstay_base::Prng;

/// What keeps a thread from running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// It waits for the condition variable at this address.
    Signal(usize),
    /// It waits for the end of the thread with this number.
    Join(usize),
    /// It has ended.
    Forever,
}

struct Thread {
    /// `None` if the thread is ready to run.
    wait: Option<Wait>,
    /// Notified when the thread is drawn.
    turn: Arc<Condvar>,
}

struct Scheduler {
    threads: Vec<Thread>,
    /// The number of the thread whose turn it is.
    running: usize,
    random: Prng,
    /// At one in this many changes of files, on average, the next thread is drawn.
    preempt_one_in: u64,
}

static SCHEDULER: Mutex<Scheduler> = Mutex::new(Scheduler {
    threads: Vec::new(),
    running: 0,
    random: Prng::new(0),
    preempt_one_in: 1,
});

thread_local! {
    static THIS_THREAD: Cell<Option<usize>> = const { Cell::new(None) };
}

type Guard = MutexGuard<'static, Scheduler>;

fn lock() -> Guard {
    SCHEDULER.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The number of the calling thread. `None` for one that is not scheduled here, such as those of the test harness.
pub(crate) fn this_thread() -> Option<usize> {
    THIS_THREAD.get()
}

/// Schedules the calling thread from now on, and all threads that it starts.
pub(crate) fn start(mut random: Prng) {
    let mut scheduler = lock();
    scheduler.preempt_one_in = [1, 4, 32][random.below(3) as usize];
    scheduler.random = random;
    drop(scheduler);

    enter(add_thread());
}

/// Registers a thread that is about to be started, and returns its number.
pub(crate) fn add_thread() -> usize {
    let mut scheduler = lock();
    scheduler.threads.push(Thread {
        wait: None,
        turn: Arc::default(),
    });
    scheduler.threads.len() - 1
}

/// Waits for a new thread's first turn. The thread must call this before anything else.
pub(crate) fn enter(thread: usize) {
    THIS_THREAD.set(Some(thread));
    await_turn(lock(), thread);
}

/// Ends the calling thread's scheduling, and lets the next one run. The thread must call this last.
pub(crate) fn leave() {
    let Some(thread) = THIS_THREAD.take() else {
        return;
    };
    wake(Wait::Join(thread), usize::MAX);

    let mut scheduler = lock();
    scheduler.threads[thread].wait = Some(Wait::Forever);
    scheduler.draw_next();
}

/// Sometimes lets another thread run.
pub(crate) fn preempt() {
    let mut scheduler = lock();
    let one_in = scheduler.preempt_one_in;
    if scheduler.random.below(one_in) == 0 {
        drop(scheduler);
        switch(None);
    }
}

/// Draws the next thread, and returns at the caller's next turn. Without a `wait` the caller itself may be drawn. A
/// thread that is not scheduled here only yields.
pub(crate) fn switch(wait: Option<Wait>) {
    let Some(thread) = this_thread() else {
        return std::thread::yield_now();
    };

    let mut scheduler = lock();
    let joins_ended_thread = match wait {
        Some(Wait::Join(other)) => scheduler.threads[other].wait == Some(Wait::Forever),
        _ => false,
    };
    if joins_ended_thread {
        return;
    }

    scheduler.threads[thread].wait = wait;
    scheduler.draw_next();
    await_turn(scheduler, thread);
}

/// Makes up to `at_most` of the threads with this `wait` ready to run.
pub(crate) fn wake(wait: Wait, at_most: usize) {
    let mut scheduler = lock();
    let waiting = scheduler
        .threads
        .iter_mut()
        .filter(|thread| thread.wait == Some(wait));
    for thread in waiting.take(at_most) {
        thread.wait = None;
    }
}

fn await_turn(scheduler: Guard, thread: usize) {
    let turn = scheduler.threads[thread].turn.clone();
    drop(turn.wait_while(scheduler, |scheduler| scheduler.running != thread));
}

impl Scheduler {
    /// Gives the turn to a random thread that is ready.
    fn draw_next(&mut self) {
        let ready: Vec<usize> = (0..self.threads.len())
            .filter(|thread| self.threads[*thread].wait.is_none())
            .collect();
        assert!(!ready.is_empty(), "deadlock: every thread waits");

        self.running = ready[self.random.below(ready.len() as u64) as usize];
        self.threads[self.running].turn.notify_one();
    }
}
