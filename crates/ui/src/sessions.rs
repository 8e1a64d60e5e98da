//! Session cookies, and rotation of the secrets that encrypt them.
//!
//! The secrets are in the cluster's access settings, and each encrypts for a day. The first node that needs a newer one
//! creates it.

use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, HeaderValue};
use mainstay_api::record::SessionSecret;
use mainstay_base::Timestamp;
use mainstay_login::session::{Purpose, Session, may_open, may_seal, new_secret, open, seal};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Duration, sleep};

use crate::auth::AuthBackend;
use crate::context::cookie;
use crate::problem::Problem;
use crate::user::now;

/// How many secrets are stored: the current one and the previous one.
const SECRETS_MAX: usize = 2;
/// Another node may rotate the secret at the same time; a retry then uses that one.
const ATTEMPTS_MAX: usize = 4;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Browsers limit a cookie to 4,096 bytes, including its name and attributes.
const COOKIE_MAX_BYTES: usize = 3_900;

/// The part of the session cookie's name that tells it from other cookies; see [`name`].
const SESSION_COOKIE: &str = "session";

/// The full name of the cookie for `purpose`. It includes the port, because browsers share cookies among all ports of a
/// host, where other nodes may run.
pub fn name(auth: &dyn AuthBackend, host: &str, purpose: &str) -> String {
    let prefix = if auth.is_encrypted() { "__Host-" } else { "" };
    let port = host
        .rsplit(':')
        .next()
        .filter(|port| host.len() > port.len() && port.parse::<u16>().is_ok());

    match port {
        Some(port) => format!("{prefix}mainstay-{purpose}-{port}"),
        None => format!("{prefix}mainstay-{purpose}"),
    }
}

/// Sets a cookie until the browser closes, or for `seconds`; 0 deletes it.
pub fn set(
    auth: &dyn AuthBackend,
    headers: &mut HeaderMap,
    name: &str,
    value: &str,
    seconds: Option<i64>,
) {
    let secure = if auth.is_encrypted() { "; Secure" } else { "" };
    let age = seconds
        .map(|seconds| format!("; Max-Age={seconds}"))
        .unwrap_or_default();

    // A `Strict` cookie would not be sent on the redirect back from the identity provider.
    let cookie = format!("{name}={value}; Path=/; HttpOnly; SameSite=Lax{secure}{age}");
    if let Ok(cookie) = HeaderValue::try_from(cookie) {
        headers.append(SET_COOKIE, cookie);
    }
}

/// Decrypts a cookie that any node of the cluster sealed.
pub fn unseal<T: DeserializeOwned>(
    auth: &dyn AuthBackend,
    purpose: Purpose,
    text: &str,
) -> Option<T> {
    let now = now();
    let secrets = auth.settings().session_secrets;

    secrets
        .iter()
        .filter(|secret| may_open(Timestamp::from_nanos(secret.since_ns), now))
        .find_map(|secret| open(&secret.secret, purpose, text))
}

/// Encrypts a cookie's value. This may have to rotate the secret, and fails if the value is too large for a cookie.
pub async fn sealed(
    auth: &dyn AuthBackend,
    purpose: Purpose,
    content: &impl Serialize,
) -> Result<String, Problem> {
    let secret = current_secret(auth).await?;
    let text = seal(&secret, purpose, content).ok_or_else(Problem::no_randomness)?;
    if text.len() > COOKIE_MAX_BYTES {
        return Err(Problem::invalid(
            "Your roles do not fit into a session cookie. Combine them into wildcard grants with *.",
        ));
    }
    Ok(text)
}

/// The secret that encrypts new cookies. If the newest one is too old, a new one is created and persisted first.
async fn current_secret(auth: &dyn AuthBackend) -> Result<Vec<u8>, Problem> {
    let mut last_error = String::new();
    for _ in 0..ATTEMPTS_MAX {
        let now = now();
        let mut settings = auth.settings();
        let newest = settings.session_secrets.first();
        if let Some(newest) =
            newest.filter(|newest| may_seal(Timestamp::from_nanos(newest.since_ns), now))
        {
            return Ok(newest.secret.to_vec());
        }

        // The new secret is used only once the next attempt has read it back from the settings.
        let secret = new_secret()
            .ok_or_else(Problem::no_randomness)?
            .to_vec()
            .into();
        settings.session_secrets.insert(
            0,
            SessionSecret {
                secret,
                since_ns: now.as_nanos(),
            },
        );
        settings.session_secrets.truncate(SECRETS_MAX);
        if let Err(problem) = auth.store(settings).await {
            last_error = problem;
            sleep(RETRY_DELAY).await;
        }
    }

    Err(Problem::unavailable(format!(
        "Login is unavailable because the cluster could not store a session secret: {last_error}"
    )))
}

/// The session in the request's cookie. The caller checks expiry and revocation.
pub fn of(auth: &dyn AuthBackend, headers: &HeaderMap, host: &str) -> Option<Session> {
    let sealed_session = cookie(headers, &name(auth, host, SESSION_COOKIE))?;
    unseal(auth, Purpose::Session, sealed_session)
}

/// Sets the session cookie.
pub async fn set_session(
    auth: &dyn AuthBackend,
    headers: &mut HeaderMap,
    host: &str,
    session: &Session,
) -> Result<(), Problem> {
    let text = sealed(auth, Purpose::Session, session).await?;
    set(
        auth,
        headers,
        &name(auth, host, SESSION_COOKIE),
        &text,
        None,
    );
    Ok(())
}

/// Deletes the session cookie.
pub fn delete_session(auth: &dyn AuthBackend, headers: &mut HeaderMap, host: &str) {
    set(
        auth,
        headers,
        &name(auth, host, SESSION_COOKIE),
        "",
        Some(0),
    );
}

/// Extends the idle timeout after a request, unless the response itself starts or ends a session. It never waits for a
/// rotation: a secret too old for new sessions still decrypts for as long as its sessions can last.
pub fn renew(auth: &dyn AuthBackend, headers: &mut HeaderMap, host: &str, session: &Session) {
    let name = name(auth, host, SESSION_COOKIE);
    let is_set_by_response = headers
        .get_all(SET_COOKIE)
        .iter()
        .any(|cookie| cookie.as_bytes().starts_with(name.as_bytes()));
    if is_set_by_response {
        return;
    }
    let Some(renewed) = session.seen(now()) else {
        return;
    };

    let newest = auth.settings().session_secrets.into_iter().next();
    if let Some(text) = newest.and_then(|newest| seal(&newest.secret, Purpose::Session, &renewed)) {
        set(auth, headers, &name, &text, None);
    }
}
