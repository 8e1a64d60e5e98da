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

/// Largest form: a signal's input and a little more.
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

async fn check_request(ui: Arc<Ui>, request: Request, next: Next) -> Response {
    let codec = context::codec(request.headers(), &ui.config.codec_endpoint);
    let host = host(&request).unwrap_or_default();
    // The response to an unknown host reveals no names or links.
    let mut response = match is_allowed(&host, &ui.config.hosts) {
        true => authenticate(&ui, request, host, next)
            .await
            .unwrap_or_else(Problem::bare),
        false => {
            let problem = Problem::host(&host);
            audit_denial(&ui, &request.into_parts().0, None, &problem.message);
            problem.bare()
        }
    };
    set_security_headers(response.headers_mut(), &codec);
    response
}

/// Authenticates the user and checks forms. Anonymous users are redirected to the login page if one is required.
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
    if user.is_none() && ui.api.auth().is_some() && !login::is_public(ui, parts.uri.path()) {
        audit_denial(ui, &parts, None, "not logged in, or the session has ended");
        return Ok(login::redirect_to_login(ui, &parts, &host));
    }
    let known = user
        .as_ref()
        .and_then(|user| user.csrf_token())
        .or_else(|| CsrfToken::of(&parts.headers));
    let body = match parts.method {
        Method::GET | Method::HEAD => body,
        Method::POST => {
            let checked = check_csrf(&parts.headers, body, &host, known.as_ref()).await;
            checked.inspect_err(|problem| {
                if problem.is_denial() {
                    audit_denial(ui, &parts, user.as_deref(), &problem.message);
                }
            })?
        }
        _ => return Err(Problem::method()),
    };
    let csrf_token = known.clone().or_else(CsrfToken::random).unwrap_or_default();
    parts.extensions.insert(csrf_token.clone());
    parts.extensions.insert(Host(host.clone()));
    user.iter()
        .for_each(|user| drop(parts.extensions.insert(user.clone())));
    let answer = next.run(Request::from_parts(parts, body));
    let mut response = user::on_behalf_of(user.clone(), answer).await;
    if known.is_none() {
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
            response.headers_mut().append(SET_COOKIE, cookie);
        }
    }
    if let (Some(user), Some(auth)) = (user.filter(|user| user.logged_in), ui.api.auth()) {
        sessions::renew(auth, response.headers_mut(), &host, &user.session);
    }
    Ok(response)
}

/// The line leaves out the query, which holds the secret of a login link.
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
    let named = request
        .headers()
        .get(HOST)
        .and_then(|host| host.to_str().ok())
        .map(str::to_ascii_lowercase);
    named.or_else(|| {
        request
            .uri()
            .authority()
            .map(|authority| authority.as_str().to_ascii_lowercase())
    })
}

/// Whether a host is this server. IP addresses are, since no other site can claim one; of names only those that were
/// configured.
fn is_allowed(host: &str, names: &[String]) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    let local = name == "localhost" || name.ends_with(".localhost");
    local
        || name.parse::<IpAddr>().is_ok()
        || names.iter().any(|known| known.eq_ignore_ascii_case(name))
}

/// CSRF check of a form, by its origin and its token.
async fn check_csrf(
    headers: &HeaderMap,
    body: Body,
    host: &str,
    known: Option<&CsrfToken>,
) -> Result<Body, Problem> {
    if !is_own_origin(headers, host) {
        return Err(Problem::foreign_form());
    }
    let body = to_bytes(body, FORM_MAX_BYTES)
        .await
        .map_err(|_| Problem::form_too_large(FORM_MAX_BYTES))?;
    match (known, field(&body, CSRF_FIELD)) {
        (Some(known), Some(repeated)) if constant_time_eq(known.0.as_bytes(), repeated) => {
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
    let own = origin
        .strip_prefix("http://")
        .or_else(|| origin.strip_prefix("https://"));
    own.is_some_and(|own| own.eq_ignore_ascii_case(host))
}

/// A field of a form whose value needs no decoding.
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
            .fold(0, |differ, (a, b)| differ | (a ^ b))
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
    if let Ok(policy) = policy.parse() {
        headers.insert(CONTENT_SECURITY_POLICY, policy);
    }
    let fixed: [(HeaderName, &str); 4] = [
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (X_FRAME_OPTIONS, "DENY"),
        (REFERRER_POLICY, "same-origin"),
        (
            HeaderName::from_static("cross-origin-opener-policy"),
            "same-origin",
        ),
    ];
    for (name, value) in fixed {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers
        .entry(CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
}

#[cfg(test)]
mod tests {
    use super::*;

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
