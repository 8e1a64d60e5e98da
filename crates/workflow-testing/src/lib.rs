//! Testing users' workflows: the services of a test server, the analysis of runs for `mainstay test`, and the replay
//! check.
//!
//! It starts no processes and prints nothing. (Rules: docs/internals/testing-workflows.md.)

mod any_namespace;
mod default_timeout;
pub mod difference;
pub mod failed_test;
pub mod journal;
pub mod junit;
mod payloads;
pub mod profile;
pub mod replay;
pub mod shrink;
mod test_service;
pub mod verdict;

pub use any_namespace::{AnyNamespace, BUILT_IN_ATTRIBUTES};
pub use default_timeout::DefaultTimeout;
pub use payloads::{is_plain, shown};
pub use test_service::TestService;
