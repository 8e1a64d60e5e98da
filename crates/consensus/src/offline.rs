//! Tools for the logs of a stopped node: inspect a group's log, replay the entries that its state has not applied, and
//! continue a log whose end was lost.

use std::ops::Range;

use bytes::Bytes;
use mainstay_storage::{LogBounds, LogOp, LogStore, StorageError};

use crate::state::applier::{advance, to_machine};

use crate::wire::codec::{self, AppliedPosition};
use crate::wire::types::{Address, LeaderId, LogEntry, Vote};
use crate::{Entry, state::machine::StateRange};

/// How many entries are read at once.
const CHUNK: u64 = 256;

/// The bounds, the commit position and the vote of a group's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stand {
    /// Entries up to this one are purged.
    pub purged: Option<u64>,
    /// The last entry.
    pub last: Option<u64>,
    /// The term of that entry.
    pub last_term: Option<u64>,
    /// The last index that is known to be committed. Later entries may be committed too, since this is written lazily.
    pub committed: Option<u64>,
    /// The term and the candidate of this node's latest vote.
    pub vote: Option<(u64, u64)>,
}

/// How far a state has applied its group's log, and who the members were then.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatePosition {
    /// The index of the last entry.
    pub index: Option<u64>,
    /// The voters, by node id, with their addresses.
    pub voters: Vec<(u64, String)>,
}

/// Reads the bounds, the commit position and the vote of a group's log.
///
/// # Errors
/// If it cannot be read or is damaged.
pub fn stand(log: &dyn LogStore, group: u32) -> Result<Stand, StorageError> {
    let bounds = log.bounds(group)?;
    let vote = log.vote(group)?.map(codec::read_vote).transpose()?;

    Ok(Stand {
        purged: bounds.purged,
        last: bounds.last,
        last_term: last_term(log, group, &bounds)?,
        committed: log
            .committed(group)?
            .map(codec::read_log_id)
            .transpose()?
            .map(|committed| committed.index),
        vote: vote.map(|vote| (vote.leader_id.term, vote.leader_id.node_id)),
    })
}

/// The term of the log's last entry, or of the last purged one if no entry is left.
fn last_term(
    log: &dyn LogStore,
    group: u32,
    bounds: &LogBounds,
) -> Result<Option<u64>, StorageError> {
    let last = match (bounds.first, bounds.last) {
        (Some(_), Some(last)) => {
            let stored = log.entries(group, last..last + 1)?.pop();
            let (_, stored) = stored.ok_or_else(|| missing(group, last))?;
            Some(codec::read_entry(stored)?.log_id)
        }
        _ => bounds
            .purge_mark
            .clone()
            .map(codec::read_log_id)
            .transpose()?,
    };

    Ok(last.map(|last| last.leader_id.term))
}

/// Decodes the applied position that a state has stored.
///
/// # Errors
/// If it is damaged.
pub fn applied(position: Option<Bytes>) -> Result<StatePosition, StorageError> {
    let position = position.map_or(Ok(AppliedPosition::default()), codec::read_position)?;

    let members = position.membership.membership();
    let voters = members.voter_ids().map(|id| {
        let address = members.nodes().find(|(node, _)| **node == id);
        (
            id,
            address
                .map(|(_, Address(address))| address.clone())
                .unwrap_or_default(),
        )
    });

    Ok(StatePosition {
        index: position.applied.map(|applied| applied.index),
        voters: voters.collect(),
    })
}

/// Splits a range of indexes into ranges of at most [`CHUNK`].
fn chunks(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = range.end;
    range
        .step_by(CHUNK as usize)
        .map(move |from| from..from.saturating_add(CHUNK).min(end))
}

/// Verifies a group's log by reading every entry. Returns their number.
///
/// # Errors
/// If one is missing or damaged.
pub fn read(log: &dyn LogStore, group: u32) -> Result<u64, StorageError> {
    let bounds = log.bounds(group)?;
    let (Some(first), Some(last)) = (bounds.first, bounds.last) else {
        return Ok(0);
    };

    visit(log, group, first..last + 1, &mut |_| Ok(()))?;
    Ok(last + 1 - first)
}

/// Calls `on_entry` for each entry of the range, in order. Fails if one is missing or damaged.
fn visit(
    log: &dyn LogStore,
    group: u32,
    range: Range<u64>,
    on_entry: &mut dyn FnMut(LogEntry) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut next = range.start;
    for chunk in chunks(range) {
        for (index, stored) in log.entries(group, chunk.clone())? {
            let entry = codec::read_entry(stored)?;
            if index != next || entry.log_id.index != index {
                return Err(missing(group, next));
            }
            next += 1;
            on_entry(entry)?;
        }
        if next < chunk.end {
            return Err(missing(group, next));
        }
    }
    Ok(())
}

fn missing(group: u32, index: u64) -> StorageError {
    StorageError::Corrupt(format!("the log of group {group} lacks entry {index}"))
}

/// Passes the entries after `position` to `apply`, each with the applied position that the state has after it. That
/// includes entries which are not known to be committed.
///
/// # Errors
/// If log and state do not fit, an entry is damaged, or `apply` fails.
pub fn replay(
    log: &dyn LogStore,
    group: u32,
    position: Option<Bytes>,
    apply: &mut dyn FnMut(Vec<Entry>, Bytes) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut position = position.map_or(Ok(AppliedPosition::default()), codec::read_position)?;

    let bounds = log.bounds(group)?;
    let next = position.applied.map_or(0, |applied| applied.index + 1);
    let Some(last) = bounds.last.filter(|last| *last >= next) else {
        return Ok(());
    };

    // Entries are applied one at a time, since a small entry may write megabytes.
    visit(log, group, next..last + 1, &mut |entry| {
        advance(&mut position, &entry);
        apply(vec![to_machine(&entry)], codec::position(&position))
    })
}

/// Why this replica's state is unusable, if it is: it is dormant, in the middle of an install, or quarantined.
///
/// # Errors
/// If that cannot be read.
pub fn unusable_reason(group: u32, range: &StateRange) -> Result<Option<String>, StorageError> {
    if crate::state::install::is_dormant(group, range)? {
        return Ok(Some(
            "this node is no member of the group any more, or has made room for a snapshot".into(),
        ));
    }
    if crate::state::install::interrupted(group, range)?.is_some() {
        return Ok(Some(
            "the node stopped while it took over the state of another replica, and goes on at its next start".into(),
        ));
    }
    crate::state::install::stored_quarantine(group, range)
}

/// Why this replica is quarantined, if it is. None also if it is dormant or in the middle of an install.
///
/// # Errors
/// If that cannot be read.
pub fn quarantined(group: u32, range: &StateRange) -> Result<Option<String>, StorageError> {
    use crate::state::install::{interrupted, is_dormant, stored_quarantine};
    if is_dormant(group, range)? || interrupted(group, range)?.is_some() {
        return Ok(None);
    }
    stored_quarantine(group, range)
}

/// Quarantines a replica, so that its node gets the leader's state at its next start. Durable when this returns.
///
/// # Errors
/// If it cannot be written.
pub fn request_rebuild(group: u32, range: &StateRange, reason: &str) -> Result<(), StorageError> {
    crate::state::install::store_quarantine(group, range, reason)
}

/// Repairs a single node's log that ends before its state, by purging it up to the applied position. The earlier entries
/// are lost, but no other replica needs them. Returns whether the repair was needed.
///
/// # Errors
/// If it cannot be written.
pub fn go_on_from_state(
    log: &dyn LogStore,
    group: u32,
    node: u64,
    position: Option<Bytes>,
) -> Result<bool, StorageError> {
    let Some(position) = position else {
        return Ok(false);
    };
    let Some(applied) = codec::read_position(position.clone())?.applied else {
        return Ok(false);
    };

    if log
        .bounds(group)?
        .last
        .is_some_and(|last| last >= applied.index)
    {
        return Ok(false);
    }

    let vote = log.vote(group)?.map(codec::read_vote).transpose()?;
    let mut ops = vec![LogOp::Purge {
        group,
        upto: applied.index,
        mark: codec::log_id(&applied),
        position,
    }];
    // Raft requires that a node's vote is at least of the term of its last entry.
    if vote.is_none_or(|vote| vote.leader_id.term < applied.leader_id.term) {
        let leader_id = LeaderId {
            term: applied.leader_id.term,
            node_id: node,
        };
        ops.push(LogOp::Vote {
            group,
            value: codec::vote(&Vote {
                leader_id,
                committed: false,
            }),
        });
    }

    log.write(&ops)?;
    log.sync()?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use mainstay_storage::MemoryLog;

    use super::*;
    use crate::wire::trace::Trace;
    use crate::wire::types::{Command, LogId, Payload, StoredMembership};

    fn log_id(index: u64) -> LogId {
        LogId::new(
            openraft::vote::RaftLeaderId::to_committed(&LeaderId {
                term: 3,
                node_id: 1,
            }),
            index,
        )
    }

    fn position(index: u64) -> Bytes {
        codec::position(&AppliedPosition {
            applied: Some(log_id(index)),
            membership: StoredMembership::default(),
        })
    }

    fn log(entries: u64) -> MemoryLog {
        let log = MemoryLog::default();
        let entry = |index| {
            let payload =
                Payload::Normal(Command(Bytes::from(vec![1, index as u8]), Trace::default()));
            codec::entry(&LogEntry {
                log_id: log_id(index),
                payload,
            })
        };
        let entries = (0..entries).map(entry).collect();
        log.write(&[LogOp::Append {
            group: 1,
            first: 0,
            entries,
        }])
        .expect("writes");
        log
    }

    #[test]
    fn a_state_gets_what_it_lacks_and_its_position_with_it() {
        let (mut indexes, mut last) = (Vec::new(), None);
        replay(&log(600), 1, Some(position(9)), &mut |entries, position| {
            indexes.extend(entries.iter().map(|entry| entry.index));
            last = applied(Some(position))?.index;
            Ok(())
        })
        .expect("replays");
        assert_eq!((indexes, last), ((10..600).collect(), Some(599)));
        assert_eq!(read(&log(600), 1), Ok(600));
    }

    #[test]
    fn a_log_without_its_end_goes_on_behind_the_state() {
        let log = log(5);
        assert_eq!(
            go_on_from_state(&log, 1, 7, Some(position(4))),
            Ok(false),
            "nothing is missing"
        );
        assert_eq!(go_on_from_state(&log, 1, 7, Some(position(20))), Ok(true));
        let now = stand(&log, 1).expect("reads");
        assert_eq!(
            (now.purged, now.last, now.vote),
            (Some(20), Some(20), Some((3, 7)))
        );
        assert_eq!(now.last_term, Some(3), "of the purged entry");
    }
}
