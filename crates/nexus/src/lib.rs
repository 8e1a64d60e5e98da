//! The Nexus protocol, as pure functions: how requests, results, failures and links look over HTTP, and the rules for
//! endpoints, callback addresses and completion tokens.
//!
//! A request is a `temporal.api.nexus.v1.Request` wherever it goes. [`client`] turns it into HTTP and reads the response, [`server`] does the
//! opposite, and [`worker`] reads a worker's reply to it. This crate does not know where operations are stored, or which node makes a call.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod address;
pub mod breaker;
pub mod client;
pub mod completion;
pub mod content;
pub mod endpoints;
pub mod failure;
pub mod handler_callback;
pub mod header;
mod lenient_json;
pub mod link;
pub mod notice;
pub mod notice_secret;
pub mod operation_token;
mod protojson;
pub mod redact;
pub mod server;
mod settings;
pub mod system;
pub mod token;
pub mod worker;

pub use settings::Settings;

use mainstay_api::log::{NexusResult, nexus_result};

/// A result without links.
#[must_use]
pub fn result(result: nexus_result::Result) -> NexusResult {
    NexusResult {
        result: Some(result),
        links: Vec::new(),
    }
}
