//! Why a request failed, and whether to send it again.

use std::error::Error as StdError;
use std::io;

use mainstay_backup::archive::StoreError;
use object_store::Error;
use object_store::client::HttpError;

/// The longest error text that is shown: some servers respond with whole pages.
const REASON_MAX: usize = 300;
/// The reason by which a missing bucket is told from a missing object. Both have the status 404.
const NO_BUCKET: &str = "there is no such bucket";
/// The error codes for an object in a cold tier. S3 sends its code with the status 403, and Azure its two with 409.
const COLD_CODES: [&str; 3] = ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"];
/// The error codes for expired credentials. S3 and STS send these with the status 400.
const EXPIRED_CODES: [&str; 3] = [
    "ExpiredToken",
    "ExpiredTokenException",
    "TokenRefreshRequired",
];
const INVALID_TOKEN_CODES: [&str; 2] = ["InvalidToken", "InvalidIdentityToken"];
const EXPIRED: &str = "the temporary credentials have expired; restart with new ones, or use a role, whose keys are renewed \
                       (AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE)";
const NO_HARD_LINKS: &str = "this file system has no hard links, by which a file is created only once; use a local disk or NFS, and \
                             give a bucket as s3://, gs:// or az:// instead of mounting it";

/// A failed request. The texts are messages for users.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// There is no such object.
    Missing,
    /// The request conflicts with the state of the object. For a conditional write that means that it exists.
    Conflict(String),
    /// The object is in a tier that cannot be read.
    Cold,
    /// The credentials are invalid, or do not allow it.
    Denied(String),
    /// Throttling, a server error, a timeout or a network failure.
    Transient(String),
    /// A retry would fail in the same way.
    Permanent(String),
}

impl From<Error> for Fault {
    /// Classifies an error of the object store library. The class decides whether the request is retried.
    fn from(error: Error) -> Self {
        let reason = reason(&error);

        // For these codes the HTTP status is misleading.
        match code(&error).as_deref() {
            Some(code) if COLD_CODES.contains(&code) => return Self::Cold,
            Some(code) if EXPIRED_CODES.contains(&code) => return Self::Denied(EXPIRED.into()),
            Some(code) if INVALID_TOKEN_CODES.contains(&code) => return Self::Denied(reason),
            _ => {}
        }

        match (&error, status(&error)) {
            // A missing bucket must not be taken for a missing object.
            (Error::NotFound { .. }, _) if reason != NO_BUCKET => Self::Missing,
            (Error::AlreadyExists { .. } | Error::Precondition { .. }, _) => Self::Conflict(reason),
            (Error::Unauthenticated { .. } | Error::PermissionDenied { .. }, _)
            | (_, Some(401 | 403)) => Self::Denied(reason),
            // 501 (Not Implemented) is left out, since a retry would get the same answer.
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
            Fault::Cold => Self::Cold,
            Fault::Denied(reason) => Self::Denied(reason),
            Fault::Conflict(reason) | Fault::Transient(reason) | Fault::Permanent(reason) => {
                Self::Failed(reason)
            }
        }
    }
}

/// The first cause of this type.
fn cause<T: StdError + 'static>(error: &Error) -> Option<&T> {
    std::iter::successors(error.source(), |&cause| cause.source())
        .find_map(|cause| cause.downcast_ref())
}

/// The HTTP status of the response. It is parsed from the text, since the library keeps the type that has it private.
fn status(error: &Error) -> Option<u16> {
    let text = error.to_string();
    let (_, rest) = text.split_once("status code: ")?;
    rest.get(..3)?.parse().ok()
}

/// The code in a bucket's error, which is an XML document at the end of a long chain of causes.
fn code(error: &Error) -> Option<String> {
    let text = error.to_string();
    let (code, _) = text.split_once("<Code>")?.1.split_once("</Code>")?;
    Some(code.trim().to_owned())
}

/// Whether a directory has refused to link a file that was just written into it. The library keeps the type of that error private, and
/// calls the step a rename.
fn lacks_hard_links(error: &Error, system: &io::Error) -> bool {
    let is_refused = matches!(
        system.kind(),
        io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported | io::ErrorKind::TooManyLinks
    );
    is_refused && error.to_string().contains("Unable to rename file")
}

/// Describes an error for the user, in one line.
pub(crate) fn reason(error: &Error) -> String {
    let denial = match error {
        Error::Unauthenticated { .. } => Some("the object store rejected the credentials"),
        Error::PermissionDenied { .. } => {
            Some("the object store denied access with these credentials")
        }
        _ => None,
    };
    if let Some(denial) = denial {
        // The code tells a wrong key from a missing permission.
        return match code(error) {
            Some(code) => format!("{denial} ({code})"),
            None => denial.into(),
        };
    }

    if let Some(system) = cause::<io::Error>(error) {
        return match system.kind() {
            _ if lacks_hard_links(error, system) => NO_HARD_LINKS.into(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "the disk is full".into(),
            io::ErrorKind::PermissionDenied => "permission denied for the server's user".into(),
            _ => system.to_string(),
        };
    }

    match code(error).as_deref() {
        Some("NoSuchBucket" | "ContainerNotFound") => NO_BUCKET.into(),
        Some(code) => format!("the object store responded with {code}"),
        None => {
            let text = error.to_string();
            let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
            line.chars().take(REASON_MAX).collect()
        }
    }
}
