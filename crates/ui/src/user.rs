//! The authenticated user. It is resolved once per request and kept in a task-local, so every API call of the page is
//! made on the user's behalf.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, request::Parts};
use mainstay_access::{ApiKey, Caller};
use mainstay_api::admin::WhoAmIRequest;
use mainstay_base::{Certificate, Timestamp};
use mainstay_login::session::{Session, kind_of};
use tonic::{Code, Request};

use crate::Ui;
use crate::api::with_timeout;
use crate::auth::AuthBackend;
use crate::context::CsrfToken;
use crate::format;
use crate::problem::Problem;
use crate::sessions;

tokio::task_local! {
    static USER: Option<Arc<User>>;
    static ADDRESS: Option<SocketAddr>;
}

/// An authenticated user of the web interface.
pub struct User {
    /// The user's identity and current roles.
    pub caller: Arc<Caller>,
    /// Decides when access ends. Users who send a bearer token or a certificate with each request get one too.
    pub session: Session,
    /// Whether the session is in a cookie, so that the user can log out.
    pub logged_in: bool,
    ui: Arc<Ui>,
}

impl User {
    /// Authenticates a request by bearer token, session cookie or client certificate, in that order. `None` if
    /// authentication is off or there are no valid credentials, except that an invalid bearer token is an error.
    pub async fn authenticate(
        ui: &Arc<Ui>,
        parts: &Parts,
        host: &str,
    ) -> Result<Option<Self>, Problem> {
        let Some(auth) = ui.api.auth() else {
            return Ok(None);
        };
        // `logged_in` says that the session is in a cookie. With a token or a certificate it is made for each request.
        let new_user = |caller, session, logged_in| Self {
            caller: Arc::new(caller),
            session,
            logged_in,
            ui: ui.clone(),
        };

        if let Some(token) = bearer(&parts.headers) {
            let (caller, session) = by_token(ui, token).await?;
            return Ok(Some(new_user(caller, session, false)));
        }

        if let Some(session) = sessions::of(auth, &parts.headers, host) {
            // A session from an API key ends when the key is revoked, which a node with stale keys would not notice.
            if !session.key_id().is_empty() && !auth.has_fresh_keys() {
                return Err(Problem::unavailable(
                    "This node has lost contact with the cluster, so it cannot verify API keys.",
                ));
            }
            if let Some(caller) = current_caller(auth, &session) {
                return Ok(Some(new_user(caller, session, true)));
            }
        }

        let by_certificate = parts
            .extensions
            .get::<Arc<Certificate>>()
            .and_then(|certificate| auth.certificate(certificate));
        Ok(by_certificate.map(|caller| {
            let session = Session::begin(&caller, String::new(), now());
            new_user(caller, session, false)
        }))
    }

    /// The CSRF token of a cookie session.
    pub fn csrf_token(&self) -> Option<CsrfToken> {
        self.logged_in
            .then(|| CsrfToken(self.session.csrf_token().to_owned()))
    }
}

/// Runs `work` with its API calls on behalf of `user`.
pub async fn on_behalf_of<T>(user: Option<Arc<User>>, work: impl Future<Output = T>) -> T {
    USER.scope(user, work).await
}

/// Runs `work` for a browser at `address`, which the audit log names.
pub fn from_address<T>(
    address: Option<SocketAddr>,
    work: impl Future<Output = T>,
) -> impl Future<Output = T> {
    ADDRESS.scope(address, work)
}

/// The address of the current request's browser.
pub fn address() -> Option<SocketAddr> {
    ADDRESS.try_with(Clone::clone).ok().flatten()
}

/// Carries the current user into work that outlives the request.
pub fn inherit<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
    let user = USER.try_with(Clone::clone).ok().flatten();
    from_address(address(), USER.scope(user, work))
}

/// The identity on whose behalf the current task calls the API.
pub fn caller() -> Option<Arc<Caller>> {
    USER.try_with(|user| Some(user.as_ref()?.caller.clone()))
        .ok()
        .flatten()
}

/// Whether the current user's session has expired or was revoked.
pub fn is_session_over() -> bool {
    let user = USER.try_with(Clone::clone).ok().flatten();
    user.is_some_and(|user| {
        user.ui
            .api
            .auth()
            .is_some_and(|auth| current_caller(auth, &user.session).is_none())
    })
}

/// The server's wall-clock time.
pub fn now() -> Timestamp {
    Timestamp::from_nanos(format::now())
}

/// A session's caller with its current roles; `None` if the session has expired or was revoked.
fn current_caller(auth: &dyn AuthBackend, session: &Session) -> Option<Caller> {
    let now = now();
    let caller = session.caller();

    let revocations = auth.settings().ended_sessions;
    let revoked_before = revocations
        .iter()
        .filter(|revocation| revocation.name == caller.name)
        .map(|revocation| revocation.before_ns)
        .max();
    if session.is_expired_or_revoked(now, revoked_before.map(Timestamp::from_nanos)) {
        return None;
    }
    if session.key_id().is_empty() {
        return Some(caller);
    }

    // A session from an API key lasts only as long as the key and the secret that was used to log in. It has the key's
    // current roles.
    let key = auth.key(session.key_id())?;
    let is_unexpired = |until: i64| until == 0 || now < Timestamp::from_nanos(until);
    let has_valid_secret = key
        .secrets
        .iter()
        .any(|secret| is_unexpired(secret.until_ns) && session.came_from(&secret.hash));
    let is_valid = key.revoked_ns == 0 && is_unexpired(key.expires_ns) && has_valid_secret;
    is_valid.then(|| Caller {
        grants: key
            .grants
            .iter()
            .filter_map(|grant| grant.parse().ok())
            .collect(),
        ..caller
    })
}

/// The bearer token of a request. Other authorization schemes are left to a proxy.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme
        .eq_ignore_ascii_case("bearer")
        .then_some(token.trim())
}

/// Authenticates an API key or JWT by calling WhoAmI with it, as any client would.
pub async fn by_token(ui: &Ui, text: &str) -> Result<(Caller, Session), Problem> {
    let key = ApiKey::parse(text);
    let may_be_jwt = text.is_ascii() && text.split('.').count() == 3;
    if let (Err(problem), false) = (&key, may_be_jwt) {
        return Err(Problem::unauthenticated(format!(
            "This is not an API key: {problem}."
        )));
    }

    let mut request = Request::new(WhoAmIRequest {});
    let value = format!("Bearer {text}")
        .parse()
        .map_err(|_| Problem::unauthenticated("This is not an API key."))?;
    request.metadata_mut().insert("authorization", value);
    let identity = with_timeout(ui.api.admin().who_am_i(request)).await.map_err(|problem| match problem.code {
        Some(Code::PermissionDenied | Code::Unauthenticated) => Problem::unauthenticated(
            "The server does not know this key. It may be revoked or expired, or belong to another cluster.",
        ),
        _ => problem,
    })?;

    let key_id = key
        .as_ref()
        .map(|key| key.id().to_owned())
        .unwrap_or_default();
    let caller = Caller {
        kind: kind_of(&identity.kind),
        name: identity.name,
        key_id,
        grants: identity
            .grants
            .iter()
            .filter_map(|grant| grant.parse().ok())
            .collect(),
        until: Some(identity.until_ns)
            .filter(|until| *until != 0)
            .map(Timestamp::from_nanos),
    };

    let csrf_token = CsrfToken::random().ok_or_else(Problem::no_randomness)?;
    let session = Session::begin(&caller, csrf_token.0, now());

    // Bootstrap admin keys have no row in the cluster, so their sessions are not tied to the key.
    let is_stored = |key: &ApiKey| {
        ui.api
            .auth()
            .is_some_and(|auth| auth.key(key.id()).is_some())
    };
    let session = match key {
        Ok(key) if is_stored(&key) => session.of_key(key.id(), &key.hash()),
        _ => session,
    };
    Ok((caller, session))
}
