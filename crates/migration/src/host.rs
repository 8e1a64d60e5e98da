//! What a migration needs of the process that runs it, and how it fails.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mainstay_api::grpc::Frame;
use mainstay_api::pb::google::rpc;
use mainstay_base::{Reason, Timestamp};
use prost::Message;
use tonic::{Code, Request, Status};

use crate::Finding;

/// One of the two clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The cluster that the namespace leaves.
    Source,
    /// The cluster that the namespace moves to.
    Target,
}

/// The progress of a pass over a list of runs.
#[derive(Clone, Copy, Debug)]
pub struct Progress<'a> {
    /// The name of the namespace at the source.
    pub namespace: &'a str,
    /// What is being listed, such as "open runs".
    pub subject: &'static str,
    /// How many runs were taken up so far.
    pub done: u64,
    /// How many runs the source counted at the beginning.
    pub total: u64,
    /// An estimate, from the rate so far.
    pub time_left: Duration,
}

/// The network, clocks and display that a migration uses. The command and the simulator implement it.
pub trait Host: Send + Sync {
    /// One unary call, which ends by the request's timeout. A broken connection is UNAVAILABLE.
    fn send(
        &self,
        side: Side,
        path: String,
        request: Request<Frame>,
    ) -> BoxFuture<'_, Result<Bytes, Status>>;
    /// Waits.
    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()>;
    /// A monotonic clock.
    fn uptime(&self) -> Duration;
    /// The wall clock.
    fn now(&self) -> Timestamp;
    /// A random number, for ids.
    fn random(&self) -> u128;
    /// Shows progress to the user. It is called for each run.
    fn show(&self, progress: Progress<'_>);
    /// Shows a blocker for which the report has no room.
    fn show_blocker(&self, _: &Finding) {}
    /// The network address of a side, for the commands that remedies suggest. `None` if it is not known.
    fn address(&self, _: Side) -> Option<String> {
        None
    }
}

/// Why a step has stopped. It can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A call has failed for good, or for longer than it is retried.
    #[error("{method} at the {side:?} failed: {}", status.message())]
    Call {
        /// The cluster that was called.
        side: Side,
        /// The name of the gRPC method.
        method: &'static str,
        /// The last response.
        status: Status,
    },
    /// The step does not fit the state of the two namespaces.
    #[error("{0}")]
    Refused(String),
    /// Another command has changed the migration's state since this one read it.
    #[error("another `mainstay migrate` has taken over, so this one has stopped")]
    Overtaken,
}

impl Error {
    /// Whether a call has failed with one of these status codes.
    pub(crate) fn is(&self, codes: &[Code]) -> bool {
        matches!(self, Self::Call { status, .. } if codes.contains(&status.code()))
    }

    /// Whether a call has failed for a reason that may pass.
    pub(crate) fn is_transient(&self) -> bool {
        self.is(&crate::server::RETRIED)
    }

    /// The code of the server's message, if it is one that programs act on.
    pub(crate) fn reason(&self) -> Option<Reason> {
        match self {
            Self::Call { status, .. } => Reason::of(status.message()),
            Self::Refused(_) | Self::Overtaken => None,
        }
    }

    /// Whether a call has failed because its namespace does not exist, which only the status's details tell.
    pub(crate) fn is_namespace_not_found(&self) -> bool {
        let Self::Call { status, .. } = self else {
            return false;
        };

        let details = rpc::Status::decode(status.details())
            .unwrap_or_default()
            .details;
        details
            .iter()
            .any(|detail| detail.type_url.ends_with(".NamespaceNotFoundFailure"))
    }

    /// Returns the server's message if it has refused a request for its content, and any other error
    /// unchanged.
    pub(crate) fn refusal(self) -> Result<String, Self> {
        let is_refusal = self.is(&[
            Code::InvalidArgument,
            Code::FailedPrecondition,
            Code::NotFound,
            Code::AlreadyExists,
            Code::Unimplemented,
        ]);
        match self {
            Self::Call { status, .. } if is_refusal => Ok(status.message().into()),
            other => Err(other),
        }
    }
}
