//! Binds the ports that clients use, before the data directory is touched. The port for other nodes is bound later, by
//! `join_cluster`.

use std::net::SocketAddr;

use mainstay_frontend::auth::AuthConfig;
use mainstay_node::Resources;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_tls::Port;
use tokio::sync::watch;

use super::http::Http;
use super::open_files::{self, ConnectionLimits};
use super::ops::Ops;
use super::settings::Settings;
use super::tls::Ports;
use super::ui::UiSocket;
use super::{auth, not_bound};
use crate::Failure;
use crate::data_dir::memory_budget;

/// The listener of the gRPC API.
pub type Listener = <TokioRuntime as Runtime>::Listener;

/// The bound ports, with their TLS, authentication and connection limits.
pub struct Sockets {
    /// Of the gRPC API.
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
    /// The gRPC listener is returned separately, since a node closes it while it joins its cluster.
    pub async fn bind(
        settings: &Settings,
        stop: &watch::Receiver<bool>,
    ) -> Result<(Self, Listener), Failure> {
        let limits = open_files::share(settings.http.is_some(), settings.ui.is_some());
        let ports = Ports::open(&settings.tls)?;
        let name = settings.cluster.as_ref().map_or("", |own| &own.name);
        let callers = auth::open(&settings.callers, name, &settings.reload)?;
        let callers = AuthConfig {
            is_required: callers.is_required || settings.requires_auth,
            ..callers
        };
        let listener = bind_grpc(settings.listen, limits.grpc, &ports.api).await?;
        let address = TokioRuntime::local_address(&listener).map_err(|error| error.to_string())?;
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
            listener,
        ))
    }

    /// Binds the same port again after its listener was dropped.
    pub async fn bind_grpc_again(&self) -> Result<Listener, Failure> {
        bind_grpc(self.address, self.limits.grpc, &self.ports.api).await
    }
}

async fn bind_grpc(
    address: SocketAddr,
    connections: usize,
    port: &Port,
) -> Result<Listener, Failure> {
    let listener = TokioRuntime::bind(address)
        .await
        .map_err(|error| not_bound(address, &error))?;
    Ok(listener.bounded(connections).expecting(port.clone()))
}
