//! The two stores of a node: the log of commands, and the state that the commands produce.
//!
//! The log is synced after each batch, and what was synced survives a power loss. The state is written at once and made
//! durable later. If some of it is lost, the node applies the log again.
//!
//! This crate has the two traits, a form of each in memory that can lose what was not synced, a row cache and a write-back cache over a state, a
//! state whose changes are thrown away, the byte budget, and the tests that every form of the stores must pass. It does not know files,
//! nor what the keys, entries and rows mean.

mod budget;
mod error;
mod figures;
mod log;
mod memory_log;
mod memory_state;
mod merge;
mod row_cache;
mod scratch;
mod state;
pub mod suite;
mod write_back;

pub use budget::{Budget, Usage};
pub use error::StorageError;
pub use figures::StoreFigures;
pub use log::{LogBounds, LogOp, LogStore};
pub use memory_log::MemoryLog;
pub use memory_state::MemoryState;
pub use merge::{Scan, Visit};
pub use row_cache::RowCache;
pub use scratch::Scratch;
pub use state::{StateBatch, StateOp, StateStore, StateView};
pub use write_back::WriteBackCache;
