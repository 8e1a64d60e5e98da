//! What old releases have written is applied as they did, and nothing is written that they would lose.

mod audited;
mod composer;
mod crafted;
mod deployments;
mod fields;
mod listed;
mod messages;
mod raised;
mod recorded;
mod released;
mod splits;
