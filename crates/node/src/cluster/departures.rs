//! Keeps a voter in its group while it may be the only replica that has applied an acknowledged entry.
//!
//! A verdict on a failed entry asks the current voters ([`crate::leader::discards`]), and replicas are rebuilt only from a member. So a
//! voter leaves only under a leader that has applied all that the voter has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mainstay_api::record::{ClusterRecord, MemberRecord};
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::{Instant, Runtime};

use crate::groups;
use crate::leader::discards;
use crate::node::Node;
use crate::state::cluster::has_lost_disk;

/// How long a node that an operator has removed gets to answer. That is enough for a reboot.
const GIVE_UP_AFTER: Knob<Duration> = Knob::near(
    "cluster departures: give up after",
    Duration::from_secs(300),
);

/// The departing voters that did not answer when they were last asked, by group.
pub(super) struct Departures<R: Runtime>(BTreeMap<u32, SilentVoters<R>>);

/// The departing voters of one group that do not answer.
struct SilentVoters<R: Runtime> {
    /// The leadership in which they were asked. A voter may have answered another leader since.
    epoch: Option<u64>,
    /// When each has first failed to answer, by its node id.
    since: BTreeMap<u64, R::Instant>,
}

impl<R: Runtime> Default for Departures<R> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<R: Runtime> Departures<R> {
    /// Makes these the voters of a group that this node leads, unless a departing voter must stay. The outcome is not
    /// reported: the caller retries until the group has the voters that it wants.
    pub(super) async fn change_voters(
        &mut self,
        node: &Node<R>,
        number: u32,
        cluster: &ClusterRecord,
        mut voters: BTreeSet<u64>,
    ) {
        let Ok(group) = node.group(number) else {
            return;
        };
        let members = group.members();

        // A leader never removes itself, since it may be the only replica that has applied an entry. That also holds
        // for a change which an earlier leader has begun. It hands over first, if need be to a voter that this change
        // adds.
        voters.insert(node.id());

        let is_change = members.changing || voters != members.voters;
        if is_change
            && self
                .are_safe(node, number, cluster, &members.voters - &voters)
                .await
        {
            let _changed = group.change_voters(voters).await;
        }
    }

    /// Asks each of these departing voters, and returns whether all may leave. A voter must stay if it may have applied
    /// an entry that has failed here. If that matters and it does not answer, it stays too, unless its node is being
    /// removed from the cluster and has been silent for long enough. A voter that has lost its disk is not asked.
    async fn are_safe(
        &mut self,
        node: &Node<R>,
        group: u32,
        cluster: &ClusterRecord,
        voters: BTreeSet<u64>,
    ) -> bool {
        let member = |id: u64| cluster.members.iter().find(|member| member.node_id == id);
        let has_disk = |id: &u64| !member(*id).is_some_and(|member| has_lost_disk(cluster, member));

        // `self.0` records since when each voter has been silent, and `epoch` identifies this leadership. Only an
        // unbroken silence counts towards the timeout, so each round of questions replaces the record of the last one.
        let epoch = groups::epoch_as_leader(node, group);
        let earlier = self.0.remove(&group).filter(|silent| silent.epoch == epoch);
        let earlier = earlier.map(|silent| silent.since).unwrap_or_default();
        let mut since = BTreeMap::new();

        let mut are_safe = true;
        for voter in voters.into_iter().filter(has_disk) {
            let is_needed = match discards::may_have_applied(node, group, voter).await {
                Some(is_needed) => is_needed,
                // It is unknown what the voter has applied: it does not answer, or the replica here is not usable.
                None => {
                    let silent_since = earlier.get(&voter).copied();
                    let silent_since =
                        silent_since.unwrap_or_else(|| begin_wait::<R>(group, voter));
                    since.insert(voter, silent_since);
                    !is_given_up(member(voter), silent_since.elapsed())
                }
            };
            sometimes!(is_needed, "isolation: voter stays until a verdict");
            are_safe &= !is_needed;
        }

        self.0.insert(group, SilentVoters { epoch, since });
        are_safe
    }
}

/// Tells the operator that a departure waits for a voter, and returns the time at which the wait begins.
fn begin_wait<R: Runtime>(group: u32, voter: u64) -> R::Instant {
    tracing::warn!(
        component = "replicas",
        "shard-id" = group,
        node = voter,
        "a replica that does not answer stays in its group, since it may have applied an entry that failed here; start its node"
    );
    R::Instant::now()
}

/// Whether a silent voter may leave without an answer. That holds only for a node that is being removed from the
/// cluster. A replica that merely moves is awaited for ever, since its node is still a member.
fn is_given_up(member: Option<&MemberRecord>, silent_for: Duration) -> bool {
    let is_removed = member.is_none_or(|member| member.leaving || member.removed);
    is_removed && silent_for >= GIVE_UP_AFTER.get()
}
