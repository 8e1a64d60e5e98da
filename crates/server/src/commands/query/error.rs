//! The errors of `mainstay query`, and their exit codes.

use std::io;

use tonic::{Code, Status};

use super::point;
use crate::client::ClientError;
use crate::{FAILED, USAGE};

const UNREACHABLE: u8 = 3;
const DENIED: u8 = 4;
const NO_NAMESPACE: u8 = 5;
/// The exit code of `timeout(1)`.
const TIMED_OUT: u8 = 124;

const TIMED_OUT_MESSAGE: &str = "the server did not respond in time; see --timeout";

/// Why a query has no answer.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error("-o {format} is not table, json or jsonl")]
    UnknownFormat { format: String },
    #[error(transparent)]
    ConnectionFlags(ClientError),
    #[error(transparent)]
    Unreachable(ClientError),
    /// The server accepted the connection, and then did not respond.
    #[error("{TIMED_OUT_MESSAGE}")]
    ConnectTimedOut,
    /// The call with this query has failed.
    #[error("{}", explain_refusal(.status, .query))]
    Refused { status: Status, query: String },
    /// The standard output is closed, or cannot be written.
    #[error("the output cannot be written: {0}")]
    Output(#[from] io::Error),
}

impl QueryError {
    /// Returns the exit code, on which scripts rely.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Output(_) => FAILED,
            Self::UnknownFormat { .. } | Self::ConnectionFlags(_) => USAGE,
            Self::Unreachable(_) => UNREACHABLE,
            Self::ConnectTimedOut => TIMED_OUT,
            Self::Refused { status, .. } => match status.code() {
                Code::InvalidArgument => USAGE,
                Code::Unavailable => UNREACHABLE,
                Code::Unauthenticated | Code::PermissionDenied => DENIED,
                Code::NotFound | Code::FailedPrecondition => NO_NAMESPACE,
                Code::DeadlineExceeded | Code::Cancelled => TIMED_OUT,
                _ => FAILED,
            },
        }
    }
}

fn explain_refusal(status: &Status, query: &str) -> String {
    match status.code() {
        Code::InvalidArgument => point::at_fault(status.message(), query),
        Code::DeadlineExceeded | Code::Cancelled => TIMED_OUT_MESSAGE.into(),
        _ => status.message().to_owned(),
    }
}
