//! Redaction of the credentials in Nexus headers and URLs, for callers that may only read.
//!
//! No list of names can tell which header or which part of a URL is a secret. So everything is redacted that is not known
//! to be harmless.

use std::collections::BTreeMap;

use mainstay_api::close_rules::NOTICE_URL;
use mainstay_api::temporal::common::v1::callback;

use crate::address::{self, Origin, SYSTEM_CALLBACK};
use crate::header::OPERATION_TOKEN;

/// What stands in place of a secret.
pub const REDACTED: &str = "[redacted]";

/// These headers name an operation, and the operation's caller sees their values in its own history.
const PUBLIC_HEADERS: [&str; 2] = [OPERATION_TOKEN, "nexus-operation-id"];

/// Replaces the values of headers. Their names stay.
pub fn headers(headers: &mut BTreeMap<String, String>) {
    for (name, value) in headers {
        if !PUBLIC_HEADERS.contains(&name.as_str()) {
            REDACTED.clone_into(value);
        }
    }
}

/// Redacts the path and the query of a URL, since webhooks have their secrets in either. A URL that has only its
/// origin, or the path of the completion route, stays as it is.
#[must_use]
pub fn url(url: &str) -> String {
    // These URLs are constants of the server, by which clients tell the kinds of callbacks apart.
    let is_reserved = url == SYSTEM_CALLBACK || url == NOTICE_URL;
    if url.is_empty() || is_reserved {
        return url.to_owned();
    }

    // A URL without a valid origin may have a password before its host.
    let has_plain_host = Origin::of(url).is_some();
    let Some((scheme, after_scheme)) = url.split_once("://").filter(|_| has_plain_host) else {
        return REDACTED.to_owned();
    };

    let host_end = after_scheme
        .find(['/', '?', '#'])
        .unwrap_or(after_scheme.len());
    let (host, rest) = after_scheme.split_at(host_end);
    let is_only_origin = matches!(rest, "" | "/");
    let is_only_completion_route = !rest.contains(['?', '#']) && address::is_completion_path(rest);
    if is_only_origin || is_only_completion_route {
        url.to_owned()
    } else {
        format!("{scheme}://{host}/{REDACTED}")
    }
}

/// The destination of a call, which is an endpoint's name or a callback's scheme and host, for logs and metrics. A
/// callback that came with an imported history may have a password before its host.
#[must_use]
pub fn destination(destination: &str) -> &str {
    if destination.contains('@') {
        REDACTED
    } else {
        destination
    }
}

/// Whether a URL is the result of [`url`], and so leads nowhere.
#[must_use]
pub fn is_redacted_url(url: &str) -> bool {
    url.ends_with(REDACTED)
}

/// Redacts the URL and the headers of a callback.
pub fn callback(callback: &mut callback::Nexus) {
    callback.url = url(&callback.url);
    headers(&mut callback.header);
}

/// Whether [`callback`] has redacted a part of this callback.
#[must_use]
pub fn is_redacted_callback(callback: &callback::Nexus) -> bool {
    is_redacted_url(&callback.url) || callback.header.values().any(|value| value == REDACTED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_keeps_its_origin_and_known_routes() {
        for public in [
            "temporal://system",
            "https://a.example",
            "https://a.example:7243/",
            "https://a.example/nexus/callback",
            "http://[::1]:80/namespaces/shop/nexus/callback",
        ] {
            assert_eq!(url(public), public);
            assert!(!is_redacted_url(public));
        }

        for (secret, shown) in [
            ("https://a/hooks/SECRET", "https://a/[redacted]"),
            ("https://a:1?code=SECRET", "https://a:1/[redacted]"),
            ("https://a/#SECRET", "https://a/[redacted]"),
            ("https://a/nexus/callback?SECRET", "https://a/[redacted]"),
            (
                "https://a/namespaces/?SECRET/nexus/callback",
                "https://a/[redacted]",
            ),
            ("https://user:SECRET@a/", "[redacted]"),
            ("SECRET", "[redacted]"),
        ] {
            assert_eq!(url(secret), shown);
            assert!(is_redacted_url(shown));
        }
    }

    #[test]
    fn a_reader_can_tell_a_close_notice_from_other_callbacks() {
        let mut notice = callback::Nexus {
            url: "mainstay://close-notice".into(),
            ..callback::Nexus::default()
        };

        super::callback(&mut notice);

        assert_eq!(notice.url, "mainstay://close-notice");
        assert_eq!(url("mainstay://close-notice/SECRET"), REDACTED);
    }

    #[test]
    fn only_the_operations_own_name_stays_in_headers() {
        let header = ["authorization", "x-api-key", OPERATION_TOKEN]
            .map(|name| (name.to_owned(), "value".to_owned()));
        let mut target = callback::Nexus {
            url: SYSTEM_CALLBACK.into(),
            header: header.into(),
        };
        assert!(!is_redacted_callback(&target));

        callback(&mut target);
        let values: Vec<&str> = target.header.values().map(String::as_str).collect();
        assert_eq!(values, [REDACTED, "value", REDACTED]);
        assert!(is_redacted_callback(&target));
    }
}
