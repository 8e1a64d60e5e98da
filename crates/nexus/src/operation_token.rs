//! Operation tokens in imported histories.
//!
//! A handler answers the start of an asynchronous operation with an operation token, and trusts that token when it comes
//! back with a cancellation: the SDKs' handlers cancel whichever workflow it names. The importer of a history can write
//! any token into it. So an import marks each token that it cannot trust, and a marked token is never sent.
//!
//! The mark is a prefix of the token itself. It therefore survives resets, backups, exports and further imports, and a
//! node of an earlier release sends a token that no handler can read.

use mainstay_api::temporal::history::v1::NexusOperationStartedEventAttributes as Started;

const UNVERIFIED_PREFIX: &str = "mainstay-unverified:";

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

#[expect(deprecated, reason = "older histories have the token in operation_id")]
fn tokens_of(started: &mut Started) -> [&mut String; 2] {
    [&mut started.operation_token, &mut started.operation_id]
}

#[cfg(test)]
#[allow(deprecated)]
mod tests {
    use super::*;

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
