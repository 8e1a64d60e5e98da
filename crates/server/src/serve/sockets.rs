//! Binds the ports that clients use, before the data directory is touched. The port for other nodes is bound later, by
//! `join_cluster`.

use std::net::SocketAddr;

use mainstay_frontend::auth::AuthConfig;
use mainstay_node::Resources;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::{BoundSocket, TokioRuntime};
use tokio::sync::watch;

use super::http::Http;
use super::open_files::{self, ConnectionLimits};
use super::ops::Ops;
use super::settings::Settings;
use super::tls::Ports;
use super::ui::UiSocket;
use super::{ServeError, auth, not_bound};
use crate::data_dir::memory_budget;

/// The listener of the gRPC API.
pub type Listener = <TokioRuntime as Runtime>::Listener;

/// The port of the gRPC API while the server starts.
pub enum GrpcPort {
    /// A single node listens at once, and its clients wait in the queue.
    Listening(Listener),
    /// A node of a cluster listens only when it serves. Until then its clients should connect to the other nodes.
    Bound(BoundSocket),
}

/// The bound ports, with their TLS, authentication and connection limits.
pub struct Sockets {
    /// The address of the gRPC API.
    pub address: SocketAddr,
    pub ports: Ports,
    /// Shared by the frontend and the node.
    pub resources: Resources,
    pub limits: ConnectionLimits,
    pub callers: AuthConfig,
    pub http: Option<Http>,
    pub ui: Option<UiSocket>,
    pub ops: Option<Ops>,
}

impl Sockets {
    /// Reads the certificates and the authentication settings, and binds the ports. The gRPC port is returned separately:
    /// pass it to [`Sockets::listen`] when the node has started.
    pub async fn bind(
        settings: &Settings,
        stop: &watch::Receiver<bool>,
    ) -> Result<(Self, GrpcPort), ServeError> {
        let limits = open_files::share(settings.http.is_some(), settings.ui.is_some());
        let ports = Ports::open(&settings.tls)?;

        let name = settings
            .cluster
            .as_ref()
            .map_or("", |cluster| &cluster.name);
        let callers = auth::open(&settings.callers, name, &settings.reload)?;
        let callers = AuthConfig {
            is_required: callers.is_required || settings.requires_auth,
            ..callers
        };

        let unavailable = |error| not_bound(settings.listen, error);
        let socket = BoundSocket::bind(settings.listen).map_err(unavailable)?;
        let address = socket.local_address().map_err(ServeError::LocalAddress)?;
        // A single node listens at once, and its clients wait in the accept queue. A node of a cluster refuses
        // connections until it serves, so that its clients go to the other nodes.
        let grpc = match settings.cluster {
            Some(_) => GrpcPort::Bound(socket),
            None => GrpcPort::Listening(socket.listen().map_err(unavailable)?),
        };

        let http = match &settings.http {
            Some(http) => Some(Http::bind(http, limits.http, ports.http.clone()).await?),
            None => None,
        };
        let ui = match &settings.ui {
            Some(ui) => Some(ui.bind(ports.pages.clone()).await?),
            None => None,
        };
        let ops = match settings.ops {
            Some(listen) => Some(
                Ops::open(
                    listen,
                    settings.metrics_labels,
                    limits.ops,
                    ports.ops.clone(),
                    settings.requires_auth,
                    stop.clone(),
                )
                .await?,
            ),
            None => None,
        };

        let resources = Resources::new(memory_budget::current(settings.memory), limits.outbound);
        Ok((
            Self {
                address,
                ports,
                resources,
                limits,
                callers,
                http,
                ui,
                ops,
            },
            grpc,
        ))
    }

    /// Opens the gRPC port, if it is not open yet. It is never closed before the server stops: a balancer that has seen it
    /// open sends clients, and some SDKs give up when their first connection is reset.
    pub fn listen(&self, grpc: GrpcPort) -> Result<Listener, ServeError> {
        let listener = match grpc {
            GrpcPort::Listening(listener) => listener,
            GrpcPort::Bound(socket) => socket
                .listen()
                .map_err(|error| not_bound(self.address, error))?,
        };

        Ok(listener
            .bounded(self.limits.grpc)
            .expecting(self.ports.api.clone()))
    }
}
