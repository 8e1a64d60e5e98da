//! Stories of a single node, which cannot tell a wrong clock from downtime. It serves at once, and deletes late.

use std::time::Duration;

use mainstay_sim_node::SavedDirectory;
use mainstay_sim_runtime::{delays, draw, marks, trace};

use super::stage::{DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS, Stage, pick, sleep_ms};
use super::stories;
use super::watch::{self, Window};

const NODE: &[usize] = &[0];
/// The manual promises that retention is paused for so much uptime after a jump.
const GRACE_MS: i64 = 24 * HOUR_MS;

pub(super) async fn play(mut stage: Stage<'_>) {
    // No process has run yet, so this copy has no file `clock`.
    let without_clock_history = stage.world.nodes[0].save_directory();

    stage.close_workflows().await;
    restart_soon(&stage).await;

    stage.close_workflows().await;
    stories::all_clocks_are_set(&stage, pick(&[10 * MINUTE_MS, 4 * SECOND_MS])).await;
    stories::all_clocks_are_set(&stage, -10 * MINUTE_MS).await;

    match draw(0..8) {
        0 => stories::all_start_behind(&stage).await,
        1 => run_with_clock_ahead(&stage).await,
        _ => start_ahead(&stage, &without_clock_history).await,
    }
}

/// A short downtime does not delay retention, however long the node has been up.
async fn restart_soon(stage: &Stage<'_>) {
    stage.pass_uptime(stage.retention_left_ms() - HOUR_MS).await;
    stage.check_kept().await;

    stage.crash(NODE);
    sleep_ms(draw(0..9) as i64 * MINUTE_MS).await;
    stage.restart(NODE).await;

    stage.check_dates(Window::RIGHT).await;
    stage.check_retention_is_exact().await;
}

/// The clock is set ahead while the node runs. Its time runs faster, and reaches the end of the retention hours early.
async fn run_with_clock_ahead(stage: &Stage<'_>) {
    watch::allow(Window::up_to(i64::MAX));
    stage.set_clocks(NODE, 3 * DAY_MS);
    sleep_ms(15 * SECOND_MS).await;

    stage.pass_uptime(stage.retention_left_ms() - HOUR_MS).await;
    stage.check_dates(Window::between(0, DAY_MS)).await;
    stage.check_kept().await;
}

/// The node starts with a clock that is beyond the end of the retention: because it is wrong, or after a weekend off.
async fn start_ahead(stage: &Stage<'_>, without_clock_history: &SavedDirectory) {
    let (error_ms, downtime_ms) = pick(&[(3 * DAY_MS, 0), (25 * MINUTE_MS, 0), (0, 60 * HOUR_MS)]);
    if error_ms == 25 * MINUTE_MS {
        stage
            .pass_uptime(stage.retention_left_ms() - 20 * MINUTE_MS)
            .await;
    }
    stage.check_dates(Window::RIGHT).await;

    watch::allow(Window::up_to(error_ms + watch::TOLERANCE_MS));
    stage.crash(NODE);
    if draw(0..2) == 0 {
        trace::event("the directory is of a release that kept no clock history");
        stage.world.nodes[0].restore_directory(without_clock_history);
    }
    let dies_before_save = draw(0..2) == 0;
    if dies_before_save {
        delay_save_of_jump();
    }
    sleep_ms(downtime_ms).await;
    stage.set_clocks(NODE, error_ms);
    stage.restart(NODE).await;

    // From here on the log has that time, too. So the next start must know of the jump from the clock history.
    stage.check_dates(Window::between(error_ms, error_ms)).await;
    if dies_before_save || draw(0..2) == 0 {
        stage.crash(NODE);
        stage.restart(NODE).await;
    }
    stage.check_kept().await;

    if error_ms > 0 && draw(0..3) != 0 {
        correct_clock(stage).await;
    } else {
        wait_out_grace_period(stage).await;
    }
}

/// The task that notices a jump at a start is the one that saves it. That takes longer than the first entries do.
fn delay_save_of_jump() {
    marks::break_at("clock: forward jump pauses retention", |_| {
        delays::hang_running_task(trace::now() + Duration::from_secs(5));
        true
    });
}

/// Retention follows the corrected clock, although the log stays ahead.
async fn correct_clock(stage: &Stage<'_>) {
    stage.set_clocks(NODE, 0);
    sleep_ms(pick(&[0, 15 * SECOND_MS])).await;
    if draw(0..2) == 0 {
        stage.crash(NODE);
        stage.restart(NODE).await;
    }

    stage.check_timers().await;
    stage.check_retention_is_exact().await;
}

/// Nothing is deleted for a day of uptime, which a restart neither cuts short nor begins again.
async fn wait_out_grace_period(stage: &Stage<'_>) {
    stage.pass_uptime(GRACE_MS / 2).await;
    stage.check_kept().await;
    if draw(0..2) == 0 {
        stage.crash(NODE);
        stage.restart(NODE).await;
        stage.check_kept().await;
    }

    stage.pass_uptime(GRACE_MS / 2 - 5 * MINUTE_MS).await;
    stage.check_kept().await;

    stage.pass_uptime(15 * MINUTE_MS).await;
    stage.check_deleted_after(0).await;
}
