//! Authorization: checks a decoded request against the caller's roles (RBAC) and the namespace's rate limit.

use std::net::SocketAddr;
use std::sync::Arc;

use http::Extensions;
use mainstay_access::{Caller, CallerKind, Needs};
use mainstay_api::temporal::common::v1::Principal;
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_engine::Error;
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::Policy;
use super::request::SavedCredentials;
use crate::method::AnyRequest;
use crate::status::{CallResult, Refusal};
use crate::workflow_service::Frontend;

/// The caller and source address of a request, as authentication left them in its extensions.
#[derive(Clone, Debug, Default)]
pub(crate) struct CallOrigin {
    /// `None` for an anonymous call: authentication is off, or the method is public.
    pub(crate) caller: Option<Arc<Caller>>,
    /// Set only if there is an audit log.
    pub(crate) address: Option<SocketAddr>,
    /// Kept for long-running calls, which are reauthorized while they wait.
    pub(super) saved: Option<Arc<SavedCredentials>>,
}

impl CallOrigin {
    pub(crate) fn of(extensions: &Extensions) -> Self {
        Self {
            caller: extensions.get().cloned(),
            address: extensions.get().copied(),
            saved: extensions.get().cloned(),
        }
    }
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Authorizes a decoded request.
    ///
    /// # Errors
    /// If the caller lacks a role, the rate limit is exceeded, or an administrative change could not be audited.
    pub(crate) fn authorize(
        &self,
        policy: &Policy,
        origin: &CallOrigin,
        request: &dyn AnyRequest,
    ) -> CallResult<()> {
        // An anonymous call has no caller. Authentication has decided already that it may pass.
        if let Some(caller) = &origin.caller {
            // The caller was authenticated when the headers arrived, and the body may have come much later. So only
            // the roles count that its API key still has.
            self.check(policy, &self.current_caller(caller), request)?;
        }

        if policy.is_administrative()
            && let Some(audit) = &self.config.auth.audit
            && let Some(write_error) = audit.write_error()
        {
            return Err(Error::Unavailable(format!(
                "administrative changes are disabled while the audit log cannot be written: {write_error}"
            ))
            .into());
        }

        let Some(rate) = self.auth.namespace_limiter(request.namespace()) else {
            return Ok(());
        };
        // The live nodes share the namespace's rate limit. A method that is not limited is counted, but never refused.
        let nodes = self.service.living_nodes();
        if rate.admits(policy.is_limited, nodes, R::wall_clock()) {
            Ok(())
        } else {
            Err(rate_limit_exceeded(None))
        }
    }

    /// Checks that the caller has the rights that the method needs, in every namespace that the
    /// request refers to.
    ///
    /// The denial precedes any lookup whose result the caller would see, so a namespace in which it has no role is
    /// indistinguishable from a missing one.
    fn check(&self, policy: &Policy, caller: &Caller, request: &dyn AnyRequest) -> CallResult<()> {
        let needs = policy.needs;
        let denied = |namespace: &str| {
            Err(Refusal::Denied(caller.explain_denial(
                policy.method,
                needs,
                namespace,
            )))
        };

        let Needs::Namespace(any_of) = needs else {
            return if caller.allows(needs, "") {
                Ok(())
            } else {
                denied("")
            };
        };

        // Rights in the cluster apply in every namespace.
        if caller.rights_in_cluster().intersects(any_of) {
            return Ok(());
        }

        let has_targets = self.each_target(request, |target| {
            // `target.given` is the name or id in the request, and `target.name` is empty for an unknown id.
            if caller.allows(needs, target.name) {
                return Ok(());
            }

            // Resolving an id to a name would leak the name to a caller without a role there.
            let may_see_name = !target.name.is_empty() && !caller.rights_in(target.name).is_none();
            denied(if may_see_name {
                target.name
            } else {
                target.given
            })
        })?;

        // A request that names no namespace fails validation, which gives the better error.
        if has_targets || caller.allows_somewhere(needs) {
            Ok(())
        } else {
            denied("")
        }
    }

    /// A frontend that records the caller as the principal of new history events. `None` for anonymous and read-only
    /// calls.
    pub(crate) fn with_principal(&self, policy: &Policy, origin: &CallOrigin) -> Option<Self> {
        if !policy.records_principal() {
            return None;
        }
        self.on_behalf_of(origin.caller.as_ref()?)
    }

    /// A frontend that acts on behalf of `caller`; `None` if the caller is anonymous.
    pub(crate) fn on_behalf_of(&self, caller: &Caller) -> Option<Self> {
        if caller.kind == CallerKind::Anonymous {
            return None;
        }

        let principal = Principal {
            r#type: caller.kind.name().into(),
            name: caller.name.clone(),
        };
        Some(self.with_service(self.service.on_behalf_of(&principal)))
    }
}

/// The error for the exceeded rate limit of a namespace, or of the API key with this name. Clients back off and retry.
pub(super) fn rate_limit_exceeded(key: Option<&str>) -> Refusal {
    // Programs match Temporal's text, so both messages begin with it.
    let mut message = "namespace rate limit exceeded".to_owned();
    if let Some(key) = key {
        message += &format!(": the limit is that of the API key {key}");
    }

    Error::ResourceExhausted {
        cause: ResourceExhaustedCause::RpsLimit,
        message,
    }
    .into()
}
