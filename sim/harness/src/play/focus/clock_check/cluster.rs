//! Stories of a cluster in which some clocks are wrong.

use futures_util::future::join;
use mainstay_shard::METADATA_GROUP;
use mainstay_sim_runtime::net::{self, Effect, Rule};
use mainstay_sim_runtime::{draw, trace};

use super::stage::{DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS, Stage, pick, sleep_ms};
use super::stories;
use super::watch::{self, Window, true_time_ms};
use crate::world::{membership, splits};

/// Each story but the last begins and ends with all nodes up, and all clocks right.
pub(super) async fn play(mut stage: Stage<'_>) {
    match draw(0..4) {
        0 => {}
        1 => found_with_three_times(&stage).await,
        _ => found_with_wrong_clock(&stage).await,
    }
    stage.close_workflows().await;
    stage.await_comparison().await;

    // With many shards, a new node is likely to know the voters of one before those of the metadata group.
    if stage.world.shards > 2 {
        replace_with_wrong_clock(&stage).await;
    } else {
        outvote(&stage, pick(&[Restart::None, Restart::Right])).await;
        outvote(&stage, Restart::Wrong).await;
        outvote(&stage, Restart::All).await;
    }
    stage.check_kept().await;

    match draw(0..7) {
        0 | 1 => stories::all_clocks_are_set(&stage, pick(&[HOUR_MS, HOUR_MS, -HOUR_MS])).await,
        2 | 3 => majority_starts_ahead(&stage).await,
        4 => stories::all_start_behind(&stage).await,
        _ => stay_down_through_retention(&stage).await,
    }
}

/// All nodes, in a drawn order.
fn shuffled(stage: &Stage<'_>) -> Vec<usize> {
    let mut nodes = stage.all_nodes();
    nodes.sort_by_cached_key(|_| draw(0..u64::MAX));
    nodes
}

/// One founder's clock is ahead and another one's behind. Once all have answered, the median counts.
async fn found_with_three_times(stage: &Stage<'_>) {
    let nodes = shuffled(stage);
    stage.set_clocks(&nodes[..1], DAY_MS);
    stage.set_clocks(&nodes[1..2], -DAY_MS);

    stage.check_dates(Window::RIGHT).await;
    stage.await_comparison().await;
    stage.check_all_nodes(Window::RIGHT).await;
    stage.set_clocks(&nodes, 0);
}

/// The clock of a founder is wrong. Another founder may die before the clocks are compared: then the others have no
/// log to tell them which one is wrong, and must wait for it.
async fn found_with_wrong_clock(stage: &Stage<'_>) {
    let nodes = shuffled(stage);
    let (wrong, dying) = (&nodes[..1], &nodes[1..2]);
    stage.set_clocks(wrong, pick(&[-DAY_MS, -DAY_MS, -HOUR_MS, DAY_MS]));

    let dying_early = async {
        if draw(0..3) == 0 {
            return;
        }
        while stage.world.nodes[dying[0]].cluster_id().is_none() {
            sleep_ms(2).await;
        }
        sleep_ms(draw(0..10) as i64).await;
        stage.crash(dying);
        sleep_ms(6 * SECOND_MS).await;
        stage.restart(dying).await;
    };
    join(stage.check_dates(Window::RIGHT), dying_early).await;

    stage.await_comparison().await;
    stage.check_all_nodes(Window::RIGHT).await;
    stage.set_clocks(wrong, 0);
}

/// Which of the nodes that are up restart once a clock is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Restart {
    None,
    Wrong,
    Right,
    All,
}

/// A minority of the clocks is wrong, and mostly a minority of the nodes is down, so that the others have no majority.
async fn outvote(stage: &Stage<'_>, restart: Restart) {
    let nodes = shuffled(stage);
    let minority = nodes.len() / 2;

    // Two wrong clocks of five are a minority only while the others answer.
    let absent_count = if draw(0..5) == 0 { 0 } else { minority };
    let are_others_up = absent_count == 0 && matches!(restart, Restart::None | Restart::Wrong);
    let (absent, present) = nodes.split_at(absent_count);
    let (wrong, right) = present.split_at(if are_others_up { minority } else { 1 });
    let restarted = match restart {
        Restart::None => &[],
        Restart::Wrong => wrong,
        Restart::Right => right,
        Restart::All => present,
    };
    trace::event(format!("{absent:?} are down, and {restarted:?} restart"));

    // The logs of groups that were idle meanwhile, such as the metadata's, contradict fewer clocks than the latest log does.
    if restart == Restart::All {
        stage.pass_uptime(10 * MINUTE_MS).await;
    }

    // Each shard gets an entry of this time. Their logs may show no later one at the next start.
    let logged_ms = true_time_ms();
    stage.check_dates(Window::RIGHT).await;
    sleep_ms(300).await;

    // The logs do not contradict a clock that is behind by less than the downtime.
    let error_ms = match restart {
        Restart::All => pick(&[-5 * MINUTE_MS, -5 * MINUTE_MS, -3 * DAY_MS, 3 * DAY_MS]),
        _ => pick(&[
            -5 * MINUTE_MS,
            -5 * MINUTE_MS,
            -10 * SECOND_MS,
            10 * SECOND_MS,
            3 * DAY_MS,
        ]),
    };
    stage.crash(absent);
    stage.set_clocks(wrong, error_ms);
    if restart != Restart::Wrong {
        stage.await_comparison().await;
    }
    stage.crash(restarted);
    let is_brief = draw(0..if restart == Restart::All { 2 } else { 4 }) == 0;
    let downtime_ms = if is_brief { SECOND_MS } else { 10 * MINUTE_MS };
    stage.pass_uptime(downtime_ms).await;

    // Once no process remembers what a majority agreed on, the earlier clock counts, unless the logs contradict it.
    let is_contradicted = true_time_ms() + error_ms + 2 * MINUTE_MS < logged_ms;
    let may_lag = restart == Restart::All && error_ms < 0 && !is_contradicted;
    let allowed = Window::between(if may_lag { error_ms } else { 0 }, 0);

    // A node that is alone must not take its own clock for the cluster's.
    if restart == Restart::All && draw(0..2) == 0 {
        stage.restart(wrong).await;
        sleep_ms(4 * SECOND_MS).await;
    }
    join(stage.restart(restarted), stage.check_dates(allowed)).await;
    stage.await_comparison().await;
    stage.check_all_nodes(allowed).await;

    // With all nodes back, what lagged catches up at once.
    stage.restart(absent).await;
    stage.check_dates(allowed).await;
    stage.await_comparison().await;
    stage.check_all_nodes(Window::RIGHT).await;
    stage.set_clocks(wrong, 0);
}

/// A node with an empty disk and a wrong clock takes the place of a member. At first it has neither a vote nor a log.
async fn replace_with_wrong_clock(stage: &Stage<'_>) {
    let replaced = &shuffled(stage)[..1];
    stage.world.nodes[replaced[0]].lose_disk();
    stage.set_clocks(replaced, pick(&[-DAY_MS, -DAY_MS, 3 * DAY_MS]));
    if draw(0..3) == 0 {
        stage.restart(replaced).await;
    } else {
        join_without_metadata(stage, replaced[0]).await;
    }

    stage.check_dates(Window::RIGHT).await;
    membership::await_full_voters(stage.world, 0).await;
    stage.await_comparison().await;
    stage.pass_uptime(MINUTE_MS).await;
    stage.check_all_nodes(Window::RIGHT).await;
    stage.set_clocks(replaced, 0);
}

/// Starts a new node that cannot hear the metadata group's leader for a while. So it learns of the voters of other leaders' shards first.
async fn join_without_metadata(stage: &Stage<'_>, new_node: usize) {
    let nodes = &stage.world.nodes;
    let leader = loop {
        let leader_id = splits::leader_of(stage.world, METADATA_GROUP).await;
        let mut running = nodes.iter().filter(|node| node.is_up());
        if let Some(leader) = running.find(|node| Some(node.id()) == leader_id) {
            break leader;
        }
        sleep_ms(300).await;
    };

    trace::event(format!("node {new_node} does not hear {}", leader.name));
    let (from, to) = (leader.handle.id(), nodes[new_node].handle.id());
    let cut = net::add_rule(Rule::link(from, to, Effect::Drop));
    stage.restart(&[new_node]).await;
    sleep_ms(8 * SECOND_MS).await;
    net::remove_rule(cut);
}

/// A majority starts with clocks that are ahead by less than the retention, and is trusted. When they are corrected, the
/// logs stay ahead. Time must go on from there under any leader, and retention must follow the clocks.
async fn majority_starts_ahead(stage: &Stage<'_>) {
    let nodes = shuffled(stage);
    let (absent, present) = nodes.split_at(1);
    let error_ms = 20 * HOUR_MS;

    watch::allow(Window::up_to(i64::MAX));
    stage.crash(&nodes);
    stage.set_clocks(present, error_ms);
    stage.restart(present).await;
    stage.check_dates(Window::between(error_ms, error_ms)).await;
    stage.await_comparison().await;
    stage
        .check_all_nodes(Window::between(error_ms, error_ms))
        .await;

    // The node that was absent has never had that time, and may be elected now.
    stage.set_clocks(present, 0);
    sleep_ms(3 * SECOND_MS).await;
    stage.restart(absent).await;
    sleep_ms(3 * SECOND_MS).await;
    for node in present {
        stage.crash(&[*node]);
        stage.check_timers().await;
        stage.restart(&[*node]).await;
        sleep_ms(SECOND_MS).await;
    }

    stage.check_retention_is_exact().await;
}

/// The members confirm each other's clocks after a long downtime, so their retention is not paused as a single node's is.
async fn stay_down_through_retention(stage: &Stage<'_>) {
    let nodes = stage.all_nodes();
    stage.crash(&nodes);
    sleep_ms(stage.retention_left_ms() - 20 * SECOND_MS).await;
    stage.restart(&nodes).await;

    stage.check_dates(Window::RIGHT).await;
    if stage.retention_left_ms() > 10 * SECOND_MS {
        stage.check_kept().await;
    }
    stage.check_deleted_after(stage.retention_left_ms()).await;
}
