//! The errors of `mainstay certs`.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use super::files::dir_flag;

/// Why a certificate cannot be created or inspected.
#[derive(Debug, thiserror::Error)]
pub enum CertsError {
    #[error("-o {format} is not text or json")]
    UnknownOutputFormat { format: String },
    #[error("{name:?} is not a valid name: it may have letters, digits and {}", quote_each(.punctuation))]
    InvalidName {
        name: String,
        /// The characters that a name may have besides letters and digits.
        punctuation: &'static str,
    },
    #[error("{name}.crt is another file of this directory; choose another name")]
    ReservedName { name: String },
    #[error("{name} cannot be written into a URI")]
    NameNotInUri { name: String },
    #[error("--host {host} stands for all addresses; say those that clients and nodes connect to")]
    UnspecifiedHost { host: String },
    #[error(
        "--host {host} is not a host name or address; say it without a scheme or port, as a.example or 10.0.0.7"
    )]
    InvalidHost { host: String },
    #[error("--host {host} is not a host name")]
    InvalidDnsName { host: String },

    #[error("{path} cannot be read: {source}")]
    ReadDirectory { path: PathBuf, source: io::Error },
    #[error("{path} cannot be made: {source}")]
    CreateDirectory { path: PathBuf, source: io::Error },
    #[error("{path} cannot be written: {source}")]
    Write { path: PathBuf, source: io::Error },
    /// `mainstay_tls` cannot read or use a certificate or a key. Its reason names the file.
    #[error("{reason}")]
    UnusableFile { reason: mainstay_tls::Problem },
    #[error("{path} holds no certificate")]
    EmptyFile { path: PathBuf },
    #[error("{path} is there already; --renew replaces it")]
    CertificateExists { path: PathBuf },
    #[error(
        "{path} is of node {owner}; --to DIRECTORY makes a directory with all that node {name} needs"
    )]
    CertificateOfOtherNode {
        path: PathBuf,
        owner: String,
        name: String,
    },

    #[error(
        "{path} is there already, and what it signed would no longer be trusted; --renew makes another beside it"
    )]
    CaExists { path: PathBuf },
    #[error("there is no {key}: create the CAs first, with `mainstay certs create-ca{}`", dir_flag(.directory))]
    CaMissing { key: PathBuf, directory: PathBuf },
    #[error("{certificate} has expired; make another with `mainstay certs create-ca --renew{}`", dir_flag(.directory))]
    CaExpired {
        certificate: PathBuf,
        directory: PathBuf,
    },
    #[error("{key} cannot be used: {source}")]
    CaUnusable { key: PathBuf, source: rcgen::Error },
    #[error("{path} was signed by an old CA and would no longer be trusted; renew {subject} first")]
    SignedByOldCa { path: PathBuf, subject: String },

    #[error("no key can be made: {0}")]
    GenerateKey(#[source] rcgen::Error),
    #[error("the CA cannot be created: {0}")]
    SignCa(#[source] rcgen::Error),
    #[error("the certificate of {name} cannot be made: {source}")]
    SignCertificate { name: String, source: rcgen::Error },

    #[error("there is no directory {directory}; `mainstay certs create-ca{}` makes it", dir_flag(.directory))]
    DirectoryMissing { directory: PathBuf },
    #[error("{directory} has no certificate: no file there ends with .crt")]
    EmptyDirectory { directory: PathBuf },
    #[error("there is no file or directory {argument}; of a running server, say HOST:PORT")]
    NothingToShow { argument: String },
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    /// `certs show` has printed this many problems.
    #[error("{}", crate::commands::cluster::check::count_problems(*.count))]
    ProblemsFound { count: usize },
}

impl CertsError {
    /// Wraps an error of `mainstay_tls`.
    pub(super) fn unusable_file(reason: mainstay_tls::Problem) -> Self {
        Self::UnusableFile { reason }
    }
}

/// Why the certificate of a running server cannot be read, or is not trusted.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The trusted CAs cannot be loaded.
    #[error("{reason}")]
    Client { reason: mainstay_tls::Problem },
    #[error("nothing answers at {address}: {source}")]
    Connect { address: String, source: io::Error },
    #[error("{address} does not answer within {} s", .timeout.as_secs())]
    Timeout { address: String, timeout: Duration },
    #[error("{address} responds, but does not use TLS: it has no certificate")]
    WithoutTls { address: String },
    #[error("{address} presents no certificate")]
    NoCertificate { address: String },
    #[error("{address} presents no usable certificate: {}", mainstay_tls::rejection::of_handshake(.source))]
    UnusableCertificate { address: String, source: io::Error },
    #[error(
        "a client that trusts {} rejects {address}: {}",
        describe_trust(.ca_file),
        mainstay_tls::rejection::of_handshake(.source)
    )]
    Untrusted {
        address: String,
        /// `None` if the client trusts the system's CAs.
        ca_file: Option<PathBuf>,
        source: io::Error,
    },
}

fn quote_each(characters: &str) -> String {
    let quoted: Vec<String> = characters.chars().map(|c| format!("'{c}'")).collect();
    quoted.join(", ")
}

fn describe_trust(ca_file: &Option<PathBuf>) -> String {
    match ca_file {
        Some(path) => format!("the CA in {}", path.display()),
        None => "the system's CAs".to_owned(),
    }
}
