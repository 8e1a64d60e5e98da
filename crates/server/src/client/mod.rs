//! How commands connect to a running server: over the network with or without TLS, or over the admin socket on the
//! server's own machine.
//!
//! ```text
//! flags     the connection flags, named as in the `temporal` command
//! profile   the environment variables and the file of profiles, as for `temporal` and the SDKs
//! target    flags, variables and profile combined: the server's address, TLS and credentials
//! connect   makes the connection, and explains failed calls
//! reason    probes the server to find out why a connection has failed
//! pages     plain HTTP: metrics from the admin socket, and which port was named by mistake
//! socket    the admin socket in a data directory
//! pem       inline certificates and keys
//! error     the errors of all of these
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
#[cfg(test)]
pub use error::Diagnosis;
pub use flags::{ClientFlags, ConnectFlags, FlagValue};
pub use target::Target;

/// A client of the admin service.
pub type Admin = AdminServiceClient<Connection>;

/// The default address of a server.
pub const LOCAL: &str = "127.0.0.1:7233";
/// The namespace that every server has.
pub const LOCAL_NAMESPACE: &str = "default";
