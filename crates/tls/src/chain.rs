//! Offline certificate chain verification: whether a peer would trust a certificate.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{CertificateError, Error};

use crate::certificate::parse_certificate;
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
    let malformed = || format!("{} contains a malformed certificate", certificate.display());
    let (leaf, intermediates) = chain.split_first().ok_or_else(malformed)?;
    let info = parse_certificate(leaf).ok_or_else(malformed)?;

    // Verifying at a time within the leaf's validity period is what ignores that period.
    let seconds = |at: mainstay_base::Timestamp| u64::try_from(at.to_parts().0).unwrap_or_default();
    let not_before = seconds(info.not_before);
    let not_after = seconds(info.subject.not_after);
    let clamped = now.as_secs().min(not_after).max(not_before);
    let at = UnixTime::since_unix_epoch(Duration::from_secs(clamped));

    let roots = Arc::new(files::trust_store(ca_file)?);
    let unusable =
        |error: rustls::client::VerifierBuilderError| format!("{}: {error}", ca_file.display());
    let verification = match side {
        Side::Server => {
            let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider())
                .build()
                .map_err(unusable)?;
            // Any name will do: the name is verified last, and `explain` accepts a mismatch.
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

    explain(verification, certificate, ca_file, side)
}

/// Turns the result of a verification into a message for the operator. A name mismatch counts as success.
fn explain(
    verification: Result<(), Error>,
    certificate: &Path,
    ca_file: &Path,
    side: Side,
) -> Result<(), Problem> {
    let certificate = certificate.display();
    let ca_file = ca_file.display();

    match verification {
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
        // The leaf is valid at the time that was chosen, so it is an intermediate that has expired.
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
