//! Protection against DNS rebinding and cross-site request forgery (CSRF).
//!
//! A browser can reach servers in its own network that the site's owner cannot. Two ways of attack are closed:
//! - an unknown name in `Host`: attackers can make a name of their own lead to this server (DNS rebinding), and then
//!   their page counts as one of this server. That is impossible with IP addresses and `localhost`.
//! - a request of another site's page that changes something: browsers send such a request without asking the server
//!   first only if its body is a form or plain text. So a body must be declared as JSON, and `Origin`, if given, must
//!   be this server.

use http::header::{CONTENT_TYPE, HOST, ORIGIN};
use http::{HeaderMap, Method, StatusCode, Uri};
use mainstay_base::wildcard;
use tonic::Code;

use crate::problem::Problem;

const SEC_FETCH_SITE: &str = "sec-fetch-site";

/// The host allowlist of one server.
#[derive(Clone, Debug)]
pub(crate) struct Guard {
    /// Patterns of host names, in lower case.
    allowed: Vec<String>,
}

impl Guard {
    pub(crate) fn new(allowed: &[String]) -> Self {
        Self {
            allowed: allowed
                .iter()
                .map(|pattern| pattern.to_ascii_lowercase())
                .collect(),
        }
    }

    /// Checks the head of a request, before its body is read.
    ///
    /// # Errors
    /// If the host is not allowed, or the request is a cross-origin write.
    pub(crate) fn check(
        &self,
        method: &Method,
        uri: &Uri,
        headers: &HeaderMap,
    ) -> Result<(), Problem> {
        let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
        let authority = uri
            .authority()
            .map(|authority| authority.as_str())
            .or_else(|| text(HOST.as_str()));

        // A request without a host cannot come from a browser, only from a very old client.
        let Some(authority) = authority else {
            return Ok(());
        };
        if !self.is_allowed_host(authority) {
            return Err(Problem::new(
                Code::PermissionDenied,
                format!(
                    "Host not allowed: {}; add it to --http-allowed-hosts",
                    host_of(authority)
                ),
            ));
        }

        if matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS) {
            return Ok(());
        }

        let is_cross_site =
            text(SEC_FETCH_SITE).is_some_and(|site| !matches!(site, "same-origin" | "none"));
        let has_foreign_origin =
            text(ORIGIN.as_str()).is_some_and(|origin| !self.is_trusted_origin(origin, authority));
        if is_cross_site || has_foreign_origin {
            return Err(Problem::new(
                Code::PermissionDenied,
                "cross-origin requests are not allowed",
            ));
        }
        Ok(())
    }

    /// Whether the host is an IP address, a name of this machine (`localhost`), or on the allowlist.
    fn is_allowed_host(&self, authority: &str) -> bool {
        let name = host_of(authority).to_ascii_lowercase();
        let address = name.trim_start_matches('[').trim_end_matches(']');
        address.parse::<std::net::IpAddr>().is_ok()
            || name == "localhost"
            || name.ends_with(".localhost")
            || self.is_listed(&name)
    }

    fn is_listed(&self, name: &str) -> bool {
        self.allowed
            .iter()
            .any(|pattern| wildcard::matches(pattern, name))
    }

    /// Whether an `Origin` is the server that the request addresses, or on the allowlist.
    fn is_trusted_origin(&self, origin: &str, authority: &str) -> bool {
        let Some((_, origin_authority)) = origin.split_once("://") else {
            return false;
        };
        origin_authority.eq_ignore_ascii_case(authority)
            || self.is_listed(&host_of(origin_authority).to_ascii_lowercase())
    }
}

/// Checks that a body is declared as JSON.
///
/// # Errors
/// If its `Content-Type` is another, or missing.
pub(crate) fn expect_json(headers: &HeaderMap) -> Result<(), Problem> {
    let media_type = headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let media_type = media_type
        .split(';')
        .next()
        .unwrap_or_default()
        .trim()
        .to_ascii_lowercase();
    if media_type
        .strip_prefix("application/json")
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('+'))
    {
        return Ok(());
    }

    let declared = if media_type.is_empty() {
        "none".to_owned()
    } else {
        media_type
    };
    let text = format!("the body must have the Content-Type application/json, not {declared}");
    Err(Problem::invalid(text).with(StatusCode::UNSUPPORTED_MEDIA_TYPE))
}

/// An authority without its port.
fn host_of(authority: &str) -> &str {
    // The colons inside the brackets of an IPv6 address begin no port.
    let bracket = authority.rfind(']').map_or(0, |at| at + 1);
    match authority[bracket..].rfind(':') {
        Some(colon) => &authority[..bracket + colon],
        None => authority,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    fn admits(allowed: &[&str], method: Method, headers: &[(&'static str, &'static str)]) -> bool {
        let allowed: Vec<String> = allowed.iter().map(ToString::to_string).collect();
        let map = headers
            .iter()
            .map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value)))
            .collect();
        Guard::new(&allowed)
            .check(&method, &Uri::from_static("/"), &map)
            .is_ok()
    }

    #[test]
    fn a_name_that_is_not_ours_is_refused() {
        for host in [
            "localhost",
            "LOCALHOST:7243",
            "127.0.0.1:1",
            "[::1]:7243",
            "10.0.0.1",
            "ui.localhost:80",
            "[::1]",
        ] {
            assert!(admits(&[], Method::GET, &[("host", host)]), "{host}");
        }
        for host in [
            "evil.example",
            "localhost.evil.example",
            "127.0.0.1.nip.io:7243",
            "",
            "xlocalhost",
        ] {
            assert!(!admits(&[], Method::GET, &[("host", host)]), "{host}");
        }
        assert!(admits(&[], Method::GET, &[]));
        assert!(admits(
            &["Flow.Example"],
            Method::GET,
            &[("host", "flow.example:80")]
        ));
        assert!(admits(
            &["*.example"],
            Method::GET,
            &[("host", "a.b.example")]
        ));
        assert!(!admits(&["*.example"], Method::GET, &[("host", "example")]));
        assert!(admits(&["*"], Method::GET, &[("host", "anything")]));
        assert!(admits(&["a*b*c"], Method::GET, &[("host", "a-b-b-c")]));
        assert!(!admits(&["a*b*c"], Method::GET, &[("host", "a-c")]));
        assert!(!admits(&["ab*bc"], Method::GET, &[("host", "abc")]));
    }

    #[test]
    fn what_changes_something_must_not_come_from_another_site() {
        let host = ("host", "localhost:7243");
        assert!(admits(&[], Method::POST, &[host]));
        assert!(admits(
            &[],
            Method::POST,
            &[host, ("origin", "http://localhost:7243")]
        ));
        assert!(!admits(
            &[],
            Method::POST,
            &[host, ("origin", "http://localhost:3000")]
        ));
        assert!(!admits(&[], Method::POST, &[host, ("origin", "null")]));
        assert!(!admits(
            &[],
            Method::DELETE,
            &[host, ("sec-fetch-site", "cross-site")]
        ));
        assert!(admits(
            &[],
            Method::GET,
            &[host, ("sec-fetch-site", "cross-site")]
        ));
        assert!(admits(
            &["ui.example"],
            Method::POST,
            &[host, ("origin", "https://ui.example")]
        ));
    }

    #[test]
    fn a_body_says_that_it_is_json() {
        let with = |media_type: &'static str| {
            HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(media_type))])
        };
        for good in [
            "application/json",
            "application/json; charset=utf-8",
            "Application/JSON+no-payload-shorthand",
        ] {
            assert!(expect_json(&with(good)).is_ok(), "{good}");
        }
        for bad in [
            "text/plain",
            "application/x-www-form-urlencoded",
            "application/jsonx",
            "",
        ] {
            assert!(expect_json(&with(bad)).is_err(), "{bad}");
        }
        assert!(expect_json(&HeaderMap::new()).is_err());
    }
}
