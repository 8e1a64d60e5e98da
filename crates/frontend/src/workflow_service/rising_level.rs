//! Refusals of a node that may not have learned of a new feature level yet.
//!
//! A node agrees to a level before that comes into force, and learns of the rise from its replica of the metadata. If that is
//! behind or being rebuilt, the node would refuse for good what the other nodes accept.

use mainstay_engine::Error;

use crate::status::Refusal;

/// How a refusal ends if its feature needs a higher level.
const NEEDS_UPGRADE: &str = "once all nodes of the cluster are upgraded";

/// Turns a refusal that a higher level may lift into one that clients repeat. A feature that the level lacks often counts as
/// switched off, which is UNIMPLEMENTED.
pub(super) fn as_retryable(refusal: Refusal) -> Refusal {
    let text = match &refusal {
        Refusal::Error(Error::Unimplemented(text)) => text,
        Refusal::Error(Error::FailedPrecondition(text)) if text.ends_with(NEEDS_UPGRADE) => text,
        _ => return refusal,
    };

    let text = format!(
        "{}. The feature level is rising, and this node may not know the new one yet",
        text.trim_end_matches('.')
    );
    Error::Unavailable(text).into()
}
