//! Sizes of what clients store.

use mainstay_api::temporal::command::v1::Command;
use mainstay_api::temporal::common::v1::Link;
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::failure::v1::{Failure, ServerFailureInfo};
use mainstay_base::limits::{COMMAND_SIZE_MAX, LINK_SIZE_MAX, LINKS_MAX};
use prost::Message;

use crate::status::{CallResult, invalid};
use crate::validate::message_size;

/// The error text for a blob over its limit. It is also used where the refusal is not a gRPC status.
pub(crate) const BLOB_TOO_LARGE: &str = "Blob data size exceeds limit.";

/// The size limits in force for a namespace. A blob is a payload, a header or a failure.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Blobs {
    /// The largest blob, in bytes.
    pub size_max: usize,
    /// Whether a higher limit is set, which the feature level does not allow yet.
    pub needs_level: bool,
    /// The namespace's other limits.
    pub limits: mainstay_base::Limits,
    /// The feature level at which these limits are in force.
    pub level: u32,
}

impl Blobs {
    /// The limits in force when `configured` is set and the cluster is at feature level `level`.
    pub fn new(configured: mainstay_base::Limits, level: u32) -> Self {
        let limits = configured.at_level(level);
        Self {
            size_max: limits.blob_size as usize,
            needs_level: limits.blob_size < configured.blob_size,
            limits,
            level,
        }
    }

    /// Whether a blob is over the limit.
    pub fn is_too_large<M: Message>(self, value: Option<&M>) -> bool {
        value.is_some_and(|value| value.encoded_len() > self.size_max)
    }

    /// Checks the size of a blob.
    ///
    /// # Errors
    /// If a blob is over the limit.
    pub fn check<M: Message>(self, value: Option<&M>) -> CallResult<()> {
        if !self.is_too_large(value) {
            return Ok(());
        }

        if self.needs_level {
            let hint = message_size::needs_level();
            return Err(invalid(format!("{BLOB_TOO_LARGE} {hint}")));
        }
        Err(invalid(BLOB_TOO_LARGE))
    }
}

/// Checks the size of each command of a completed workflow task.
///
/// The request has room for two payloads, but a single command does not, because further payloads
/// are later added to its event and its row.
pub(crate) fn commands(commands: &[Command]) -> CallResult<()> {
    for (at, command) in commands.iter().enumerate() {
        let size = command.encoded_len();
        if size > COMMAND_SIZE_MAX {
            return Err(invalid(format!(
                "commands[{at}] has {size} bytes, and the limit is {COMMAND_SIZE_MAX}"
            )));
        }
    }
    Ok(())
}

/// Checks the number of links and the size of each. They are limited because events repeat them.
pub(crate) fn links(value: &[Link]) -> CallResult<()> {
    if value.len() > LINKS_MAX {
        let text = format!(
            "cannot attach more than {LINKS_MAX} links per request, got {}",
            value.len()
        );
        return Err(invalid(text));
    }

    match value.iter().find(|link| link.encoded_len() > LINK_SIZE_MAX) {
        Some(link) => {
            let text = format!(
                "link exceeds allowed size of {LINK_SIZE_MAX}, got {}",
                link.encoded_len()
            );
            Err(invalid(text))
        }
        None => Ok(()),
    }
}

/// A non-retryable server failure, to be recorded in place of something that cannot be stored.
pub(crate) fn server_failure(message: &str, cause: Option<Failure>) -> Failure {
    let info = ServerFailureInfo {
        non_retryable: true,
    };
    Failure {
        message: message.into(),
        cause: cause.map(Box::new),
        failure_info: Some(FailureInfo::ServerFailureInfo(info)),
        ..Failure::default()
    }
}
