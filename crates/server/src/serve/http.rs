//! The HTTP/JSON API beside the gRPC port: its flags, its socket, its task.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::Args;
use mainstay_http::{Backend, Config, Socket, serve};
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_tls::Port;
use tokio::task::JoinHandle;

use super::flags::{IgnoredDev, Ui};
use super::{ServeError, not_bound, tls};

/// Flags of both start commands.
#[derive(Debug, Default, Args)]
pub struct HttpFlags {
    /// Port of the HTTP/JSON API. Default: a free port for start-dev, disabled for start.
    #[arg(long, value_name = "PORT")]
    pub http_port: Option<u16>,
    /// Host names that the HTTP API accepts besides IP addresses, localhost, the advertised host and the names in the
    /// server certificate, separated by commas, such as flow.example.com or *.example.com; * accepts any. Others are
    /// rejected, against DNS rebinding.
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    pub http_allowed_hosts: Vec<String>,
}

/// The settings that follow from the flags.
#[derive(Debug)]
pub struct HttpSettings {
    pub listen: SocketAddr,
    pub allowed_hosts: Vec<String>,
    pub codec_endpoint: String,
    /// The files of a web interface to serve as well.
    pub ui_assets: Option<PathBuf>,
    /// Whether to print the address: only if the user chose a port.
    pub announce: bool,
}

impl HttpSettings {
    /// For `server start-dev`, where port 0 or no port means any free one.
    pub fn dev(flags: HttpFlags, ip: IpAddr, ui: &Ui, ignored: &IgnoredDev) -> Self {
        Self {
            listen: SocketAddr::new(ip, flags.http_port.unwrap_or_default()),
            allowed_hosts: flags.http_allowed_hosts,
            codec_endpoint: ui.ui_codec_endpoint.clone(),
            ui_assets: ignored.ui_asset_path.clone().map(PathBuf::from),
            announce: flags.http_port.is_some(),
        }
    }

    /// For `server start`, where port 0 or no port disables the API. `advertised` is the host from `--advertise`.
    pub fn start(flags: HttpFlags, ip: IpAddr, advertised: Option<String>) -> Option<Self> {
        let port = flags.http_port.filter(|port| *port != 0)?;

        Some(Self {
            listen: SocketAddr::new(ip, port),
            allowed_hosts: flags
                .http_allowed_hosts
                .into_iter()
                .chain(advertised)
                .collect(),
            codec_endpoint: String::new(),
            ui_assets: None,
            announce: true,
        })
    }
}

/// The HTTP API's socket, bound but not served yet.
pub struct Http {
    socket: Socket,
    config: Config,
    announce: bool,
    address: SocketAddr,
}

impl Http {
    /// Binds the port. This comes first, so that a port in use stops the start before the data is touched.
    pub async fn bind(
        settings: &HttpSettings,
        connections_max: usize,
        port: Port,
    ) -> Result<Self, ServeError> {
        let failed = |error| ServeError::BindHttp(not_bound(settings.listen, error));
        let allowed_hosts = settings
            .allowed_hosts
            .iter()
            .cloned()
            .chain(tls::host_names(&port))
            .collect();

        let socket = Socket::bind(settings.listen, port).await.map_err(failed)?;
        let address = socket.local_address().map_err(ServeError::LocalAddress)?;

        let config = Config {
            allowed_hosts,
            codec_endpoint: settings.codec_endpoint.clone(),
            ui_assets: settings.ui_assets.clone(),
            connections_max,
            ..Config::default()
        };
        Ok(Self {
            socket,
            config,
            announce: settings.announce,
            address,
        })
    }

    /// The bound address, with the port that the system chose.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves in a task of its own, which ends soon after `stop`.
    pub fn spawn(
        self,
        backend: impl Backend,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        if self.announce {
            super::announce("Temporal HTTP:   ", self.address);
        }
        tracing::info!(address = %self.address, "the HTTP API is ready");

        TokioRuntime::spawn_joinable(
            "HTTP listener",
            serve(self.socket, backend, self.config, stop),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_port_is_any_port_for_development_and_none_otherwise() {
        let ip = IpAddr::from([127, 0, 0, 1]);
        let flags = |http_port| HttpFlags {
            http_port,
            http_allowed_hosts: vec!["a".into()],
        };
        let dev = HttpSettings::dev(flags(None), ip, &Ui::default(), &IgnoredDev::default());
        assert_eq!((dev.listen.port(), dev.announce), (0, false));
        let dev = HttpSettings::dev(flags(Some(7)), ip, &Ui::default(), &IgnoredDev::default());
        assert_eq!((dev.listen.port(), dev.announce), (7, true));
        assert!(HttpSettings::start(flags(None), ip, None).is_none());
        assert!(HttpSettings::start(flags(Some(0)), ip, None).is_none());
        let start = HttpSettings::start(flags(Some(7)), ip, Some("node-1".into()))
            .expect("a port is given");
        assert_eq!(start.allowed_hosts, ["a", "node-1"]);
    }
}
