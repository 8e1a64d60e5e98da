//! Replicas that are quarantined and rebuilt.

use std::sync::Arc;

use crate::ledger::Ledger;
use crate::play::Report;
use crate::shape::Shape;
use crate::world::World;

pub(super) async fn alone(_shape: &Shape) -> Report {
    unimplemented!()
}

pub(super) async fn during_faults(_shape: &Shape, _world: &World, _ledger: &Arc<Ledger>) {}

pub(super) async fn after_recovery(_shape: &Shape, _world: &World) {}
