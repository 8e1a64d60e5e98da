//! Settings of a group, and what they mean for openraft.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_base::Knob;
use mainstay_runtime::Quota;
use openraft::SnapshotPolicy;

use crate::Error;

/// The default of [`Config::max_pending_bytes`]. The simulator's alternative is twice the limit of the node's admission
/// control, as in production, so that responses of workers have room.
const PENDING_BYTES_MAX: Knob<usize> =
    Knob::new("proposals: bytes under way", 64 << 20, &[128 << 10]);
/// The default of [`Config::snapshot_bytes_per_second`].
const SNAPSHOT_BYTES_PER_SECOND: Knob<u64> =
    Knob::new("snapshot: bytes per second", 64 << 20, &[512 << 10]);

/// Settings of a group.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where peers reach this node.
    pub address: String,
    /// The first voters of a new group with peers, with their addresses. This node is one of them, and all of them have
    /// the same list. If it is empty, a new group waits until a leader on another node adds this one.
    pub founders: BTreeMap<u64, String>,
    /// How many entries stay in the log after the state has persisted them, for peers that are a little behind.
    pub keep_entries: u64,
    /// The most proposals that may be in flight.
    pub max_pending: usize,
    /// The most bytes of proposals that may be in flight.
    pub max_pending_bytes: usize,
    /// The interval of the leader's heartbeats.
    pub heartbeat: Duration,
    /// The minimum and maximum election timeout. A voter stays loyal to a silent leader for the maximum (the lease), and
    /// then waits for a random time between the two before it stands for election. So a leader that disappears is
    /// replaced after about twice the maximum.
    pub election: (Duration, Duration),
    /// A group with peers is quiesced when nothing happened in it for so long: it sends no heartbeats until something
    /// happens. None: never.
    pub quiesce_after: Option<Duration>,
    /// The rate limit of a snapshot transfer.
    pub snapshot_bytes_per_second: u64,
    /// Entries kept beyond `keep_entries` for a peer that still needs them, before it has to take the whole state.
    pub hold_entries: u64,
    /// Whether the replica accepts what its leader sends even if that cuts into the [disk reserve](crate::DiskReserve).
    pub ignores_disk_reserve: bool,
    /// How long the leader may delay a commit notice, so that the next append can carry it.
    pub commit_notice_delay_max: Duration,
    /// How often a follower of a busy group applies its log. Zero: as soon as it hears of a commit.
    pub apply_interval: Duration,
    /// Whether a starting replica asks the other nodes what is committed before it votes (`group/commit_floor.rs`).
    pub asks_for_commits: bool,
    /// Whether it also asks for their votes, and skips the terms in which it may have led before an old copy was put back.
    pub skips_forgotten_terms: bool,
    /// The most bytes of durable entries that are cached in memory.
    pub cache_bytes: usize,
    /// The memory quota of large appends in flight. All groups of a node share it.
    pub appends: Quota,
    /// The memory quota of outgoing snapshots. All groups of a node share it.
    pub snapshots: Quota,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            address: String::new(),
            founders: BTreeMap::new(),
            keep_entries: 1000,
            max_pending: 4096,
            max_pending_bytes: PENDING_BYTES_MAX.get(),
            heartbeat: Knob::near("consensus config: heartbeat", Duration::from_millis(200)).get(),
            election: (Duration::from_millis(400), Duration::from_millis(700)),
            quiesce_after: Some(Duration::from_secs(2)),
            snapshot_bytes_per_second: SNAPSHOT_BYTES_PER_SECOND.get(),
            hold_entries: 500_000,
            ignores_disk_reserve: false,
            commit_notice_delay_max: Knob::near(
                "consensus config: tell commits within",
                Duration::from_millis(50),
            )
            .get(),
            apply_interval: Duration::ZERO,
            asks_for_commits: true,
            skips_forgotten_terms: true,
            cache_bytes: usize::MAX,
            // One peer may hold half of the memory for appends that is free, and all of that for snapshots.
            appends: Quota::new(128 << 20, 2),
            snapshots: Quota::new(128 << 20, 1),
        }
    }
}

impl Config {
    /// Translates these settings into openraft's.
    ///
    /// Its timers are off: `timing/elections.rs` sends the heartbeats and begins the elections of all groups. A group
    /// with one voter elects itself when it starts, and needs neither.
    pub(crate) fn for_openraft(&self, group: u32) -> Result<openraft::Config, Error> {
        let config = openraft::Config {
            cluster_name: format!("group {group}"),
            // openraft gives up no heartbeat and no vote after these two. `group/network.rs` has those timeouts.
            heartbeat_interval: millis(self.heartbeat),
            election_timeout_min: millis(self.election.0),
            // This is the leader's lease.
            election_timeout_max: millis(self.election.1),
            enable_tick: false,
            enable_elect: false,
            enable_leader_restore: Some(false),
            enable_pre_vote: Some(true),
            // The answer to a heartbeat may arrive late, and say that entries are missing which the follower has
            // confirmed meanwhile. With this setting the leader compares the logs again. Without it, openraft concludes
            // that the follower lost its log, and panics.
            allow_log_reversion: Some(true),
            // These waits are short, since a follower that is back may be needed for a commit at once.
            backoff: Some("100ms ...400ms".into()),
            snapshot_policy: SnapshotPolicy::Never,
            // The log is purged when the group says so, see `Group::compact`.
            max_in_snapshot_log_to_keep: u64::MAX,
            purge_batch_size: 1,
            ..openraft::Config::default()
        };

        config
            .validate()
            .map_err(|error| Error::Settings(error.to_string()))
    }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
