//! The task of a call stands still at a leader that alone has discarded its command.
//!
//! Meanwhile that leader is rebuilt from a replica which has applied the command, and a later entry gets a verdict. The rows
//! that the task then finds say nothing about its own command, and it must not tell its caller INTERNAL.

use std::time::Duration;

use futures_util::future::join;
use mainstay_sim_runtime::{delays, draw, marks, trace};

use super::callers::{Target, VICTIM};
use super::{Stage, await_agreement};
use crate::fault::{Kind, recent};
use crate::play::focus::driving::next_reach;
use crate::world::World;

const WAITING: &str = "isolation: caller waits for a verdict";
/// A leader has discarded a call by then.
const DISCARDED_WITHIN: Duration = Duration::from_secs(2);

pub(super) async fn play(world: &World) {
    let _disturbance = recent::begin(Kind::EngineBug(VICTIM).name());
    let stage = Stage::set(world).await;
    let leader = stage.roles.leader;

    // That is longer than a rebuild, and shorter than the call's deadline.
    let hangs_for = Duration::from_millis(draw(4_000..7_000));
    marks::break_at(WAITING, move |_| {
        delays::hang_running_task(trace::now() + hangs_for);
        true
    });
    let is_waiting = next_reach(WAITING, DISCARDED_WITHIN);
    stage.break_engines(&[leader]);

    let later_verdict = async {
        is_waiting.await;
        await_agreement(world).await;
        stage.break_engines(&stage.roles.followers);
        stage.signal(Target::Namesake, leader).await;
    };
    join(stage.signal(Target::Victim, leader), later_verdict).await;
    stage.finish().await;
}
