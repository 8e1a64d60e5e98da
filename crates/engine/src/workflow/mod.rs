//! The life of a workflow run: how it starts, the calls that clients make on it, how it closes and what follows, and how it is described.

pub(crate) mod archived;
pub(crate) mod cancellation;
pub(crate) mod close_attempt;
pub(crate) mod copy;
pub(crate) mod describe;
pub(crate) mod early_limits;
pub(crate) mod fork;
pub(crate) mod import;
mod imported_limits;
pub(crate) mod keep;
pub(crate) mod lifecycle;
pub(crate) mod notice;
pub(crate) mod options;
pub(crate) mod past;
pub(crate) mod pause;
pub(crate) mod replay;
pub(crate) mod report;
pub(crate) mod reset;
mod salvage;
pub(crate) mod signals;
pub(crate) mod start;
pub(crate) mod time_skipping;
