//! One binary for all tests of this crate, since each one more would be compiled and linked with everything below it.

mod delays;
mod same_seed_same_trace;
mod tcp;
mod watch;
