//! Deduplication of commands. The outcome of a command is stored for as long as the server may
//! retry it, so a retry of an applied command gets the first reply and has no effect.
//!
//! A command id begins with the time of its first proposal, so ids sort by age. Outcomes older than
//! [`KEPT_NS`] by the shard's time are deleted, a few at every sixteenth entry, so that no entry
//! becomes slow and old rows do not pile up. The key of the last deleted row is stored, because a
//! scan from the beginning would have to skip all deleted rows each time.

use bytes::Bytes;
use mainstay_api::log::{Entry, Outcome, Reply};
use mainstay_api::wire::decode_stored;
use mainstay_base::sometimes;
use mainstay_engine::{self as engine, Error};
use mainstay_storage::StorageError;

use crate::corrupt;
use crate::keys::after;
use crate::overlay::Overlay;

/// How long an outcome is remembered, by the shard's time. Retries of a command end well before.
pub const KEPT_NS: i64 = 60_000_000_000;
/// Old outcomes are deleted by each entry whose log index is a multiple of this.
const FORGET_EVERY: u64 = 16;
/// The most outcomes that one entry deletes.
const FORGET_MAX: usize = 64;

const _: () = assert!(
    FORGET_MAX as u64 > FORGET_EVERY,
    "more outcomes would be added than are forgotten"
);

/// The id of a command that is proposed for the first time at `now_ns`.
#[must_use]
pub fn command_id(now_ns: i64, random: u64) -> Bytes {
    let mut id = Vec::with_capacity(16);
    id.extend_from_slice(&now_ns.max(0).to_be_bytes());
    id.extend_from_slice(&random.to_be_bytes());
    debug_assert_eq!(
        id.len(),
        16,
        "ids are of one length, or they would not sort by age"
    );
    id.into()
}

/// The reply that an entry's command got when it was applied before. `None` if it was not, and
/// without a lookup if the entry cannot be a retry.
pub(crate) fn recall(
    overlay: &Overlay<'_>,
    entry: &Entry,
) -> Result<Option<Result<Reply, Error>>, StorageError> {
    if entry.command_id.is_empty() || !entry.may_repeat {
        return Ok(None);
    }
    let Some(value) = overlay.value(&overlay.keys.outcome(&entry.command_id))? else {
        return Ok(None);
    };

    let outcome: Outcome = decode_stored(value).map_err(|error| corrupt("an outcome", error))?;
    Ok(Some(engine::result_of(outcome)))
}

/// Stores the reply to a command for its retries, if the command has an id.
pub(crate) fn remember(overlay: &mut Overlay<'_>, command_id: &[u8], reply: &Result<Reply, Error>) {
    debug_assert!(
        !matches!(reply, Err(Error::Moved)),
        "a retry here would not reach the shard that has the entity now"
    );

    if !command_id.is_empty() {
        overlay.put(
            overlay.keys.outcome(command_id),
            engine::encoded_outcome(reply).into(),
        );
    }
}

/// Deletes some expired outcomes, which are the replies that are kept to deduplicate commands. It acts only at every
/// `FORGET_EVERY`th log index, and goes on from the last key that it deleted.
pub(crate) fn forget(
    overlay: &mut Overlay<'_>,
    log_index: u64,
    now_ns: i64,
) -> Result<(), StorageError> {
    if !log_index.is_multiple_of(FORGET_EVERY) {
        return Ok(());
    }
    let keys = overlay.keys;
    let prefix = keys.outcomes();

    let from = match overlay.value(&keys.last_forgotten_outcome())? {
        None => prefix.clone(),
        Some(last_key) if last_key.starts_with(&prefix) => last_key.to_vec(),
        // Going on from a damaged position would delete other rows than outcomes.
        Some(_) => {
            return Err(corrupt(
                "the last forgotten outcome",
                "it is no outcome's key",
            ));
        }
    };
    // A command id begins with the time of its first proposal, so the keys sort by age.
    let expired_before_ns = now_ns.saturating_sub(KEPT_NS).max(0);
    let until = keys.outcome(&expired_before_ns.to_be_bytes());
    if from >= until {
        return Ok(());
    }

    let mut expired_keys: Vec<Vec<u8>> = Vec::new();
    overlay.visit(&from, &until.min(after(&prefix)), &mut |key, _| {
        expired_keys.push(key.to_vec());
        expired_keys.len() < FORGET_MAX
    })?;
    debug_assert!(
        expired_keys.iter().all(|key| key.starts_with(&prefix)),
        "only outcomes are forgotten"
    );

    if let Some(last_key) = expired_keys.last() {
        sometimes!("shard: old outcomes forgotten");
        overlay.put(keys.last_forgotten_outcome(), last_key.clone().into());
    }
    for key in expired_keys {
        overlay.delete(key);
    }
    Ok(())
}
