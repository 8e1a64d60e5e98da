//! The way of every command to a running server: over the network with or without TLS, or over a socket on the server's
//! own machine.
//!
//! ```text
//! flags     what is typed; the names are those of the `temporal` command
//! profile   what the environment and a file of profiles say, as for `temporal` and the SDKs
//! target    all of them together: where the server is, and how it is spoken to
//! connect   a connection, and a sentence for each refusal
//! pages     plain HTTP: metrics from the socket, and which port was named by mistake
//! socket    the admin socket in a data directory
//! reason    why there is no connection: a second look at the server
//! ```

mod connect;
mod error;
mod flags;
mod pages;
mod pem;
pub mod profile;
mod reason;
pub mod socket;
mod target;
#[cfg(test)]
mod tests;

use mainstay_api::admin::admin_service_client::AdminServiceClient;
use mainstay_load_generator::Connection;

pub use error::ClientError;
pub use flags::{ClientFlags, ConnectFlags, FlagValue};
pub use target::Target;

/// A client of the service for operators.
pub type Admin = AdminServiceClient<Connection>;

/// Where a server listens if nobody says anything.
pub const LOCAL: &str = "127.0.0.1:7233";
/// The namespace that every server has.
pub const LOCAL_NAMESPACE: &str = "default";
