//! Refusals with their accepted twins, and booleans of requests sent both ways. The cases are in `models/cases`.

use super::due_times::play_cases;
use crate::models::cases::{Topic, check_every_boolean_has_a_case};
use crate::play::{Report, boot};
use crate::shape::Shape;

pub(super) async fn alone(shape: &Shape) -> Report {
    check_every_boolean_has_a_case();

    let booted = boot(shape);
    if let Some(archive) = &booted.world.bucket {
        archive.stop_failing();
    }
    play_cases(shape, &booted.world, Topic::Guards).await
}
