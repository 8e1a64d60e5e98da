//! Certificates made for the tests.
#![allow(dead_code, reason = "each test uses some of it")]

use std::path::Path;
use std::time::{Duration, SystemTime};

use mainstay_base::certificate::uri_of_node;
use mainstay_tls::Pair;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};

pub type Ca = CertifiedIssuer<'static, KeyPair>;

pub fn new_ca(folder: &Path, name: &str) -> Ca {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    std::fs::write(folder.join(format!("{name}.crt")), issuer.pem()).unwrap();
    issuer
}

/// A CA below another; it expires after a while.
pub fn intermediate(ca: &Ca, time: Duration) -> Ca {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
        .distinguished_name
        .push(DnType::CommonName, "intermediate");
    params.not_after = (SystemTime::now() + time).into();
    CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), ca).unwrap()
}

pub fn pair(folder: &Path, name: &str, host: &str, ca: &Ca) -> Pair {
    pair_for(folder, name, host, ca, Duration::from_secs(86_400))
}

/// As [`pair`]; it expires after a while.
pub fn pair_for(folder: &Path, name: &str, host: &str, ca: &Ca, time: Duration) -> Pair {
    let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
    params.not_after = (SystemTime::now() + time).into();
    params
        .subject_alt_names
        .push(SanType::URI(uri_of_node(name).try_into().unwrap()));
    let key = KeyPair::generate().unwrap();
    let signed = params.signed_by(&key, ca).unwrap();
    let files = Pair {
        certificate: folder.join(format!("{name}.crt")),
        key: folder.join(format!("{name}.key")),
    };
    std::fs::write(&files.certificate, signed.pem()).unwrap();
    std::fs::write(&files.key, key.serialize_pem()).unwrap();
    files
}
