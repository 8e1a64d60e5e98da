//! Builds the state that the commit floor exists for: a node that has forgotten acknowledged entries forms a majority
//! with nodes that never had them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{DiskImage, Handle, SimRuntime, draw, marks, trace};

use crate::world::bare_group::{
    BareCluster, NetworkFault, holds_within, one_in, pick, shuffled_nodes, sleep_millis, stored_log,
};

/// By then both ends have closed a silent connection, so nothing that it held arrives after the cut.
const CONNECTIONS_CLOSED_AFTER: Duration = Duration::from_millis(4_200);

/// A leader has reached a node that is back, and that node's round of questions has ended.
const LEADER_CALLS_WITHIN: Duration = Duration::from_secs(8);

/// The marks at which a leader has heard that a follower lacks an entry.
const CONFLICT_MARKS: [&str; 2] = [
    "replication: follower has lost acknowledged entries",
    "replication: follower's log does not match",
];

/// Who plays which part. The copy forms a majority with the laggards, and another one with the witnesses.
#[derive(Debug)]
pub struct Roles {
    /// The node that is started from an old copy of its disk.
    pub copy: u64,
    /// The nodes that are cut off while the others commit.
    pub laggards: Vec<u64>,
    /// The nodes that keep all that was committed.
    pub witnesses: Vec<u64>,
    pub age: CopyAge,
}

/// When the copy was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyAge {
    /// Before the group was made.
    Empty,
    /// While the node was a learner. It then never stands for election, and still votes.
    Learner,
    /// Before the laggards were cut off.
    BeforeCut,
    /// The same, with flushed rows and under a laggard that leads and stays idle. The copy accepts its offers to quiesce.
    AtRest,
    /// After that, so that its log is ahead of theirs.
    AfterCut,
}

impl Roles {
    pub fn draw(voters: u64, age: CopyAge) -> Self {
        let nodes = shuffled_nodes(voters);
        let (laggards, witnesses) = nodes[1..].split_at(nodes.len() / 2);

        Self {
            copy: nodes[0],
            laggards: laggards.into(),
            witnesses: witnesses.into(),
            age,
        }
    }

    pub fn voters(&self) -> Vec<u64> {
        [&[self.copy][..], &self.laggards, &self.witnesses].concat()
    }

    pub fn founders(&self) -> Vec<u64> {
        let mut founders = self.voters();
        founders.retain(|node| *node != self.copy || self.age != CopyAge::Learner);
        founders
    }

    /// The majority that commits what the copy forgets.
    pub fn informed_majority(&self) -> Vec<u64> {
        [&[self.copy][..], &self.witnesses].concat()
    }

    /// The majority that lacks those entries.
    pub fn ignorant_majority(&self) -> Vec<u64> {
        [&[self.copy][..], &self.laggards].concat()
    }
}

/// Plays a group up to the moment at which the copy's node is dead with its old disk. Each witness has stored a commit
/// that neither the copy nor a laggard has. Returns the cut around the laggards, which still lasts.
///
/// With `more_terms`, the informed majority goes through about so many more terms, with two commands in each.
pub async fn forget_commits(
    cluster: &BareCluster,
    roles: &Roles,
    last_leader: u64,
    more_terms: u64,
) -> NetworkFault {
    trace::event(format!("{roles:?}"));
    let mut image = cluster.disk(roles.copy).image();

    // Laggards that have nothing at all would even vote for an empty copy.
    let is_cut_from_the_start = roles.age == CopyAge::Empty && one_in(2);
    if !is_cut_from_the_start {
        work_together(cluster, roles, &mut image).await;
    }

    let cut = cluster.isolate(&roles.laggards);
    let connections_closed_at = trace::now() + CONNECTIONS_CLOSED_AFTER;
    cluster.start(&roles.voters()).await;

    // A laggard that led goes on appending, so its log may be the longest.
    if roles.age != CopyAge::AtRest && one_in(3) {
        cluster.set_writing(true);
        sleep_millis(0..1_500).await;
        cluster.set_writing(false);
    }

    let majority = roles.informed_majority();
    if roles.age == CopyAge::AfterCut {
        cluster.commit_everywhere(&majority).await;
        image = cluster.disk(roles.copy).image();
    }
    change_leaders(cluster, &majority).await;
    for _ in 0..more_terms {
        cluster.make_leader(pick(&majority), &majority).await;
        cluster.commit(&majority).await;
        cluster.commit(&majority).await;
    }
    cluster.make_leader(last_leader, &majority).await;
    commit_durably(cluster, &majority).await;

    SimRuntime::sleep(connections_closed_at.saturating_sub(trace::now())).await;
    cluster.kill(&[roles.copy]);
    cluster.disk(roles.copy).restore(&image);

    cut
}

/// All voters work, and the copy is taken if it is from this time.
async fn work_together(cluster: &BareCluster, roles: &Roles, image: &mut DiskImage) {
    let voters = roles.voters();
    cluster.start(&roles.founders()).await;

    if roles.age == CopyAge::Learner {
        cluster.add_learner(roles.copy, &roles.founders()).await;
        cluster.commit_everywhere(&voters).await;
        *image = cluster.disk(roles.copy).image();
        cluster.change_voters(&voters).await;
    }

    // A laggard that leads when it is cut off needs no election to commit with the copy.
    let is_led_by_laggard = roles.age == CopyAge::AtRest || one_in(2);
    let first_leader = pick(if is_led_by_laggard {
        &roles.laggards
    } else {
        &voters
    });
    cluster.make_leader(first_leader, &voters).await;
    for _ in 0..draw(1..4) {
        cluster.commit_everywhere(&voters).await;
    }

    // The group may be quiesced by then.
    if one_in(2) {
        sleep_millis(0..3_000).await;
    }
    if roles.age == CopyAge::AtRest {
        let flushed = cluster.rows(roles.copy).0.flush();
        flushed.expect("the rows are writable");
    }
    if matches!(roles.age, CopyAge::BeforeCut | CopyAge::AtRest) {
        *image = cluster.disk(roles.copy).image();
    }
}

/// Lets a majority go through a drawn number of terms, with a few commands in each.
pub async fn change_leaders(cluster: &BareCluster, majority: &[u64]) {
    for _ in 0..pick(&[0, 0, 1, 2, 5]) {
        cluster.make_leader(pick(majority), majority).await;
        for _ in 0..draw(0..3) {
            cluster.commit(majority).await;
        }
    }
}

/// Commits until each of these nodes would still know after a power loss that the first of the new commands is committed.
pub async fn commit_durably(cluster: &BareCluster, nodes: &[u64]) {
    let first = cluster.commit_everywhere(nodes).await;

    // A commit position is written with the next entry, and is durable with the one after that at the latest.
    while nodes
        .iter()
        .any(|node| stored_log(cluster.disk(*node)).committed < Some(first))
    {
        cluster.commit_everywhere(nodes).await;
    }
    cluster.commit_everywhere(nodes).await;
}

/// Waits until a leader learns that a follower lacks entries, and pauses its process before it can send them. Returns
/// false if that does not happen, as when the leader's first guess fits the follower's log.
pub async fn freeze_leader_at_conflict() -> bool {
    let is_armed = Rc::new(Cell::new(true));

    for mark in CONFLICT_MARKS {
        let is_armed = Rc::clone(&is_armed);
        marks::break_at(mark, move |machine| {
            if is_armed.replace(false) {
                Handle::current().pause(machine);
            }
            true
        });
    }

    let is_frozen = holds_within(LEADER_CALLS_WITHIN, || !is_armed.get()).await;
    is_armed.set(false);

    is_frozen
}
