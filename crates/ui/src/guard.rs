//! Security middleware: host allowlist, authentication, CSRF protection and security headers.
//!
//! Every page that a developer opens can send requests to a server on that machine. So the host must be allowed
//! (against DNS rebinding), a form must come from our own origin, and it must repeat a CSRF token that only our pages
//! can read.

use std::net::IpAddr;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HOST, ORIGIN, REFERRER_POLICY, SET_COOKIE,
    X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method};
use axum::middleware::Next;
use axum::response::Response;

use crate::context::{self, CSRF_COOKIE, CsrfToken, RequestContext};
use crate::pages::login;
use crate::problem::{self, Problem};
use crate::user::{self, User};
use crate::{Ui, sessions};

/// The size limit of a form, which leaves room for a signal's input and the other fields.
const FORM_MAX_BYTES: usize = 4 << 20;
/// The form field with the CSRF token.
pub const CSRF_FIELD: &str = "csrf";

/// The request's host and port, after the allowlist check.
#[derive(Clone, Debug)]
pub struct Host(pub String);

/// The middleware around every route.
pub async fn check(State(ui): State<Arc<Ui>>, request: Request, next: Next) -> Response {
    let address = request.extensions().get().copied();
    user::from_address(address, check_request(ui, request, next)).await
}

/// Checks the host, runs the rest of the request, and adds the security headers to whatever response results.
async fn check_request(ui: Arc<Ui>, request: Request, next: Next) -> Response {
    let codec = context::codec(request.headers(), &ui.config.codec_endpoint);
    let host = host(&request).unwrap_or_default();

    let mut response = if is_allowed(&host, &ui.config.hosts) {
        authenticate(&ui, request, host, next)
            .await
            .unwrap_or_else(Problem::bare)
    } else {
        // The response to an unknown host reveals no names or links.
        let problem = Problem::host(&host);
        audit_denial(&ui, &request.into_parts().0, None, &problem.message);
        problem.bare()
    };

    set_security_headers(response.headers_mut(), &codec);
    response
}

/// Authenticates the user, checks forms against CSRF, and runs the handler on the user's behalf. Anonymous users are
/// redirected to the login page if a login is required.
async fn authenticate(
    ui: &Arc<Ui>,
    request: Request,
    host: String,
    next: Next,
) -> Result<Response, Problem> {
    let (mut parts, body) = request.into_parts();

    let user = match User::authenticate(ui, &parts, &host).await {
        Ok(user) => user.map(Arc::new),
        Err(problem) => {
            if problem.is_denial() {
                audit_denial(ui, &parts, None, &problem.message);
            }
            return Ok(problem::page(
                ui,
                &RequestContext::of(ui, &parts.headers, &parts.extensions),
                &problem,
                "",
            ));
        }
    };

    // `auth` is `None` if the server requires no authentication.
    let needs_login = user.is_none() && ui.api.auth().is_some();
    if needs_login && !login::is_public(ui, parts.uri.path()) {
        audit_denial(ui, &parts, None, "not logged in, or the session has ended");
        return Ok(login::redirect_to_login(ui, &parts, &host));
    }

    // A form must repeat the token of the session, or without a session that of the CSRF cookie.
    let expected_token = user
        .as_ref()
        .and_then(|user| user.csrf_token())
        .or_else(|| CsrfToken::of(&parts.headers));
    let body = match parts.method {
        Method::GET | Method::HEAD => body,
        Method::POST => {
            let checked = check_csrf(&parts.headers, body, &host, expected_token.as_ref()).await;
            checked.inspect_err(|problem| {
                if problem.is_denial() {
                    audit_denial(ui, &parts, user.as_deref(), &problem.message);
                }
            })?
        }
        _ => return Err(Problem::method()),
    };

    // Handlers read the token, the host and the user from the request's extensions.
    let csrf_token = expected_token
        .clone()
        .or_else(CsrfToken::random)
        .unwrap_or_default();
    parts.extensions.insert(csrf_token.clone());
    parts.extensions.insert(Host(host.clone()));
    if let Some(user) = &user {
        parts.extensions.insert(user.clone());
    }
    let handler = next.run(Request::from_parts(parts, body));
    let mut response = user::on_behalf_of(user.clone(), handler).await;

    if expected_token.is_none() {
        set_csrf_cookie(ui, response.headers_mut(), &csrf_token);
    }
    // A request with a session cookie extends that session's idle timeout.
    if let (Some(user), Some(auth)) = (user.filter(|user| user.logged_in), ui.api.auth()) {
        sessions::renew(auth, response.headers_mut(), &host, &user.session);
    }
    Ok(response)
}

/// Gives a browser that has no CSRF token yet the one that the forms of this response repeat.
fn set_csrf_cookie(ui: &Ui, headers: &mut HeaderMap, csrf_token: &CsrfToken) {
    let path = if ui.config.public_path.is_empty() {
        "/"
    } else {
        &ui.config.public_path
    };
    let cookie = format!(
        "{CSRF_COOKIE}={}; Path={path}; HttpOnly; SameSite=Strict",
        csrf_token.0
    );
    if let Ok(cookie) = cookie.parse() {
        headers.append(SET_COOKIE, cookie);
    }
}

/// Writes the audit line of a denied request. It leaves out the query, which may hold the secret of a login link.
fn audit_denial(ui: &Ui, request: &Parts, user: Option<&User>, reason: &str) {
    let subject = format!("{} {}", request.method, request.uri.path());
    ui.api.audit_denial(
        user.map(|user| &*user.caller),
        "WebRequest",
        &subject,
        reason,
    );
}

/// The host and port that the browser thinks it is talking to.
fn host(request: &Request) -> Option<String> {
    let from_header = request
        .headers()
        .get(HOST)
        .and_then(|host| host.to_str().ok())
        .map(str::to_ascii_lowercase);
    from_header.or_else(|| {
        request
            .uri()
            .authority()
            .map(|authority| authority.as_str().to_ascii_lowercase())
    })
}

/// Whether `host` is on the allowlist: `localhost`, one of the configured `names`, or an IP address, which DNS
/// rebinding cannot use.
fn is_allowed(host: &str, names: &[String]) -> bool {
    // Strip the port, and the brackets around an IPv6 address.
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };

    let is_local = name == "localhost" || name.ends_with(".localhost");
    is_local
        || name.parse::<IpAddr>().is_ok()
        || names
            .iter()
            .any(|allowed| allowed.eq_ignore_ascii_case(name))
}

/// Checks a form's origin and its CSRF token. That consumes the body, so a copy is returned for the handler.
async fn check_csrf(
    headers: &HeaderMap,
    body: Body,
    host: &str,
    expected_token: Option<&CsrfToken>,
) -> Result<Body, Problem> {
    if !is_own_origin(headers, host) {
        return Err(Problem::foreign_form());
    }

    let body = to_bytes(body, FORM_MAX_BYTES)
        .await
        .map_err(|_| Problem::form_too_large(FORM_MAX_BYTES))?;
    match (expected_token, field(&body, CSRF_FIELD)) {
        (Some(expected_token), Some(repeated))
            if constant_time_eq(expected_token.0.as_bytes(), repeated) =>
        {
            Ok(Body::from(body))
        }
        _ => Err(Problem::stale_form()),
    }
}

/// Whether a form comes from our own page. Every browser sends the origin, so a form without one is refused.
fn is_own_origin(headers: &HeaderMap, host: &str) -> bool {
    let origin = headers
        .get(ORIGIN)
        .and_then(|origin| origin.to_str().ok())
        .unwrap_or_default();
    let origin_host = origin
        .strip_prefix("http://")
        .or_else(|| origin.strip_prefix("https://"));
    origin_host.is_some_and(|origin_host| origin_host.eq_ignore_ascii_case(host))
}

/// The value of a field in a URL-encoded form. It is not percent-decoded.
fn field<'a>(form: &'a [u8], name: &str) -> Option<&'a [u8]> {
    form.split(|byte| *byte == b'&')
        .find_map(|pair| pair.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

/// Constant-time comparison, against timing attacks.
fn constant_time_eq(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len()
        && one
            .iter()
            .zip(other)
            .fold(0, |difference, (a, b)| difference | (a ^ b))
            == 0
}

/// Sets the Content Security Policy and related headers: scripts and styles only from this server, connections only to
/// it and the codec server, and no framing.
fn set_security_headers(headers: &mut HeaderMap, codec: &str) {
    // A path without a final slash would allow only itself, not `/encode` and `/decode` below it.
    let codec = if codec.is_empty() {
        String::new()
    } else {
        format!("{}/", codec.trim_end_matches('/'))
    };
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self' {codec}; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    );
    // The configured codec server may have other characters than ASCII, which a header takes only as bytes.
    if let Ok(policy) = HeaderValue::from_bytes(policy.as_bytes()) {
        headers.insert(CONTENT_SECURITY_POLICY, policy);
    }

    let constant_headers: [(HeaderName, &str); 4] = [
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (X_FRAME_OPTIONS, "DENY"),
        (REFERRER_POLICY, "same-origin"),
        (
            HeaderName::from_static("cross-origin-opener-policy"),
            "same-origin",
        ),
    ];
    for (name, value) in constant_headers {
        headers.insert(name, HeaderValue::from_static(value));
    }

    // Nothing is cached unless its handler has set `Cache-Control`, as that of static files does.
    headers
        .entry(CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_codec_server_beyond_ascii_does_not_remove_the_policy() {
        let mut headers = HeaderMap::new();
        set_security_headers(&mut headers, "https://codec.example/büro");
        assert!(headers.contains_key(CONTENT_SECURITY_POLICY));
    }

    #[test]
    fn addresses_and_known_names_are_hosts() {
        let names = ["mainstay.example".to_owned()];
        for good in [
            "localhost",
            "localhost:8233",
            "127.0.0.1:1",
            "[::1]:8233",
            "10.1.2.3",
            "Mainstay.example:80",
            "a.localhost",
        ] {
            assert!(is_allowed(good, &names), "{good}");
        }
        for bad in [
            "",
            "evil.example",
            "localhost.evil.example:8233",
            "127.0.0.1.evil.example",
            "mainstay.example.evil",
        ] {
            assert!(!is_allowed(bad, &names), "{bad}");
        }
    }

    #[test]
    fn a_form_is_ours_by_its_origin() {
        let from = |origin: &'static str| {
            HeaderMap::from_iter([(ORIGIN, HeaderValue::from_static(origin))])
        };
        assert!(is_own_origin(
            &from("http://localhost:8233"),
            "localhost:8233"
        ));
        for foreign in [
            "null",
            "http://localhost:9",
            "http://evil.example",
            "localhost:8233",
        ] {
            assert!(
                !is_own_origin(&from(foreign), "localhost:8233"),
                "{foreign}"
            );
        }
        assert!(!is_own_origin(&HeaderMap::new(), "localhost:8233"));
    }

    #[test]
    fn the_csrf_token_is_found_in_a_form() {
        assert_eq!(field(b"a=b&csrf=xyz&c=d", CSRF_FIELD), Some(&b"xyz"[..]));
        assert_eq!(field(b"xcsrf=1", CSRF_FIELD), None);
        assert!(
            constant_time_eq(b"ab", b"ab")
                && !constant_time_eq(b"ab", b"ac")
                && !constant_time_eq(b"ab", b"abc")
        );
    }
}
