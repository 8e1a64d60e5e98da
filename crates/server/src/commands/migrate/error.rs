//! The errors of `mainstay migrate`.

use std::fmt::Display;

use super::{back_flags, flags};
use crate::client::ClientError;
use crate::output::{UnknownFormat, printable};
use crate::times::TimeError;

/// What the operator must know if the command stops in the middle of a cutover.
const WHILE_FENCED: &str =
    ". The source is fenced and the target is held: repeat the command, or go back with --abort";
/// The same for the way back.
const WHILE_HELD: &str = ". The source is held: repeat the command, or release it with --abort";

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
    #[error("--to-namespace needs exactly one --namespace, got {count}")]
    RenamesSeveral { count: usize },
    #[error("the source: {0}")]
    HomeConnection(#[source] ClientError),
    #[error("{}", about_destination(.0))]
    DestinationConnection(#[source] ClientError),
    #[error("{}{WHILE_HELD}", .0.printable())]
    StepWhileHeld(#[source] StepError),
    #[error("the migration is blocked{WHILE_HELD}")]
    BlockedWhileHeld,
    #[error("{}. The source serves again. Repeat --abort to delete the copies at the target", .0.printable())]
    CopiesLeft(#[source] StepError),
    #[error("the target is open, but lacks what the blockers name")]
    Incomplete,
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
    /// On the way back, a call of Mainstay.
    #[error("the source: {method}: {source}")]
    HomeCall {
        method: &'static str,
        source: Box<ClientError>,
    },
    /// On the way back, a call of Temporal.
    #[error("{}", about_destination(&format_args!("{method}: {source}")))]
    DestinationCall {
        method: &'static str,
        source: Box<ClientError>,
    },
    /// The step does not fit the state of the two namespaces.
    #[error("{reason}")]
    Refused { reason: String },
    /// What this command knows of the two sides is out of date.
    #[error("{}", mainstay_migration::Error::Overtaken)]
    Overtaken,
}

impl StepError {
    /// Returns the message with control characters escaped, since it may quote a server.
    pub fn printable(&self) -> String {
        printable(&self.to_string()).into_owned()
    }
}

fn about_source(error: &dyn Display) -> String {
    format!(
        "the source: {}",
        reworded(error, "--from", flags::KEY_VARIABLE)
    )
}

fn about_destination(error: &dyn Display) -> String {
    format!(
        "the target: {}",
        reworded(error, "--to", back_flags::KEY_VARIABLE)
    )
}

/// Rewords a client's error for the side whose flags begin with `prefix`. Its advice names the usual connection flags, which
/// are the other side's here, and `--data-dir`, which this side does not have.
fn reworded(error: &dyn Display, prefix: &str, key_variable: &str) -> String {
    let text = error
        .to_string()
        .replace("--tls", &format!("{prefix}-tls"))
        .replace("--api-key", &format!("{prefix}-api-key"))
        .replace("--address", prefix)
        .replace("TEMPORAL_API_KEY", key_variable);

    let without_socket_hint = text.split("; on the server's own machine").next();
    without_socket_hint.unwrap_or_default().to_owned()
}
