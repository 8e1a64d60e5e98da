//! A busy follower applies its log in large batches: openraft is told what is committed only now and then.
//!
//! Nothing waits for a follower's state, except a read that has asked the leader how far the log is committed. The leader
//! confirms its leadership for that with a heartbeat, so a commit that comes without entries is never held back. The
//! last commit before a pause comes that way, too.

use std::sync::Mutex;
use std::time::Duration;

use mainstay_base::sync::lock;

use crate::wire::types::LogId;

/// Decides which appends pass the leader's commit index on to openraft. `I` is the type of instants.
pub(super) struct ApplyPacer<I> {
    interval: Duration,
    state: Mutex<State<I>>,
}

struct State<I> {
    /// Commits are held back until then.
    due: Option<I>,
    /// A commit that a heartbeat has named while the replica lacked the entry. A read may wait for it, so nothing is held back meanwhile.
    awaited: Option<LogId>,
}

impl<I: Copy + Ord + std::ops::Add<Duration, Output = I>> ApplyPacer<I> {
    pub fn new(interval: Duration) -> Self {
        Self {
            interval,
            state: Mutex::new(State {
                due: None,
                awaited: None,
            }),
        }
    }

    /// Whether a follower passes an append's commit index on to openraft, which then applies up to it. Passing it on
    /// only once in an interval lets a busy follower apply in large batches. `last` is the entry with which the append
    /// ends. If the result is true, the next interval begins.
    pub fn passes(
        &self,
        now: I,
        has_entries: bool,
        last: Option<LogId>,
        commit: Option<LogId>,
    ) -> bool {
        let mut state = lock(&self.state);

        // If all entries of the append are committed, no later append may come to tell that.
        let is_last_word = !has_entries || commit >= last;
        let is_due = state.due.is_none_or(|due| now >= due);
        if !is_last_word && state.awaited.is_none() && !is_due {
            return false;
        }
        state.due = Some(now + self.interval);

        // A read may wait for a commit that a heartbeat has named. It is awaited, and nothing is held back, until the
        // replica both has its entry and knows that it is committed.
        let awaited = if has_entries {
            state.awaited
        } else {
            state.awaited.max(commit)
        };
        state.awaited = awaited.filter(|awaited| Some(*awaited) > last.min(commit));
        true
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId;

    use super::*;
    use crate::wire::types::LeaderId;

    #[test]
    fn commits_are_held_back_only_while_more_will_follow_and_nobody_waits() {
        let pacer = ApplyPacer::new(Duration::from_millis(100));
        let id = |index| Some(LogId::new(LeaderId::new(1, 1).to_committed(), index));
        let passes = |ms, has_entries, last, commit| {
            pacer.passes(Duration::from_millis(ms), has_entries, id(last), id(commit))
        };
        assert!(passes(0, true, 2, 1));
        assert!(!passes(99, true, 3, 2));
        assert!(passes(100, true, 4, 3), "it is due");
        assert!(passes(101, true, 5, 5), "no notice will follow");
        assert!(passes(102, false, 5, 7), "a heartbeat");
        assert!(
            passes(103, true, 8, 7),
            "the entry that the heartbeat has named"
        );
        assert!(!passes(104, true, 9, 8));
    }
}
