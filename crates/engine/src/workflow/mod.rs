//! The life of a run: how it starts, what clients may ask of it, how it closes and what follows, how it is shown.

pub(crate) mod cancellation;
pub(crate) mod close_attempt;
pub(crate) mod copy;
pub(crate) mod describe;
pub(crate) mod early_limits;
pub(crate) mod fork;
pub(crate) mod import;
pub(crate) mod lifecycle;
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
