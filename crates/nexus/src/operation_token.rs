//! Which handler may be given an operation token.
//!
//! A handler answers the start of an asynchronous operation with an operation token, and trusts that token when it comes
//! back with a cancellation: the SDKs' handlers cancel whichever workflow it names. So a handler must get back only the
//! tokens that it gave. There are two ways in which it could get another one.
//!
//! - The importer of a history can write any token into it. So an import marks each token that it cannot trust, and a
//!   marked token is never sent. The mark is a prefix of the token itself. It therefore survives resets, backups, exports
//!   and further imports, and a node of an earlier release sends a token that no handler can read.
//! - An endpoint can be given another target while an operation is pending. So the operation records its token's source.

use mainstay_api::record::nexus_token_source::Source;
use mainstay_api::record::{NexusEndpointRecord, NexusTokenSource};
use mainstay_api::temporal::history::v1::NexusOperationStartedEventAttributes as Started;

/// The mark on a token that an import could not trust.
const UNVERIFIED_PREFIX: &str = "mainstay-unverified:";

/// The source of a token that this endpoint's handler gives now.
#[must_use]
pub fn source_at(endpoint: &NexusEndpointRecord) -> NexusTokenSource {
    let source = if endpoint.url.is_empty() {
        Source::NamespaceId(endpoint.namespace_id.clone())
    } else {
        Source::External(true)
    };
    NexusTokenSource {
        source: Some(source),
    }
}

/// Whether a token of this source may go to the handler that the endpoint has now.
#[must_use]
pub fn may_return_to(source: Option<&NexusTokenSource>, endpoint: &NexusEndpointRecord) -> bool {
    // A new URL is usually the same handler at another address, and only the operator who has set it can know.
    if !endpoint.url.is_empty() {
        return true;
    }

    match source.and_then(|source| source.source.as_ref()) {
        // The operation started before feature level 5.
        None => true,
        Some(Source::NamespaceId(id)) => *id == endpoint.namespace_id,
        Some(Source::External(_)) => false,
        // The token is known only from a history. It is this handler's if the endpoint has not changed since the start.
        Some(Source::HistoryNs(started_ns)) => {
            let last_change_ns = endpoint.created_ns.max(endpoint.modified_ns);
            last_change_ns <= *started_ns
        }
    }
}

/// Whether an import has marked this token.
#[must_use]
pub fn is_unverified(token: &str) -> bool {
    token.starts_with(UNVERIFIED_PREFIX)
}

/// Marks the token of an event, unless it is marked already.
pub fn mark_unverified(started: &mut Started) {
    for token in tokens_of(started) {
        if !token.is_empty() && !is_unverified(token) {
            token.insert_str(0, UNVERIFIED_PREFIX);
        }
    }
}

/// Removes the mark, so that an imported event can be compared with its original.
pub fn unmark(started: &mut Started) {
    for token in tokens_of(started) {
        if is_unverified(token) {
            token.drain(..UNVERIFIED_PREFIX.len());
        }
    }
}

/// Both fields in which an event can have its token.
#[expect(deprecated, reason = "older histories have the token in operation_id")]
fn tokens_of(started: &mut Started) -> [&mut String; 2] {
    [&mut started.operation_token, &mut started.operation_id]
}

#[cfg(test)]
#[allow(deprecated)]
mod tests {
    use super::*;

    #[test]
    fn workers_get_only_the_tokens_of_their_own_namespace() {
        let of_workers = |namespace_id: &str| NexusEndpointRecord {
            namespace_id: namespace_id.into(),
            created_ns: 10,
            modified_ns: 20,
            ..Default::default()
        };
        let external = NexusEndpointRecord {
            url: "https://a.example".into(),
            ..Default::default()
        };
        let from_history = |started_ns| NexusTokenSource {
            source: Some(Source::HistoryNs(started_ns)),
        };

        for (source, may_go_to_billing) in [
            (None, true),
            (Some(source_at(&of_workers("billing"))), true),
            (Some(source_at(&of_workers("shop"))), false),
            (Some(source_at(&external)), false),
            (Some(from_history(20)), true),
            (Some(from_history(19)), false),
        ] {
            let source = source.as_ref();
            let to_billing = may_return_to(source, &of_workers("billing"));
            assert_eq!(to_billing, may_go_to_billing, "{source:?}");
            assert!(may_return_to(source, &external));
        }
    }

    #[test]
    fn both_fields_are_marked_once() {
        for (operation_token, operation_id) in [("a", ""), ("", "b"), ("a", "b")] {
            let original = Started {
                operation_token: operation_token.into(),
                operation_id: operation_id.into(),
                ..Started::default()
            };

            let mut event = original.clone();
            mark_unverified(&mut event);
            mark_unverified(&mut event);
            for token in tokens_of(&mut event) {
                assert!(token.is_empty() || is_unverified(token));
            }

            unmark(&mut event);
            assert_eq!(event, original);
        }
    }
}
