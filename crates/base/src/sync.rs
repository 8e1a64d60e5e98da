//! Locks whose holder may have panicked.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex and ignores poisoning. Use it only for data that is consistent after every statement, so that a panic of the
/// holder cannot leave it broken.
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    crate::preemption::point();
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
