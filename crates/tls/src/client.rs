//! TLS client, with optional client certificate (mTLS).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use mainstay_runtime::PrefixedStream;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{
    AlertDescription, CertificateError, DigitallySignedStruct, InvalidMessage, RootCertStore,
    SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::identity::ClientIdentity;
use crate::{Pair, Problem, Stream, files, provider};

/// How the server's certificate is verified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verify {
    /// The chain to a trusted CA, and the host name.
    #[default]
    All,
    /// Only the chain; the caller checks the names itself.
    ChainOnly,
    /// No verification.
    Nothing,
}

/// Settings of a TLS client.
#[derive(Clone, Debug, Default)]
pub struct ClientOptions {
    /// PEM bundle of trusted CAs; the system's trust store if `None`.
    pub ca_file: Option<PathBuf>,
    /// The client certificate and key, for mTLS.
    pub pair: Option<Pair>,
    /// The name to verify and send as SNI, instead of the host.
    pub server_name: Option<String>,
    /// How much of the server's certificate is verified.
    pub verify: Verify,
    /// ALPN protocols, in order of preference.
    pub protocols: Vec<&'static [u8]>,
}

/// A TLS connector. Clones share the configuration.
#[derive(Clone)]
pub struct Client {
    connector: TlsConnector,
    server_name: Option<String>,
}

impl Client {
    /// Loads the CA bundle and the client certificate.
    ///
    /// # Errors
    /// If a file is unreadable or invalid.
    pub fn new(options: &ClientOptions) -> Result<Self, Problem> {
        let provider = provider();
        let roots = match &options.ca_file {
            Some(path) => files::trust_store(path)?,
            None => system_trust_store(),
        };

        let config = rustls::ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions();
        let config = config.map_err(|error| error.to_string())?;
        let config = match options.verify {
            Verify::All => config.with_root_certificates(roots),
            Verify::ChainOnly | Verify::Nothing => {
                // `inner` verifies the chain. With `None`, the certificate is not verified at all.
                let inner = if options.verify == Verify::ChainOnly {
                    let builder = WebPkiServerVerifier::builder_with_provider(
                        Arc::new(roots),
                        provider.clone(),
                    );
                    Some(builder.build().map_err(|error| error.to_string())?)
                } else {
                    None
                };
                let schemes = provider.signature_verification_algorithms;
                config
                    .dangerous()
                    .with_custom_certificate_verifier(Arc::new(PartialVerifier { inner, schemes }))
            }
        };

        let mut config = match &options.pair {
            Some(pair) => {
                let pair = pair.load(&provider)?;
                config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
            }
            None => config.with_no_client_auth(),
        };
        config.alpn_protocols = options
            .protocols
            .iter()
            .map(|protocol| protocol.to_vec())
            .collect();

        Ok(Self {
            connector: TlsConnector::from(Arc::new(config)),
            server_name: options.server_name.clone(),
        })
    }

    /// Performs the handshake on a connection. `host` has no port.
    ///
    /// # Errors
    /// On an I/O error, or if either side rejects the other's certificate.
    pub async fn connect<T>(&self, host: &str, stream: T) -> io::Result<Stream<T>>
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let name = self
            .server_name
            .as_deref()
            .unwrap_or(host)
            .trim_matches(['[', ']'])
            .to_owned();
        let name = ServerName::try_from(name)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;

        let connected = self
            .connector
            .connect(name, PrefixedStream::from(stream))
            .await?;
        let identity = ClientIdentity::new(connected.get_ref().1.peer_certificates());
        Ok(Stream::open(connected.into(), identity))
    }
}

/// Whether a handshake failed because the server does not speak TLS: it responded with another protocol, or hung up.
#[must_use]
pub fn is_without_tls(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    let tls_error = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls_error {
        Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => true,
        // The alert that our own plaintext ports send.
        Some(rustls::Error::AlertReceived(AlertDescription::ProtocolVersion)) => true,
        Some(_) => false,
        None => matches!(
            error.kind(),
            UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe
        ),
    }
}

/// The CAs that the operating system trusts, and those in `SSL_CERT_FILE`.
fn system_trust_store() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    // Unparsable roots are skipped: a server that needs one fails verification, and the error names it.
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);

    // `rustls_native_certs` reads this file too, but skips a certificate that follows a byte order mark.
    let from_cert_file =
        std::env::var_os("SSL_CERT_FILE").and_then(|path| files::certificates(path.as_ref()).ok());
    roots.add_parsable_certificates(from_cert_file.unwrap_or_default());
    roots
}

/// The verifier for the modes of [`Verify`] that skip checks.
#[derive(Debug)]
struct PartialVerifier {
    /// Verifies the chain; `None` to verify nothing.
    inner: Option<Arc<WebPkiServerVerifier>>,
    schemes: rustls::crypto::WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PartialVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(inner) = &self.inner else {
            return Ok(ServerCertVerified::assertion());
        };
        match inner.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
            // The name is verified last, so the chain is valid.
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, certificate, signed, &self.schemes)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signed, &self.schemes)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes.supported_schemes()
    }
}
