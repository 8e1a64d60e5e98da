//! PEM files: certificates, private keys and CA bundles.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::Problem;

/// Paths of a certificate and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The certificate, optionally followed by intermediates.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Problem> {
    let failed = |error| match error {
        rustls::pki_types::pem::Error::Io(error) => format!("{} cannot be read: {error}", path.display()),
        error => format!("{} is not a PEM certificate: {error}", path.display()),
    };
    let read = CertificateDer::pem_file_iter(path).map_err(failed)?.collect::<Result<Vec<_>, _>>().map_err(failed)?;
    if read.is_empty() {
        return Err(format!(
            "{} contains no certificate; it should begin with -----BEGIN CERTIFICATE-----",
            path.display()
        ));
    }
    Ok(read)
}

/// Reads a CA bundle as a trust store.
pub(crate) fn trust_store(path: &Path) -> Result<RootCertStore, Problem> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots.add(certificate).map_err(|error| format!("{} is not a CA certificate: {error}", path.display()))?;
    }
    Ok(roots)
}

impl Pair {
    /// Loads both files and checks that the key matches the certificate.
    pub(crate) fn load(&self, provider: &CryptoProvider) -> Result<Arc<CertifiedKey>, Problem> {
        let chain = certificates(&self.certificate)?;
        let key = PrivateKeyDer::from_pem_file(&self.key).map_err(|error| match error {
            rustls::pki_types::pem::Error::Io(error) => format!("{} cannot be read: {error}", self.key.display()),
            error => format!("{} is not a PEM private key: {error}", self.key.display()),
        })?;
        let pair = CertifiedKey::from_der(chain, key, provider);
        Ok(Arc::new(pair.map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => format!(
                "{} is not the key of {}: was only one of the two files replaced?",
                self.key.display(),
                self.certificate.display()
            ),
            error => format!("{} with {} cannot be used: {error}", self.certificate.display(), self.key.display()),
        })?))
    }
}
