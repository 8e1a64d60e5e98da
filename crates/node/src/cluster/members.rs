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

/// A member that was silent for this long counts as dead. The shorter time applies if its address refuses connections.
const DEAD_AFTER: Knob<Duration> =
    Knob::near("cluster members: dead after", Duration::from_millis(1_500));
const GONE_AFTER: Knob<Duration> =
    Knob::near("cluster members: gone after", Duration::from_millis(800));
/// The same for a member that is heard of in one direction only. Longer than it takes itself to withdraw, so that it
/// does not undo the verdict.
pub(crate) const ONE_WAY_AFTER: Knob<Duration> = Knob::near(
    "cluster members: one way after",
    Duration::from_millis(2_500),
);

/// How often the leader looks for dead members.
const LOOK_EVERY: Knob<Duration> =
    Knob::near("cluster members: look every", Duration::from_millis(200));

/// How often a node looks for groups that another node should lead.
const BALANCE_EVERY: Knob<Duration> =
    Knob::near("cluster members: balance every", Duration::from_secs(1));

/// How long the members must stay the same before leaderships are moved.
const SETTLED_AFTER: Knob<Duration> =
    Knob::near("cluster members: settled after", Duration::from_secs(3));

/// How long a planned stop may take to hand over leaderships.
const HAND_OVER_WITHIN: Knob<Duration> = Knob::near(
    "cluster members: hand over within",
    Duration::from_millis(1_500),
);

fn end_removed<R: Runtime>(node: &Node<R>) -> ! {
    match node.config().on_removal {
        Some(end) => end(),
        None => R::fatal(Reason::NodeRemoved.text()),
    }
}

fn member(cluster: &ClusterRecord, node: u64) -> Option<&MemberRecord> {
    cluster.members.iter().find(|member| member.node_id == node)
}

/// Acts on changes of the record until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut known = Arc::<ClusterRecord>::default();
    loop {
        let cluster = node.state().members.now();
        if cluster.epoch > known.epoch {
            act_on(&node, &known, &cluster);
            known = cluster;
        }
        let epoch = known.epoch;
        if node
            .within(
                R::Instant::now()
                    + Knob::near("cluster members: wait in run", Duration::from_secs(60)).get(),
                node.state().members.newer(epoch),
            )
            .await
            .is_none()
            && node.is_stopped()
        {
            return;
        }
    }
}

/// Whether a record tells where a member is more recently than the one before. If not, a greeting may have told a newer address meanwhile, and the
/// member may need to be reached there before it can have that written.
fn tells_address(before: &ClusterRecord, now: &MemberRecord) -> bool {
    let is_same = |before: &MemberRecord| {
        before.incarnation == now.incarnation && before.peer_address == now.peer_address
    };
    !member(before, now.node_id).is_some_and(is_same)
}

fn act_on<R: Runtime>(node: &Node<R>, before: &ClusterRecord, cluster: &ClusterRecord) {
    let Some(peers) = node.peers() else { return };
    let names = |alive: bool| {
        let members = cluster
            .members
            .iter()
            .filter(|member| !member.removed && member.alive == alive);
        members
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
    for member in &cluster.members {
        peers.set_name(member.node_id, &member.name, &member.peer_address);
        if member.removed {
            peers.ban(member.node_id, Reason::NodeRemoved.text());
        } else if member.node_id != node.id() && tells_address(before, member) {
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

/// Refuses the certificates of removed nodes, until the node stops.
pub(crate) async fn refuse_keys<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        let access = Service::access(&node);
        if let Some(peers) = node.peers() {
            let keys = access.settings.refused_nodes.iter();
            peers.refuse_keys(
                keys.filter_map(|key| key.as_ref().try_into().ok())
                    .collect(),
            );
        }
        let _stopped = select2(Service::access_after(&node, access.epoch), node.stopping()).await;
    }
}

/// Keeps this node's own entry up to date: alive, with its current start and addresses.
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
        let known = member(&cluster, me.node_id);
        if known.is_some_and(|known| known.removed) {
            end_removed(&node);
        }
        if known.is_some_and(|known| {
            MemberRecord {
                drained: false,
                leaving: false,
                ..known.clone()
            } == me
        }) {
            let _either = select2(node.state().members.newer(cluster.epoch), node.stopping()).await;
            continue;
        }
        // The first time it tells its address, which may be why nobody reaches it.
        if has_registered && node.state().health.impairment().is_some() {
            R::sleep(LOOK_EVERY.get()).await;
            continue;
        }
        let put = PutMember {
            member: Some(me.clone()),
            ..PutMember::default()
        };
        let command = Command {
            op: Some(Op::PutMember(put)),
            ..Command::default()
        };
        if propose::propose(&node, METADATA_GROUP, command)
            .await
            .is_err()
        {
            R::sleep(LOOK_EVERY.get()).await;
        } else {
            has_registered = true;
            // The change was applied at the leader. It is applied here in a moment.
            let _applied =
                R::timeout(LOOK_EVERY.get(), node.state().members.newer(cluster.epoch)).await;
        }
    }
}

/// Marks silent members as dead, as the metadata group's leader.
pub(crate) async fn watch<R: Runtime>(node: Node<R>) {
    // If this node was paused itself, it cannot tell whether others were silent.
    let (mut runs_since, mut looked) = (R::Instant::now(), R::Instant::now());
    let mut alive_since = BTreeMap::new();
    while node.every(LOOK_EVERY.get()).await {
        let now = R::Instant::now();
        if now - looked > 2 * LOOK_EVERY.get() {
            runs_since = now;
        }
        looked = now;
        if node
            .peers()
            .and_then(Peers::refusal)
            .and_then(|text| Reason::of(&text))
            == Some(Reason::NodeRemoved)
        {
            end_removed(&node);
        }
        let cluster = node.state().members.now();
        let since = |id| alive_since.get(&id).copied().unwrap_or(now);
        let live = || mainstay_shard::live(&cluster);
        alive_since = live()
            .map(|it| {
                (
                    (it.node_id, it.incarnation),
                    since((it.node_id, it.incarnation)),
                )
            })
            .collect();
        if !node.state().leads(METADATA_GROUP) || node.state().health.impairment().is_some() {
            continue;
        }
        let is_lost = |member: &&MemberRecord| {
            let alive_since = alive_since
                .get(&(member.node_id, member.incarnation))
                .copied()
                .unwrap_or(now);
            is_dead(&node, member, runs_since)
                || is_impaired(&node, member, alive_since.max(runs_since))
        };
        for lost in live().filter(is_lost) {
            sometimes!("membership: silent member marked as dead");
            let put = PutMember {
                member: Some(MemberRecord {
                    alive: false,
                    ..lost.clone()
                }),
                expected_incarnation: lost.incarnation,
                ..PutMember::default()
            };
            let command = Command {
                op: Some(Op::PutMember(put)),
                ..Command::default()
            };
            // If it fails, the next look tries again.
            let _put = propose::propose(&node, METADATA_GROUP, command).await;
        }
    }
}

fn is_dead<R: Runtime>(node: &Node<R>, member: &MemberRecord, since: R::Instant) -> bool {
    let Some(peers) = node.peers().filter(|_| member.node_id != node.id()) else {
        return false;
    };
    let heard = peers
        .last_heard(member.node_id)
        .map_or(since, |heard| heard.max(since));
    let after = if peers.is_unreachable(member.node_id) {
        GONE_AFTER.get()
    } else {
        DEAD_AFTER.get()
    };
    R::Instant::now() - heard > after
}

/// Whether a member runs, and can neither lead nor own queues. What was known of it before it was last recorded as alive
/// does not count.
fn is_impaired<R: Runtime>(node: &Node<R>, member: &MemberRecord, since: R::Instant) -> bool {
    let Some(peers) = node.peers().filter(|_| member.node_id != node.id()) else {
        return false;
    };
    let Contact { answered, called } = peers.contact(member.node_id);
    let both_ways = answered.min(called).map_or(since, |heard| heard.max(since));
    let has_withdrawn = node
        .state()
        .health
        .now()
        .withdrawn
        .contains(&member.node_id);
    both_ways.elapsed() > ONE_WAY_AFTER.get()
        || (has_withdrawn && since.elapsed() > DEAD_AFTER.get())
}

/// Hands groups over to the nodes that should lead them, so that leaderships are spread over the live voters.
pub(crate) async fn balance<R: Runtime>(node: Node<R>) {
    let mut settled = (0, R::Instant::now());
    while node.every(BALANCE_EVERY.get()).await {
        let cluster = node.state().members.now();
        if settled.0 != cluster.epoch {
            settled = (cluster.epoch, R::Instant::now());
        }
        if node.is_leaving() {
            continue;
        }
        if member(&cluster, node.id()).is_some_and(|me| me.drained || me.leaving) {
            let others: Vec<u64> = mainstay_shard::working(&cluster)
                .iter()
                .map(|member| member.node_id)
                .collect();
            hand_over_to(&node, |_| others.clone()).await;
            continue;
        }
        if node
            .0
            .full_disks
            .spared(R::Instant::now())
            .contains(&node.id())
        {
            // Its groups refuse new work until they are handed over. If all disks are full, they stay.
            let with_room = |group| {
                Some(able(&node, &cluster, group)).filter(|able| !able.contains(&node.id()))
            };
            hand_over_to(&node, |group| with_room(group).unwrap_or_default()).await;
        }
        if R::Instant::now() - settled.1 < SETTLED_AFTER.get() {
            continue;
        }
        let archiver = archiver(&node, &cluster).await;
        // Another leader would compare all rows of a split again, perhaps while they are frozen.
        let copied = node
            .state()
            .slots
            .placement()
            .under_way()
            .filter(|it| it.phase() == Phase::Copying)
            .map(|it| it.source);
        let may_move = |group: &u32| node.state().leads(*group) && copied != Some(*group);
        let wrong = (0..node.group_count()).filter(may_move).find_map(|group| {
            let able = able(&node, &cluster, group);
            let planned = node
                .state()
                .planned_leader(group)
                .filter(|id| able.contains(id));
            let to = archiver
                .filter(|_| group == METADATA_GROUP)
                .or(planned)
                .or(leader_of_able(group, able.iter()).copied())?;
            (to != node.id()).then_some((group, to))
        });
        if let Some((group, to)) = wrong
            && let Ok(group) = node.group(group)
        {
            // A follower that is behind refuses. The next look tries again.
            let _handed = group.transfer_leader(to).await;
        }
    }
}

/// The node that should lead the metadata group of a cluster with an archive: the first one without a preflight error.
/// If all have one, this node stays. `None` if there is no archive, or another node leads.
async fn archiver<R: Runtime>(node: &Node<R>, cluster: &ClusterRecord) -> Option<u64> {
    node.archive_to_write()?;
    for id in able(node, cluster, METADATA_GROUP) {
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

/// The nodes that can lead a group. Those with a full disk count only if there is no other.
fn able<R: Runtime>(node: &Node<R>, cluster: &ClusterRecord, group: u32) -> Vec<u64> {
    let voters = node
        .group(group)
        .map(|group| group.members().voters)
        .unwrap_or_default();
    let assignments = node.state().replica_assignments.now();
    // A node that is to lose its replica must not become the leader.
    let stays = |id: &u64| {
        replicas_of(&assignments, group).is_none_or(|decided| decided.nodes.contains(id))
    };
    let working = mainstay_shard::working(cluster)
        .into_iter()
        .map(|member| member.node_id);
    let findings = node.state().health.now();
    let working = working.filter(|id| !findings.is_unfit_to_lead(*id, group));
    let spared = node.0.full_disks.spared(R::Instant::now());
    let (full, with_room): (Vec<u64>, Vec<u64>) = working
        .filter(|id| voters.contains(id) && stays(id))
        .partition(|id| spared.contains(id));
    if with_room.is_empty() {
        full
    } else {
        with_room
    }
}

/// Before a planned stop: gives up this node's task queues, then hands over every group that it leads.
pub(crate) async fn hand_over<R: Runtime>(node: &Node<R>) {
    let Some(me) = node
        .clustering()
        .map(|clustering| clustering.member.clone())
    else {
        return;
    };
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
    let handing = async {
        let gone = MemberRecord {
            alive: false,
            ..me.clone()
        };
        let put = PutMember {
            member: Some(gone),
            expected_incarnation: me.incarnation,
            ..PutMember::default()
        };
        let command = Command {
            op: Some(Op::PutMember(put)),
            ..Command::default()
        };
        let _told = propose::propose(node, METADATA_GROUP, command).await;
        hand_over_to(node, |_| others.clone()).await;
    };
    let _in_time = R::timeout(HAND_OVER_WITHIN.get(), handing).await;
}

/// Hands every group that this node leads to one of the nodes that are named for it and fit to lead, all at once.
async fn hand_over_to<R: Runtime>(node: &Node<R>, others: impl Fn(u32) -> Vec<u64> + Send) {
    let findings = node.state().health.now();
    let mut handing = Vec::new();
    for number in (0..node.group_count()).filter(|number| node.state().leads(*number)) {
        let Ok(group) = node.group(number).cloned() else {
            continue;
        };
        let voters = group.members().voters;
        let able: Vec<u64> = others(number)
            .into_iter()
            .filter(|id| *id != node.id() && voters.contains(id))
            .filter(|id| !findings.is_unfit_to_lead(*id, number))
            .collect();
        let Some(first) = leader_of_able(number, able.iter()).copied() else {
            continue;
        };
        // If all refuse, they elect a leader by themselves when this node is gone.
        handing.push(R::spawn_joinable("leadership transfer", async move {
            for to in std::iter::once(first).chain(able.into_iter().filter(|id| *id != first)) {
                if group.transfer_leader(to).await.is_ok() {
                    return;
                }
            }
        }));
    }
    for one in handing {
        let _handed = one.await;
    }
}
