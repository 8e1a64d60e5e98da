//! Subjects of calls that decide who may do what: API keys, sessions and enforcement.

use std::any::Any;

use mainstay_api::admin::{
    CreateKeyRequest, CreateLoginLinkRequest, EndSessionsRequest, EnforceAccessRequest,
    RevokeKeyRequest, RotateKeyRequest,
};

use super::{Subject, duration_text};
use crate::auth::redact::without_secrets;

/// What the audit log shows of a request about API keys, enforcement or sessions. `None` for any other request.
pub(super) fn subject_of(request: &dyn Any) -> Option<Subject> {
    if let Some(create) = request.downcast_ref::<CreateKeyRequest>() {
        let lifetime = match create.ttl_s {
            0 => "unlimited".to_owned(),
            seconds => duration_text(seconds),
        };
        let mut subject =
            Subject::new(&create.name, create.grants.join(" ")).with_fact("lifetime", lifetime);
        if create.calls_per_second > 0 {
            subject.fact("calls_per_second", create.calls_per_second);
        }
        return Some(subject);
    }

    // An operator who hurries to revoke a leaked key may paste all of it in place of its name.
    if let Some(rotate) = request.downcast_ref::<RotateKeyRequest>() {
        let subject = Subject::named(&without_secrets(&rotate.key));
        return Some(subject.with_fact("overlap", duration_text(rotate.overlap_s)));
    }
    if let Some(revoke) = request.downcast_ref::<RevokeKeyRequest>() {
        return Some(Subject::named(&without_secrets(&revoke.key)));
    }

    if let Some(EnforceAccessRequest { enforce, dry_run }) = request.downcast_ref() {
        let state = if *enforce { "on" } else { "off" };
        let name = if *dry_run {
            format!("{state}, dry run")
        } else {
            state.to_owned()
        };
        return Some(Subject::named(&name).with_dry_run(*dry_run));
    }

    if let Some(end) = request.downcast_ref::<EndSessionsRequest>() {
        return Some(Subject::named(&end.name));
    }
    request
        .is::<CreateLoginLinkRequest>()
        .then(|| Subject::named("login link"))
}
