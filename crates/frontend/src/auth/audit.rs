//! Emits the audit event of a call: when it ends, or when it is dropped before its end.

use std::sync::Arc;

use mainstay_base::sync::lock;
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::redact::without_secrets;
use super::{AuditEvent, CallOrigin, Denial, MethodKind, Policy, Subject};
use crate::log::About;
use crate::method::AnyRequest;
use crate::status::{Refusal, status_of};
use crate::workflow_service::Frontend;

/// Why a call that had passed authentication ends as unauthorized. The client is not told.
const REVOKED: &str = "the caller's credentials or role ended while the call was waiting";

/// How a call ended.
#[derive(Clone, Copy)]
enum Ending<'a> {
    Done,
    Refused(&'a Refusal),
    /// Its future was dropped: the client went away, or its deadline passed.
    Abandoned,
}

/// The audit event of a running call. A command that was proposed is committed even if its caller
/// stops waiting, so a call that is dropped must leave an event too. Otherwise a client could hide a
/// change behind a short deadline.
pub(crate) struct PendingAudit<'a, R: Runtime, S: Service> {
    /// `None` once the event is emitted.
    frontend: Option<&'a Frontend<R, S>>,
    policy: &'a Policy,
    origin: &'a CallOrigin,
    about: &'a About,
}

impl<R: Runtime, S: Service> PendingAudit<'_, R, S> {
    /// Emits the event of a call that has ended.
    pub(crate) fn finish(&mut self, refusal: Option<&Refusal>) {
        if let Some(frontend) = self.frontend.take() {
            frontend.audit(self.policy, self.origin, self.about, refusal);
        }
    }
}

impl<R: Runtime, S: Service> Drop for PendingAudit<'_, R, S> {
    fn drop(&mut self) {
        if let Some(frontend) = self.frontend {
            frontend.emit(self.policy, self.origin, self.about, Ending::Abandoned);
        }
    }
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// What logs and the audit event say of a request. Only the latter has a subject.
    pub(crate) fn about(&self, request: &dyn AnyRequest) -> About {
        if self.config.auth.audit.is_none() {
            return About::new(request, None);
        }

        // A deletion renames its namespace, so the name is looked up before the handler runs.
        let mut subject = Subject::of(request);
        if let Some(subject) = &mut subject
            && !request.namespace_id().is_empty()
            && let Some(namespace) = self.namespace_with_id(request.namespace_id())
        {
            subject.namespace.clone_from(&namespace.name);
        }
        About::new(request, subject)
    }

    /// A frontend whose handlers can complete the audit event of this call. `None` if the event has no subject.
    pub(crate) fn with_audit(&self, about: &About) -> Option<Self> {
        let subject = Arc::clone(about.subject()?);
        let mut frontend = self.with_service(self.service.clone());
        frontend.audit_subject = Some(subject);
        Some(frontend)
    }

    /// Makes sure that a call has an audit event, however it ends. Call it before the handler runs.
    pub(crate) fn begin_audit<'a>(
        &'a self,
        policy: &'a Policy,
        origin: &'a CallOrigin,
        about: &'a About,
    ) -> PendingAudit<'a, R, S> {
        PendingAudit {
            frontend: Some(self),
            policy,
            origin,
            about,
        }
    }

    /// Emits the audit event of a finished call.
    pub(crate) fn audit(
        &self,
        policy: &Policy,
        origin: &CallOrigin,
        about: &About,
        refusal: Option<&Refusal>,
    ) {
        self.emit(
            policy,
            origin,
            about,
            refusal.map_or(Ending::Done, Ending::Refused),
        );
    }

    /// Emits the audit event of a denial that has no authenticated caller, such as that of a forged token.
    pub(crate) fn audit_denial(&self, denial: Denial<'_>) {
        if let Some(audit) = &self.config.auth.audit {
            audit.record(&denial.event(R::wall_clock()));
        }
    }

    /// Builds a call's audit event and records it, if there is an audit log.
    fn emit(&self, policy: &Policy, origin: &CallOrigin, about: &About, ending: Ending<'_>) {
        let Some(audit) = &self.config.auth.audit else {
            return;
        };
        // The subject is what the request or its handler says beyond ids, such as the name and the change of a setting.
        let subject = about
            .subject()
            .map(|subject| lock(subject).clone())
            .unwrap_or_default();

        let reason = match ending {
            // Failed authentications are audited elsewhere, so this caller has lost its authorization during the call.
            Ending::Refused(Refusal::Unauthorized) => Some(REVOKED.to_owned()),
            Ending::Refused(refusal) => Some(without_secrets(status_of(refusal).message())),
            Ending::Done | Ending::Abandoned => None,
        };
        let is_denied = matches!(ending, Ending::Refused(refusal) if is_denial(refusal));

        // A request that stops work, such as a start that terminates the running workflow, is audited as destructive.
        let kind = if subject.stops_work {
            MethodKind::Change
        } else {
            policy.kind
        };
        audit.record(&AuditEvent {
            caller: origin.caller.as_deref(),
            address: origin.address,
            namespace: given_or(about.namespace(), &subject.namespace),
            subject: &subject.name,
            change: &subject.change,
            details: Some(&subject.details),
            workflow_id: about.workflow_id(),
            run_id: given_or(about.run_id(), &subject.run_id),
            refusal: reason.as_deref().filter(|_| is_denied),
            failure: reason.as_deref().filter(|_| !is_denied),
            is_abandoned: matches!(ending, Ending::Abandoned),
            ..AuditEvent::new(R::wall_clock(), policy.method, kind)
        });
    }
}

/// Whether a call was not allowed, as opposed to one that failed. Every audit level records denials.
fn is_denial(refusal: &Refusal) -> bool {
    matches!(
        refusal,
        Refusal::Unauthorized
            | Refusal::Denied(_)
            | Refusal::PermissionDenied(_)
            | Refusal::Concealed(_)
    )
}

/// The value from the request, or `fallback` if that is empty.
fn given_or<'a>(given: &'a str, fallback: &'a str) -> &'a str {
    if given.is_empty() { fallback } else { given }
}
