//! X.509 certificate parsing.

use std::net::IpAddr;
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use mainstay_base::{Certificate, Timestamp};
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, GeneralName, ParsedExtension, X509Certificate};

use crate::{Problem, files};

/// The fields of a certificate that the server uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The subject's names, key fingerprint and expiry.
    pub subject: Certificate,
    /// Start of the validity period.
    pub not_before: Timestamp,
    /// The issuer's common name.
    pub issuer: String,
    /// Whether it is a CA certificate.
    pub is_ca: bool,
}

/// Reads all certificates of a PEM file in order, leaf first.
///
/// # Errors
/// If the file has none, or one is malformed.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateInfo>, Problem> {
    let chain = files::certificates(path)?;
    let parsed = chain
        .iter()
        .map(parse_certificate)
        .collect::<Option<Vec<CertificateInfo>>>();
    parsed.ok_or_else(|| format!("{} contains a malformed certificate", path.display()))
}

/// Parses a DER certificate without verifying it; `None` if it is malformed.
pub(crate) fn parse_certificate(der: &CertificateDer<'_>) -> Option<CertificateInfo> {
    let (_, parsed) = X509Certificate::from_der(der).ok()?;
    let text =
        |part: &x509_parser::x509::AttributeTypeAndValue<'_>| part.as_str().ok().map(str::to_owned);

    let mut subject = Certificate {
        common_name: parsed
            .subject()
            .iter_common_name()
            .find_map(text)
            .unwrap_or_default(),
        organisations: parsed
            .subject()
            .iter_organization()
            .filter_map(text)
            .collect(),
        not_after: timestamp(parsed.validity().not_after.timestamp()),
        fingerprint: digest(&SHA256, parsed.public_key().raw)
            .as_ref()
            .try_into()
            .ok()?,
        ..Certificate::default()
    };

    let alternative_names =
        parsed
            .extensions()
            .iter()
            .find_map(|extension| match extension.parsed_extension() {
                ParsedExtension::SubjectAlternativeName(names) => Some(&names.general_names),
                _ => None,
            });
    for name in alternative_names.into_iter().flatten() {
        match name {
            GeneralName::DNSName(dns) => subject.dns_names.push((*dns).to_owned()),
            GeneralName::URI(uri) => subject.uris.push((*uri).to_owned()),
            GeneralName::IPAddress(bytes) => subject.addresses.extend(ip_address(bytes)),
            _ => {}
        }
    }

    Some(CertificateInfo {
        subject,
        not_before: timestamp(parsed.validity().not_before.timestamp()),
        issuer: parsed
            .issuer()
            .iter_common_name()
            .find_map(text)
            .unwrap_or_default(),
        is_ca: parsed.is_ca(),
    })
}

fn timestamp(seconds: i64) -> Timestamp {
    Timestamp::from_nanos(seconds.saturating_mul(1_000_000_000))
}

/// Formats the IPv4 or IPv6 address of a subject alternative name.
fn ip_address(bytes: &[u8]) -> Option<String> {
    let address = match bytes.len() {
        4 => IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?),
        _ => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(address.to_string())
}
