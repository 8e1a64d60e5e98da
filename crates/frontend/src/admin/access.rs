//! Access control for operators: the caller's identity, turning enforcement on and off, and revoking web sessions.

use mainstay_access::{Caller, CallerKind, Needs, Rights};
use mainstay_api::admin::{
    EndSessionsRequest, EndSessionsResponse, EnforceAccessRequest, EnforceAccessResponse,
    WhoAmIRequest, WhoAmIResponse,
};
use mainstay_api::log::{PutAccess, put_access::Row};
use mainstay_api::record::{AccessRecord, EndedSessions};
use mainstay_base::{Duration, Timestamp};
use mainstay_engine::Error;
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::Admin;
use super::keys::CHANGE_TRIES;
use crate::status::{CallResult, invalid, precondition};

/// No session lasts this long, so older revocations can be forgotten.
const SESSION_MAX: Duration = Duration::from_secs(48 * 3600);
const LOCKED_OUT: &str = "this would lock you out: you called without credentials. Retry with an API key that has \
    cluster:admin, or on the node's own machine with --data-dir";

impl<R: Runtime, S: Service> Admin<R, S> {
    /// Tells the caller as whom it was authenticated, and which grants it has.
    pub(super) async fn who_am_i(
        &self,
        caller: &Caller,
        _: WhoAmIRequest,
    ) -> CallResult<WhoAmIResponse> {
        Ok(WhoAmIResponse {
            kind: caller.kind.name().into(),
            name: caller.name.clone(),
            grants: caller.grants.iter().map(ToString::to_string).collect(),
            until_ns: caller.until.map_or(0, Timestamp::as_nanos),
            asked_for_credentials: self.0.requires_auth(),
        })
    }

    /// Turns the cluster's requirement of authentication on or off, and returns remarks for the
    /// operator. Refuses to turn it on if the caller could not turn it off again.
    pub(super) async fn enforce_access(
        &self,
        caller: &Caller,
        request: EnforceAccessRequest,
    ) -> CallResult<EnforceAccessResponse> {
        let EnforceAccessRequest { enforce, dry_run } = request;
        let is_authenticated_admin = caller.kind != CallerKind::Anonymous
            && caller.allows(Needs::Cluster(Rights::ADMIN), "");
        let would_lock_out = enforce && !is_authenticated_admin;

        let mut remarks = if enforce {
            self.anonymous_clients()
        } else {
            self.forced_auth_remark()
        };

        if dry_run {
            if would_lock_out {
                remarks.push(format!("To begin, {LOCKED_OUT}."));
            }
            return Ok(EnforceAccessResponse { remarks });
        }
        if would_lock_out {
            return Err(precondition(LOCKED_OUT));
        }

        let old = self
            .change_settings(|settings| settings.enforced = enforce)
            .await?;
        self.0.audit_setting("enforced", old.enforced, enforce);
        Ok(EnforceAccessResponse { remarks })
    }

    /// Remarks on the anonymous clients that this node has seen, which enforcement would shut out.
    fn anonymous_clients(&self) -> Vec<String> {
        if self.0.requires_auth() {
            return vec!["This node already requires authentication.".into()];
        }

        let mut remarks = self.0.auth.anonymous.describe(R::wall_clock());
        if remarks.is_empty() {
            remarks.push("This node has had no calls without credentials in the last day, or since it started.".into());
        }
        remarks
    }

    /// A remark if this node will still require authentication after enforcement is turned off.
    fn forced_auth_remark(&self) -> Vec<String> {
        if !self.0.config.auth.is_required {
            return Vec::new();
        }
        vec!["This node's flags require authentication regardless of the cluster's setting.".into()]
    }

    /// Revokes all web sessions that a user has started so far.
    pub(super) async fn end_sessions(
        &self,
        _: &Caller,
        request: EndSessionsRequest,
    ) -> CallResult<EndSessionsResponse> {
        let name = request.name;
        if name.is_empty() {
            return Err(invalid("give the name of the user whose sessions to end"));
        }

        let now = R::wall_clock();
        self.change_settings(|settings| end_sessions_of(&name, settings, now))
            .await?;
        Ok(EndSessionsResponse {})
    }

    /// Read-modify-write of the cluster's access settings, retried on conflict. Returns the old settings.
    pub(super) async fn change_settings(
        &self,
        change: impl Fn(&mut AccessRecord),
    ) -> CallResult<AccessRecord> {
        let mut attempts_left = CHANGE_TRIES;
        loop {
            // A linearizable read: in a stale copy, the change could seem to have been made already.
            let mut settings = self.0.service.newest_access().await?.settings.clone();
            let before = settings.clone();
            change(&mut settings);
            if settings == before {
                return Ok(before);
            }

            attempts_left -= 1;
            let put = PutAccess {
                row: Some(Row::Access(settings)),
            };
            match self.0.service.put_access(put).await {
                // `Aborted` means that another change came first.
                Err(Error::Aborted(_)) if attempts_left > 0 => {}
                answer => return Ok(answer.map(|_| before)?),
            }
        }
    }
}

/// Records that the sessions which `name` started before `now` are revoked. Drops that user's
/// earlier revocation, and those older than any session.
fn end_sessions_of(name: &str, settings: &mut AccessRecord, now: Timestamp) {
    let is_over =
        |ended: &EndedSessions| now - Timestamp::from_nanos(ended.before_ns) > SESSION_MAX;
    settings
        .ended_sessions
        .retain(|ended| ended.name != name && !is_over(ended));

    settings.ended_sessions.push(EndedSessions {
        name: name.into(),
        before_ns: now.as_nanos(),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_revocation_is_kept_per_user_until_it_is_obsolete() {
        let mut settings = AccessRecord::default();
        let at = |hours: i64| Timestamp::from_parts(1_000_000 + hours * 3600, 0);
        for (name, hours) in [("a", 0), ("b", 10), ("a", 20)] {
            end_sessions_of(name, &mut settings, at(hours));
        }
        let names = |settings: &AccessRecord| {
            settings
                .ended_sessions
                .iter()
                .map(|e| e.name.clone())
                .collect::<Vec<_>>()
        };
        assert_eq!(names(&settings), ["b", "a"]);
        end_sessions_of("c", &mut settings, at(60));
        assert_eq!(names(&settings), ["a", "c"]);
    }
}
