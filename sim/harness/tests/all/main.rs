//! Tests that are fast enough without optimisation. The others are in `series`.

mod connections;
mod metadata;
mod nodes;
mod sample;
mod spare_polls;
mod speculative_tasks;
