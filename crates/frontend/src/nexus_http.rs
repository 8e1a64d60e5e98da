//! The HTTP routes of Nexus: requests of other servers for this cluster's workers, and completions of this cluster's operations.
//!
//! A request for workers is authorized as the start of an operation in their namespace. A completion is authorized as a
//! worker's response in the handler's namespace, if that is one of this cluster. Another server needs only its token,
//! since it has no credentials here. In all cases a large body is read only after that.

use bytes::Bytes;
use http::request::Parts;
use http::{Request, Response};
use mainstay_access::audit::Denial;
use mainstay_access::methods;
use mainstay_api::temporal::nexus::v1::request::Variant;
use mainstay_api::temporal::workflowservice::v1::{
    RespondNexusTaskCompletedRequest, StartNexusOperationExecutionRequest,
};
use mainstay_base::limits::ANONYMOUS_MESSAGE_SIZE_MAX;
use mainstay_engine::Error;
use mainstay_nexus::completion::{self, INVALID_TOKEN};
use mainstay_nexus::failure::{
    BAD_REQUEST, NOT_FOUND, REQUEST_TIMEOUT, UNAUTHENTICATED, UNAUTHORIZED, handler_error,
};
use mainstay_nexus::server::{self, Route, Target, bad_request};
use mainstay_nexus::token::Handler;
use mainstay_node::service::Namespace;
use mainstay_node::{Service, refusal_of};
use mainstay_runtime::Runtime;
use tonic::body::Body;

use crate::auth::{CallOrigin, Policy};
use crate::closing::stopping;
use crate::deadline::Budget;
use crate::status::{CallResult, Refusal, status_of};
use crate::validate::task_queue;
use crate::workflow_service::{Frontend, SERVICE};

/// The names of the two kinds of requests in metrics, and their numbers.
pub(crate) const OPERATIONS: [&str; 2] = ["dispatch_nexus_task", "complete_nexus_operation"];
const DISPATCH: usize = 0;
const COMPLETE: usize = 1;

const POLICY: Policy = Policy::of(methods::WORKFLOW_SERVICE, "start_nexus_operation_execution");
const COMPLETION_POLICY: Policy = Policy {
    method: completion::AUDIT_METHOD,
    ..Policy::of(methods::WORKFLOW_SERVICE, "respond_nexus_task_completed")
};

/// The body of a request, which is read only if it is needed.
pub trait LazyBody: Send {
    /// Reads the body. `None` if it has more than `size_max` bytes.
    ///
    /// # Errors
    /// Why it did not arrive.
    fn read(self, size_max: usize) -> impl Future<Output = Result<Option<Bytes>, String>> + Send;
}

impl LazyBody for Bytes {
    async fn read(self, size_max: usize) -> Result<Option<Bytes>, String> {
        Ok(Some(self).filter(|body| body.len() <= size_max))
    }
}

/// Reads a body, as [`LazyBody::read`] does. A body that breaks off may arrive whole the next time, so its sender is not refused for good.
async fn read(body: impl LazyBody, size_max: usize) -> Result<Option<Bytes>, server::Refusal> {
    body.read(size_max)
        .await
        .map_err(|why| handler_error(REQUEST_TIMEOUT, why).into())
}

/// Converts the frontend's refusal to the handler error of the Nexus protocol.
fn handler_error_of(refusal: Refusal) -> server::Refusal {
    let kind = match refusal {
        Refusal::Error(Error::NamespaceNotFound(name)) => {
            return handler_error(NOT_FOUND, format!("namespace not found: {name:?}")).into();
        }
        Refusal::Error(error) => return refusal_of(error),
        Refusal::Unauthorized => UNAUTHENTICATED,
        Refusal::Denied(_) | Refusal::PermissionDenied(_) => UNAUTHORIZED,
        _ => BAD_REQUEST,
    };
    handler_error(kind, status_of(&refusal).message()).into()
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Answers a request on one of the HTTP routes of Nexus.
    pub(crate) async fn handle_nexus(
        &self,
        route: Route,
        head: Parts,
        body: impl LazyBody,
    ) -> Response<Bytes> {
        let response = match route {
            Route::Handler(target, rest) => self.call_handler(target, &rest, head, body).await,
            Route::Callback(namespace) => self
                .take_completion(namespace, head, body)
                .await
                .map(|()| Response::default()),
        };
        response.unwrap_or_else(|refusal| server::write_refusal(&refusal))
    }

    /// Has a worker of this cluster handle another server's request, and returns its reply. `rest` is the part of the
    /// path after the target.
    async fn call_handler(
        &self,
        target: Target,
        rest: &[String],
        head: Parts,
        body: impl LazyBody,
    ) -> Result<Response<Bytes>, server::Refusal> {
        server::check_method(&head)?;
        let mut request = Request::from_parts(head, Body::empty());
        self.authenticate_route(SERVICE, POLICY.method, &mut request)
            .await
            .map_err(handler_error_of)?;
        let (head, _) = request.into_parts();

        let (as_start, task_queue) = self.resolve_target(target).await?;
        let origin = CallOrigin::of(&head.extensions);
        // The metrics record the call from here until `measured.end`.
        let measured = self.nexus_calls.begin::<R, S>(
            &self.service,
            DISPATCH,
            &as_start.namespace,
            Budget::default(),
        );

        let admitted = self.admit_dispatch(&origin, &as_start, &task_queue).await;
        self.audit(
            &POLICY,
            &origin,
            &self.about(&as_start),
            admitted.as_ref().err(),
        );
        let namespace = match admitted {
            Ok(namespace) => namespace,
            Err(refusal) => {
                measured.end::<()>(&Err(refusal.clone()));
                return Err(handler_error_of(refusal));
            }
        };

        let size_max = self.blobs(&namespace).size_max;
        let (mut request, timeout) =
            server::read_request(&head, rest, read(body, size_max).await?)?;
        request.endpoint = as_start.endpoint;
        let is_start = matches!(request.variant, Some(Variant::StartOperation(_)));

        let reply = self
            .closing
            .unless(
                self.service
                    .call_nexus_handler(namespace, task_queue, request, timeout),
            )
            .await;
        let reply = reply
            .unwrap_or_else(|| Err(stopping()))
            .map_err(Refusal::from);
        measured.end(&reply);

        Ok(server::write_reply(
            &head,
            is_start,
            reply.map_err(handler_error_of)?,
        ))
    }

    /// Resolves the target that a path names. Returns its namespace and endpoint, and its task queue. The first two
    /// come as a request to start an operation, because the HTTP request is authorized as such a start.
    async fn resolve_target(
        &self,
        target: Target,
    ) -> Result<(StartNexusOperationExecutionRequest, String), server::Refusal> {
        let (namespace, endpoint, task_queue) = match target {
            Target::Queue {
                namespace,
                task_queue,
            } => (namespace, String::new(), task_queue),
            Target::Endpoint(id) => {
                // A node that lags must not say that there is no such endpoint.
                if self.service.nexus_endpoints().by_id(&id).is_none() {
                    self.service
                        .catch_up_on_namespaces()
                        .await
                        .map_err(refusal_of)?;
                }

                let endpoint = self
                    .service
                    .nexus_endpoints()
                    .by_id(&id)
                    .cloned()
                    .ok_or_else(server::unknown_endpoint)?;
                let namespace = self.service.namespace_by_id(&endpoint.namespace_id);
                let namespace = namespace.ok_or_else(|| bad_request("invalid endpoint target"))?;
                (
                    namespace.name.clone(),
                    endpoint.name.clone(),
                    endpoint.task_queue.clone(),
                )
            }
        };

        let as_start = StartNexusOperationExecutionRequest {
            namespace,
            endpoint,
            ..Default::default()
        };
        Ok((as_start, task_queue))
    }

    /// Authorizes a request for workers, validates its task queue's name, and returns its namespace.
    async fn admit_dispatch(
        &self,
        origin: &CallOrigin,
        as_start: &StartNexusOperationExecutionRequest,
        queue: &str,
    ) -> CallResult<Namespace> {
        self.authorize(&POLICY, origin, as_start)?;
        task_queue::target_name(queue)?;
        match self.namespace(&as_start.namespace) {
            Err(Refusal::Error(Error::NamespaceNotFound(name))) => {
                Err(self.confirm_unknown(name).await)
            }
            result => result,
        }
    }

    /// Completes an operation of this cluster at its handler's request. `namespace_in_path` is the namespace of the
    /// operation, if the route names it.
    async fn take_completion(
        &self,
        namespace_in_path: Option<String>,
        head: Parts,
        body: impl LazyBody,
    ) -> Result<(), server::Refusal> {
        server::check_method(&head)?;
        let token = self
            .service
            .verify_completion_token(completion::token_of(&head.headers))
            .await
            .map_err(refusal_of)?;
        // There is no token if it is missing or invalid. `deny_completion` records that in the audit log.
        let Some(token) = token else {
            let refusal = self.deny_completion(&head);
            // As recorded from Temporal, mistakes in the headers or the body are reported before an invalid token.
            if let Some(body) = read(body, ANONYMOUS_MESSAGE_SIZE_MAX).await? {
                completion::read_request(&head.headers, Some(body))?;
            }
            return Err(refusal);
        };
        let origin = self.authorize_completion(&token.handler, &head).await?;

        let namespace = self
            .namespace_after_catch_up(&token.operation.namespace_id)
            .await?
            .ok_or_else(|| handler_error(NOT_FOUND, "the operation's namespace is deleted"))?;
        let completion = completion::read_request(
            &head.headers,
            read(body, self.blobs(&namespace).size_max).await?,
        )?;
        if namespace_in_path.is_some_and(|name| name != namespace.name) {
            return Err(self.deny_completion(&head));
        }

        let measured = self.nexus_calls.begin::<R, S>(
            &self.service,
            COMPLETE,
            &namespace.name,
            Budget::default(),
        );
        let about = self.about(&response_in(&namespace.name));
        let mut audit = self.begin_audit(&COMPLETION_POLICY, &origin, &about);

        // If the sender is known, the new history events name it as their principal.
        let with_principal = self.with_principal(&COMPLETION_POLICY, &origin);
        let service = &with_principal.as_ref().unwrap_or(self).service;
        let completed = service
            .complete_nexus_operation(token.operation, completion)
            .await
            .map_err(Refusal::from);

        measured.end(&completed);
        audit.finish(completed.as_ref().err());
        completed.map_err(handler_error_of)
    }

    /// Checks that a completion comes from the handler that was asked, and returns its sender. `handler` is the one
    /// that the completion's token names.
    async fn authorize_completion(
        &self,
        handler: &Handler,
        head: &Parts,
    ) -> Result<CallOrigin, server::Refusal> {
        // Only workers of this cluster that were given no HTTP callback URL need a role. For any other handler the
        // token is enough. Another server may send credentials that are meant for a proxy or for Temporal, so they are
        // not looked at.
        let Some(namespace_id) = handler.namespace_to_authorize() else {
            return Ok(CallOrigin::of(&head.extensions));
        };

        let mut request = Request::from_parts(head.clone(), Body::empty());
        self.authenticate_route(SERVICE, COMPLETION_POLICY.method, &mut request)
            .await
            .map_err(handler_error_of)?;
        let origin = CallOrigin::of(request.extensions());
        if origin.caller.is_none() {
            // Authentication is off.
            return Ok(origin);
        }

        let namespace = self
            .namespace_after_catch_up(namespace_id)
            .await?
            .ok_or_else(|| handler_error(NOT_FOUND, "the handler's namespace is deleted"))?;
        // The sender needs the same right as a worker that responds to a Nexus task in the handler's namespace.
        let response = response_in(&namespace.name);
        if let Err(refusal) = self.authorize(&COMPLETION_POLICY, &origin, &response) {
            let about = self.about(&response);
            self.audit(&COMPLETION_POLICY, &origin, &about, Some(&refusal));
            return Err(handler_error_of(refusal));
        }
        Ok(origin)
    }

    /// Looks up a namespace that a token names. A sender gives up if it is missing, so a node that lags catches up first.
    async fn namespace_after_catch_up(
        &self,
        id: &str,
    ) -> Result<Option<Namespace>, server::Refusal> {
        if self.service.namespace_by_id(id).is_none() {
            self.service
                .catch_up_on_namespaces()
                .await
                .map_err(refusal_of)?;
        }
        Ok(self.service.namespace_by_id(id))
    }

    /// Audits a completion whose token is forged or of another namespace, and returns its refusal.
    fn deny_completion(&self, head: &Parts) -> server::Refusal {
        self.audit_denial(Denial {
            method: COMPLETION_POLICY.method,
            reason: INVALID_TOKEN,
            address: head.extensions.get().copied(),
            ..Denial::default()
        });
        bad_request(INVALID_TOKEN)
    }
}

/// The request as which a completion is authorized and audited.
fn response_in(namespace: &str) -> RespondNexusTaskCompletedRequest {
    RespondNexusTaskCompletedRequest {
        namespace: namespace.to_owned(),
        ..Default::default()
    }
}
