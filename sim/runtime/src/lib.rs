//! The world that a simulated cluster lives in: time, network, disks, clocks and randomness, all drawn from one seed.
//!
//! Production code reaches them through [`SimRuntime`], by the same trait as tokio. [`run`] runs one simulation on a
//! thread of its own, and returns a hash of all that happened: two runs of one seed must have the same. What is
//! simulated (nodes, workers, checks) is not known here.

#[cfg(not(madsim))]
compile_error!(
    "RUSTFLAGS replaces the flags of .cargo/config.toml, so it must contain `--cfg madsim`"
);

pub mod delays;
mod disk;
pub mod http;
mod log_stall;
pub mod marks;
pub mod metrics;
pub mod net;
pub mod platform;
mod runtime;
pub mod script;
mod tasks;
mod time;
pub mod trace;
mod watch;
mod watchdog;
mod world;

pub use disk::{Crash, Disk, DiskImage, has_any_disk_failed};
pub use http::{HyperExecutor, HyperTimer};
pub use log_stall::stall_log;
pub use net::{Attach, Listener, Stream, close_sockets};
pub use runtime::{Rng, SimRuntime};
pub use time::{Elapsed, SimInstant, Sleep, Timeout};
pub use world::{
    FATAL, Fatal, Outcome, Settings, draw, draw_span, fatals, hang_disk, jitter, run, set_clock,
    set_disk_delay,
};

pub use madsim::runtime::{Handle, NodeHandle};
pub use madsim::task::spawn_local;
pub use madsim::task::{NodeId, yield_now};

/// A fast allocator, which matters because the harness is built without optimisation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
