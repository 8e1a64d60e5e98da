//! The web interface's socket, and the way from its pages to the node: the frontend's services, without a connection.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use mainstay_frontend::auth::AuthConfig;
use mainstay_http::{Bounds, Socket, serve_with};
use mainstay_login::open_id::OpenId;
use mainstay_node::Node;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_tls::Port;
use mainstay_ui as ui;
use tokio::task::JoinHandle;

use super::auth::AuthSetupError;
use super::flags::Ui;
use super::settings::{SettingsError, resolve};
use super::web_login::WebLogin;
use super::{BindError, ServeError, not_bound, scheme, tls};

type Router = mainstay_frontend::Router<TokioRuntime, Node<TokioRuntime>>;

/// The web interface's default port is this far above the port of the gRPC API.
const DEFAULT_PORT_OFFSET: u16 = 1_000;
/// The connection limit while a document is shown instead of a node.
const DOCUMENT_CONNECTIONS: usize = 64;

/// The address and the configuration of the web interface.
#[derive(Clone, Debug)]
pub struct UiSettings {
    pub listen: SocketAddr,
    config: ui::Config,
    open_id: Option<Arc<OpenId>>,
}

impl UiSettings {
    /// For `server start-dev`, which has a web interface unless `--headless` is given.
    pub fn dev(flags: &Ui, api: SocketAddr) -> Result<Self, SettingsError> {
        // With port 0 the system picks a free one, for the web interface as well.
        let default = if api.port() == 0 {
            0
        } else {
            api.port().checked_add(DEFAULT_PORT_OFFSET).unwrap_or(0)
        };
        Self::new(flags, api, flags.ui_port.unwrap_or(default))
    }

    /// For `server start`, which has a web interface only if `--ui-port` is given.
    pub fn start(flags: &Ui, api: SocketAddr) -> Result<Option<Self>, SettingsError> {
        flags
            .ui_port
            .map(|port| Self::new(flags, api, port))
            .transpose()
    }

    /// Also allows the name by which others know this node.
    pub fn advertised_as(mut self, host: Option<String>) -> Self {
        self.config.hosts.extend(host);
        self
    }

    /// Validates the flags of a web interface on `port`. Without `--ui-ip` it listens on the IP address of the gRPC
    /// API.
    fn new(flags: &Ui, api: SocketAddr, port: u16) -> Result<Self, SettingsError> {
        let listen = match &flags.ui_ip {
            Some(host) => resolve(host, port)?,
            None => SocketAddr::new(api.ip(), port),
        };
        if flags.ui_codec_include_credentials && flags.ui_codec_endpoint.is_empty() {
            return Err(SettingsError::CodecCredentialsWithoutEndpoint);
        }

        let config = ui::Config {
            public_path: flags.ui_public_path.clone(),
            hosts: flags.ui_allowed_host.clone(),
            codec_endpoint: flags.ui_codec_endpoint.clone(),
            codec_includes_credentials: flags.ui_codec_include_credentials,
            version: env!("CARGO_PKG_VERSION").into(),
            document: None,
        };
        Ok(Self {
            listen,
            config,
            open_id: flags.login.open_id()?,
        })
    }

    /// Binds the port. This comes first, so that a port in use stops the start before the data is touched.
    pub async fn bind(&self, port: Port) -> Result<UiSocket, ServeError> {
        let failed = |error| ServeError::BindUi(not_bound(self.listen, error));
        let scheme = scheme(&port);
        let mut config = self.config.clone();
        config.hosts.extend(tls::host_names(&port));

        let socket = Socket::bind(self.listen, port).await.map_err(failed)?;
        let address = socket.local_address().map_err(failed)?;
        Ok(UiSocket {
            socket,
            scheme,
            address,
            config,
            open_id: self.open_id.clone(),
        })
    }
}

/// A socket on which pages are served once there is a node.
pub struct UiSocket {
    socket: Socket,
    scheme: &'static str,
    address: SocketAddr,
    config: ui::Config,
    open_id: Option<Arc<OpenId>>,
}

impl UiSocket {
    /// Binds a plaintext socket whose pages show a document instead of a node.
    pub async fn of_document(
        listen: SocketAddr,
        document: ui::Document,
    ) -> Result<Self, BindError> {
        let socket = Socket::bind(listen, Port::Plain)
            .await
            .map_err(|error| not_bound(listen, error))?;
        let address = socket
            .local_address()
            .map_err(|error| not_bound(listen, error))?;

        Ok(Self {
            socket,
            scheme: "http",
            address,
            config: ui::Config {
                version: env!("CARGO_PKG_VERSION").into(),
                document: Some(Arc::new(document)),
                ..Default::default()
            },
            open_id: None,
        })
    }

    /// Serves the pages of a socket from [`Self::of_document`] until `stop` resolves.
    pub fn serve_document(self, stop: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.listen(Arc::new(NoServer), DOCUMENT_CONNECTIONS, Box::pin(stop))
    }

    /// The address for a browser.
    pub fn address(&self) -> String {
        let path = self.config.public_path.trim_matches('/');
        format!("{}://{}/{path}", self.scheme, self.address)
    }

    /// The authentication backend of the pages. `tls_outside`: a proxy in front of this server terminates TLS.
    pub fn web_login(
        &self,
        node: Node<TokioRuntime>,
        callers: AuthConfig,
        tls_outside: bool,
    ) -> Result<WebLogin, AuthSetupError> {
        WebLogin::new(
            node,
            callers,
            self.open_id.clone(),
            self.address,
            tls_outside || self.scheme == "https",
        )
    }

    /// Serves the pages; their calls go to `router`.
    pub fn serve(
        self,
        router: Router,
        login: WebLogin,
        connections: usize,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        self.listen(
            Arc::new(InProcess { router, login }),
            connections,
            Box::pin(stop),
        )
    }

    fn listen(
        self,
        server: Arc<dyn ui::Server>,
        connections: usize,
        stop: BoxFuture<'static, ()>,
    ) -> JoinHandle<()> {
        let pages = ui::answers(server, self.config);
        // When the server stops, open pages are dropped at once.
        let bounds = Bounds {
            connections,
            shutdown_timeout: Duration::ZERO,
        };
        TokioRuntime::spawn_joinable("UI listener", serve_with(self.socket, pages, bounds, stop))
    }
}

/// The backend of pages that show a document: it refuses every call.
struct NoServer;

impl ui::Server for NoServer {
    fn call(&self, _: ui::Call) -> ui::ResponseFuture {
        Box::pin(async {
            tonic::Status::unimplemented("a file is shown, without a server").into_http()
        })
    }
}

/// The backend of a server's pages: it passes their calls to the frontend's router.
struct InProcess {
    router: Router,
    login: WebLogin,
}

impl ui::Server for InProcess {
    fn call(&self, request: ui::Call) -> ui::ResponseFuture {
        let router = self.router.clone();
        Box::pin(async move { router.handle(request).await })
    }

    fn auth(&self) -> Option<&dyn ui::AuthBackend> {
        Some(&self.login)
    }

    fn fence(&self) -> Option<String> {
        self.login.node().fence_notice()
    }

    fn is_held(&self) -> bool {
        self.login.node().awaits_release()
    }
}
