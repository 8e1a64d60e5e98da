//! Explains why certificates that OpenSSL accepts are rejected, and how to make ones that are not.

use std::io;

use rustls::{CertificateError, Error};

/// The explanation for a server's or client's certificate that is marked as a CA. Put the certificate's name before it.
pub const MARKED_AS_CA: &str = "is marked as a CA, as `openssl req -x509` does by default, and clients such as \
    `mainstay` reject that; make it again with `-addext basicConstraints=critical,CA:FALSE -addext \
    subjectAltName=DNS:HOST`, or use `mainstay certs`";

/// The explanation for an X.509 version 1 certificate. Put the certificate's name before it.
const VERSION_1: &str = "is an X.509 version 1 certificate, as `openssl x509 -req` makes without extensions, and only \
    version 3 is accepted; sign it again with `-extfile FILE`, where FILE has a line such as \
    `subjectAltName=DNS:HOST`, or use `mainstay certs`";

/// What is wrong with a certificate and how to fix it; `None` if the error of `rustls` needs no explanation. Put the
/// certificate's name before the text.
#[must_use]
pub fn explanation(error: &Error) -> Option<&'static str> {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else {
        return None;
    };
    match other.0.downcast_ref::<webpki::Error>()? {
        webpki::Error::UnsupportedCertVersion => Some(VERSION_1),
        webpki::Error::CaUsedAsEndEntity => Some(MARKED_AS_CA),
        _ => None,
    }
}

/// Describes why a handshake failed, with an [`explanation`] if the peer's certificate has one.
#[must_use]
pub fn of_handshake(error: &io::Error) -> String {
    let explained = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<Error>())
        .and_then(explanation);
    explained.map_or_else(
        || error.to_string(),
        |explained| format!("its certificate {explained}"),
    )
}
