//! The allowlist of callback URLs. Users choose them, so without one they could make the server call anything in its network (SSRF).

use std::fmt;

use http::Uri;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::Deserialize;

use crate::server::Route;

/// The callback URL that means this cluster itself.
pub const SYSTEM_CALLBACK: &str = "temporal://system";
/// Longest callback URL, in bytes.
const URL_SIZE_MAX: usize = 1_000;
const UNPRINTABLE: &AsciiSet = &CONTROLS.add(b' ');

/// Scheme, host and port of a URL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    has_tls: bool,
    /// In lower case.
    host: String,
    port: u16,
}

impl Origin {
    /// Parses the origin of a URL. `None` unless the URL is http or https, and has a plain host.
    ///
    /// URL parsers differ on user names, backslashes and escapes in a host, and the client must connect
    /// to the host that was checked here.
    #[must_use]
    pub fn of(url: &str) -> Option<Self> {
        let uri: Uri = url.parse().ok()?;
        let has_tls = match uri.scheme_str()? {
            "https" => true,
            "http" => false,
            _ => return None,
        };

        let authority = uri.authority()?;
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._:[]".contains(c);
        let host = authority.host().to_ascii_lowercase();
        if host.is_empty() || !authority.as_str().chars().all(is_plain) {
            return None;
        }

        let port = match &authority.as_str()[host.len()..] {
            "" => default_port(has_tls),
            port => port.strip_prefix(':')?.parse().ok()?,
        };
        Some(Self {
            has_tls,
            host,
            port,
        })
    }

    /// Whether the host is `localhost` or a loopback address.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        let host = self.host.trim_matches(['[', ']']);
        host == "localhost"
            || host
                .parse()
                .is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}://{}:{}",
            if self.has_tls { "https" } else { "http" },
            self.host,
            self.port
        )
    }
}

fn default_port(has_tls: bool) -> u16 {
    if has_tls { 443 } else { 80 }
}

/// One rule of `callback.allowedAddresses`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct AllowedAddress {
    /// `host:port`, or a host on its default port; `*` stands for any text.
    #[serde(alias = "pattern")]
    pub pattern: String,
    /// Whether plain HTTP is allowed, too.
    #[serde(default, alias = "allowInsecure", alias = "allowinsecure")]
    pub allow_insecure: bool,
}

impl AllowedAddress {
    /// Whether the pattern matches the origin's host and port. The caller checks the scheme.
    fn matches(&self, origin: &Origin) -> bool {
        let pattern = self.pattern.to_ascii_lowercase();
        let matches = |text: &str| mainstay_base::wildcard::matches(&pattern, text);
        matches(&format!("{}:{}", origin.host, origin.port))
            || (origin.port == default_port(origin.has_tls) && matches(&origin.host))
    }
}

/// Whether a path is one of the two routes that take completions. No handler listens there.
#[must_use]
pub fn is_completion_path(path: &str) -> bool {
    // The HTTP client reads a backslash as a slash, and would send the request to another path.
    matches!(Route::of(path), Some(Route::Callback(_))) && !path.contains('\\')
}

/// What the external endpoints at one origin mean for the callbacks of one namespace.
#[derive(Clone, Copy, Debug, Default)]
pub struct EndpointsAtOrigin {
    /// Whether an endpoint opens the origin to the namespace, without a rule of the allowlist.
    pub opens: bool,
    /// Whether the namespace is not among the callers of some endpoint there.
    pub excludes: bool,
}

/// Checks whether a namespace may have a callback sent to `url`. It may if a rule of `allowed` matches, or a Nexus
/// endpoint at the URL's origin opens that origin to it. `endpoints_at` says whether one does, and whether an endpoint
/// there excludes the namespace from its callers.
///
/// # Errors
/// The message for the caller, in Temporal's words where it has the same check.
pub fn check_callback(
    url: &str,
    allowed: &[AllowedAddress],
    endpoints_at: impl Fn(&Origin) -> EndpointsAtOrigin,
) -> Result<(), String> {
    let invalid = |why: String| Err(format!("invalid url: {why}"));
    if url.len() > URL_SIZE_MAX {
        return invalid(format!(
            "url length longer than max length allowed of {URL_SIZE_MAX}"
        ));
    }
    if url == SYSTEM_CALLBACK {
        return Ok(());
    }

    let Some(origin) = Origin::of(url) else {
        return invalid(match url.split_once("://") {
            Some(("http" | "https", rest)) if rest.is_empty() || rest.starts_with('/') => {
                "missing host".into()
            }
            // Not quoted: it may hold a password.
            Some(("http" | "https", _)) => "it is malformed, or contains a user name".into(),
            _ => format!("unknown scheme: {}", utf8_percent_encode(url, UNPRINTABLE)),
        });
    };

    // A callback is a POST with a body that its workflow chooses, so a handler would take it for a call. Servers differ in
    // which paths they treat as equal, so the whole origin is closed and not only the endpoint's path.
    let endpoints = endpoints_at(&origin);
    let is_completion_route = url
        .parse::<Uri>()
        .is_ok_and(|uri| is_completion_path(uri.path()));
    if endpoints.excludes && !is_completion_route {
        return invalid(format!(
            "{origin} is the origin of a Nexus endpoint that this namespace may not call"
        ));
    }

    let rules: Vec<&AllowedAddress> = allowed
        .iter()
        .filter(|rule| rule.matches(&origin))
        .collect();
    let is_allowed_by_rule = rules
        .iter()
        .any(|rule| origin.has_tls || rule.allow_insecure);
    if endpoints.opens || is_allowed_by_rule {
        Ok(())
    } else if rules.is_empty() {
        invalid(format!(
            "url does not match any configured callback address: {url}"
        ))
    } else {
        invalid(format!(
            "callback address does not allow insecure connections: {url}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(pattern: &str, allow_insecure: bool, url: &str) -> bool {
        check_callback(
            url,
            &[AllowedAddress {
                pattern: pattern.into(),
                allow_insecure,
            }],
            |_| EndpointsAtOrigin::default(),
        )
        .is_ok()
    }

    #[test]
    fn a_rule_names_host_and_port() {
        assert!(
            allows("a.example", false, "https://A.example/x")
                && allows("a.example:443", false, "https://a.example")
        );
        assert!(
            allows("*.example:*", true, "http://a.b.example:81/")
                && allows("[::1]:*", true, "http://[::1]:81")
        );
        assert!(
            !allows("a.example", false, "https://a.example:444")
                && !allows("a.example", false, "http://a.example")
        );
        assert!(
            !allows("*.example", true, "http://example")
                && !allows("a.example", true, "http://a.example.org")
        );
    }

    #[test]
    fn a_host_cannot_be_disguised() {
        for url in [
            "http://a.example@b.example/",
            "http://a.example:80@b.example/",
            "http://b.example\\.a.example/",
            "http://b.example#.a.example/",
            "http://b.example?.a.example/",
            "http://b.example%2f.a.example/",
            "http://a.example:99999/",
        ] {
            assert!(!allows("*a.example*", true, url), "{url}");
        }
    }

    #[test]
    fn an_endpoint_allows_its_own_origin_only() {
        let endpoint = Origin::of("http://b.example:7243/nexus/endpoints/1/services").unwrap();
        let endpoints_at = |origin: &Origin| EndpointsAtOrigin {
            opens: *origin == endpoint,
            excludes: false,
        };
        let allows = |url| check_callback(url, &[], endpoints_at).is_ok();
        assert!(allows("http://b.example:7243/nexus/callback") && allows(SYSTEM_CALLBACK));
        assert!(!allows("http://b.example:7233/") && !allows("https://b.example:7243/"));
    }
}
