//! Hundreds of seeds, which need an optimised build: `cargo xtask test simulator`.

mod byte_bounds;
mod clocks;
mod command_line;
mod fixed_seeds;
mod planned_stop;
mod retention;
mod sample;
mod scale_out;
mod swarm;
