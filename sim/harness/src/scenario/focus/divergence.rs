//! Scenario `divergence`. Replicas whose rows or logs differ.

use std::time::Duration;

use mainstay_base::{Prng, Reason, features};

use super::commit_floor::draw_small_cluster;
use crate::shape::{Focus, PRODUCTION_VALUE, Shape};

const CHANGED_GROUPS_KNOB: &str = "digests: time between comparisons";
const IDLE_GROUPS_KNOB: &str = "digests: time between comparisons of an idle group";
const TIMEOUT_KNOB: &str = "digests: time for a comparison";

pub(in crate::scenario) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let mut shape = draw_small_cluster(prng, seed, Focus::Divergence);

    // The focus checks which nodes stop for this reason.
    shape.stops_for.push(Reason::WritesLost.text().into());

    compare_often(&mut shape);
    if prng.below(3) != 0 {
        shape
            .chosen_knobs
            .insert(IDLE_GROUPS_KNOB.into(), PRODUCTION_VALUE);
    }

    shape
}

/// With production's values no comparison would come within a run.
fn compare_often(shape: &mut Shape) {
    for knob in [CHANGED_GROUPS_KNOB, IDLE_GROUPS_KNOB, TIMEOUT_KNOB] {
        shape.chosen_knobs.insert(knob.into(), 0);
    }
}

/// Whether a replica may be given a row that no entry wrote. A backup or an archive of it would have that row, and earlier
/// feature levels keep no evidence.
pub(super) fn may_plant_rows(shape: &Shape) -> bool {
    !shape.archives && shape.backups.is_none() && shape.level == features::NEWEST
}

pub(super) fn join_swarm(shape: &mut Shape, prng: &mut Prng, _span: Duration) {
    if shape.clocks.len() > 1 && may_plant_rows(shape) && prng.below(16) == 0 {
        compare_often(shape);
        shape.focuses.push(Focus::Divergence);
    }
}
