//! One binary for these tests, since each one more would be compiled and linked with everything below it.

mod access;
mod bounded;
mod deployments;
mod hung_write;
mod isolation;
mod lost_messages;
mod retries;
mod split;
