//! The order of a split's steps, which are entries of three different logs.

use mainstay_api::record::split_record::Phase;
use mainstay_api::record::{SlotsLeft, SlotsRecord, SplitRecord};

/// Whether a split has made this shard, and has let it serve.
pub(super) fn has_arrived(slots: &SlotsRecord) -> bool {
    !slots.arriving && slots.sequence_base != 0
}

/// The metadata group has one split under way at most, and takes no decision back.
pub(super) fn check_table(before: &[SplitRecord], after: &[SplitRecord]) -> Result<(), String> {
    let under_way = after.iter().filter(|split| !split.is_over());
    if under_way.count() > 1 || after.len() < before.len() {
        return Err(format!("the splits were {before:?}, and are {after:?}"));
    }

    for (earlier, later) in before.iter().zip(after) {
        if !may_follow(earlier, later) {
            return Err(format!("{earlier:?} has become {later:?}"));
        }
    }
    Ok(())
}

/// Whether the record of a split may change from `earlier` to `later`.
fn may_follow(earlier: &SplitRecord, later: &SplitRecord) -> bool {
    let identity = |split: &SplitRecord| (split.source, split.target, split.from, split.to);
    let keeps_commit = earlier.is_abortable || !later.is_abortable;
    let keeps_digest =
        earlier.verified_digest.is_none() || earlier.verified_digest == later.verified_digest;
    let goes_forward = match earlier.phase() {
        Phase::Copying => earlier.is_abortable || !later.is_aborted(),
        Phase::Served => later.is_published(),
        Phase::Aborting => later.is_aborted(),
        ended => later.phase() == ended,
    };

    identity(earlier) == identity(later) && keeps_commit && keeps_digest && goes_forward
}

/// Checks that no group has taken a step of a split before the one that it depends on, and returns the first offence.
///
/// The source freezes the slots, the split is committed, the target serves them, the slot table is published, and the
/// source drops its rows. `may_drop` says that no list is read by the old table any more.
pub(super) fn check_shards(
    split: &SplitRecord,
    source: &SlotsRecord,
    target: &SlotsRecord,
    may_drop: bool,
) -> Result<(), &'static str> {
    // `given_away` is the source's record of the frozen slots, whose `position` is how far their rows are deleted.
    // `target.number` counts the imports of rows, and returns to 0 when the target begins to serve.
    let given_away = given_to(source, split.target);
    let is_frozen = given_away.is_some_and(|left| (left.from, left.to) == (split.from, split.to));
    let is_dropping = given_away.is_some_and(|left| left.dropped || !left.position.is_empty());
    let is_dropped = given_away.is_some_and(|left| left.dropped);
    let is_copy_dropped = given_to(target, split.target).is_some_and(|left| left.dropped);
    let is_committed = !split.is_abortable && !split.is_aborted();
    let serves = has_arrived(target);

    let offences = [
        (
            split.is_aborted() && (split.verified_digest.is_some() || split.is_abortable),
            "the split is aborted, and is or can be committed",
        ),
        (
            split.is_aborted() && split.abort.is_none(),
            "the split is aborted, and does not say why",
        ),
        (
            serves && target.number != 0,
            "the new shard serves, and has taken a late import",
        ),
        (serves && !is_frozen, "two shards serve the same slots"),
        (
            serves && !is_committed,
            "the new shard serves, and its split is not committed",
        ),
        (
            split.is_published() && !serves,
            "the table names a shard that does not serve",
        ),
        (
            is_dropping && !may_drop,
            "the old shard deletes rows that may still be read",
        ),
        (
            target.is_retired && !split.is_aborted(),
            "the new shard is retired without an abort",
        ),
        (
            split.phase() == Phase::Done && !is_dropped,
            "the split is done, and the old shard has moved rows",
        ),
        (
            split.phase() == Phase::Aborted && given_away.is_some(),
            "the abort is over, and no shard serves the slots",
        ),
        (
            split.phase() == Phase::Aborted && !(target.is_retired && is_copy_dropped),
            "the abort is over, and the new shard may have or get rows",
        ),
    ];
    match offences.into_iter().find(|(is_given, _)| *is_given) {
        Some((_, offence)) => Err(offence),
        None => Ok(()),
    }
}

/// Returns a shard's record of the slots that it has given to `target`.
fn given_to(slots: &SlotsRecord, target: u32) -> Option<&SlotsLeft> {
    slots.left.iter().find(|left| left.target == target)
}
