//! TLS server, with client certificate verification (mTLS) and hot reload of its files.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use mainstay_base::sync::lock;
use mainstay_runtime::PrefixedStream;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::certificate::parse_certificate;
use crate::chain::{self, Side};
use crate::identity::{ClientIdentities, ClientIdentity};
use crate::{CertificateInfo, Pair, Problem, Stream, files, port, provider};

/// Concurrent handshakes per port, which bounds their CPU use.
const HANDSHAKES_MAX: usize = 64;
/// A handshake that takes longer is waiting for a slow client and uses no CPU, so it gives up its permit.
const HANDSHAKE_PERMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The client authentication (mTLS) mode. A path is the bundle of trusted CAs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    /// No client certificate is requested.
    No,
    /// A certificate is optional, but one that is presented must verify.
    Optional(PathBuf),
    /// A certificate is required.
    Required(PathBuf),
    /// The clients are cluster nodes, and a certificate is required.
    Nodes(PathBuf),
}

/// The server's certificate and the CAs that it trusts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerFiles {
    /// The server's certificate and key.
    pub pair: Pair,
    /// How clients are authenticated.
    pub clients: ClientCertificates,
    /// ALPN protocols, in order of preference.
    pub protocols: Vec<&'static [u8]>,
}

/// The result of [`Server::refresh`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RefreshOutcome {
    /// Whether the files had changed.
    pub changed: bool,
    /// Connections closed because their client certificates no longer verify.
    pub closed: usize,
}

/// A TLS acceptor. Clones share the certificates.
#[derive(Clone)]
pub struct Server(Arc<Inner>);

struct Inner {
    files: ServerFiles,
    /// The configuration for new connections.
    active: ArcSwap<ActiveConfig>,
    /// The files' contents at the last check.
    last_contents: Mutex<Vec<Vec<u8>>>,
    handshake_permits: Semaphore,
    identities: ClientIdentities,
}

/// What was loaded from the files. A reload replaces it as a whole.
struct ActiveConfig {
    config: Arc<rustls::ServerConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
    certificate: CertificateInfo,
}

impl ServerFiles {
    fn paths(&self) -> Vec<&PathBuf> {
        let clients = match &self.clients {
            ClientCertificates::No => None,
            ClientCertificates::Optional(path)
            | ClientCertificates::Required(path)
            | ClientCertificates::Nodes(path) => Some(path),
        };
        [&self.pair.certificate, &self.pair.key]
            .into_iter()
            .chain(clients)
            .collect()
    }

    /// The contents of all files, for detecting changes. An unreadable file counts as empty.
    fn contents(&self) -> Vec<Vec<u8>> {
        self.paths()
            .into_iter()
            .map(|path| std::fs::read(path).unwrap_or_default())
            .collect()
    }

    /// Reads and validates the files.
    fn load(&self) -> Result<ActiveConfig, Problem> {
        let provider = provider();
        let pair = self.pair.load(&provider)?;
        if let ClientCertificates::Nodes(ca_file) = &self.clients {
            // A node also uses this certificate as a client of its peers.
            let now = Duration::from_secs(UnixTime::now().as_secs());
            chain::check(&self.pair.certificate, ca_file, Side::Client, now)?;
        }

        let certificate = pair.cert.first().and_then(parse_certificate);
        let certificate = certificate
            .ok_or_else(|| format!("{} cannot be read", self.pair.certificate.display()))?;
        let verifier = self.client_verifier(&provider)?;

        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions();
        let config = config
            .map_err(|error| error.to_string())?
            .with_client_cert_verifier(verifier.clone());
        let mut config = config.with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
        config.alpn_protocols = self
            .protocols
            .iter()
            .map(|protocol| protocol.to_vec())
            .collect();
        if self.clients != ClientCertificates::No {
            // A resumed session would skip client certificate verification.
            config.session_storage = Arc::new(NoServerSessionStorage {});
        }

        Ok(ActiveConfig {
            config: Arc::new(config),
            verifier,
            certificate,
        })
    }

    /// The verifier of client certificates, which trusts the CAs of [`Self::clients`].
    fn client_verifier(
        &self,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Arc<dyn ClientCertVerifier>, Problem> {
        let ca_file = match &self.clients {
            ClientCertificates::No => return Ok(Arc::new(NoClientAuth)),
            ClientCertificates::Optional(path)
            | ClientCertificates::Required(path)
            | ClientCertificates::Nodes(path) => path,
        };

        let roots = Arc::new(files::trust_store(ca_file)?);
        let mut builder = WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
        if matches!(self.clients, ClientCertificates::Optional(_)) {
            builder = builder.allow_unauthenticated();
        }
        builder
            .build()
            .map_err(|error| format!("{} cannot be used: {error}", ca_file.display()))
    }
}

impl Server {
    /// Loads the files.
    ///
    /// # Errors
    /// If a file is unreadable or invalid, or the key does not match the certificate.
    pub fn open(files: ServerFiles) -> Result<Self, Problem> {
        // The contents are read first, so that a file that changes during the load is loaded again by the next refresh.
        let contents = files.contents();
        let active = files.load()?;

        Ok(Self(Arc::new(Inner {
            files,
            active: ArcSwap::from_pointee(active),
            last_contents: Mutex::new(contents),
            handshake_permits: Semaphore::new(HANDSHAKES_MAX),
            identities: ClientIdentities::default(),
        })))
    }

    /// Wraps a connection for a lazy handshake. Listeners use [`crate::Port`].
    pub fn accept<T: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
        &self,
        stream: T,
    ) -> Stream<T> {
        Stream::opening(Box::pin(port::open(self.clone(), stream, None, false)))
    }

    /// Performs the server's side of a handshake, and tracks the client's certificate for later verification.
    pub(crate) async fn handshake<T>(&self, stream: PrefixedStream<T>) -> io::Result<Stream<T>>
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let permit = self.0.handshake_permits.acquire().await;
        let mut accept = TlsAcceptor::from(self.0.active.load().config.clone()).accept(stream);
        let accepted = match timeout(HANDSHAKE_PERMIT_TIMEOUT, &mut accept).await {
            Ok(accepted) => accepted?,
            Err(_) => {
                drop(permit);
                accept.await?
            }
        };

        let identity = ClientIdentity::new(accepted.get_ref().1.peer_certificates());
        if let Some(identity) = &identity {
            self.0.identities.add(identity);
        }
        Ok(Stream::open(accepted.into(), identity))
    }

    /// Reloads changed files for new connections, and closes connections whose client certificates no longer verify. If
    /// the new files are invalid, the old ones stay in use and the error is returned once.
    ///
    /// # Errors
    /// If the files changed and are invalid.
    pub fn refresh(&self) -> Result<RefreshOutcome, Problem> {
        let loaded = self.load_changed();
        let changed = matches!(loaded, Ok(Some(_)));
        if let Ok(Some(loaded)) = &loaded {
            self.0.active.store(loaded.clone());
        }

        // Peer connections outlive their certificates: otherwise one missed renewal would stop all nodes in the same
        // second.
        let allow_expired = matches!(self.0.files.clients, ClientCertificates::Nodes(_));
        let closed = self.0.identities.reverify(
            self.0.active.load().verifier.as_ref(),
            UnixTime::now(),
            allow_expired,
        );
        loaded.map(|_| RefreshOutcome { changed, closed })
    }

    /// Loads the files if their contents differ from the last check; otherwise `None`. Invalid contents are remembered
    /// too, so their error is reported only once.
    fn load_changed(&self) -> Result<Option<Arc<ActiveConfig>>, Problem> {
        let contents = self.0.files.contents();
        {
            let mut last_contents = lock(&self.0.last_contents);
            if *last_contents == contents {
                return Ok(None);
            }
            *last_contents = contents;
        }

        let loaded = self.0.files.load()?;
        let expiry_s = loaded.certificate.subject.not_after.as_nanos() / 1_000_000_000;
        if expiry_s <= UnixTime::now().as_secs() as i64 {
            return Err(format!(
                "{} has already expired",
                self.0.files.pair.certificate.display()
            ));
        }
        Ok(Some(Arc::new(loaded)))
    }

    /// The certificate in use.
    #[must_use]
    pub fn certificate(&self) -> CertificateInfo {
        self.0.active.load().certificate.clone()
    }

    /// The files in use.
    #[must_use]
    pub fn files(&self) -> &ServerFiles {
        &self.0.files
    }
}
