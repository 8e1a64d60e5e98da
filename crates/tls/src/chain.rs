//! Offline certificate chain verification: whether a peer would trust a certificate.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{CertificateError, Error};

use crate::certificate::read_one;
use crate::{Problem, files, provider, rejection};

/// The role in which a certificate is presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// TLS server authentication.
    Server,
    /// TLS client authentication.
    Client,
}

/// Verifies that a certificate chains to a CA in `ca_file` and that its extended key usage allows `side`. The leaf's
/// validity period is ignored: [`CertificateInfo`](crate::CertificateInfo) reports it.
///
/// # Errors
/// If verification fails, or a file cannot be read.
pub fn check(certificate: &Path, ca_file: &Path, side: Side, now: Duration) -> Result<(), Problem> {
    let chain = files::certificates(certificate)?;
    let unreadable = || format!("{} contains a malformed certificate", certificate.display());
    let (leaf, intermediates) = chain.split_first().ok_or_else(unreadable)?;
    let info = read_one(leaf).ok_or_else(unreadable)?;
    let seconds = |at: mainstay_base::Timestamp| u64::try_from(at.to_parts().0).unwrap_or_default();
    let (begin, end) = (seconds(info.not_before), seconds(info.subject.not_after));
    let at = UnixTime::since_unix_epoch(Duration::from_secs(now.as_secs().min(end).max(begin)));
    let roots = Arc::new(files::trust_store(ca_file)?);
    let unusable =
        |error: rustls::client::VerifierBuilderError| format!("{}: {error}", ca_file.display());
    let found = match side {
        Side::Server => {
            let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider())
                .build()
                .map_err(unusable)?;
            // Any name will do: the name is verified last, and a mismatch is accepted below.
            let any_name = ServerName::IpAddress(std::net::Ipv4Addr::UNSPECIFIED.into());
            verifier
                .verify_server_cert(leaf, intermediates, &any_name, &[], at)
                .map(drop)
        }
        Side::Client => {
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider())
                .build()
                .map_err(unusable)?;
            verifier
                .verify_client_cert(leaf, intermediates, at)
                .map(drop)
        }
    };
    let (certificate, ca_file) = (certificate.display(), ca_file.display());
    match found {
        Ok(())
        | Err(Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => Ok(()),
        Err(Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => Err(format!("{certificate} was not signed by a CA in {ca_file}")),
        Err(Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
        )) => {
            let side = if side == Side::Server {
                "servers"
            } else {
                "clients"
            };
            Err(format!(
                "{certificate} may not be used by {side}: its extended key usage does not allow it"
            ))
        }
        // The leaf is valid at that time.
        Err(Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        )) => Err(format!(
            "an intermediate CA in {certificate} has expired; get a new chain from its issuer"
        )),
        Err(error) => Err(match rejection::explanation(&error) {
            Some(explained) => format!("{certificate} {explained}"),
            None => format!("{certificate} fails verification against {ca_file}: {error}"),
        }),
    }
}
