//! Simulated power loss for code that uses real files and real threads. Only for tests: `tests/stores` runs the stores
//! on RocksDB with it.
//!
//! A binary that links this crate has some functions of the C library replaced (symbol interposition). That reaches
//! RocksDB's C++ and `std::fs` alike, so the code under test is the server's, with the server's options.
//!
//! - Calls that change files are crash points. [`disk`] knows at each of them what is durable, and [`Image`] what a
//!   power loss may leave.
//! - One thread runs at a time, and the seed chooses which. So background flushes and compactions interleave with the
//!   caller in many ways, and in the same way for the same seed.
//!
//! The replacements rely on glibc and on the system calls of x86-64 Linux. Elsewhere the crate is empty.
#![cfg(all(target_os = "linux", target_env = "gnu", target_arch = "x86_64"))]

pub mod disk;
mod image;
#[allow(
    unsafe_code,
    reason = "it defines and calls functions of the C library"
)]
mod interpose;
mod scheduler;

pub use image::{Image, Writeback};
pub use interpose::simulate;
