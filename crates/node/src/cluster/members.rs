//! Keeps the record of the cluster's members. Each node keeps its own entry up to date, and the metadata group's leader
//! marks dead members. All nodes act on the record: it says where peers are, who owns which task queue, and who should
//! lead which group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, PutMember};
use mainstay_api::record::{ClusterRecord, MemberRecord, split_record::Phase};
use mainstay_base::{Knob, Reason, sometimes};
use mainstay_consensus::Peers;
use mainstay_consensus::peer::Contact;
use mainstay_runtime::{Instant, Runtime, select2};
use mainstay_shard::METADATA_GROUP;
use mainstay_shard::replicas_of;

use crate::cluster::status;
use crate::node::Node;
use crate::routing::propose;
use crate::service::Service;
use crate::state::leader_plan::leader_of_able;
use crate::state::matching::owners::Owners;

/// A member that was silent for this long counts as dead.
const DEAD_AFTER: Knob<Duration> =
    Knob::near("cluster members: dead after", Duration::from_millis(1_500));
/// Applies instead of [`DEAD_AFTER`] if the member's address refuses connections.
const GONE_AFTER: Knob<Duration> =
    Knob::near("cluster members: gone after", Duration::from_millis(800));
/// A member with which there was contact in only one direction for this long counts as dead. The member needs less
/// time to notice that and withdraw, so it does not undo the verdict by registering again.
pub(crate) const ONE_WAY_AFTER: Knob<Duration> = Knob::near(
    "cluster members: one way after",
    Duration::from_millis(2_500),
);

/// How often the leader looks for dead members, and how long a node pauses between attempts to register.
const POLL_INTERVAL: Knob<Duration> =
    Knob::near("cluster members: look every", Duration::from_millis(200));

/// How often a node looks for groups that another node should lead.
const BALANCE_EVERY: Knob<Duration> =
    Knob::near("cluster members: balance every", Duration::from_secs(1));

/// How long the members must stay the same before leaderships are moved.
const SETTLED_AFTER: Knob<Duration> =
    Knob::near("cluster members: settled after", Duration::from_secs(3));

/// How long a planned stop may take to hand over leaderships.
const HAND_OVER_TIMEOUT: Knob<Duration> = Knob::near(
    "cluster members: hand over within",
    Duration::from_millis(1_500),
);

/// How long [`run`] waits for a change of the record before it reads the record anyway.
const CHANGE_TIMEOUT: Knob<Duration> =
    Knob::near("cluster members: wait in run", Duration::from_secs(60));

/// Ends the process, because this node was removed from the cluster.
fn end_removed<R: Runtime>(node: &Node<R>) -> ! {
    match node.config().on_removal {
        Some(end) => end(),
        None => R::fatal(Reason::NodeRemoved.text()),
    }
}

fn member(cluster: &ClusterRecord, node_id: u64) -> Option<&MemberRecord> {
    cluster
        .members
        .iter()
        .find(|member| member.node_id == node_id)
}

/// The command for the metadata group that writes a member's entry.
pub(super) fn put_member_command(put: PutMember) -> Command {
    Command {
        op: Some(Op::PutMember(put)),
        ..Command::default()
    }
}

/// The command that marks a member as dead. It has no effect if the member has registered a new incarnation meanwhile.
fn mark_dead_command(member: &MemberRecord) -> Command {
    put_member_command(PutMember {
        member: Some(MemberRecord {
            alive: false,
            ..member.clone()
        }),
        expected_incarnation: member.incarnation,
        ..PutMember::default()
    })
}

/// Acts on changes of the record of members until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut handled = Arc::<ClusterRecord>::default();

    loop {
        let cluster = node.state().members.now();
        if cluster.epoch > handled.epoch {
            act_on(&node, &handled, &cluster);
            handled = cluster;
        }

        let deadline = R::Instant::now() + CHANGE_TIMEOUT.get();
        let change = node.state().members.newer(handled.epoch);
        let has_changed = node.within(deadline, change).await.is_some();
        if !has_changed && node.is_stopped() {
            return;
        }
    }
}

/// Whether a member's entry has another incarnation or address than it had in the record `before`.
///
/// If it has not, its address must not be used again: a greeting may have brought a newer one meanwhile, and the member
/// may need to be reached there before it can have that written.
fn has_fresh_address(before: &ClusterRecord, current: &MemberRecord) -> bool {
    let is_same = |earlier: &MemberRecord| {
        earlier.incarnation == current.incarnation && earlier.peer_address == current.peer_address
    };
    !member(before, current.node_id).is_some_and(is_same)
}

/// Brings the connections and the owners of task queues in line with a new record of members. `before` is the record
/// that was handled last.
fn act_on<R: Runtime>(node: &Node<R>, before: &ClusterRecord, cluster: &ClusterRecord) {
    let Some(peers) = node.peers() else { return };
    log_members(cluster);

    for member in &cluster.members {
        peers.set_name(member.node_id, &member.name, &member.peer_address);
        if member.removed {
            peers.ban(member.node_id, Reason::NodeRemoved.text());
        } else if member.node_id != node.id() && has_fresh_address(before, member) {
            peers.set_recorded_address(member.node_id, member.peer_address.clone());
        }
    }

    node.state()
        .dispatch
        .set_owners(Owners::new(node.id(), cluster), node.now());
    let members = &node.state().members;
    members
        .assigned_epoch
        .store(cluster.epoch, Ordering::Release);
    members.queues_assigned.notify_waiters();

    // The new owners of queues know none of their tasks, so leaders offer them all again.
    for group in 0..node.group_count() {
        if let Some(mut locked) = node.state().lock_group(group) {
            locked.request_load();
        }
    }
}

fn log_members(cluster: &ClusterRecord) {
    let names = |alive: bool| {
        cluster
            .members
            .iter()
            .filter(|member| !member.removed && member.alive == alive)
            .map(|member| member.name.as_str())
            .collect::<Vec<_>>()
            .join(",")
    };

    tracing::info!(
        component = "members",
        epoch = cluster.epoch,
        alive = names(true),
        dead = names(false),
        "members changed"
    );
}

/// Passes the revoked keys of removed nodes to the peer connections whenever the access settings change, until the node
/// stops.
pub(crate) async fn refuse_keys<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        let access = Service::access(&node);
        if let Some(peers) = node.peers() {
            let revoked = access.settings.refused_nodes.iter();
            let keys = revoked.filter_map(|key| key.as_ref().try_into().ok());
            peers.refuse_keys(keys.collect());
        }

        let _stopped = select2(Service::access_after(&node, access.epoch), node.stopping()).await;
    }
}

/// Keeps this node's entry in the record of members up to date: alive, with its current incarnation and addresses.
/// Runs until the node stops or begins to hand over. Ends the process if the entry says that the node was removed.
pub(crate) async fn register<R: Runtime>(node: Node<R>) {
    let Some(me) = node
        .clustering()
        .map(|clustering| clustering.member.clone())
    else {
        return;
    };
    let mut has_registered = false;

    while !node.is_stopped() && !node.is_leaving() {
        let cluster = node.state().members.now();
        let entry = member(&cluster, me.node_id);
        if entry.is_some_and(|entry| entry.removed) {
            end_removed(&node);
        }
        // There is nothing to do until the record changes or the node stops.
        if entry.is_some_and(|entry| is_up_to_date(entry, &me)) {
            let _either = select2(node.state().members.newer(cluster.epoch), node.stopping()).await;
            continue;
        }

        // A node that its watchdog finds impaired, as by a hung disk, stays marked as dead. It registers once
        // nevertheless, since an outdated address in its entry may be why no node reaches it.
        if has_registered && node.state().health.impairment().is_some() {
            R::sleep(POLL_INTERVAL.get()).await;
            continue;
        }

        let command = put_member_command(PutMember {
            member: Some(me.clone()),
            ..PutMember::default()
        });
        let has_failed = propose::propose(&node, METADATA_GROUP, command)
            .await
            .is_err();
        if has_failed {
            R::sleep(POLL_INTERVAL.get()).await;
            continue;
        }
        has_registered = true;

        // The change was applied at the leader. It is applied here in a moment.
        let _applied = R::timeout(
            POLL_INTERVAL.get(),
            node.state().members.newer(cluster.epoch),
        )
        .await;
    }
}

/// Whether a recorded entry equals what this node would register, apart from the flags that operators set.
fn is_up_to_date(entry: &MemberRecord, me: &MemberRecord) -> bool {
    let without_flags = MemberRecord {
        drained: false,
        leaving: false,
        ..entry.clone()
    };
    without_flags == *me
}

/// Marks members as dead that are silent or impaired (as by a hung disk), while this node leads the metadata group. On
/// every node, it ends the process if a peer refuses this node as removed. Runs until the node stops.
pub(crate) async fn watch<R: Runtime>(node: Node<R>) {
    let mut unpaused_since = R::Instant::now();
    let mut last_round = R::Instant::now();
    // When each live member was first seen alive in the record, by node id and incarnation.
    let mut alive_since = BTreeMap::new();

    while node.every(POLL_INTERVAL.get()).await {
        // If this node was paused itself, it cannot tell whether others were silent.
        let now = R::Instant::now();
        let was_paused = now - last_round > 2 * POLL_INTERVAL.get();
        if was_paused {
            unpaused_since = now;
        }
        last_round = now;

        if is_refused_as_removed(&node) {
            end_removed(&node);
        }

        let cluster = node.state().members.now();
        alive_since = mainstay_shard::live(&cluster)
            .map(|member| {
                let process = (member.node_id, member.incarnation);
                (process, alive_since.get(&process).copied().unwrap_or(now))
            })
            .collect();

        // An impaired node would blame the others for its own failure.
        if !node.state().leads(METADATA_GROUP) || node.state().health.impairment().is_some() {
            continue;
        }

        for member in mainstay_shard::live(&cluster) {
            let process = (member.node_id, member.incarnation);
            let member_alive_since = alive_since.get(&process).copied().unwrap_or(now);
            let is_lost = is_silent(&node, member, unpaused_since)
                || is_impaired(&node, member, member_alive_since.max(unpaused_since));
            if is_lost {
                sometimes!("membership: silent member marked as dead");
                // If it fails, the next round tries again.
                let _put = propose::propose(&node, METADATA_GROUP, mark_dead_command(member)).await;
            }
        }
    }
}

/// Whether a peer has refused this node because it was removed from the cluster.
fn is_refused_as_removed<R: Runtime>(node: &Node<R>) -> bool {
    let refusal = node.peers().and_then(Peers::refusal);
    refusal.is_some_and(|text| Reason::of(&text) == Some(Reason::NodeRemoved))
}

/// Whether another member has given no sign of life for so long that it counts as dead. Silence before `since` does not
/// count.
fn is_silent<R: Runtime>(node: &Node<R>, member: &MemberRecord, since: R::Instant) -> bool {
    let Some(peers) = node.peers() else {
        return false;
    };
    if member.node_id == node.id() {
        return false;
    }

    let silent_since = peers
        .last_heard(member.node_id)
        .map_or(since, |heard| heard.max(since));
    let timeout = if peers.is_unreachable(member.node_id) {
        GONE_AFTER.get()
    } else {
        DEAD_AFTER.get()
    };
    R::Instant::now() - silent_since > timeout
}

/// Whether another member can neither lead nor own queues although it runs: contact with it works in only one
/// direction, or it says that it has withdrawn.
///
/// Nothing before `since` counts. The caller passes a time no earlier than when the member was last recorded as alive.
fn is_impaired<R: Runtime>(node: &Node<R>, member: &MemberRecord, since: R::Instant) -> bool {
    let Some(peers) = node.peers() else {
        return false;
    };
    if member.node_id == node.id() {
        return false;
    }

    let Contact { answered, called } = peers.contact(member.node_id);
    let last_two_way_contact = answered.min(called).map_or(since, |heard| heard.max(since));
    let findings = node.state().health.now();
    let has_withdrawn = findings.withdrawn.contains(&member.node_id);

    last_two_way_contact.elapsed() > ONE_WAY_AFTER.get()
        || (has_withdrawn && since.elapsed() > DEAD_AFTER.get())
}

/// Hands groups over to the nodes that should lead them, so that leaderships are spread over the live voters. Runs until
/// the node stops.
///
/// A node that is drained, is being removed or has a full disk gives up at once each group that another node can take.
/// Otherwise one group moves in each round, and only after the members have stayed the same for [`SETTLED_AFTER`].
pub(crate) async fn balance<R: Runtime>(node: Node<R>) {
    let mut epoch = 0;
    let mut epoch_since = R::Instant::now();

    while node.every(BALANCE_EVERY.get()).await {
        let cluster = node.state().members.now();
        if epoch != cluster.epoch {
            epoch = cluster.epoch;
            epoch_since = R::Instant::now();
        }

        // A node that is stopping hands its groups over in `hand_over`.
        if node.is_leaving() {
            continue;
        }

        let must_lead_nothing =
            member(&cluster, node.id()).is_some_and(|me| me.drained || me.leaving);
        if must_lead_nothing {
            let working: Vec<u64> = mainstay_shard::working(&cluster)
                .iter()
                .map(|member| member.node_id)
                .collect();
            hand_over_to(&node, |_| working.clone()).await;
            continue;
        }

        // A node is spared from leading while its disk is full, and for a while afterwards.
        let has_full_disk = node
            .0
            .full_disks
            .spared(R::Instant::now())
            .contains(&node.id());
        if has_full_disk {
            // Its groups refuse new work until they are handed over.
            hand_over_to(&node, |group| {
                let candidates = leader_candidates(&node, &cluster, group);
                // This node is a candidate only if the disks of all candidates are full. Then the group stays.
                if candidates.contains(&node.id()) {
                    Vec::new()
                } else {
                    candidates
                }
            })
            .await;
        }

        if R::Instant::now() - epoch_since < SETTLED_AFTER.get() {
            continue;
        }

        // The archive (the continuous backup) may call for a certain node to lead the metadata group.
        let archiver = choose_archiver(&node, &cluster).await;
        if let Some(transfer) = next_transfer(&node, &cluster, archiver)
            && let Ok(group) = node.group(transfer.group)
        {
            // A follower that is behind refuses. The next round tries again.
            let _handed = group.transfer_leader(transfer.to).await;
        }
    }
}

/// A transfer of a group's leadership to another node.
struct Transfer {
    group: u32,
    to: u64,
}

/// Finds the first group that this node leads although another node should. `archiver` is the node that should lead the
/// metadata group, if the archive (the continuous backup) calls for a certain one.
fn next_transfer<R: Runtime>(
    node: &Node<R>,
    cluster: &ClusterRecord,
    archiver: Option<u64>,
) -> Option<Transfer> {
    // The source of a split keeps its leader while it is copied. Another leader would compare all rows again, perhaps
    // while they are frozen.
    let source_being_copied = node
        .state()
        .slots
        .placement()
        .under_way()
        .filter(|split| split.phase() == Phase::Copying)
        .map(|split| split.source);

    for group in 0..node.group_count() {
        if !node.state().leads(group) || source_being_copied == Some(group) {
            continue;
        }

        // The leader is the one that the archive needs, else the one in the plan that spreads the shards' leaders, else
        // the one that follows from the group's number.
        let candidates = leader_candidates(node, cluster, group);
        let planned = node
            .state()
            .planned_leader(group)
            .filter(|id| candidates.contains(id));
        let by_group_number = leader_of_able(group, candidates.iter()).copied();
        let for_archive = if group == METADATA_GROUP {
            archiver
        } else {
            None
        };

        if let Some(to) = for_archive.or(planned).or(by_group_number)
            && to != node.id()
        {
            return Some(Transfer { group, to });
        }
    }
    None
}

/// The node that should lead the metadata group of a cluster with an archive: the first one without a preflight error.
/// If all have one, this node stays. `None` if there is no archive, or another node leads.
async fn choose_archiver<R: Runtime>(node: &Node<R>, cluster: &ClusterRecord) -> Option<u64> {
    node.archive_to_write()?;

    for id in leader_candidates(node, cluster, METADATA_GROUP) {
        let can_write = if id == node.id() {
            node.state().log_retention.preflight_error().is_none()
        } else {
            let status = status::status_of(node, member(cluster, id)?).await;
            status.answers && status.archive_hindrance.is_empty()
        };
        if can_write {
            return Some(id);
        }
    }
    Some(node.id())
}

/// The nodes that can lead a group: its voters that work, are fit to lead, and keep their replica. Those with a full
/// disk count only if there is no other.
///
/// A member *works* if it is alive and neither drained nor leaving; if none is, all live members do. It is unfit if it
/// reports that it has withdrawn from leading, as for a hung disk, or that it applies this group's entries slowly.
fn leader_candidates<R: Runtime>(node: &Node<R>, cluster: &ClusterRecord, group: u32) -> Vec<u64> {
    let voters = node
        .group(group)
        .map(|group| group.members().voters)
        .unwrap_or_default();
    let assignments = node.state().replica_assignments.now();
    let findings = node.state().health.now();
    let full_disks = node.0.full_disks.spared(R::Instant::now());

    let keeps_replica = |id: &u64| {
        replicas_of(&assignments, group).is_none_or(|assignment| assignment.nodes.contains(id))
    };
    let (full, with_room): (Vec<u64>, Vec<u64>) = mainstay_shard::working(cluster)
        .into_iter()
        .map(|member| member.node_id)
        .filter(|id| {
            !findings.is_unfit_to_lead(*id, group) && voters.contains(id) && keeps_replica(id)
        })
        .partition(|id| full_disks.contains(id));

    if with_room.is_empty() {
        full
    } else {
        with_room
    }
}

/// Prepares a planned stop: gives up this node's task queues, then hands over every group that it leads. Returns after
/// [`HAND_OVER_TIMEOUT`] at the latest.
pub(crate) async fn hand_over<R: Runtime>(node: &Node<R>) {
    let Some(me) = node
        .clustering()
        .map(|clustering| clustering.member.clone())
    else {
        return;
    };
    // This ends `register`, which would mark the node as alive again.
    node.set_leaving();

    let cluster = node.state().members.now();
    let others: Vec<u64> = mainstay_shard::live(&cluster)
        .map(|member| member.node_id)
        .filter(|id| *id != me.node_id)
        .collect();
    if others.is_empty() {
        return;
    }

    sometimes!("shutdown: leaderships handed over");
    let handing_over = async {
        // Only live members own task queues.
        let _marked = propose::propose(node, METADATA_GROUP, mark_dead_command(&me)).await;
        hand_over_to(node, |_| others.clone()).await;
    };
    let _in_time = R::timeout(HAND_OVER_TIMEOUT.get(), handing_over).await;
}

/// Transfers all groups that this node leads, concurrently. `successors` gives the nodes that may take a group; those
/// that vote in it and are fit to lead are tried in turn.
async fn hand_over_to<R: Runtime>(node: &Node<R>, successors: impl Fn(u32) -> Vec<u64> + Send) {
    let findings = node.state().health.now();
    let mut transfers = Vec::new();

    for number in (0..node.group_count()).filter(|number| node.state().leads(*number)) {
        let Ok(group) = node.group(number).cloned() else {
            continue;
        };

        let voters = group.members().voters;
        let candidates: Vec<u64> = successors(number)
            .into_iter()
            .filter(|id| *id != node.id() && voters.contains(id))
            .filter(|id| !findings.is_unfit_to_lead(*id, number))
            .collect();
        // The first choice depends on the group's number, which spreads the groups over the successors.
        let Some(preferred) = leader_of_able(number, candidates.iter()).copied() else {
            continue;
        };

        // If all refuse, they elect a leader by themselves when this node is gone.
        transfers.push(R::spawn_joinable("leadership transfer", async move {
            let fallbacks = candidates.into_iter().filter(|id| *id != preferred);
            for to in std::iter::once(preferred).chain(fallbacks) {
                if group.transfer_leader(to).await.is_ok() {
                    return;
                }
            }
        }));
    }

    for transfer in transfers {
        let _handed = transfer.await;
    }
}
