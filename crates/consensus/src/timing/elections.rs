//! One timer for all groups of a node: it sends the heartbeats of the groups that the node leads, and begins an
//! election where a leader is not heard of any more.
//!
//! openraft's own timers would wake every group several times a second, on leaders and followers alike. Here one loop
//! looks at all groups and wakes only those in which something is due. It passes over quiesced groups.
//!
//! When a process ends, its connections close and its address refuses new ones. A follower that sees this of its
//! leader's node does not wait for the whole election timeout: it asks for pre-votes as soon as the leader's lease must
//! have run out everywhere. So a killed node is replaced in about one lease. This is safe because it is only a hint: a
//! voter that still hears the leader refuses the pre-vote, and nothing has changed. If a leader disappears without
//! closing its connections, followers wait for the normal election timeout.
//!
//! The followers of a group stand for election one after the other, and each group begins with another of them. So votes are not
//! split, and the groups of the dead node are spread over the nodes that are left.

use std::sync::Mutex;
use std::time::Duration;

use mainstay_base::Knob;
use mainstay_base::sync::lock;
use mainstay_runtime::{Instant, Runtime, Select2, select2};

use crate::peer::WeakPeers;
use crate::timing::router::{Router, SilentNode};

/// How often the timer checks the groups while one of them is awake.
const TICK: Knob<Duration> = Knob::near(
    "consensus timing elections: tick",
    Duration::from_millis(40),
);
/// The same while all are quiesced. Shorter than a lease, so that a group which wakes meanwhile sends its heartbeat in
/// time.
const TICK_QUIESCED: Knob<Duration> = Knob::near(
    "consensus timing elections: tick quiesced",
    Duration::from_millis(300),
);
/// The time that one follower gets to be elected, before the next one stands.
const TURN: Knob<Duration> = Knob::near(
    "consensus timing elections: turn",
    Duration::from_millis(200),
);

const _: () = assert!(
    TICK.production().as_millis() < TURN.production().as_millis(),
    "a follower's turn could pass between two looks"
);

/// How many syncs of a disk the longest silence of an election takes: the other voters store their votes, which may
/// have to wait for a sync that is under way; the winner then stores that it leads, and may have to wait, too; and one
/// to spare. A replica that has voted waits that long before it stands itself, or no election would end on slow disks.
pub(crate) const ELECTION_SYNCS: u32 = 5;
/// A node that cannot be reached for longer than this gets no early election any more: there may be no majority.
const GIVE_UP_AFTER: Knob<Duration> = Knob::near(
    "consensus timing elections: give up after",
    Duration::from_secs(3),
);

/// The times of a group's heartbeats and elections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ElectionTimeout {
    /// The interval of a leader's heartbeats.
    pub heartbeat: Duration,
    /// The leader lease: for so long after they last heard the leader, voters refuse other candidates.
    pub lease: Duration,
    /// The bounds of the random time that a voter waits beyond the lease before it stands for election.
    pub wait: (Duration, Duration),
}

/// The heartbeat and election timer of one replica.
pub(crate) struct HeartbeatTimer<R: Runtime>(Mutex<Times<R>>);

struct Times<R: Runtime> {
    /// When the leader was last heard of, or a vote was given.
    heard: R::Instant,
    /// When this replica sent its last heartbeat.
    sent: R::Instant,
    /// When this replica last stood for election.
    stood: Option<R::Instant>,
    /// The time drawn for the next election.
    wait: Option<Duration>,
    /// Until then the target of a leader transfer may still be storing its log and its vote.
    successor_due: R::Instant,
}

impl<R: Runtime> HeartbeatTimer<R> {
    pub fn new() -> Self {
        let now = R::Instant::now();
        Self(Mutex::new(Times {
            heard: now,
            sent: now,
            stood: None,
            wait: None,
            successor_due: now,
        }))
    }

    fn with<T>(&self, with: impl FnOnce(&mut Times<R>) -> T) -> T {
        with(&mut lock(&self.0))
    }

    /// Restarts the election timeout, because the leader was heard of or this replica has voted for a new one.
    pub fn hear(&self) {
        self.with(|times| times.heard = R::Instant::now());
    }

    /// Holds off elections while the leader transfers its leadership, and sends no more heartbeats. `sync` is the time that a sync takes.
    pub fn await_successor(&self, sync: Duration) {
        self.with(|times| times.successor_due = R::Instant::now() + ELECTION_SYNCS * sync);
    }

    /// Whether this leader has to send a heartbeat now; if so, it counts as sent. `appended` is when the last append
    /// went to every peer, which is as good as a heartbeat.
    pub fn owes_heartbeat(&self, timeout: ElectionTimeout, appended: Option<R::Instant>) -> bool {
        self.with(|times| {
            let now = R::Instant::now();

            // A leader hears of itself. So it gives its successor the full time when it is deposed.
            times.heard = now;

            let last_sent = appended.map_or(times.sent, |appended| times.sent.max(appended));
            let is_due = now - last_sent >= timeout.heartbeat;
            if is_due {
                times.sent = now;
            }
            is_due
        })
    }

    /// Whether this replica may stand for election early, which it may once in a [`TURN`]. If so, it counts as standing.
    pub fn may_stand(&self, timeout: ElectionTimeout) -> bool {
        self.with(|times| {
            let now = R::Instant::now();
            let has_waited = times.stood.is_none_or(|stood| now - stood >= TURN.get());
            if has_waited {
                times.stand(now, timeout);
            }
            has_waited
        })
    }

    /// Whether the election timeout, extended by `more`, has expired. The timeout is the leader's lease plus a random
    /// wait. If it has, this replica counts as standing for election, and the next timeout begins.
    pub fn is_over(&self, timeout: ElectionTimeout, more: Duration) -> bool {
        self.with(|times| {
            let (least, most) = timeout.wait;
            debug_assert!(
                timeout.heartbeat < timeout.lease && least <= most,
                "a leader is heard of before voters give it up"
            );
            debug_assert!(
                TICK_QUIESCED.get() < timeout.lease,
                "a group that wakes would send its heartbeat too late"
            );
            debug_assert!(
                timeout.lease + TURN.get() < GIVE_UP_AFTER.get(),
                "nobody would stand early for a node that has ended"
            );

            // The random part is drawn once for each election, or the least of many draws would decide.
            let spread = (most.saturating_sub(least)).as_nanos().max(1);
            let draw = || least + Duration::from_nanos((R::random() % spread) as u64);
            let wait = *times.wait.get_or_insert_with(draw);

            let now = R::Instant::now();
            let is_leader_silent = now - times.heard > timeout.lease + wait + more;
            // Until `successor_due`, the target of a leader transfer may still be storing its log and its vote.
            let has_expired = is_leader_silent && now >= times.successor_due;
            if has_expired {
                times.stand(now, timeout);
            }
            has_expired
        })
    }
}

impl<R: Runtime> Times<R> {
    /// Records a candidacy, and restarts the timeout. The lease counts as over already, so the next try comes after the random wait alone.
    fn stand(&mut self, now: R::Instant, timeout: ElectionTimeout) {
        self.stood = Some(now);
        self.wait = None;
        self.heard = now - timeout.lease;
    }
}

/// Ticks all replicas of a node, so that they send heartbeats and begin elections when due, until its peers are
/// stopped. The ticks slow down while all groups are quiesced and no node has just been lost.
pub(crate) async fn run<R: Runtime>(weak: WeakPeers<R>) {
    loop {
        let Some(peers) = weak.upgrade() else { return };
        let broken = peers.broken();
        let stopped = peers.stopping();

        // The followers of a node that has just become unreachable stand for election early. After a while that stops,
        // since there may be no majority.
        let lost: Vec<SilentNode> = peers
            .unreachable()
            .into_iter()
            .filter(|(_, silent)| *silent < GIVE_UP_AFTER.get())
            .collect();
        let mut is_any_awake = !lost.is_empty();
        for replica in Router::of(&peers).replicas() {
            is_any_awake |= replica.tick(&lost);
        }
        // A strong reference during the sleep would keep the peers alive.
        drop(peers);

        // A broken connection ends the sleep early, since it may be that of a leader.
        let rest = R::sleep(if is_any_awake {
            TICK.get()
        } else {
            TICK_QUIESCED.get()
        });
        if let Select2::First(()) =
            select2(stopped.closed(), select2(broken.notified(), rest)).await
        {
            return;
        }
    }
}

/// Whether it is this voter's turn to stand for election. `past_lease` is the time since the leader's lease ran out.
pub(crate) fn is_turn(
    group: u32,
    me: u64,
    leader: u64,
    voters: impl Iterator<Item = u64>,
    past_lease: Duration,
) -> bool {
    let candidates: Vec<u64> = voters.filter(|id| *id != leader).collect();
    let Some(my_position) = candidates.iter().position(|id| *id == me) else {
        return false;
    };

    // The order is rotated by the group's number, so that not all groups elect the same node.
    let count = candidates.len();
    let my_turn = (my_position + count - group as usize % count) % count;
    let current_turn = (past_lease.as_millis() / TURN.get().as_millis()) as usize % count;
    current_turn == my_turn
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_take_turns_and_groups_begin_with_different_ones() {
        let turn = |group, me, ms| {
            is_turn(
                group,
                me,
                7,
                [3, 5, 7].into_iter(),
                Duration::from_millis(ms),
            )
        };
        assert!(turn(0, 3, 0) && !turn(0, 5, 0));
        assert!(turn(0, 5, 210) && !turn(0, 3, 210));
        assert!(turn(1, 5, 0) && turn(1, 3, 210));
        assert!(
            !turn(0, 7, 0) && !turn(0, 9, 0),
            "the leader itself, and a learner"
        );
    }
}
