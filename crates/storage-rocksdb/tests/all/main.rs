//! One binary for all tests of this crate, since each one more would be compiled and linked with everything below it.

mod blobs;
mod lists;
mod pair;
mod same_log_same_state;
mod shard_size;
mod stores;
