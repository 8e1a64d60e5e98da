//! Calls that start threads or block them, and the clock by which RocksDB's periodic tasks are due. They go to the
//! scheduler.
//!
//! Locks stay the C library's: a thread tries them, and lets others run while they are taken.

use std::collections::BTreeMap;
use std::ffi::{CStr, c_int, c_void};
use std::mem::transmute;
use std::ptr;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{LazyLock, Mutex, PoisonError};

use libc::{
    pthread_attr_t, pthread_cond_t, pthread_key_t, pthread_mutex_t, pthread_rwlock_t, pthread_t,
};

use crate::scheduler::{self, Wait};

type Routine = unsafe extern "C" fn(*mut c_void) -> *mut c_void;
type Create =
    unsafe extern "C" fn(*mut pthread_t, *const pthread_attr_t, Routine, *mut c_void) -> c_int;
type Join = unsafe extern "C" fn(pthread_t, *mut *mut c_void) -> c_int;

/// The scheduler's number of each thread that can still be joined, by its handle.
static NUMBERS: Mutex<BTreeMap<pthread_t, usize>> = Mutex::new(BTreeMap::new());

/// The C library's own definition of a function.
fn original(name: &CStr) -> *mut c_void {
    // SAFETY: the name is a C string.
    let function = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) };
    assert!(!function.is_null(), "the C library has no {name:?}");
    function
}

/// What a new thread needs: its number, and the routine and argument that `pthread_create` was given.
struct Start {
    thread: usize,
    routine: Routine,
    argument: *mut c_void,
}

/// A thread that a scheduled thread starts is scheduled too.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    handle: *mut pthread_t,
    attributes: *const pthread_attr_t,
    routine: Routine,
    argument: *mut c_void,
) -> c_int {
    // SAFETY: `Create` is that function's signature. The arguments are the caller's, or `run` with the box that it
    // expects.
    unsafe {
        let create = transmute::<*mut c_void, Create>(original(c"pthread_create"));
        if scheduler::this_thread().is_none() {
            return create(handle, attributes, routine, argument);
        }

        let thread = scheduler::add_thread();
        let start = Box::new(Start {
            thread,
            routine,
            argument,
        });
        let result = create(handle, attributes, run, Box::into_raw(start).cast());
        assert_eq!(result, 0, "no thread can be started");

        NUMBERS
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(*handle, thread);
        result
    }
}

/// A thread-specific key whose destructor, [`leave`], takes a thread off the scheduler. Its value counts the rounds of
/// destructors.
static LEAVE: LazyLock<pthread_key_t> = LazyLock::new(|| {
    let mut key = 0;
    // SAFETY: `key` can be written.
    let result = unsafe { libc::pthread_key_create(&raw mut key, Some(leave)) };
    assert_eq!(result, 0);
    key
});

/// The routine of every scheduled thread that is started: it waits for its turn, and then runs the caller's routine.
///
/// # Safety
/// `start` comes from `Box::<Start>::into_raw`, and is used nowhere else.
unsafe extern "C" fn run(start: *mut c_void) -> *mut c_void {
    // SAFETY: the caller's promise; routine and argument were given to `pthread_create` together.
    unsafe {
        let Start {
            thread,
            routine,
            argument,
        } = *Box::from_raw(start.cast());

        scheduler::enter(thread);
        libc::pthread_setspecific(*LEAVE, ptr::without_provenance(1));
        routine(argument)
    }
}

/// Destructors of thread-local values take locks too, so the thread leaves after them: in the second round of
/// destructors.
extern "C" fn leave(round: *mut c_void) {
    if round.addr() == 1 {
        // SAFETY: the key exists, and its value is only a number.
        unsafe { libc::pthread_setspecific(*LEAVE, ptr::without_provenance(2)) };
    } else {
        scheduler::leave();
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> c_int {
    let thread = NUMBERS
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .remove(&handle);
    if let Some(thread) = thread {
        scheduler::switch(Some(Wait::Join(thread)));
    }

    // SAFETY: `Join` is that function's signature, and the arguments are the caller's.
    unsafe { transmute::<*mut c_void, Join>(original(c"pthread_join"))(handle, result) }
}

/// Defines a function that takes a lock by trying it, and lets other threads run while it is taken.
macro_rules! lock {
    ($name:ident, $try:ident, $type:ty) => {
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name(lock: *mut $type) -> c_int {
            loop {
                // SAFETY: the caller gives an initialised lock.
                match unsafe { libc::$try(lock) } {
                    libc::EBUSY => scheduler::switch(None),
                    result => return result,
                }
            }
        }
    };
}

lock!(pthread_mutex_lock, pthread_mutex_trylock, pthread_mutex_t);
lock!(
    pthread_rwlock_rdlock,
    pthread_rwlock_tryrdlock,
    pthread_rwlock_t
);
lock!(
    pthread_rwlock_wrlock,
    pthread_rwlock_trywrlock,
    pthread_rwlock_t
);

/// Waits in the scheduler. For a thread that is not scheduled it returns at once, which POSIX allows as a spurious wake-up.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_cond_wait(
    condition: *mut pthread_cond_t,
    mutex: *mut pthread_mutex_t,
) -> c_int {
    // SAFETY: the caller holds the mutex. No signal is missed in between, since no other thread runs before the switch.
    unsafe {
        libc::pthread_mutex_unlock(mutex);
        scheduler::switch(Some(Wait::Signal(condition.addr())));
        pthread_mutex_lock(mutex)
    }
}

/// Never times out. Only the timer of RocksDB's periodic tasks waits with a timeout, which is seconds long.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_cond_timedwait(
    condition: *mut pthread_cond_t,
    mutex: *mut pthread_mutex_t,
    _until: *const libc::timespec,
) -> c_int {
    // SAFETY: the same contract.
    unsafe { pthread_cond_wait(condition, mutex) }
}

#[unsafe(no_mangle)]
extern "C" fn pthread_cond_signal(condition: *mut pthread_cond_t) -> c_int {
    scheduler::wake(Wait::Signal(condition.addr()), 1);
    0
}

#[unsafe(no_mangle)]
extern "C" fn pthread_cond_broadcast(condition: *mut pthread_cond_t) -> c_int {
    scheduler::wake(Wait::Signal(condition.addr()), usize::MAX);
    0
}

/// A simulated clock, which advances by ten microseconds each time it is read.
#[unsafe(no_mangle)]
unsafe extern "C" fn gettimeofday(time: *mut libc::timeval, _zone: *mut c_void) -> c_int {
    const MILLION: i64 = 1_000_000;
    static MICROSECONDS: AtomicI64 = AtomicI64::new(1_700_000_000 * MILLION);

    let now = MICROSECONDS.fetch_add(10, Ordering::Relaxed);
    // SAFETY: the caller gives a `timeval` to write to.
    unsafe {
        time.write(libc::timeval {
            tv_sec: now / MILLION,
            tv_usec: now % MILLION,
        })
    };
    0
}
