//! The errors of `mainstay migrate`.

use std::fmt::Display;

use super::flags::KEY_VARIABLE;
use crate::client::ClientError;
use crate::output::{UnknownFormat, printable};
use crate::times::TimeError;

/// What the operator must know if the command stops in the middle of a cutover.
const WHILE_FENCED: &str =
    ". The source is fenced and the target is held: repeat the command, or go back with --abort";

/// Why the command has not done all that its flags ask for.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    #[error(transparent)]
    OutputFormat(#[from] UnknownFormat),
    #[error("{}", about_source(.0))]
    SourceConnection(#[source] ClientError),
    #[error(transparent)]
    TargetFlags(ClientError),
    #[error("the target: {0}")]
    TargetConnection(#[source] ClientError),
    #[error("{}", .0.printable())]
    Step(#[from] StepError),
    #[error("{}{WHILE_FENCED}", .0.printable())]
    StepWhileFenced(#[source] StepError),
    #[error("the migration is blocked. The source is unchanged")]
    Blocked,
    #[error("the migration is blocked{WHILE_FENCED}")]
    BlockedWhileFenced,
    /// `--finish` could not pass on everything that forgotten clients have sent to the source.
    #[error("not all that happened at the source has reached the target")]
    Undelivered,
    #[error("the migration is aborted, but a part of the source's fence is not lifted")]
    StillFenced,
}

/// Why a step has stopped. The command can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    #[error("--closed-since: {0}")]
    InvalidClosedSince(#[source] TimeError),
    #[error("--skip must name a workflow of the source, got {id:?}")]
    UnknownSkip { id: String },
    #[error("--move must name a workflow of the source, got {id:?}")]
    UnknownMove { id: String },
    #[error("expected yes, got {answer:?}; --yes does not ask")]
    NotConfirmed { answer: String },
    #[error("the source: {method}: {reason}; Temporal 1.25 and later are supported")]
    SourceTooOld {
        method: &'static str,
        reason: String,
    },
    #[error("{}", about_source(&format_args!("{method}: {source}")))]
    SourceCall {
        method: &'static str,
        source: Box<ClientError>,
    },
    #[error("the target: {method}: {source}")]
    TargetCall {
        method: &'static str,
        source: Box<ClientError>,
    },
    /// The step does not fit the state of the two namespaces.
    #[error("{reason}")]
    Refused { reason: String },
}

impl StepError {
    /// Returns the message with control characters escaped, since it may quote a server.
    pub fn printable(&self) -> String {
        printable(&self.to_string()).into_owned()
    }
}

/// Rewords a client's error for the source. Its advice names the usual connection flags, which are the target's here,
/// and `--data-dir`, which the source does not have.
fn about_source(error: &dyn Display) -> String {
    let source_flags = [
        ("--tls", "--from-tls"),
        ("--api-key", "--from-api-key"),
        ("--address", "--from"),
        ("TEMPORAL_API_KEY", KEY_VARIABLE),
    ];

    let mut text = error.to_string();
    for (target_flag, source_flag) in source_flags {
        text = text.replace(target_flag, source_flag);
    }

    let without_socket_hint = text
        .split("; on the server's own machine")
        .next()
        .unwrap_or_default();
    format!("the source: {without_socket_hint}")
}
