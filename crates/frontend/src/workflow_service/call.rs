//! What every call of WorkflowService passes: metrics, tracing, authorization, limits, its handler, and the logs.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use http::Extensions;
use mainstay_access::Caller;
use mainstay_api::SKIP_ARCHIVAL_HEADER;
use mainstay_api::grpc::Frame;
use mainstay_api::temporal::workflowservice::v1::PollActivityTaskQueueRequest;
use mainstay_engine::Error;
use mainstay_node::service::{Sdk, Service};
use mainstay_runtime::Runtime;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};
use tracing::Instrument;

use super::{Frontend, SERVICE, follow, releases, rising_level};
use crate::auth::{CallOrigin, valid_for};
use crate::closing::either;
use crate::deadline::Budget;
use crate::exchange::EncodedRequest;
use crate::method::Method;
use crate::status::{Refusal, status_of};
use crate::trace;
use crate::validate::{message_size, run_limits};

/// The clients that show histories to people. They are shown only events that are written.
const CLIENTS_FOR_PEOPLE: [&str; 2] = [TEMPORAL_CLI, "temporal-ui"];
const TEMPORAL_CLI: &str = "temporal-cli";

/// One call: the request, and what its headers say.
pub(crate) struct Call<T> {
    pub(crate) request: T,
    pub(crate) budget: Budget,
    /// Whether the caller wants no events that are not written yet.
    pub(crate) skip_unwritten: bool,
    /// Whether the caller wants no run that has moved to archival.
    pub(crate) skip_archival: bool,
    /// Whether the caller is Temporal's command line.
    pub(crate) is_temporal_cli: bool,
    /// Whether the caller looks for the next run in a run's close, also if that is no continue-as-new.
    pub(crate) follows_next_run: bool,
    /// Whether the caller may be told that the server ends the polls of a worker that shuts down.
    pub(crate) may_leave_polls: bool,
    /// The caller's SDK. Only read for polls for activities.
    pub(crate) sdk: Sdk,
    /// The authenticated caller. Without one, authentication is off and everything is allowed.
    pub(crate) caller: Option<Arc<Caller>>,
    /// How long the call may wait before its credentials expire.
    pub(crate) valid_for: Duration,
}

impl Call<()> {
    /// Reads what the headers and the authentication say about a call.
    fn new(
        metadata: &MetadataMap,
        extensions: &Extensions,
        request: &dyn Any,
    ) -> Result<Self, Status> {
        let client = metadata
            .get("client-name")
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default();
        let skip_archival = match metadata
            .get(SKIP_ARCHIVAL_HEADER)
            .map(MetadataValue::as_bytes)
        {
            None | Some(b"false") => false,
            Some(b"true") => true,
            Some(_) => {
                return Err(Status::invalid_argument(format!(
                    "the header {SKIP_ARCHIVAL_HEADER} must be true or false"
                )));
            }
        };

        // `skip_unwritten` leaves events that are not written yet out of histories. `follows_next_run` says that the
        // client finds a successor in any close event, and not only in a continue-as-new. `may_leave_polls` says that
        // it may be told that the server ends the polls of a worker that shuts down. `valid_for` is the time until its
        // credentials expire.
        Ok(Self {
            request: (),
            budget: Budget::of(metadata.as_ref()),
            skip_unwritten: CLIENTS_FOR_PEOPLE.contains(&client),
            skip_archival,
            is_temporal_cli: client == TEMPORAL_CLI,
            follows_next_run: follow::is_known_to(metadata),
            may_leave_polls: releases::may_leave_polls(metadata),
            sdk: if request.is::<PollActivityTaskQueueRequest>() {
                releases::sdk(metadata)
            } else {
                Sdk::default()
            },
            caller: extensions.get().cloned(),
            valid_for: valid_for(extensions),
        })
    }

    /// Attaches the typed request.
    pub(super) fn with<T>(self, request: T) -> Call<T> {
        let Self {
            request: (),
            budget,
            skip_unwritten,
            skip_archival,
            is_temporal_cli,
            follows_next_run,
            may_leave_polls,
            sdk,
            caller,
            valid_for,
        } = self;
        Call {
            request,
            budget,
            skip_unwritten,
            skip_archival,
            is_temporal_cli,
            follows_next_run,
            may_leave_polls,
            sdk,
            caller,
            valid_for,
        }
    }
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Decodes, authorizes and handles one call, and records it in the metrics, the trace and the logs.
    pub(crate) async fn call(
        &self,
        method: &Method<Self, Call<()>>,
        request: EncodedRequest,
    ) -> Result<Frame, Status> {
        let policy = &method.policy;

        // In a block, so that a long poll does not keep the headers.
        let (request, call, origin, span) = {
            let (metadata, extensions, message) = request.into_parts();
            let request = (method.decode)(message)?;
            let call = Call::new(&metadata, &extensions, &*request)?;
            let span = trace::call::<R>(
                &self.traced,
                SERVICE,
                policy.method,
                metadata.as_ref(),
                &*request,
            );
            (request, call, CallOrigin::of(&extensions), span)
        };

        let measured = self.calls.begin::<R, S>(
            &self.service,
            self.calls.number_of(method.number, &*request),
            request.namespace(),
            call.budget,
        );
        // `about` is what the logs and the audit event say of the request.
        let about = self.about(&*request);
        let mut audit = self.begin_audit(policy, &origin, &about);

        let level = self.service.feature_level();
        let is_level_rising = self.service.agreed_feature_level() > level;
        let are_limits_held_down =
            run_limits::is_held_down(&self.config, request.namespace(), level);

        let admitted = self
            .authorize(policy, &origin, &*request)
            .and_then(|()| {
                self.config
                    .switches_of(request.namespace())
                    .disabled
                    .check(policy.method)
            })
            .and_then(|()| message_size::check(&self.config, policy.method, &*request));
        let answer = match admitted {
            Ok(()) => {
                // The handler gets a frontend of its own only if it must name the caller, or add to the audit event.
                let with_principal = self.with_principal(policy, &origin);
                let frontend = with_principal
                    .as_ref()
                    .unwrap_or(self)
                    .with_audit(&about)
                    .or(with_principal);
                let handler = (method.handle)(frontend.as_ref().unwrap_or(self), call, request);

                // A read that waits ends when its caller loses the authorization. A call that changes state runs on.
                let answer = either(
                    handler.instrument(span.clone()),
                    self.until_revoked(policy, &origin, &about),
                );
                answer.await.unwrap_or(Err(Refusal::Unauthorized))
            }
            Err(refusal) => Err(refusal),
        };

        // This node may only be behind, so "not found" is confirmed first.
        let answer = match answer {
            Err(Refusal::Error(Error::NamespaceNotFound(named))) => {
                Err(self.confirm_unknown(named).await)
            }
            Err(refusal) if are_limits_held_down => Err(run_limits::with_level_hint(refusal)),
            answer => answer,
        };
        let answer = match answer {
            Err(refusal) if is_level_rising => Err(rising_level::as_retryable(refusal)),
            answer => answer,
        };

        trace::ended(&span, &answer);
        let took = measured.end(&answer);
        about.log(
            method.name,
            took,
            self.config.slow_call.get(),
            answer.as_ref().err(),
        );
        audit.finish(answer.as_ref().err());
        answer.map_err(|refusal| status_of(&refusal))
    }
}
