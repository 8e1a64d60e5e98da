//! Revocation of long-running calls: a long poll ends when its key is revoked, a rule removes its role, or its
//! credentials expire.

use std::future::pending;
use std::time::Duration;

use mainstay_access::AuthError;
use mainstay_base::{Knob, Timestamp};
use mainstay_node::Service;
use mainstay_runtime::{Runtime, select2};

use super::cache::{Epochs, Identity};
use super::request::{Credentials, span};
use super::{CallOrigin, Policy};
use crate::log::About;
use crate::workflow_service::Frontend;

/// Retry interval while authentication is unavailable.
const RETRY_INTERVAL: Knob<Duration> = Knob::near(
    "frontend auth revocation: retry interval",
    Duration::from_millis(500),
);
/// Delay after expiry, so that long polls return empty first instead of failing; see `request::valid_for`.
const GRACE: Knob<Duration> = Knob::near("frontend auth revocation: grace", Duration::from_secs(1));
/// No call waits this long, so later expiry needs no timer.
const WAIT_MAX: Knob<Duration> = Knob::new(
    "frontend auth revocation: wait max",
    Duration::from_secs(3_600),
    &[Duration::from_secs(2)],
);

/// The caller is no longer authorized for its call.
struct Revocation;

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Resolves when the caller of a long-running read loses its authorization. Never resolves for calls that change
    /// state.
    pub(crate) async fn until_revoked(&self, policy: &Policy, origin: &CallOrigin, about: &About) {
        let Some(saved) = &origin.saved else {
            return pending().await;
        };

        let mut epochs = saved.epochs;
        let mut until = saved.until;
        loop {
            self.until_changed(epochs, until).await;

            // Read the epochs first, so that a change during reauthorization ends the next wait.
            epochs = self.all_epochs();
            // Boxed: every call's future would otherwise have room for this rarely used one.
            match Box::pin(self.reauthorize(saved.credentials(), policy, about)).await {
                Ok(new_expiry) => until = new_expiry,
                Err(Revocation) => return,
            }
        }
    }

    /// Waits until a long-running call must be authorized again: the API keys or the authenticator have changed since
    /// the given epochs, or the credentials expire at `until`.
    async fn until_changed(
        &self,
        (keys_epoch, authenticator_epoch): Epochs,
        until: Option<Timestamp>,
    ) {
        let authenticator_changed = async {
            match &self.config.auth.authenticator {
                Some(authenticator) => authenticator.changed_since(authenticator_epoch).await,
                None => pending().await,
            }
        };

        let expired = async {
            let time_left = until.map(|until| span(R::wall_clock(), until));
            // No call waits as long as `WAIT_MAX`. The grace period lets a long poll return empty before it would fail.
            match time_left.filter(|left| *left < WAIT_MAX.get()) {
                Some(left) => R::sleep(left + GRACE.get()).await,
                None => pending().await,
            }
        };

        let _first = select2(
            self.service.access_after(keys_epoch),
            select2(authenticator_changed, expired),
        )
        .await;
    }

    /// Authenticates and authorizes again, and returns the new expiry, if any. Retries while authentication is
    /// unavailable, so that an outage ends no call.
    async fn reauthorize(
        &self,
        credentials: Credentials<'_>,
        policy: &Policy,
        about: &About,
    ) -> Result<Option<Timestamp>, Revocation> {
        loop {
            let now = R::wall_clock();
            match self.resolve(credentials, None, now).await {
                Ok(Some(Identity { caller, .. })) => {
                    let is_allowed = caller.allows(policy.needs, about.namespace());
                    let is_unexpired = caller.until.is_none_or(|until| now < until);
                    return if is_allowed && is_unexpired {
                        Ok(caller.until)
                    } else {
                        Err(Revocation)
                    };
                }
                // A certificate that no longer matches a rule counts as no credentials.
                Ok(None) if !self.requires_auth() => return Ok(None),
                Ok(None) | Err(AuthError::Rejected(_)) => return Err(Revocation),
                Err(AuthError::Unavailable(_)) => R::sleep(RETRY_INTERVAL.get()).await,
            }
        }
    }
}
