//! A state from another replica is stored beside this node's own until it is whole. Then it replaces the own state.
//!
//! Everything is in the state store, which makes batches durable in order. So after a crash the store has one of these:
//!
//! - parts without the *installing* flag: the state did not arrive whole, or was not accepted. The next start deletes the parts.
//! - parts with the flag: they are whole, and the replica's own rows are the old ones, some of the new ones, or all. The next start
//!   installs the parts again.
//!
//! The log is purged up to the new state before the flag is removed, since a group does not start with a state that is
//! ahead of its log.

use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use mainstay_base::{Reason, sometimes};
use mainstay_runtime::Runtime;
use mainstay_storage::{StateBatch, StateView, StorageError};
use xxhash_rust::xxh3::Xxh3;

use crate::log::Log;
use crate::log::group_log::GroupLog;
use crate::state::dormant;
use crate::state::machine::StateRange;
use crate::state::snapshot::{self, End, Part};
use crate::wire::codec::{self, AppliedPosition};
use crate::wire::types::StagedSnapshot;

/// The first bytes of the keys that this module uses. No machine's keys begin so.
const SPACE: [u8; 4] = [0xff; 4];
/// The key kind of the *installing* flag, whose value is the number of parts.
const INSTALLING: u8 = 0;
/// The key kind of a staged part.
const PART: u8 = 1;
/// The key kind of a persisted quarantine, whose value is the reason.
const QUARANTINE: u8 = 2;
/// The key kind of the flag that the replica is dormant.
const DORMANT: u8 = 3;

/// The key of one of this module's rows. `number` is a part's number, and 0 for the other kinds.
fn key(group: u32, kind: u8, number: u64) -> Vec<u8> {
    let mut key = Vec::with_capacity(17);
    key.extend_from_slice(&SPACE);
    key.extend_from_slice(&group.to_be_bytes());
    key.push(kind);
    key.extend_from_slice(&number.to_be_bytes());
    key
}

/// The receiver's record of a snapshot transfer that is under way.
pub(crate) struct IncomingSnapshot {
    /// The sender's node.
    pub from: u64,
    /// The transfer's id.
    pub transfer: u64,
    /// How far the state has applied the log.
    pub position: AppliedPosition,
    /// The number of the part that is expected next.
    next: u64,
    /// The running hash of the parts so far.
    digest: Xxh3,
}

fn corrupt(reason: &str) -> StorageError {
    StorageError::Corrupt(format!("a state from another replica: {reason}"))
}

impl IncomingSnapshot {
    pub fn new(from: u64, transfer: u64, position: Bytes) -> Result<Self, StorageError> {
        let position = codec::read_position(position)?;
        Ok(Self {
            from,
            transfer,
            position,
            next: 0,
            digest: Xxh3::new(),
        })
    }

    /// Accepts the next part of a snapshot, and returns the batch that stores it beside the replica's own rows. Fails
    /// if it is out of order, or has keys outside `range`.
    pub fn part(
        &mut self,
        group: u32,
        range: &StateRange,
        part: Part,
    ) -> Result<StateBatch, StorageError> {
        if part.number != self.next {
            return Err(corrupt(&format!(
                "snapshot chunk out of order: expected {}, got {}",
                self.next, part.number
            )));
        }

        // All groups share the store, so a key outside the range would overwrite another group's row.
        let is_in_range = |(key, _): &(Vec<u8>, Bytes)| *key >= range.from && *key < range.to;
        if !snapshot::rows(part.rows.clone())?.iter().all(is_in_range) {
            return Err(corrupt("rows of another group"));
        }
        debug_assert!(range.from < range.to, "a group has keys of its own");

        self.digest.update(&part.rows);
        self.next += 1;

        let mut batch = StateBatch::new();
        batch.put(key(group, PART, part.number), part.rows);
        Ok(batch)
    }

    /// Checks the number and the hash of the parts that have arrived against the sender's.
    pub fn end(&self, end: &End) -> Result<StagedSnapshot, StorageError> {
        if (end.parts, end.digest) != (self.next, self.digest.digest()) {
            return Err(corrupt("something is missing"));
        }
        Ok(StagedSnapshot { parts: end.parts })
    }
}

/// Why the replica was in quarantine when the process ended, if it was.
pub(crate) fn stored_quarantine(
    group: u32,
    range: &StateRange,
) -> Result<Option<String>, StorageError> {
    let reason = range.store.get(&key(group, QUARANTINE, 0))?;
    let reason = reason.map(|reason| String::from_utf8_lossy(&reason).into_owned());
    // A quarantine for a deeply nested entry does not outlast a restart. Nothing is wrong with such a replica: its state
    // ends before the entry, and its log has the rest.
    Ok(reason.filter(|reason| Reason::of(reason) != Some(Reason::DeepEntry)))
}

/// The keys of a group's flags and of the parts of a state that arrives.
pub(crate) fn keys_of(group: u32) -> Range<Vec<u8>> {
    key(group, INSTALLING, 0)..key(group, u8::MAX, 0)
}

/// Persists that the replica is in quarantine. Durable when this returns.
pub(crate) fn store_quarantine(
    group: u32,
    range: &StateRange,
    reason: &str,
) -> Result<(), StorageError> {
    let mut batch = StateBatch::new();
    batch.put(key(group, QUARANTINE, 0), reason.to_owned());
    range.store.write(batch)?;
    range.store.flush()
}

/// Whether the replica was dormant when the process ended.
pub(crate) fn is_dormant(group: u32, range: &StateRange) -> Result<bool, StorageError> {
    Ok(range.store.get(&key(group, DORMANT, 0))?.is_some())
}

/// Deletes the state of a replica, but not its applied position, and stores that the replica is dormant.
pub(crate) fn make_dormant(group: u32, range: &StateRange) -> Result<(), StorageError> {
    // That it is dormant is stored first. A crash in between leaves a dormant replica with rows, and they are deleted
    // the next time.
    let mut batch = StateBatch::new();
    batch.put(key(group, DORMANT, 0), Bytes::from_static(b"parked"));
    range.store.write(batch)?;
    range.store.write(dormant::removal(range))?;
    range.store.flush()
}

/// Deletes what [`store_quarantine`] stored.
pub(crate) fn delete_quarantine(group: u32, range: &StateRange) -> Result<(), StorageError> {
    let mut batch = StateBatch::new();
    batch.delete(key(group, QUARANTINE, 0));
    range.store.write(batch)
}

/// The batch that deletes all staged parts of a group.
pub(crate) fn discard(group: u32) -> StateBatch {
    let mut batch = StateBatch::new();
    batch.delete_range(key(group, PART, 0), key(group, PART + 1, 0));
    batch
}

/// Whether the rows of a group are being replaced by those of another replica, so that some may be missing.
///
/// # Errors
/// If that cannot be read.
pub fn is_being_replaced(view: &dyn StateView, group: u32) -> Result<bool, StorageError> {
    Ok(view.get(&key(group, INSTALLING, 0))?.is_some())
}

/// Whether the replica of a group is dormant in this view. It then keeps its applied position without its rows.
///
/// # Errors
/// If that cannot be read.
pub fn is_dormant_in(view: &dyn StateView, group: u32) -> Result<bool, StorageError> {
    Ok(view.get(&key(group, DORMANT, 0))?.is_some())
}

/// The install that a crash interrupted, if there is one.
pub(crate) fn interrupted(
    group: u32,
    range: &StateRange,
) -> Result<Option<StagedSnapshot>, StorageError> {
    let Some(parts) = range.store.get(&key(group, INSTALLING, 0))? else {
        return Ok(None);
    };
    let parts = <[u8; 8]>::try_from(parts.as_ref())
        .map_err(|_| corrupt("the number of its parts is damaged"))?;
    Ok(Some(StagedSnapshot {
        parts: u64::from_be_bytes(parts),
    }))
}

/// Deletes the parts of an install that was never begun, if there are any.
pub(crate) fn forget(group: u32, range: &StateRange) -> Result<(), StorageError> {
    let mut has_parts = false;
    range.store.scan(
        &key(group, PART, 0),
        &key(group, PART + 1, 0),
        &mut |_, _| {
            has_parts = true;
            false
        },
    )?;

    sometimes!(has_parts, "snapshot: staged parts discarded at the start");
    if has_parts {
        range.store.write(discard(group))
    } else {
        Ok(())
    }
}

/// Replaces the state of a replica in quarantine, and returns the new applied position. Unlike [`run`] it does not
/// purge the log, which has everything up to the new state and beyond.
pub(crate) async fn rebuild<R: Runtime>(
    group: u32,
    range: StateRange,
    staged: StagedSnapshot,
) -> Result<AppliedPosition, StorageError> {
    R::disk(move || {
        replace(group, &range, &staged)?;
        range.store.flush()?;
        let position = position(&range)?;
        finish(group, &range)?;
        Ok(position)
    })
    .await
}

/// Installs a snapshot whose parts have all been stored: replaces the state by them, and purges the log up to the new
/// state. Returns the new applied position.
pub(crate) async fn run<R: Runtime>(
    log: &Arc<GroupLog>,
    node_log: &Log<R>,
    range: StateRange,
    staged: StagedSnapshot,
) -> Result<AppliedPosition, StorageError> {
    let group = log.id();
    let disk_range = range.clone();
    R::disk(move || {
        replace(group, &disk_range, &staged)?;
        disk_range.store.flush()
    })
    .await?;

    let position = position(&range)?;
    let applied = position
        .applied
        .ok_or_else(|| corrupt("nothing was applied to it"))?;

    // The purge stores this position in the log. The barrier waits until the purge is durable.
    log.note_position(&position);
    if log.tail().purged() < Some(applied) {
        log.clone().purge(applied).await?;
        node_log.barrier().await?;
    }
    assert!(
        log.tail().purged() >= Some(applied),
        "a group does not start with a state that is ahead of its log"
    );

    R::disk(move || finish(group, &range)).await?;
    Ok(position)
}

/// The applied position of a state that was installed.
fn position(range: &StateRange) -> Result<AppliedPosition, StorageError> {
    codec::read_position(
        range
            .store
            .get(&range.mark)?
            .ok_or_else(|| corrupt("it has no applied position"))?,
    )
}

/// Replaces the group's rows by those in the stored parts of a snapshot. It sets the flag `INSTALLING`, so that after
/// a crash before [`finish`] the install is done again.
fn replace(group: u32, range: &StateRange, staged: &StagedSnapshot) -> Result<(), StorageError> {
    assert!(
        range.to.as_slice() <= &SPACE[..],
        "the parts would be deleted with the old rows"
    );

    sometimes!("snapshot: install begins");
    // The flag is set in the batch that deletes the old rows, so no crash leaves missing rows without it.
    let mut batch = StateBatch::new();
    let mut count = BytesMut::with_capacity(8);
    count.put_u64(staged.parts);
    batch.put(key(group, INSTALLING, 0), count.freeze());
    batch.delete_range(range.from.clone(), range.to.clone());
    range.store.write(batch)?;

    let parts: Range<u64> = 0..staged.parts;
    for number in parts {
        let part = range
            .store
            .get(&key(group, PART, number))?
            .ok_or_else(|| corrupt("a part is missing"))?;
        let mut batch = StateBatch::new();
        for (key, value) in snapshot::rows(part)? {
            batch.put(key, value);
        }
        range.store.write(batch)?;
        sometimes!("snapshot: part installed");
    }
    Ok(())
}

/// Ends the install: deletes its parts and its flag, and what was stored of a quarantine.
fn finish(group: u32, range: &StateRange) -> Result<(), StorageError> {
    sometimes!("snapshot: install about to finish");
    let mut batch = discard(group);
    batch.delete(key(group, INSTALLING, 0));
    batch.delete(key(group, QUARANTINE, 0));
    batch.delete(key(group, DORMANT, 0));
    range.store.write(batch)?;
    range.store.flush()
}

#[cfg(test)]
mod tests {
    use mainstay_storage::MemoryState;

    use super::*;
    use crate::wire::types::LeaderId;

    const GROUP: u32 = 3;
    const PARTS: u64 = 4;

    fn range(store: &Arc<MemoryState>) -> StateRange {
        StateRange {
            store: store.clone(),
            from: b"b".to_vec(),
            to: b"c".to_vec(),
            mark: b"b".to_vec(),
        }
    }

    fn part(number: u64, rows: &[(&str, &str)]) -> Part {
        let mut out = BytesMut::new();
        rows.iter()
            .for_each(|(key, value)| snapshot::put_row(&mut out, key.as_bytes(), value.as_bytes()));
        Part {
            transfer: 1,
            number,
            rows: out.freeze(),
        }
    }

    fn keys(store: &MemoryState) -> Vec<String> {
        let mut keys = Vec::new();
        let scanned = store.scan(b"", &[0xff; 9], &mut |key, _| {
            keys.push(String::from_utf8_lossy(key).into_owned());
            true
        });
        scanned.expect("memory is readable");
        keys
    }

    /// A store with rows of this machine and of others, and all parts of a new state.
    fn staged() -> (Arc<MemoryState>, StagedSnapshot) {
        let store = Arc::<MemoryState>::default();
        let mut old = StateBatch::new();
        ["a", "b1", "b9", "c"]
            .into_iter()
            .for_each(|key| old.put(key, "old"));
        range(&store).store.write(old).expect("writes");
        let mut incoming =
            IncomingSnapshot::new(2, 1, codec::position(&AppliedPosition::default()))
                .expect("is a position");
        for number in 0..PARTS {
            let rows = format!("b{}", number + 2);
            let batch = incoming
                .part(GROUP, &range(&store), part(number, &[(&rows, "new")]))
                .expect("is next");
            range(&store).store.write(batch).expect("writes");
        }
        let end = End {
            vote: crate::wire::types::Vote {
                leader_id: LeaderId {
                    term: 1,
                    node_id: 2,
                },
                committed: true,
            },
            transfer: 1,
            parts: PARTS,
            digest: incoming.digest.digest(),
        };
        let wrong = End {
            digest: 0,
            ..end.clone()
        };
        assert!(
            incoming.end(&wrong).is_err()
                && incoming
                    .end(&End {
                        parts: 3,
                        ..end.clone()
                    })
                    .is_err()
        );
        let staged = incoming.end(&end).expect("is whole");
        range(&store).store.flush().expect("flushes");
        (store, staged)
    }

    #[test]
    fn a_crash_at_any_moment_leaves_the_old_state_or_the_way_to_the_new_one() {
        for kept in 0..10 {
            let (store, staged) = staged();
            replace(GROUP, &range(&store), &staged).expect("replaces");
            store.crash_keeping(kept);
            match interrupted(GROUP, &range(&store)).expect("reads") {
                None => {
                    assert_eq!(kept, 0);
                    forget(GROUP, &range(&store)).expect("writes");
                    assert_eq!(keys(&store), ["a", "b1", "b9", "c"]);
                }
                Some(again) => {
                    assert_eq!(again, staged);
                    replace(GROUP, &range(&store), &again).expect("replaces again");
                    finish(GROUP, &range(&store)).expect("finishes");
                    store.crash();
                    assert_eq!(keys(&store), ["a", "b2", "b3", "b4", "b5", "c"]);
                    assert_eq!(interrupted(GROUP, &range(&store)), Ok(None));
                }
            }
        }
    }

    #[test]
    fn what_does_not_belong_is_refused() {
        let store = Arc::<MemoryState>::default();
        let mut incoming =
            IncomingSnapshot::new(2, 1, codec::position(&AppliedPosition::default()))
                .expect("is a position");
        let cut = Part {
            rows: Bytes::from_static(b"\0\0\0\x09b"),
            ..part(0, &[])
        };
        let undecodable = snapshot::rows(cut.rows.clone()).err();
        let mut refusal = |part| incoming.part(GROUP, &range(&store), part).err();
        assert_eq!(
            refusal(part(1, &[])),
            Some(corrupt("snapshot chunk out of order: expected 0, got 1"))
        );
        assert_eq!(
            refusal(part(0, &[("c", "another's")])),
            Some(corrupt("rows of another group"))
        );
        assert!(undecodable.is_some() && refusal(cut) == undecodable);
        assert_eq!(
            refusal(part(0, &[("b1", "its own")])),
            None,
            "a refused chunk does not count"
        );
        let position = IncomingSnapshot::new(2, 1, Bytes::from_static(b"no position")).err();
        assert!(
            matches!(&position, Some(StorageError::Corrupt(reason)) if reason.contains("position")),
            "{position:?}"
        );
    }
}
