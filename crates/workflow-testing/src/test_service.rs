//! Temporal's TestService, through which the SDKs' time-skipping environments control a server's clock.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use mainstay_api::temporal::testservice::v1::{
    GetCurrentTimeResponse, SleepRequest, SleepUntilRequest,
};
use mainstay_base::Timestamp;
use mainstay_frontend::interceptor::{Interceptor, Next, RawCall, ReplyFuture};
use mainstay_frontend::{Refusal, status_of};
use mainstay_node::TestClock;
use prost::Message;
use tonic::Status;

const SERVICE: &str = "temporal.api.testservice.v1.TestService";

/// Answers the calls of that service with a test server's clock, and forwards all others.
pub struct TestService(pub Arc<TestClock>);

impl std::fmt::Debug for TestService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TestService")
    }
}

impl Interceptor for TestService {
    fn intercept(self: Arc<Self>, call: RawCall, next: Next) -> ReplyFuture {
        if call.service == SERVICE {
            self.answer(call).boxed()
        } else {
            next.forward(call)
        }
    }
}

impl TestService {
    /// Answers a call of TestService with its encoded response. Of the sleeps, only `UnlockTimeSkippingWithSleep` lifts
    /// a lock on time skipping while it waits.
    async fn answer(self: Arc<Self>, call: RawCall) -> Result<Bytes, Status> {
        match call.method.as_str() {
            "LockTimeSkipping" => self.0.lock(),
            "UnlockTimeSkipping" => self.0.unlock(),
            "Sleep" => {
                let end = self.end_of(call.request()?)?;
                self.sleep_until(end, false).await?;
            }
            "UnlockTimeSkippingWithSleep" => {
                let end = self.end_of(call.request()?)?;
                self.sleep_until(end, true).await?;
            }
            "SleepUntil" => {
                let end = call
                    .request::<SleepUntilRequest>()?
                    .timestamp
                    .unwrap_or_default();
                self.sleep_until(Timestamp::from_parts(end.seconds, end.nanos), false)
                    .await?;
            }
            "GetCurrentTime" => {
                let (seconds, nanos) = self.0.now().to_parts();
                let response = GetCurrentTimeResponse {
                    time: Some(prost_types::Timestamp { seconds, nanos }),
                };
                return Ok(response.encode_to_vec().into());
            }
            other => {
                return Err(Status::unimplemented(format!(
                    "unknown method {other} for service {SERVICE}"
                )));
            }
        }

        // The responses of all other methods are empty messages.
        Ok(Bytes::new())
    }

    /// When a sleep that begins now ends, by the test clock.
    fn end_of(&self, request: SleepRequest) -> Result<Timestamp, Status> {
        let duration = request.duration.unwrap_or_default();
        let ns = Timestamp::from_parts(duration.seconds, duration.nanos).as_nanos();
        if ns < 0 {
            return Err(Status::invalid_argument("duration must not be negative"));
        }

        Ok(Timestamp::from_nanos(
            self.0.now().as_nanos().saturating_add(ns),
        ))
    }

    /// Waits until the test clock reaches `end`. With `unlocked`, one lock on time skipping is lifted until then.
    async fn sleep_until(&self, end: Timestamp, unlocked: bool) -> Result<(), Status> {
        self.0
            .sleep_until(end, unlocked)
            .map_err(refused)?
            .await
            .map_err(|_| Status::unavailable("the server stops"))
    }
}

fn refused(error: impl Into<Refusal>) -> Status {
    status_of(&error.into())
}
