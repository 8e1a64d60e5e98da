//! The HTTP/JSON API: Temporal's services for clients without gRPC.
//!
//! It transcodes. A request that matches a route of `routes.txt` becomes a message by its descriptor, goes through the
//! same router as every gRPC call (no socket between), and the answer becomes JSON. So validation, limits, deadlines
//! and metrics are those of [`mainstay_frontend`], and this crate knows no RPC by name but one: the history that can be
//! downloaded as a stream.
//!
//! A request passes `serve` and `request_line` (connection), `guard` (host allowlist and CSRF checks), `handler`
//! (dispatch), `routes`, `form` and `query` (path to message), `json` (text to message and back), `call` (the services),
//! and `problem` when something is refused.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod assets;
mod call;
mod dialect;
mod form;
mod guard;
mod handler;
mod history;
mod json;
mod openapi;
mod problem;
mod query;
mod request_line;
mod routes;
mod serve;
mod settings;

pub use call::Backend;
pub use dialect::{Dialect, PayloadReading};
pub use handler::{Handler, paths};
pub use history::{Events, HistoryFile};
pub use json::UnknownNames;
pub use request_line::RequestLineScanner;
pub use serve::{Bounds, Socket, serve, serve_with};

use std::path::PathBuf;
use std::time::Duration;

/// The default limit on the bytes of a request's body, the same as for a gRPC message.
pub const BODY_SIZE_MAX: usize = 4 << 20;

/// The configuration of the HTTP API.
#[derive(Clone, Debug)]
pub struct Config {
    /// Names besides IP addresses and `localhost` by which browsers and clients may call the server; `*` stands for any
    /// text. Another name in a request's `Host` may be an attacker's that was made to lead here (DNS rebinding).
    pub allowed_hosts: Vec<String>,
    /// How long open requests may take after the stop signal.
    pub shutdown_timeout: Duration,
    /// The most connections that are open at a time. At the limit, an idle one is closed for a new one.
    pub connections_max: usize,
    /// The URL of the codec server that the web interface uses to decode payloads; empty for none.
    pub codec_endpoint: String,
    /// A directory with the files of a web interface, which are served at the paths that have no route.
    pub ui_assets: Option<PathBuf>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            allowed_hosts: Vec::new(),
            shutdown_timeout: Duration::from_secs(2),
            connections_max: 1024,
            codec_endpoint: String::new(),
            ui_assets: None,
        }
    }
}
