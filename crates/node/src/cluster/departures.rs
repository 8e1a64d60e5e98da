//! Keeps a voter in its group while it may be the only replica that has applied an acknowledged entry.
//!
//! A verdict on a failed entry asks the current voters ([`crate::leader::discards`]), and replicas are rebuilt only from a member. So a
//! voter leaves only under a leader that has applied all that the voter has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mainstay_api::record::ClusterRecord;
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::{Instant, Runtime};

use crate::leader::discards;
use crate::node::Node;
use crate::state::cluster::has_lost_disk;

/// How long a node that an operator has removed gets to answer. That is enough for a reboot.
const GIVE_UP_AFTER: Knob<Duration> = Knob::near(
    "cluster departures: give up after",
    Duration::from_secs(300),
);

/// Since when voters have not answered, by group and node.
pub(super) struct Departures<R: Runtime>(BTreeMap<(u32, u64), R::Instant>);

impl<R: Runtime> Default for Departures<R> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<R: Runtime> Departures<R> {
    /// Makes these the voters of a group that this node leads, unless one must stay. The caller tries again in any case.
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
        if !members.changing {
            // It hands over first, if need be to a voter that comes now.
            voters.insert(node.id());
        }
        let is_change = members.changing || voters != members.voters;
        if is_change
            && self
                .are_safe(node, number, cluster, &members.voters - &voters)
                .await
        {
            let _changed = group.change_voters(voters).await;
        }
    }

    async fn are_safe(
        &mut self,
        node: &Node<R>,
        group: u32,
        cluster: &ClusterRecord,
        voters: BTreeSet<u64>,
    ) -> bool {
        let member = |id: u64| cluster.members.iter().find(|member| member.node_id == id);
        self.0
            .retain(|(of, voter), _| *of != group || voters.contains(voter));
        let mut are_safe = true;
        for voter in voters
            .into_iter()
            .filter(|id| !member(*id).is_some_and(|member| has_lost_disk(cluster, member)))
        {
            let is_needed = match discards::may_have_applied(node, group, voter).await {
                Some(is_needed) => {
                    self.0.remove(&(group, voter));
                    is_needed
                }
                None => !self.gives_up(
                    group,
                    voter,
                    member(voter).is_none_or(|it| it.leaving || it.removed),
                ),
            };
            sometimes!(is_needed, "isolation: voter stays until a verdict");
            are_safe &= !is_needed;
        }
        are_safe
    }

    /// A replica that only moves is awaited for good: its node is still a member.
    fn gives_up(&mut self, group: u32, voter: u64, is_removed: bool) -> bool {
        let since = self.0.entry((group, voter)).or_insert_with(|| {
            tracing::warn!(
                component = "replicas",
                "shard-id" = group,
                node = voter,
                "a replica that does not answer stays in its group, since it may have applied an entry that failed here; start its node"
            );
            R::Instant::now()
        });
        is_removed && R::Instant::now() >= *since + GIVE_UP_AFTER.get()
    }
}
