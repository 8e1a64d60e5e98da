//! Sizes of what clients store.

use mainstay_api::temporal::command::v1::Command;
use mainstay_api::temporal::common::v1::{Link, Memo};
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::failure::v1::{Failure, ServerFailureInfo};
use mainstay_base::limits::{COMMAND_SIZE_MAX, LINK_SIZE_MAX, LINKS_MAX, MEMO_SIZE_MAX};
use prost::Message;

use crate::status::{CallResult, invalid};
use crate::validate::message_size;

/// Text of a blob over its limit, also used where the refusal is not a status.
pub(crate) const BLOB_TOO_LARGE: &str = "Blob data size exceeds limit.";

/// How large payloads, headers and failures may be, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Blobs {
    pub size_max: usize,
    /// Whether a higher limit is set, which the feature level does not allow yet.
    pub needs_level: bool,
    /// The namespace's other limits.
    pub limits: mainstay_base::Limits,
    pub level: u32,
}

impl Blobs {
    pub fn new(set: mainstay_base::Limits, level: u32) -> Self {
        let limits = set.at_level(level);
        Self {
            size_max: limits.blob_size as usize,
            needs_level: limits.blob_size < set.blob_size,
            limits,
            level,
        }
    }

    /// Whether a blob is over the limit.
    pub fn is_too_large<M: Message>(self, value: Option<&M>) -> bool {
        value.is_some_and(|value| value.encoded_len() > self.size_max)
    }

    /// # Errors
    /// If a blob is over the limit.
    pub fn check<M: Message>(self, value: Option<&M>) -> CallResult<()> {
        match self.is_too_large(value) {
            true if self.needs_level => Err(invalid(format!(
                "{BLOB_TOO_LARGE} {}",
                message_size::needs_level()
            ))),
            true => Err(invalid(BLOB_TOO_LARGE)),
            false => Ok(()),
        }
    }
}

/// A completion has room for two payloads, but one command has not: its event and its row get further ones later.
pub(crate) fn commands(commands: &[Command]) -> CallResult<()> {
    match commands
        .iter()
        .map(Message::encoded_len)
        .enumerate()
        .find(|(_, size)| *size > COMMAND_SIZE_MAX)
    {
        Some((at, size)) => Err(invalid(format!(
            "commands[{at}] has {size} bytes, and the limit is {COMMAND_SIZE_MAX}"
        ))),
        None => Ok(()),
    }
}

/// A memo.
pub(crate) fn memo(value: Option<&Memo>) -> CallResult<()> {
    if value.is_some_and(|value| value.encoded_len() > MEMO_SIZE_MAX) {
        return Err(invalid("Memo size exceeds limit."));
    }
    Ok(())
}

/// Links, which each event repeats.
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

/// The server's own failure in place of something that it cannot store.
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
