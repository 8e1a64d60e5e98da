//! PEM files: certificates, private keys and CA bundles.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{Error as PemError, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::{Problem, pem, rejection};

/// Paths of a certificate and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The certificate, optionally followed by intermediates.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// Reads all certificates of a PEM file. A file without any is an error.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Problem> {
    let text = pem::read(path)?;
    let certificates =
        CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    let certificates = certificates.map_err(|error| {
        format!(
            "{} is not a PEM certificate: {}",
            path.display(),
            explain_pem_error(&error)
        )
    })?;

    if certificates.is_empty() {
        return Err(format!(
            "{} contains no certificate; it should begin with -----BEGIN CERTIFICATE-----",
            path.display()
        ));
    }
    Ok(certificates)
}

/// Reads the first private key of a PEM file.
fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, Problem> {
    let text = pem::read(path)?;
    let path = path.display();

    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
        // These are the markers of PKCS #8 and of OpenSSL's traditional format.
        let is_encrypted = text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED");
        if is_encrypted {
            format!(
                "{path} is encrypted with a passphrase, which is not supported; decrypt it: openssl pkey -in {path} \
                 -out NEW.key"
            )
        } else {
            format!("{path} is not a PEM private key: {}", explain_pem_error(&error))
        }
    })
}

/// Explains a PEM error to the operator. The messages of `rustls` show lines as lists of bytes.
fn explain_pem_error(error: &PemError) -> String {
    match error {
        PemError::MissingSectionEnd { .. } => {
            "an -----END line is missing; was all of it copied?".into()
        }
        PemError::IllegalSectionStart { .. } => {
            "a -----BEGIN line is damaged; were its line breaks lost?".into()
        }
        PemError::Base64Decode(_) => {
            "the text between -----BEGIN and -----END is not Base64".into()
        }
        PemError::NoItemsFound => "it should begin with -----BEGIN PRIVATE KEY-----".into(),
        error => error.to_string(),
    }
}

/// Reads a CA bundle as a trust store.
///
/// # Errors
/// If the file cannot be read, is empty, or has something other than CA certificates.
pub fn trust_store(path: &Path) -> Result<RootCertStore, Problem> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots
            .add(certificate)
            .map_err(|error| format!("{} is not a CA certificate: {error}", path.display()))?;
    }
    Ok(roots)
}

impl Pair {
    /// Loads both files and checks that the key matches the certificate.
    pub(crate) fn load(&self, provider: &CryptoProvider) -> Result<Arc<CertifiedKey>, Problem> {
        let chain = certificates(&self.certificate)?;
        let error = match CertifiedKey::from_der(chain, private_key(&self.key)?, provider) {
            Ok(pair) => return Ok(Arc::new(pair)),
            Err(error) => error,
        };

        let certificate = self.certificate.display();
        let key = self.key.display();
        Err(match (rejection::explanation(&error), error) {
            (Some(explained), _) => format!("{certificate} {explained}"),
            (_, rustls::Error::InconsistentKeys(_)) => {
                format!(
                    "{key} is not the key of {certificate}: was only one of the two files replaced?"
                )
            }
            (_, error) => format!("{certificate} with {key} cannot be used: {error}"),
        })
    }
}

/// A client certificate and key that are read again for each handshake, so that they can be renewed without a restart.
#[derive(Debug)]
pub struct ClientPair {
    pair: Pair,
    provider: CryptoProvider,
    /// The last pair that loaded. It is used while the files are invalid, such as when only one has been replaced yet.
    last_good: std::sync::Mutex<Arc<CertifiedKey>>,
}

impl ClientPair {
    /// Loads the files for the first time.
    ///
    /// # Errors
    /// If the files cannot be used.
    pub fn open(pair: Pair) -> Result<Arc<Self>, Problem> {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        Ok(Arc::new(Self {
            last_good: pair.load(&provider)?.into(),
            pair,
            provider,
        }))
    }
}

impl rustls::client::ResolvesClientCert for ClientPair {
    fn resolve(&self, _: &[&[u8]], _: &[rustls::SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let mut last_good = mainstay_base::sync::lock(&self.last_good);
        match self.pair.load(&self.provider) {
            Ok(loaded) => *last_good = loaded,
            Err(problem) => tracing::warn!(
                component = "tls",
                "{problem}; the last good client certificate is used"
            ),
        }
        Some(Arc::clone(&last_good))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
