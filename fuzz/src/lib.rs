//! Fuzz targets for every parser of bytes from outside, and the generators of their inputs.

pub mod boundary;
pub mod generate;
pub mod server;
pub mod targets;
