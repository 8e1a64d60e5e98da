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

use super::{CertsError, files};

/// Certificates are backdated by this much, to tolerate clock skew.
const BACKDATING: Duration = Duration::from_secs(3_600);

/// A certificate and its private key, in PEM.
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
    /// The CA's expiry, as the time since the Unix epoch. No certificate outlives its CA.
    until: Duration,
}

/// The current time, since the Unix epoch.
pub fn now() -> Duration {
    SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
}

/// Creates a self-signed CA. `purpose` becomes a part of its name.
pub fn authority(purpose: &str, lifetime: Duration) -> Result<Pair, CertsError> {
    let key = new_key()?;

    // Each CA has a unique name, so that the issuer is unambiguous.
    let suffix: String = key
        .public_key_raw()
        .iter()
        .rev()
        .take(4)
        .map(|byte| format!("{byte:02x}"))
        .collect();

    let mut template = params(&format!("Mainstay {purpose} {suffix}"), now() + lifetime);
    // With the path length 0 it can sign no intermediate CA.
    template.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    template.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

    let certificate = template.self_signed(&key).map_err(CertsError::SignCa)?;
    Ok(Pair {
        certificate: certificate.pem(),
        key: key.serialize_pem(),
    })
}

impl Authority {
    /// Reads a CA and its key. Fails if the key is missing or belongs to another certificate, or if the CA has expired.
    pub fn read(directory: &Path, name: &str) -> Result<Self, CertsError> {
        let certificate = files::certificate(directory, name);
        let key = files::key(directory, name);
        if !files::exists(&key)? {
            return Err(CertsError::CaMissing {
                key,
                directory: directory.to_owned(),
            });
        }
        super::inspect::check_key_matches(&certificate, &key)?;

        // During a rotation the file holds several CAs, and the newest comes first.
        let newest = files::parse(&certificate)?.into_iter().next();
        let until = newest
            .map(|authority| since_epoch(authority.subject.not_after))
            .unwrap_or_default();
        if until <= now() {
            return Err(CertsError::CaExpired {
                certificate,
                directory: directory.to_owned(),
            });
        }

        let unusable = |source| CertsError::CaUnusable {
            key: key.clone(),
            source,
        };
        let signing_key = KeyPair::from_pem(&files::read(&key)?).map_err(unusable)?;
        let issuer =
            Issuer::from_ca_cert_pem(&files::read(&certificate)?, signing_key).map_err(unusable)?;
        Ok(Self { issuer, until })
    }

    /// Issues a certificate with a new key. It expires after `lifetime`, or with the CA if that is earlier.
    pub fn issue(&self, holder: Subject<'_>, lifetime: Duration) -> Result<Pair, CertsError> {
        let (name, hosts) = match holder {
            Subject::Node(name, hosts) | Subject::Peer(name, hosts) => (name, hosts),
            Subject::Client(name) => (name, &[][..]),
        };

        let mut template = params(name, (now() + lifetime).min(self.until));
        template.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        template.use_authority_key_identifier_extension = true;

        let server = ExtendedKeyUsagePurpose::ServerAuth;
        let client = ExtendedKeyUsagePurpose::ClientAuth;
        // A peer certificate is for connections between nodes, in which a node may be either side.
        template.extended_key_usages = match holder {
            Subject::Node(..) => vec![server],
            Subject::Peer(..) => vec![server, client],
            Subject::Client(_) => vec![client],
        };

        if !matches!(holder, Subject::Client(_)) {
            template.subject_alt_names = hosts
                .iter()
                .map(|host| alternative_name(host))
                .collect::<Result<_, _>>()?;
            let uri = uri_of_node(name)
                .try_into()
                .map_err(|_| CertsError::NameNotInUri {
                    name: name.to_owned(),
                })?;
            template.subject_alt_names.push(SanType::URI(uri));
        }

        let key = new_key()?;
        let signed = template.signed_by(&key, &self.issuer).map_err(|source| {
            CertsError::SignCertificate {
                name: name.to_owned(),
                source,
            }
        })?;
        Ok(Pair {
            certificate: signed.pem(),
            key: key.serialize_pem(),
        })
    }
}

fn new_key() -> Result<KeyPair, CertsError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(CertsError::GenerateKey)
}

/// The parameters that all certificates share: the common name and the validity period.
fn params(name: &str, until: Duration) -> CertificateParams {
    let epoch = date_time_ymd(1970, 1, 1);
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = epoch + Duration::from_secs((now() - BACKDATING).as_secs());
    params.not_after = epoch + Duration::from_secs(until.as_secs());
    params
}

/// The subject alternative name for an IP address or a DNS name.
fn alternative_name(host: &str) -> Result<SanType, CertsError> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }

    host.to_owned()
        .try_into()
        .map(SanType::DnsName)
        .map_err(|_| CertsError::InvalidDnsName {
            host: host.to_owned(),
        })
}

fn since_epoch(at: Timestamp) -> Duration {
    Duration::from_secs(u64::try_from(at.to_parts().0).unwrap_or_default())
}
