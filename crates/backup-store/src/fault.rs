//! Why a request failed, and whether to send it again.

use std::error::Error as StdError;
use std::io;

use mainstay_backup::archive::StoreError;
use object_store::Error;
use object_store::client::HttpError;

/// The longest error text that is shown: some servers respond with whole pages.
const REASON_MAX: usize = 300;
const NO_BUCKET: &str = "there is no such bucket";

/// A failed request. The texts are messages for users.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// There is no such object.
    Missing,
    /// A conditional write found an object.
    Exists,
    /// The credentials are invalid, or do not allow it.
    Denied(String),
    /// Throttling, a server error, a timeout or a network failure.
    Transient(String),
    /// A retry would fail in the same way.
    Permanent(String),
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        let reason = reason(&error);
        match (&error, status(&error)) {
            (Error::NotFound { .. }, _) if reason != NO_BUCKET => Self::Missing,
            (Error::AlreadyExists { .. } | Error::Precondition { .. }, _) => Self::Exists,
            (Error::Unauthenticated { .. } | Error::PermissionDenied { .. }, _)
            | (_, Some(401 | 403)) => Self::Denied(reason),
            (_, Some(408 | 429 | 500 | 502..)) => Self::Transient(reason),
            _ if cause::<HttpError>(&error).is_some() => Self::Transient(reason),
            _ => Self::Permanent(reason),
        }
    }
}

impl From<Fault> for StoreError {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Missing => Self::Failed("there is no such bucket or folder".into()),
            Fault::Exists => Self::Exists,
            Fault::Denied(reason) => Self::Denied(reason),
            Fault::Transient(reason) | Fault::Permanent(reason) => Self::Failed(reason),
        }
    }
}

/// The first cause of this type.
fn cause<T: StdError + 'static>(error: &Error) -> Option<&T> {
    std::iter::successors(error.source(), |&cause| cause.source())
        .find_map(|cause| cause.downcast_ref())
}

/// The HTTP status of the response. The library keeps the type that has it private.
fn status(error: &Error) -> Option<u16> {
    error
        .to_string()
        .split_once("status code: ")?
        .1
        .get(..3)?
        .parse()
        .ok()
}

/// What an error says, in a line.
pub(crate) fn reason(error: &Error) -> String {
    match error {
        Error::Unauthenticated { .. } => return "the object store rejected the credentials".into(),
        Error::PermissionDenied { .. } => {
            return "the object store denied access with these credentials".into();
        }
        _ => {}
    }
    if let Some(system) = cause::<io::Error>(error) {
        return match system.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "the disk is full".into(),
            io::ErrorKind::PermissionDenied => "permission denied for the server's user".into(),
            _ => system.to_string(),
        };
    }
    let text = error
        .to_string()
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ");
    // A bucket's error is an XML document at the end of a long chain of causes.
    let code = text
        .split_once("<Code>")
        .and_then(|(_, rest)| rest.split_once("</Code>"));
    match code {
        Some(("NoSuchBucket" | "ContainerNotFound", _)) => NO_BUCKET.into(),
        Some((code, _)) => format!("the object store responded with {code}"),
        None => text.chars().take(REASON_MAX).collect(),
    }
}
