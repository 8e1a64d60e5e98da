//! The request context: the browser's preferences from its cookies, its CSRF token, and the authenticated user.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::header::COOKIE;
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderMap};
use mainstay_access::Caller;

use crate::Ui;
use crate::user::User;

/// The double-submit cookie that holds the CSRF token of a browser without a session.
pub const CSRF_COOKIE: &str = "mainstay-csrf";
const THEME_COOKIE: &str = "mainstay-theme";
const CODEC_COOKIE: &str = "mainstay-codec";
/// The number of hexadecimal digits in a CSRF token.
const CSRF_LENGTH: usize = 32;

/// What every page needs to know about a request.
#[derive(Clone, Debug, Default)]
pub struct RequestContext {
    /// `light`, `dark`, or empty to follow the operating system.
    pub theme: &'static str,
    /// Set by `guard` before any handler runs.
    pub csrf_token: CsrfToken,
    /// The codec server that decodes payloads and encodes input; empty for none.
    pub codec: String,
    /// `None` if authentication is off or the user has not logged in.
    pub caller: Option<Arc<Caller>>,
    /// The display name. The caller's name may be an opaque id.
    pub name: String,
    /// Whether the user has a cookie session, and so can log out.
    pub logged_in: bool,
    /// Whether the user must log in before seeing anything.
    pub needs_login: bool,
}

impl RequestContext {
    /// The context of a request that has passed `guard`.
    pub fn of(ui: &Ui, headers: &HeaderMap, extensions: &Extensions) -> Self {
        let theme = match cookie(headers, THEME_COOKIE) {
            Some("light") => "light",
            Some("dark") => "dark",
            _ => "",
        };
        let user = extensions.get::<Arc<User>>();

        Self {
            theme,
            csrf_token: extensions.get::<CsrfToken>().cloned().unwrap_or_default(),
            codec: codec(headers, &ui.config.codec_endpoint),
            caller: user.map(|user| user.caller.clone()),
            name: user
                .map(|user| user.session.display_name().to_owned())
                .unwrap_or_default(),
            logged_in: user.is_some_and(|user| user.logged_in),
            needs_login: user.is_none() && ui.api.auth().is_some(),
        }
    }
}

/// A CSRF token: forms repeat it from the session or from a double-submit cookie, which no other site can read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CsrfToken(pub String);

impl CsrfToken {
    /// Generates a token; `None` if the system's random number generator fails.
    pub fn random() -> Option<Self> {
        random_hex().map(Self)
    }

    /// The token in the browser's cookie, if it is well-formed.
    pub fn of(headers: &HeaderMap) -> Option<Self> {
        let text = cookie(headers, CSRF_COOKIE)?;
        let is_well_formed =
            text.len() == CSRF_LENGTH && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_well_formed.then(|| Self(text.to_owned()))
    }
}

/// 128 random bits in hexadecimal; `None` if the system's random number generator fails.
pub fn random_hex() -> Option<String> {
    let mut bytes = [0; CSRF_LENGTH / 2];
    getrandom::fill(&mut bytes).ok()?;
    Some(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

impl FromRequestParts<Arc<Ui>> for RequestContext {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, ui: &Arc<Ui>) -> Result<Self, Infallible> {
        Ok(Self::of(ui, &parts.headers, &parts.extensions))
    }
}

/// The codec server's endpoint: the one in the browser's cookie if that is valid, or else `default`.
pub fn codec(headers: &HeaderMap, default: &str) -> String {
    let chosen = cookie(headers, CODEC_COOKIE).map(|text| {
        percent_encoding::percent_decode_str(text)
            .decode_utf8_lossy()
            .into_owned()
    });
    chosen
        .filter(|text| is_endpoint(text))
        .unwrap_or_else(|| default.to_owned())
}

/// [`is_endpoint`] as the pattern of a form field, so that the browser rejects a URL that the server would ignore.
pub const ENDPOINT_PATTERN: &str = r"https?://(?!/)[A-Za-z0-9\-._~:\/\[\]%]+";

/// Whether a URL is safe to put into the Content Security Policy and to fetch from a script.
pub fn is_endpoint(text: &str) -> bool {
    let rest = text
        .strip_prefix("https://")
        .or_else(|| text.strip_prefix("http://"));
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "-._~:/[]%".contains(c);
    rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/') && rest.chars().all(is_safe))
}

/// The value of a cookie.
pub fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let lines = headers
        .get_all(COOKIE)
        .iter()
        .filter_map(|line| line.to_str().ok());
    lines
        .flat_map(|line| line.split(';'))
        .filter_map(|pair| pair.trim().split_once('='))
        .find_map(|(cookie_name, value)| (cookie_name == name).then_some(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_csrf_token_is_random_and_read_from_its_cookie() {
        let csrf_token = CsrfToken::random().unwrap();
        assert_ne!(Some(&csrf_token), CsrfToken::random().as_ref());
        let mut headers = HeaderMap::new();
        headers.insert(
            COOKIE,
            format!("a=b; {CSRF_COOKIE}={}", csrf_token.0)
                .parse()
                .unwrap(),
        );
        assert_eq!(CsrfToken::of(&headers), Some(csrf_token));
        headers.insert(COOKIE, format!("{CSRF_COOKIE}=short").parse().unwrap());
        assert_eq!(CsrfToken::of(&headers), None);
    }

    #[test]
    fn an_endpoint_cannot_break_out_of_a_header() {
        for good in [
            "http://localhost:8081",
            "https://codec.example.com/path/v1",
            "http://[::1]:80",
        ] {
            assert!(is_endpoint(good), "{good}");
        }
        for bad in [
            "",
            "localhost",
            "javascript:alert(1)",
            "https://a; script-src *",
            "https://a b",
            "http://",
            "https:///x",
        ] {
            assert!(!is_endpoint(bad), "{bad}");
        }
    }
}
