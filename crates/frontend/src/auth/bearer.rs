//! Bearer credentials: parses the `authorization` header and verifies API keys against their stored records.

use std::borrow::Cow;

use mainstay_access::{ApiKey, Caller, CallerKind, is_api_key};
use mainstay_api::record::KeyRecord;
use mainstay_base::Timestamp;
use mainstay_node::service::Access;

const BEARER: &[u8] = b"bearer ";

/// The content of an `authorization` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bearer<'a> {
    /// One of our API keys.
    Key(&'a str),
    /// Any other bearer token, such as a JWT.
    Token(&'a str),
    /// An unsupported scheme, or not UTF-8.
    Other,
}

impl<'a> Bearer<'a> {
    /// Classifies a header's value. An API key is recognised with or without the `Bearer` scheme.
    pub(super) fn of(value: &'a [u8]) -> Self {
        match std::str::from_utf8(without_scheme(value)) {
            Ok(token) if is_api_key(token) => Self::Key(token),
            Ok(token) if is_bearer(value) => Self::Token(token),
            _ => Self::Other,
        }
    }
}

/// Whether the header is effectively absent: clients with an empty API key send `Bearer` alone.
pub(super) fn is_empty(value: &[u8]) -> bool {
    value.trim_ascii().is_empty() || value.trim_ascii().eq_ignore_ascii_case(BEARER.trim_ascii())
}

/// Whether the header starts like one of our API keys, even a truncated one. Reads only the first bytes.
pub(super) fn is_key(value: &[u8]) -> bool {
    let token = without_scheme(value);
    let mut readable = token[..token.len().min(16)].utf8_chunks();
    readable
        .next()
        .is_some_and(|first| is_api_key(first.valid()))
}

/// Whether the header starts with the `Bearer` scheme, in any case.
fn is_bearer(value: &[u8]) -> bool {
    value
        .get(..BEARER.len())
        .is_some_and(|scheme| scheme.eq_ignore_ascii_case(BEARER))
}

/// The header without a `Bearer` scheme and without surrounding white space.
fn without_scheme(value: &[u8]) -> &[u8] {
    if is_bearer(value) {
        value[BEARER.len()..].trim_ascii()
    } else {
        value.trim_ascii()
    }
}

/// Why an API key was rejected. The text goes to the log, not to the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyError {
    /// Revoked, expired or rotated out. This is final even if the node's view is stale.
    Invalidated(String),
    /// Unknown to this node, whose view may be stale.
    Unknown(String),
}

/// Verifies a key against its record and returns the caller that it identifies.
pub(super) fn verify_key(
    key: &ApiKey,
    record: &KeyRecord,
    now: Timestamp,
) -> Result<Caller, KeyError> {
    let name = &record.name;
    if let Some(end) = invalidity(record, now) {
        return Err(KeyError::Invalidated(format!("the API key {name} {end}")));
    }

    // If several stored secrets match, the one that is valid longest counts.
    let matching_secrets = record
        .secrets
        .iter()
        .filter(|secret| key.matches(&secret.hash));
    let Some(secret) = matching_secrets
        .max_by_key(|secret| time(secret.until_ns).unwrap_or(Timestamp::from_nanos(i64::MAX)))
    else {
        return Err(KeyError::Unknown(format!(
            "wrong secret for the API key {name}"
        )));
    };

    let replaced_at = time(secret.until_ns);
    if replaced_at.is_some_and(|until| until <= now) {
        return Err(KeyError::Invalidated(format!(
            "the API key {name} was rotated, and this secret has expired"
        )));
    }

    Ok(Caller {
        kind: CallerKind::Key,
        name: name.clone(),
        key_id: record.id.clone(),
        // Roles that only a newer release knows grant nothing here.
        grants: record
            .grants
            .iter()
            .filter_map(|grant| grant.parse().ok())
            .collect(),
        until: [time(record.expires_ns), replaced_at]
            .into_iter()
            .flatten()
            .min(),
    })
}

/// Why a pre-authenticated caller's key is no longer valid, if so. A key without a record is left to the transport that
/// authenticated it.
pub(super) fn key_invalidity(access: &Access, caller: &Caller, now: Timestamp) -> Option<String> {
    let record = access.keys.get(&caller.key_id)?;
    invalidity(record, now).map(|end| format!("the API key {} {end}", record.name))
}

/// The caller without the grants that its key has lost since it was authenticated, by a revocation or with a namespace.
pub(crate) fn with_current_grants<'a>(access: &Access, caller: &'a Caller) -> Cow<'a, Caller> {
    let Some(record) = access.keys.get(&caller.key_id) else {
        return Cow::Borrowed(caller);
    };
    let is_revoked = record.revoked_ns != 0;
    if !is_revoked && record.ended_grants.is_empty() {
        return Cow::Borrowed(caller);
    }

    let mut current = caller.clone();
    current
        .grants
        .retain(|grant| !is_revoked && record.grants.contains(&grant.to_string()));
    Cow::Owned(current)
}

/// Whether a key was revoked or has expired, as the end of a sentence.
pub(crate) fn invalidity(record: &KeyRecord, now: Timestamp) -> Option<&'static str> {
    if record.revoked_ns != 0 {
        return Some("was revoked");
    }
    if time(record.expires_ns).is_some_and(|end| end <= now) {
        return Some("has expired");
    }
    None
}

/// A record's timestamp, where 0 means unset.
fn time(nanos: i64) -> Option<Timestamp> {
    (nanos != 0).then_some(Timestamp::from_nanos(nanos))
}

#[cfg(test)]
mod tests {
    use mainstay_api::record::KeySecret;

    use super::*;

    #[test]
    fn api_keys_tokens_and_empty_headers_are_distinguished() {
        let key = ApiKey::new([1, 2, 3]).reveal();
        for value in [
            format!("Bearer {key}"),
            format!("bearer  {key} "),
            key.clone(),
        ] {
            assert_eq!(Bearer::of(value.as_bytes()), Bearer::Key(&key), "{value}");
            assert!(is_key(value.as_bytes()) && !is_empty(value.as_bytes()));
        }
        assert_eq!(Bearer::of(b"Bearer eyJh.b.c"), Bearer::Token("eyJh.b.c"));
        assert!(
            is_key(b"Bearer mainstay_x") && is_key("mainstay_\u{e9}\u{e9}\u{e9}\u{e9}".as_bytes())
        );
        assert!(!is_key(b"Bearer eyJhbGciOiJSUzI1NiIsImtpZCI6IjEifQ.b.c") && !is_key(b"x"));
        assert_eq!(
            [Bearer::of(b"Basic eyJh"), Bearer::of(b"Bearer \xff")],
            [Bearer::Other; 2]
        );
        assert!(
            is_empty(b"") && is_empty(b"Bearer") && is_empty(b"Bearer ") && !is_empty(b"Bearer x")
        );
    }

    #[test]
    fn a_key_is_valid_until_it_is_revoked_rotated_or_expired() {
        let at = |seconds: i64| Timestamp::from_parts(1_000_000 + seconds, 0);
        let (old, new) = (ApiKey::new([1, 2, 3]), ApiKey::new([4, 5, 3]));
        let secret = |key: &ApiKey, until_ns| KeySecret {
            hash: key.hash().to_vec().into(),
            until_ns,
        };
        let record = KeyRecord {
            id: old.id().into(),
            name: "billing".into(),
            secrets: vec![secret(&new, 0), secret(&old, at(10).as_nanos())],
            grants: vec!["billing:worker".into(), "billing:emperor".into()],
            expires_ns: at(100).as_nanos(),
            ..KeyRecord::default()
        };
        let invalid = |text: &str| Err(KeyError::Invalidated(text.into()));
        let identity =
            |key: &ApiKey, record: &KeyRecord, seconds| verify_key(key, record, at(seconds));
        let caller = identity(&new, &record, 0).unwrap();
        assert_eq!(
            (caller.name.as_str(), caller.until, caller.grants.len()),
            ("billing", Some(at(100)), 1)
        );
        assert_eq!(identity(&old, &record, 0).unwrap().until, Some(at(10)));
        assert_eq!(
            identity(&old, &record, 10),
            invalid("the API key billing was rotated, and this secret has expired")
        );
        assert_eq!(
            identity(&new, &record, 100),
            invalid("the API key billing has expired")
        );
        let foreign = identity(&ApiKey::new([9, 9, 3]), &record, 0);
        assert_eq!(
            foreign,
            Err(KeyError::Unknown(
                "wrong secret for the API key billing".into()
            ))
        );
        let revoked = KeyRecord {
            revoked_ns: 1,
            ..record
        };
        assert_eq!(
            identity(&new, &revoked, 0),
            invalid("the API key billing was revoked")
        );
    }
}
