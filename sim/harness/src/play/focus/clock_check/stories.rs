//! Stories in which all clocks are wrong alike, so that a cluster knows no better than a single node.

use super::stage::{DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS, Stage, pick};
use super::watch::{self, Window, true_time_ms};

/// The clocks are set while the nodes run, and set back. Time approaches them by half a second in each second if they are
/// ahead, and by a tenth if they are behind.
pub(super) async fn all_clocks_are_set(stage: &Stage<'_>, error_ms: i64) {
    let approached_ms = |elapsed_ms: i64| error_ms.clamp(-elapsed_ms / 10, elapsed_ms / 2);

    // A node reckons from the last reading of its clock on, which may be as early as this.
    let began_ms = true_time_ms();
    stage.check_dates(Window::RIGHT).await;
    watch::allow(Window::up_to(i64::MAX));
    stage.set_clocks(&stage.all_nodes(), error_ms);

    // The members of a cluster keep to the time that they had agreed on until they have compared their clocks again.
    stage.await_comparison().await;
    stage.pass_uptime(MINUTE_MS).await;

    let slowest_ms = approached_ms(MINUTE_MS);
    let fastest_ms = approached_ms(true_time_ms() - began_ms + 10 * SECOND_MS);
    let allowed = Window::between(slowest_ms.min(fastest_ms), slowest_ms.max(fastest_ms));
    stage.check_dates(allowed).await;

    stage.set_clocks(&stage.all_nodes(), 0);
    stage.await_comparison().await;
    stage.pass_uptime(10 * MINUTE_MS).await;
    stage.check_all_nodes(Window::RIGHT).await;
}

/// The nodes start with clocks that are far behind their logs. Time goes on from the logs, and does not stand still.
/// It stays behind for long, so this ends a run.
pub(super) async fn all_start_behind(stage: &Stage<'_>) {
    let nodes = stage.all_nodes();
    stage.crash(&nodes);
    stage.set_clocks(&nodes, -pick(&[HOUR_MS, DAY_MS]));
    stage.restart(&nodes).await;

    stage.check_timers().await;
    stage.check_kept().await;
}
