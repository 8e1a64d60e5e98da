//! OIDC login: the redirect to the identity provider, and its callback. Each login in progress has its own cookie, so
//! two tabs do not interfere.

use mainstay_access::AuthError;
use mainstay_access::rules::Claims;

use super::*;

/// The query parameters of the authorization response.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Callback {
    state: String,
    code: String,
    error: String,
}

fn provider(auth: &dyn AuthBackend) -> Result<&OpenId, Problem> {
    auth.open_id().ok_or_else(|| {
        Problem::not_found("No identity provider is configured; log in with an API key.")
    })
}

/// The OAuth redirect URI, on the host that the browser used.
fn redirect_uri(ui: &Ui, auth: &dyn AuthBackend, host: &str) -> String {
    let scheme = if auth.is_encrypted() { "https" } else { "http" };
    format!("{scheme}://{host}{}/login/return", ui.config.public_path)
}

/// The cookie name of a login in progress.
fn cookie_name(auth: &dyn AuthBackend, host: &str, state: &str) -> String {
    sessions::name(auth, host, &format!("login-{state}"))
}

/// Logs why a login failed, and returns a problem without the reason, which may name internal hosts.
fn report(auth: &dyn AuthBackend, error: AuthError) -> Problem {
    match error {
        AuthError::Rejected(reason) => {
            auth.login_failed(&reason, address());
            Problem::unauthenticated(
                "The identity provider's response was rejected or gives you no role. The server's log says why.",
            )
        }
        AuthError::Unavailable(reason) => {
            auth.login_failed(&reason, address());
            Problem::unavailable("The identity provider is unavailable. The server's log says why.")
        }
    }
}

/// A display name, since the subject is often an opaque id.
fn display_name(claims: &Claims) -> &str {
    let mut names = ["preferred_username", "email", "name"]
        .into_iter()
        .filter_map(|name| claims.get(name)?.as_str());
    names.find(|name| !name.is_empty()).unwrap_or_default()
}

/// Redirects the browser to the identity provider.
pub async fn begin_login(
    State(ui): State<Arc<Ui>>,
    Extension(Host(host)): Extension<Host>,
    Query(fields): Query<Fields>,
) -> Result<Response, Problem> {
    let auth = auth(&ui)?;
    // This is the page to return to after the login. Only our own pages are allowed, to prevent an open redirect.
    let to = destination(&ui, &fields.to);
    let request = provider(auth)?
        .begin_login(&redirect_uri(&ui, auth, &host), to, now())
        .await
        .map_err(|error| report(auth, error))?;

    // The server stores nothing about a login in progress. The browser holds it in an encrypted cookie.
    let pending = sessions::sealed(auth, Purpose::Login, &request.pending).await?;
    let mut response = Redirect::to(&request.address).into_response();
    sessions::set(
        auth,
        response.headers_mut(),
        &cookie_name(auth, &host, &request.state),
        &pending,
        Some(LOGIN_TIMEOUT_S),
    );
    Ok(response)
}

/// The OAuth callback: verifies the login and starts a session.
pub async fn finish_login(
    State(ui): State<Arc<Ui>>,
    Extension(Host(host)): Extension<Host>,
    headers: HeaderMap,
    Query(callback): Query<Callback>,
) -> Result<Response, Problem> {
    let auth = auth(&ui)?;

    // Only the browser that began this login has the cookie for its `state`.
    let cookie_name = cookie_name(auth, &host, &callback.state);
    let pending = cookie(&headers, &cookie_name)
        .and_then(|text| sessions::unseal::<PendingLogin>(auth, Purpose::Login, text));
    let pending = pending.filter(|pending| !pending.is_expired(now()));
    let pending = pending.ok_or_else(|| {
        let message = "This login took longer than 15 minutes, was already completed, or began in another browser.";
        audited(&ui, Problem::unauthenticated(message))
    })?;

    if !callback.error.is_empty() {
        auth.login_failed(
            &format!("the identity provider returned {:?}", callback.error),
            address(),
        );
        return Err(Problem::unauthenticated(
            "The identity provider did not log you in.",
        ));
    }

    // `report` logs why a login failed, and keeps that reason from the user, since it may name internal hosts.
    let finished = provider(auth)?
        .finish_login(
            &pending,
            &redirect_uri(&ui, auth, &host),
            &callback.code,
            now(),
        )
        .await;
    let claims = finished.map_err(|error| report(auth, error))?;
    let caller = auth
        .caller_from_claims(&claims)
        .map_err(|error| report(auth, error))?;

    let csrf_token = CsrfToken::random().ok_or_else(Problem::no_randomness)?;
    let session =
        Session::begin(&caller, csrf_token.0, now()).with_display_name(display_name(&claims));
    let mut response = start_session(&ui, &host, &session, &pending.to).await?;
    // A lifetime of 0 deletes the cookie of the finished login.
    sessions::set(auth, response.headers_mut(), &cookie_name, "", Some(0));
    Ok(response)
}
