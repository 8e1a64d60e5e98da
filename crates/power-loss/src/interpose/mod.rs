//! The functions of the C library that are replaced, and all `unsafe` code of this library.
//!
//! The linker prefers a definition in the executable to that of a shared library, also for calls from other shared
//! libraries such as the C++ runtime. Each function has the signature and the safety contract of the one that it
//! replaces.

mod files;
mod threads;

use std::panic;

use mainstay_base::Prng;

use crate::scheduler;

/// The timeout of a run, which normally takes a fraction of a second. One that hangs is ended by SIGALRM.
const TIMEOUT_S: u32 = 300;

/// Runs `test` with its threads under the scheduler, and ends the process: with status 0, or 1 at a panic.
///
/// RocksDB's thread pools belong to the process and outlive its databases. So a run depends on its seed alone only in a
/// process of its own.
pub fn simulate(random: Prng, test: impl FnOnce()) -> ! {
    panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        exit(1);
    }));
    // SAFETY: it only sets a timer.
    unsafe { libc::alarm(TIMEOUT_S) };

    scheduler::start(random);
    test();
    exit(0)
}

/// Ends the process without the destructors of static objects, which would wait for threads that are not scheduled any more.
fn exit(status: i32) -> ! {
    // SAFETY: it may be called at any time.
    unsafe { libc::_exit(status) }
}
