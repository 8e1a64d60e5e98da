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
    /// For the condition variable at this address.
    Signal(usize),
    /// For the end of this thread.
    Join(usize),
    /// It has ended.
    Forever,
}

struct Thread {
    wait: Option<Wait>,
    turn: Arc<Condvar>,
}

struct Scheduler {
    threads: Vec<Thread>,
    running: usize,
    random: Prng,
    /// At one of so many changes of files the next thread is drawn.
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

/// None for a thread that is not scheduled here, such as those of the test harness.
pub(crate) fn this_thread() -> Option<usize> {
    THIS_THREAD.get()
}

/// Schedules the calling thread from now on, and all that it starts.
pub(crate) fn start(mut random: Prng) {
    let mut scheduler = lock();
    scheduler.preempt_one_in = [1, 4, 32][random.below(3) as usize];
    scheduler.random = random;
    drop(scheduler);
    enter(add_thread());
}

/// The number for a thread that is about to be started.
pub(crate) fn add_thread() -> usize {
    let mut scheduler = lock();
    scheduler.threads.push(Thread {
        wait: None,
        turn: Arc::default(),
    });
    scheduler.threads.len() - 1
}

/// The first thing that a new thread does.
pub(crate) fn enter(thread: usize) {
    THIS_THREAD.set(Some(thread));
    await_turn(lock(), thread);
}

/// The last thing that a thread does.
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

/// Draws the next thread. Without a `wait` that may be the caller. A thread that is not scheduled here only yields.
pub(crate) fn switch(wait: Option<Wait>) {
    let Some(thread) = this_thread() else {
        return std::thread::yield_now();
    };
    let mut scheduler = lock();
    if matches!(wait, Some(Wait::Join(other)) if scheduler.threads[other].wait == Some(Wait::Forever))
    {
        return;
    }
    scheduler.threads[thread].wait = wait;
    scheduler.draw_next();
    await_turn(scheduler, thread);
}

/// Lets at most so many of the threads that wait for this be drawn again.
pub(crate) fn wake(wait: Wait, at_most: usize) {
    let mut scheduler = lock();
    let waiting = scheduler
        .threads
        .iter_mut()
        .filter(|thread| thread.wait == Some(wait));
    waiting.take(at_most).for_each(|thread| thread.wait = None);
}

fn await_turn(scheduler: Guard, thread: usize) {
    let turn = scheduler.threads[thread].turn.clone();
    drop(turn.wait_while(scheduler, |scheduler| scheduler.running != thread));
}

impl Scheduler {
    fn draw_next(&mut self) {
        let ready: Vec<usize> = (0..self.threads.len())
            .filter(|thread| self.threads[*thread].wait.is_none())
            .collect();
        assert!(!ready.is_empty(), "deadlock: every thread waits");
        self.running = ready[self.random.below(ready.len() as u64) as usize];
        self.threads[self.running].turn.notify_one();
    }
}
