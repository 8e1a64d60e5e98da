//! The frontend: everything between a socket and a node.
//!
//! It serves Temporal's gRPC services: it knows HTTP/2, deadlines, limits, what a valid request is, how tokens look
//! outside, and which status an error becomes. Its own state is in memory and local to the node: the credential cache,
//! rate limiters and counts of anonymous calls. Everything durable is asked of [`mainstay_node::Service`]. A request
//! passes `serve` (connection), `router` (which service, deadline, transport errors), `auth` (authentication and
//! authorization), `workflow_service` or `operator` (validation by `validate`, then one call of the node), and `status`
//! on the way back.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod admin;
pub mod auth;
mod call_memory;
mod closing;
mod compression;
mod cork;
mod deadline;
mod declaration;
mod exchange;
mod framing;
mod health;
pub mod interceptor;
mod log;
mod measure;
mod message;
mod method;
mod nexus_endpoints;
mod nexus_http;
mod operator;
mod overrides;
mod page_token;
mod pre_decode;
mod reflection;
mod router;
mod serve;
mod status;
mod switches;
mod timer;
mod token;
mod trace;
mod transport;
mod unimplemented;
mod validate;
mod workflow_service;

pub use declaration::{Declaration, DeclarationError};
pub use health::ALL_SHARDS_SERVICE;
pub use nexus_http::LazyBody;
pub use overrides::{NamespaceOverrides, NamespaceSettings};
pub use router::Router;
pub use serve::{serve, serve_router};
pub use status::{Refusal, UNAUTHORIZED, status_of};
pub use switches::{Disabled, Switches};
pub use transport::read_preface;

use std::sync::Arc;
use std::time::Duration;

use mainstay_base::{Limits, Live};

/// The version that clients are told. SDKs gate features on it.
pub const SERVER_VERSION: &str = "1.33.0";

/// The settings of a frontend.
#[derive(Clone, Debug)]
pub struct Config {
    /// Longest wait of a poll for a task.
    pub poll_timeout: Duration,
    /// Longest wait of a history long poll.
    pub history_timeout: Duration,
    /// How long a query may take if the caller sets no deadline.
    pub query_timeout: Duration,
    /// Longest wait for a stage of an update; a caller who waits longer asks again.
    pub update_timeout: Duration,
    /// How long open calls may take after the stop signal.
    pub shutdown_timeout: Duration,
    /// The age at which a connection is asked to end, if not the default. Zero: never.
    pub connection_age: Live<Option<Duration>>,
    /// The shortest retention of a namespace, if not the default.
    pub retention_min: Live<Option<Duration>>,
    /// Streams that one connection may have open.
    pub streams_max: u32,
    /// The node's shares of memory.
    pub resources: mainstay_node::Resources,
    /// Whether large answers are compressed for clients that compress their requests.
    pub compress_responses: bool,
    /// Name of the store that GetClusterInfo shows. The web UI offers lists by query only for stores whose names it knows.
    pub store_name: String,
    /// This frontend's address. A single node gives it as the owner of its task queues.
    pub address: String,
    /// Where the HTTP API is; empty if there is none.
    pub http_address: String,
    /// Where browsers find the web interface, with a `/` at the end; empty if there is none.
    pub ui_address: String,
    /// The limits that an operator can change.
    pub limits: Live<Limits>,
    /// Whether workflows can be paused.
    pub workflow_pause: Live<bool>,
    /// The other features that can be switched.
    pub switches: Live<Switches>,
    /// Namespaces that cannot be deleted.
    pub protected_namespaces: Live<Vec<String>>,
    /// Calls traced in a second besides those that their callers trace, if traces are exported.
    pub traced_per_second: u32,
    /// Calls that take longer than this are logged, except for long polls and other calls that wait by design.
    pub slow_call: Live<Option<Duration>>,
    /// Number of shards that GetClusterInfo shows.
    pub shard_count: i32,
    /// Rate limit of each namespace in calls per second, shared by the live nodes; 0 for no limit.
    pub namespace_rps: Live<u32>,
    /// What an operator can change about worker deployments.
    pub deployments: Live<mainstay_deployments::Settings>,
    /// The namespaces whose limits and switches differ from those above.
    pub overrides: NamespaceOverrides,
    /// Authentication and the audit log.
    pub auth: auth::AuthConfig,
    /// The interceptors that see the calls of Temporal's services before the frontend does, in this order.
    pub interceptors: Vec<Arc<dyn interceptor::Interceptor>>,
    /// The histories in archival. None on a server that reaches no object store.
    pub archival: Option<Arc<dyn mainstay_node::service::ArchivalService>>,
}

impl Config {
    /// Whether the workflows of this namespace can be paused.
    fn workflow_pause_of(&self, namespace: &str) -> bool {
        self.overrides.get(namespace).map_or_else(
            || self.workflow_pause.get(),
            |overrides| overrides.workflow_pause,
        )
    }

    /// The switches of a namespace: its own if it has any, else the server's.
    fn switches_of(&self, namespace: &str) -> Switches {
        self.overrides
            .get(namespace)
            .map_or_else(|| self.switches.get(), |overrides| overrides.switches)
    }

    /// A namespace's rate limit for descriptions of worker deployments, in calls per second.
    fn deployment_reads_of(&self, namespace: &str) -> u32 {
        self.overrides.get(namespace).map_or_else(
            || self.deployments.get().reads_per_second,
            |overrides| overrides.deployment_reads,
        )
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            poll_timeout: Duration::from_secs(60),
            history_timeout: Duration::from_secs(20),
            query_timeout: Duration::from_secs(10),
            update_timeout: Duration::from_secs(20),
            shutdown_timeout: Duration::from_secs(3),
            connection_age: Live::default(),
            retention_min: Live::default(),
            streams_max: 10_000,
            resources: mainstay_node::Resources::default(),
            compress_responses: false,
            store_name: "sqlite".into(),
            address: String::new(),
            http_address: String::new(),
            ui_address: String::new(),
            limits: Live::default(),
            workflow_pause: Live::default(),
            switches: Live::default(),
            protected_namespaces: Live::default(),
            traced_per_second: 100,
            slow_call: Live::default(),
            shard_count: 1,
            namespace_rps: Live::default(),
            deployments: Live::default(),
            overrides: NamespaceOverrides::default(),
            auth: auth::AuthConfig::default(),
            interceptors: Vec::new(),
            archival: None,
        }
    }
}
