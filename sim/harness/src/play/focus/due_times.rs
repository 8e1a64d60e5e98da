//! Changes that move a due time, whose effect is then awaited. The cases are in `models/cases`.

use futures_util::future::{join, join_all};
use mainstay_deployments::Settings;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;

use crate::models::cases::{CALM_AFTER, DRAINAGE_GRACE, Topic};
use crate::play::{Report, boot};
use crate::shape::Shape;
use crate::world::World;

pub(super) async fn alone(shape: &Shape) -> Report {
    let booted = boot(shape);
    let settings = &booted.world.config.deployments;
    settings.set(Settings {
        drainage_grace: DRAINAGE_GRACE,
        ..settings.get()
    });

    play_cases(shape, &booted.world, Topic::DueTimes).await
}

/// Plays a share of a topic's cases once the cluster has settled, beside the faults of the shape.
pub(super) async fn play_cases(shape: &Shape, world: &World, topic: Topic) -> Report {
    let playing = async {
        SimRuntime::sleep(CALM_AFTER).await;
        let cases = world.clients.spawn(topic.play_alone(world.addresses()));
        cases.await.expect("the client lives");
    };
    join(
        playing,
        join_all(shape.faults.iter().map(|fault| fault.strike(world))),
    )
    .await;

    Report {
        faults: shape.faults.len(),
        ..Report::default()
    }
}
