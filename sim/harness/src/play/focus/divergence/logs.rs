//! An old copy and the laggards elect a leader while no witness can be asked, so the group's log forks.
//!
//! When the sides meet, the witnesses must stop and keep what was lost, and the majority must go on. No replica may ever
//! apply entries of both sides, which the [record](crate::world::bare_group::Record) would show.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_sim_runtime::draw;

use crate::play::focus::commit_floor::old_copy::{self, CopyAge, Roles};
use crate::violation::Invariant;
use crate::world::bare_group::{
    BareCluster, NetworkFault, draw_config, one_in, pick, sleep_millis, stored_log,
};

pub async fn play(voters: u64) {
    let age = pick(&[CopyAge::Learner, CopyAge::BeforeCut, CopyAge::AfterCut]);
    let roles = Roles::draw(voters, age);
    let cluster = BareCluster::new(
        voters,
        &roles.founders(),
        &draw_config(),
        Invariant::DivergenceIsFound,
    );

    cluster.judge(fork_and_meet(&cluster, &roles)).await;
}

/// The whole majority restarts while the witnesses have the later term, their leader runs, and the other witness is down.
/// Each round of questions then tells the majority a floor that none of its logs reaches.
pub async fn play_restart_beside_later_leader() {
    let roles = &Roles::draw(5, CopyAge::BeforeCut);
    let majority = roles.ignorant_majority();
    let (leader, down) = (roles.witnesses[0], roles.witnesses[1]);
    let cluster = &BareCluster::new(
        5,
        &roles.founders(),
        &draw_config(),
        Invariant::DivergenceIsFound,
    );

    let scenario = async {
        let mut old_cut = old_copy::forget_commits(cluster, roles, leader, 8).await;
        let acknowledged_before = cluster.record.acknowledged();

        cluster.record.allow_fork();
        let mut cut = cluster.isolate(&roles.witnesses);
        old_cut.heal();

        // The copy would skip terms, so a laggard must lead.
        let mut muted = cluster.mute(&[roles.copy]);
        cluster.start(&[roles.copy]).await;
        let mut last = cluster.commit(&majority).await;

        // If the majority has the longer log, it refuses the very first append of the other side.
        let is_longer = one_in(2);
        while is_longer && Some(last) <= stored_log(cluster.disk(leader)).last {
            last = cluster.commit(&majority).await;
        }

        // A replica defends its side only if it has stored that one of its entries is committed.
        old_copy::commit_durably(cluster, &majority).await;
        let acknowledged_after = &cluster.record.acknowledged() - &acknowledged_before;
        muted.heal();

        // A leader would lead again after its restart, and ask no more. Without the copy its successor lacks a vote.
        if !one_in(4) {
            cluster.kill(&[roles.copy]);
            begin_transfer(cluster, &roles.laggards).await;
        }

        cluster.kill(&majority);
        cluster.kill(&[down]);
        cut.heal();
        cluster.start(&majority).await;
        cluster.set_writing(one_in(2));

        check_majority_goes_on(cluster, &majority, &[leader], &acknowledged_after).await;
        check_lost_writes_are_kept(cluster, roles, &acknowledged_before).await;
    };
    cluster.judge(scenario).await;
}

/// The leader among these nodes, if there is one, asks another of them to stand.
async fn begin_transfer(cluster: &BareCluster, nodes: &[u64]) {
    let Some(leader) = cluster.leader_among(nodes) else {
        return;
    };

    if let Some(successor) = nodes.iter().find(|node| **node != leader) {
        cluster.try_transfer(leader, *successor).await;
    }
}

async fn fork_and_meet(cluster: &BareCluster, roles: &Roles) {
    let majority = roles.ignorant_majority();

    // The witnesses call the majority only while one of them leads.
    let last_leader = if one_in(2) {
        pick(&roles.witnesses)
    } else {
        pick(&roles.informed_majority())
    };

    // If the witnesses are far ahead, their leader's first append fits the majority's log, and only a later one is refused.
    let more_terms = pick(&[0, 8]);
    let mut old_cut = old_copy::forget_commits(cluster, roles, last_leader, more_terms).await;
    let acknowledged_before = cluster.record.acknowledged();

    cluster.record.allow_fork();
    let mut cut = cluster.isolate(&roles.witnesses);
    old_cut.heal();
    cluster.start(&[roles.copy]).await;

    commit_without_witnesses(cluster, roles).await;
    let acknowledged_after = &cluster.record.acknowledged() - &acknowledged_before;

    // Entries of the two sides with the same id could not be told apart when the sides meet.
    cluster.ensure(!cluster.record.has_led_a_term_twice(roles.copy), || {
        format!(
            "node {} has led again in a term that it had forgotten",
            roles.copy
        )
    });

    if one_in(3) {
        meet_briefly(cluster, roles, &mut cut).await;
    }

    // A node that starts asks for commits, and may be told those of the other side. Its rows may be ahead of the
    // commit position in its log.
    let mut restarted = roles.voters();
    if one_in(3) {
        restarted.retain(|node| majority.contains(node));
    } else {
        restarted.retain(|_| one_in(3));
    }
    cluster.kill(&restarted);

    // While a node is down, those that have restarted ask all others again before each candidacy.
    let (down, witnesses): (Vec<u64>, Vec<u64>) = roles
        .witnesses
        .iter()
        .partition(|node| **node != last_leader && one_in(2));
    cluster.kill(&down);
    restarted.retain(|node| !down.contains(node));

    let mut distance = NetworkFault::default();
    if one_in(3) {
        distance = spread_out(cluster, &majority);
    }

    cut.heal();
    cluster.start(&restarted).await;
    cluster.set_writing(one_in(2));

    check_majority_goes_on(cluster, &majority, &witnesses, &acknowledged_after).await;

    distance.heal();
    check_lost_writes_are_kept(cluster, roles, &acknowledged_before).await;
}

/// The sides have met. The witnesses that run must stop, and the majority must keep all that it has acknowledged.
async fn check_majority_goes_on(
    cluster: &BareCluster,
    majority: &[u64],
    witnesses: &[u64],
    acknowledged: &BTreeSet<u64>,
) {
    let witnesses_have_stopped = || witnesses.iter().all(|node| cluster.has_stopped(*node));
    cluster
        .until("the minority has stopped", witnesses_have_stopped)
        .await;

    // Their supervisors start them again, which must not stop the majority either.
    sleep_millis(0..pick(&[1_000, 15_000])).await;
    cluster.check_nothing_is_lost(majority, acknowledged).await;
    for node in majority {
        cluster.ensure(!cluster.has_stopped(*node), || {
            format!("node {node} has stopped, though it is of the majority")
        });
    }
}

/// The copy and the laggards commit. Either side may end up with the later term and the longer log.
async fn commit_without_witnesses(cluster: &BareCluster, roles: &Roles) {
    let majority = roles.ignorant_majority();

    // The copy skips terms when it stands. So the witnesses keep the later term only if a laggard leads, which its log
    // must allow.
    if roles.age != CopyAge::AfterCut && one_in(2) {
        let mut muted = cluster.mute(&[roles.copy]);
        cluster.commit(&majority).await;
        muted.heal();
    } else {
        cluster.commit(&majority).await;
        old_copy::change_leaders(cluster, &majority).await;
    }

    old_copy::commit_durably(cluster, &majority).await;
}

/// These nodes are further from each other than from the rest. So a witness's refusal of a vote is always the first answer.
fn spread_out(cluster: &BareCluster, nodes: &[u64]) -> NetworkFault {
    let distance = Duration::from_millis(draw(20..60));
    let mut delays = NetworkFault::default();

    for from in nodes {
        for to in nodes.iter().filter(|to| *to != from) {
            delays.extend(cluster.delay(*from, *to, distance));
        }
    }

    delays
}

/// The witnesses reach one node of the majority again and again, while that one cannot reach the rest of it. The network
/// keeps the majority from electing its own leader, which is no reason to stop.
async fn meet_briefly(cluster: &BareCluster, roles: &Roles, cut: &mut NetworkFault) {
    let mut others = roles.ignorant_majority();
    others.swap_remove(draw(0..others.len() as u64) as usize);
    let mut others_away = cluster.isolate(&others);

    for _ in 0..draw(2..4) {
        cut.heal();
        sleep_millis(1_500..4_000).await;

        *cut = cluster.isolate(&roles.witnesses);
        sleep_millis(3_000..5_000).await;
    }

    others_away.heal();
}

/// An operator who starts a stopped node by itself finds all that the majority has lost.
async fn check_lost_writes_are_kept(
    cluster: &BareCluster,
    roles: &Roles,
    acknowledged: &BTreeSet<u64>,
) {
    cluster.kill(&roles.voters());
    let witness = pick(&roles.witnesses);
    cluster.start(&[witness]).await;
    cluster
        .until("the witness runs", || cluster.group(witness).is_some())
        .await;

    // The last commands are in its log, but it may not have stored that they are committed.
    let committed = stored_log(cluster.disk(witness)).committed;
    let last = stored_log(cluster.disk(witness)).last;
    let commands = cluster.rows(witness).commands();
    for command in acknowledged {
        let index = cluster
            .record
            .outcome(*command)
            .map(|outcome| outcome.index);
        let is_kept = commands.contains(command) || (committed < index && index <= last);

        cluster.ensure(is_kept, || {
            format!("node {witness} has not kept the lost command {command}")
        });
    }
}
