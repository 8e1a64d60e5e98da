//! What a migration needs of the process that runs it, and how it fails.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mainstay_api::grpc::Frame;
use mainstay_base::Timestamp;
use tonic::{Code, Request, Status};

/// One of the two clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// Where the namespace is.
    Source,
    /// Where it goes.
    Target,
}

/// How far a long step is.
#[derive(Clone, Copy, Debug)]
pub struct Progress<'a> {
    /// At the source.
    pub namespace: &'a str,
    /// Such as "open runs".
    pub subject: &'static str,
    /// So many were looked at.
    pub done: u64,
    /// As the source counted them at the beginning.
    pub total: u64,
    /// An estimate.
    pub time_left: Duration,
}

/// The command or the simulator.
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
    /// For ids.
    fn random(&self) -> u128;
    /// Called for each run.
    fn show(&self, progress: Progress<'_>);
}

/// Why a step has stopped. It can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A call has failed for good, or for longer than it is retried.
    #[error("{method} at the {side:?} failed: {}", status.message())]
    Call {
        /// Who was called.
        side: Side,
        /// Its name.
        method: &'static str,
        /// The last response.
        status: Status,
    },
    /// The step does not fit the state of the two namespaces.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    pub(crate) fn is(&self, codes: &[Code]) -> bool {
        matches!(self, Self::Call { status, .. } if codes.contains(&status.code()))
    }

    /// Why a server has refused a request for what is in it. Any other error is passed on.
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
