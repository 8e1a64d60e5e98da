//! The errors of `mainstay auth` and `mainstay ui`.

use std::io;
use std::path::PathBuf;

use mainstay_access::KeyProblem;
use mainstay_access::rules::RuleError;

use crate::client::ClientError;
use crate::output::UnknownFormat;

/// Why an `auth` or `ui` command failed. A `reason` is the text of an error of `mainstay_access`, `mainstay_login` or
/// `mainstay_tls`.
#[derive(Debug, thiserror::Error)]
pub enum AuthCommandError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Format(#[from] UnknownFormat),

    #[error("{reason}")]
    InvalidGrant { reason: String },
    #[error(
        "the key needs a role: pass --role worker --namespace NAMESPACE, or --grant cluster:admin"
    )]
    KeyWithoutRole,
    #[error(
        "the key needs a lifetime: pass --ttl 90d, or --no-expiry; workers stop when their key expires"
    )]
    KeyWithoutLifetime,

    #[error("there is no method {method}; did you mean {nearest}?")]
    UnknownMethod {
        method: String,
        nearest: &'static str,
    },
    #[error("the server names a role that this release does not know: {reason}")]
    UnknownRole { reason: String },
    /// The answer of `auth can` is no.
    #[error("no: {caller} has {has}; {method} needs {needs}")]
    NotAuthorized {
        caller: String,
        has: String,
        method: String,
        needs: String,
    },

    #[error("stdin cannot be read: {0}")]
    ReadStdin(#[source] io::Error),
    #[error("stdin holds no API key: {problem}; --new makes one")]
    MalformedKey { problem: KeyProblem },

    #[error("{path} cannot be read: {source}")]
    ReadFile { path: PathBuf, source: io::Error },
    #[error("{path}, {source}")]
    InvalidRules { path: PathBuf, source: RuleError },
    #[error("{reason}")]
    InvalidPermissionsRegex { reason: String },
    #[error("give --token FILE or --cert FILE")]
    NoCredential,
    #[error("{reason}")]
    MalformedToken { reason: String },
    #[error("{reason}")]
    UnusableCertificate { reason: String },
    #[error("{path} holds no certificate")]
    NoCertificate { path: PathBuf },
}
