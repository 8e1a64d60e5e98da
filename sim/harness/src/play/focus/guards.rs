//! Refusals with their accepted twins, and booleans of requests sent both ways. The cases are in `workload/tenants/models/cases`.

use std::sync::Arc;

use super::due_times::play_cases;
use crate::ledger::Ledger;
use crate::play::{Report, boot};
use crate::shape::Shape;
use crate::workload::tenants::models::cases::{Topic, check_every_boolean_has_a_case};
use crate::world::World;

pub(super) async fn alone(shape: &Shape) -> Report {
    check_every_boolean_has_a_case();

    let booted = boot(shape);
    if let Some(archive) = &booted.world.bucket {
        archive.stop_failing();
    }
    play_cases(shape, &booted.world, Topic::Guards).await
}

pub(super) async fn during_faults(_shape: &Shape, _world: &World, _ledger: &Arc<Ledger>) {}

pub(super) async fn after_recovery(_shape: &Shape, _world: &World) {}
