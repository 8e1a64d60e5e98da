//! TLS and mTLS for every port and every client of the server.
//!
//! Certificate files can be reloaded while the server runs ([`Server::refresh`]). A [`Stream`] performs its handshake
//! lazily, on the first read or write, so an accept loop never waits for a client. This crate knows no application
//! protocol.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod certificate;
pub mod chain;
mod client;
pub mod expiry;
mod files;
mod identity;
pub mod pem;
mod port;
pub mod rejection;
mod server;
mod sniff;
mod stream;

// Only its build script is needed.
use mainstay_toolchain as _;

pub use certificate::{CertificateInfo, read_certificates};
pub use client::{Client, ClientOptions, Verify, is_without_tls};
pub use files::{ClientPair, Pair, trust_store};
pub use port::Port;
pub use server::{ClientCertificates, RefreshOutcome, Server, ServerFiles};
pub use stream::Stream;

/// The ALPN id of gRPC connections.
pub const HTTP_2: &[u8] = b"h2";
/// The ALPN id of other connections.
pub const HTTP_1: &[u8] = b"http/1.1";

/// An error message that names the file.
pub type Problem = String;

/// The cryptography that all TLS configurations use.
fn provider() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    std::sync::Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}
