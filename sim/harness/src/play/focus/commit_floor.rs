//! A node starts from an old copy of its directory while another one is behind.
//!
//! `docs/internals/mechanisms/commit-floor.md` has the invariant, and what each kind of run shows of it.

mod committed_entries;
mod deposed_leader;
mod forgotten_term;
mod informants;
pub(super) mod old_copy;
mod quiet_returns;
mod silent_node;
mod slow_disks;
mod sole_member;

use std::time::Duration;

use mainstay_sim_runtime::trace;

use crate::play::Report;
use crate::shape::Shape;
use crate::violation::Invariant;
use crate::world::World;
use crate::world::bare_group::{
    BareCluster, NetworkFault, draw_config, one_in, pick, shuffled_nodes, sleep_millis,
};
use informants::{Comeback, Informant};
use old_copy::Roles;

/// A round of questions takes at most 5 s, and an election and a commit take a few more.
const ELECTED_WITHIN: Duration = Duration::from_secs(12);

pub(super) async fn alone(shape: &Shape) -> Report {
    let voters = shape.clocks.len() as u64;

    // Some stories have a fixed share of the seeds, so that any sixteen seeds in a row play each of them.
    let turn = shape.seed % 16;

    if turn == 10 {
        slow_disks::play().await;
    } else if turn == 12 {
        silent_node::play().await;
    } else if turn == 13 {
        forgotten_term::play_race_with_skip().await;
    } else if one_in(8) {
        sole_member::play().await;
    } else if one_in(10) {
        restart_without_minority(voters).await;
    } else if one_in(8) {
        forgotten_term::play().await;
    } else if one_in(16) {
        quiet_returns::empty_copy_stands_first(voters).await;
    } else if one_in(16) {
        quiet_returns::copy_returns_to_idle_leader(voters).await;
    } else if one_in(16) {
        deposed_leader::play().await;
    } else {
        return_of_old_copy(voters).await;
    }

    Report::default()
}

/// Safety: while one node can tell the copy of its commits, no acknowledged entry is lost.
async fn return_of_old_copy(voters: u64) {
    let informant = Informant::draw();
    let roles = Roles::draw(voters, informant.draw_age());

    let machines = voters + u64::from(informant == Informant::Bystander);
    let cluster = &BareCluster::new(
        machines,
        &roles.founders(),
        &draw_config(),
        Invariant::CommitFloorHolds,
    );
    let last_leader = match informant {
        Informant::Leader => roles.witnesses[0],
        _ => pick(&roles.informed_majority()),
    };

    let scenario = async {
        let comeback = Comeback {
            cut: old_copy::forget_commits(cluster, &roles, last_leader, 0).await,
            cluster,
            roles: &roles,
        };
        comeback.play(informant).await;

        cluster.start(&roles.voters()).await;
        cluster
            .check_nothing_is_lost(&roles.voters(), &cluster.record.acknowledged())
            .await;
    };
    cluster.judge(scenario).await;
}

/// Liveness: nodes that never answer delay the election of a restarted majority only by seconds.
async fn restart_without_minority(voters: u64) {
    let nodes = shuffled_nodes(voters);
    let (minority, majority) = nodes.split_at(nodes.len() / 2);
    let cluster = BareCluster::new(voters, &nodes, &draw_config(), Invariant::CommitFloorHolds);

    let scenario = async {
        cluster.start(&nodes).await;
        cluster.commit(&nodes).await;
        cluster.set_writing(true);
        sleep_millis(0..500).await;
        cluster.kill(&nodes);

        // The minority hangs in its start, or is a black hole.
        let mut black_hole = NetworkFault::default();
        if one_in(3) {
            black_hole = cluster.isolate(minority);
        }
        for node in minority {
            cluster.begin_start(*node).await;
        }

        cluster.start(majority).await;
        check_elected_in_time(&cluster, majority).await;

        black_hole.heal();
        cluster.start(minority).await;
        cluster
            .check_nothing_is_lost(&nodes, &cluster.record.acknowledged())
            .await;
    };
    cluster.judge(scenario).await;
}

/// These nodes have just been started, and have all that was committed.
async fn check_elected_in_time(cluster: &BareCluster, majority: &[u64]) {
    let started_at = trace::now();
    cluster.commit(majority).await;

    let took = trace::now() - started_at;
    cluster.ensure(took < ELECTED_WITHIN, || {
        format!("a restarted majority needed {took:?} for its first commit")
    });
}

pub(super) fn watch_run(world: &World) {
    committed_entries::watch(world);
}
