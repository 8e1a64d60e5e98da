//! Issues X.509 certificates. All use ECDSA with the curve P-256, which every SDK supports.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use mainstay_base::Timestamp;
use mainstay_base::certificate::uri_of_node;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, date_time_ymd,
};

use super::files;
use crate::Failure;

/// Certificates are backdated by this much, to tolerate clock skew.
const EARLIER: Duration = Duration::from_secs(3_600);

/// A certificate and its key, as their files have them.
pub struct Pair {
    pub certificate: String,
    pub key: String,
}

/// The subject of a certificate.
#[derive(Clone, Copy)]
pub enum Subject<'a> {
    /// A node's server certificate, with its hosts.
    Node(&'a str, &'a [String]),
    /// A node's peer certificate, for both ends of a connection.
    Peer(&'a str, &'a [String]),
    Client(&'a str),
}

/// A CA with its private key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA's expiry, which caps that of its certificates.
    until: Duration,
}

pub fn now() -> Duration {
    SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
}

/// Creates a self-signed CA.
pub fn authority(what: &str, lifetime: Duration) -> Result<Pair, Failure> {
    let key = new_key()?;
    // Each CA has a unique name, so that the issuer is unambiguous.
    let mark: String = key
        .public_key_raw()
        .iter()
        .rev()
        .take(4)
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let mut wanted = params(&format!("Mainstay {what} {mark}"), now() + lifetime);
    wanted.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    wanted.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let made = wanted
        .self_signed(&key)
        .map_err(|error| format!("the CA cannot be created: {error}"))?;
    Ok(Pair {
        certificate: made.pem(),
        key: key.serialize_pem(),
    })
}

impl Authority {
    /// Reads a CA and its key.
    pub fn read(directory: &Path, name: &str) -> Result<Self, Failure> {
        let (certificate, key) = (
            files::certificate(directory, name),
            files::key(directory, name),
        );
        if !files::exists(&key)? {
            let flag = files::flag(directory);
            return Err(format!(
                "there is no {}: create the CAs first, with `mainstay certs create-ca{flag}`",
                key.display()
            ));
        }
        super::inspect::fit(&certificate, &key)?;
        let dated = mainstay_tls::read_certificates(&certificate)?
            .into_iter()
            .next();
        let until = dated
            .map(|authority| seconds(authority.subject.not_after))
            .unwrap_or_default();
        if until <= now() {
            let flag = files::flag(directory);
            return Err(format!(
                "{} has expired; make another with `mainstay certs create-ca --renew{flag}`",
                certificate.display()
            ));
        }
        let wrong = |error: rcgen::Error| format!("{} cannot be used: {error}", key.display());
        let signing = KeyPair::from_pem(&files::read(&key)?).map_err(wrong)?;
        let issuer =
            Issuer::from_ca_cert_pem(&files::read(&certificate)?, signing).map_err(wrong)?;
        Ok(Self { issuer, until })
    }

    /// Makes a certificate with a key of its own.
    pub fn issue(&self, holder: Subject<'_>, lifetime: Duration) -> Result<Pair, Failure> {
        let (name, hosts) = match holder {
            Subject::Node(name, hosts) | Subject::Peer(name, hosts) => (name, hosts),
            Subject::Client(name) => (name, &[][..]),
        };
        let mut wanted = params(name, (now() + lifetime).min(self.until));
        wanted.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        wanted.use_authority_key_identifier_extension = true;
        let (server, client) = (
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        );
        wanted.extended_key_usages = match holder {
            Subject::Node(..) => vec![server],
            Subject::Peer(..) => vec![server, client],
            Subject::Client(_) => vec![client],
        };
        if !matches!(holder, Subject::Client(_)) {
            wanted.subject_alt_names = hosts
                .iter()
                .map(|host| subject(host))
                .collect::<Result<_, _>>()?;
            let uri = uri_of_node(name)
                .try_into()
                .map_err(|_| format!("{name} cannot be written into a URI"))?;
            wanted.subject_alt_names.push(SanType::URI(uri));
        }
        let key = new_key()?;
        let signed = wanted.signed_by(&key, &self.issuer);
        let signed =
            signed.map_err(|error| format!("the certificate of {name} cannot be made: {error}"))?;
        Ok(Pair {
            certificate: signed.pem(),
            key: key.serialize_pem(),
        })
    }
}

fn new_key() -> Result<KeyPair, Failure> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
        .map_err(|error| format!("no key can be made: {error}"))
}

fn params(name: &str, until: Duration) -> CertificateParams {
    let began = date_time_ymd(1970, 1, 1);
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = began + Duration::from_secs((now() - EARLIER).as_secs());
    params.not_after = began + Duration::from_secs(until.as_secs());
    params
}

fn subject(host: &str) -> Result<SanType, Failure> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }
    host.to_owned()
        .try_into()
        .map(SanType::DnsName)
        .map_err(|_| format!("--host {host} is not a host name"))
}

fn seconds(at: Timestamp) -> Duration {
    Duration::from_secs(u64::try_from(at.to_parts().0).unwrap_or_default())
}
