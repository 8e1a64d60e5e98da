//! An old copy and the laggards elect a leader while no witness can be asked, so the group's log forks.
//!
//! When the sides meet, the witnesses must stop and keep what was lost, and the majority must go on. No replica may ever
//! apply entries of both sides, which the [record](crate::world::bare_group::Record) would show.

use std::collections::BTreeSet;
use std::pin::pin;

use futures_util::future::select;
use mainstay_sim_runtime::{draw, trace};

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

    let scenario = async {
        let forking = pin!(fork_and_meet(&cluster, &roles));
        select(forking, pin!(reused_term(&cluster, roles.copy))).await;
    };
    cluster.judge(scenario).await;
}

/// Resolves when the copy leads again in a term that it has forgotten, which ends the run. The entries of both sides
/// then have the same ids, and only a comparison of rows can tell them apart.
async fn reused_term(cluster: &BareCluster, copy: u64) {
    while !cluster.record.has_led_a_term_twice(copy) {
        sleep_millis(10..20).await;
    }
    trace::event("the copy has led again in a term that it had forgotten");
}

async fn fork_and_meet(cluster: &BareCluster, roles: &Roles) {
    let majority = roles.ignorant_majority();

    let last_leader = pick(&roles.informed_majority());
    let mut old_cut = old_copy::forget_commits(cluster, roles, last_leader).await;
    let acknowledged_before = cluster.record.acknowledged();

    cluster.record.allow_fork();
    let mut cut = cluster.isolate(&roles.witnesses);
    old_cut.heal();
    cluster.start(&[roles.copy]).await;

    // Either side may have the later term and the longer log.
    cluster.commit(&majority).await;
    old_copy::change_leaders(cluster, &majority).await;
    old_copy::commit_durably(cluster, &majority).await;
    let acknowledged_after = &cluster.record.acknowledged() - &acknowledged_before;

    if one_in(3) {
        meet_briefly(cluster, roles, &mut cut).await;
    }

    // A node that starts asks for commits, and may be told those of the other side. Its rows may be ahead of the
    // commit position in its log.
    let mut restarted = roles.voters();
    restarted.retain(|_| one_in(3));
    cluster.kill(&restarted);
    cut.heal();
    cluster.start(&restarted).await;
    cluster.set_writing(one_in(2));

    let witnesses_have_stopped = || {
        roles
            .witnesses
            .iter()
            .all(|node| cluster.has_stopped(*node))
    };
    cluster
        .until("the minority has stopped", witnesses_have_stopped)
        .await;

    // Their supervisors start them again, which must not stop the majority either.
    sleep_millis(0..pick(&[1_000, 15_000])).await;
    cluster
        .check_nothing_is_lost(&majority, &acknowledged_after)
        .await;
    for node in &majority {
        cluster.ensure(!cluster.has_stopped(*node), || {
            format!("node {node} has stopped, though it is of the majority")
        });
    }

    check_lost_writes_are_kept(cluster, roles, &acknowledged_before).await;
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
