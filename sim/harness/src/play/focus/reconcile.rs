//! Shards that a quorum loss has left at different points.
//!
//! A cluster does some work, and its logs are kept (`past`). Then several sets of survivors are cut out of these logs
//! (`cuts`, `survivors`). Each is recovered and checked offline, which is cheap. The one that needed the most repairs becomes a
//! new cluster, in which everything must complete (`successor`).
//!
//! A quarter of the seeds have Nexus operations in place of parents and schedules (`operations`).

mod cuts;
mod families;
pub(super) mod lost_relatives;
mod operations;
mod past;
mod stranger;
mod successor;
mod survivors;

use mainstay_node::{RecoveryError, SurvivingReplicas};
use mainstay_shard::Reconciliation;
use mainstay_sim_runtime::{draw, trace};

use crate::fault::recent;
use crate::oracle::reconciled::operations::Operations;
use crate::oracle::reconciled::{self, relations};
use crate::play::{Report, boot};
use crate::scenario::lost_majority;
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use past::Past;
use survivors::Loss;

/// How many losses are tried on the logs of one run.
const LOSSES: usize = 16;

pub(super) async fn alone(shape: &Shape) -> Report {
    if operations::is_story_of(shape.seed) {
        return operations::alone(shape).await;
    }

    let booted = boot(shape);
    let _loss = recent::begin("lost-disk");
    let past = Past::play(shape, &booted.world).await;

    let recoveries = (0..LOSSES).filter_map(|_| recover(shape, &past, &Loss::draw(shape, &past)));

    // What waits for a deleted workflow needs an operator's decision, and would not complete.
    let hardest = recoveries
        .filter(|(_, reported)| reported.missing.is_empty())
        .max_by_key(|(_, it)| 2 * it.orphans.len() + it.started_again.len() + it.messages);
    if let Some((remains, reported)) = hardest {
        trace::event(format!("a new cluster begins after {reported:?}"));
        let copy = lost_majority::copy_of(&remains);
        successor::complete(shape, &booted.world, &copy, &reported, &past.meddling).await;
    }

    Report {
        faults: shape.faults.len(),
        ..Report::default()
    }
}

/// Does what `mainstay cluster recover` does, and checks each step. None if it is refused, and rightly so.
fn recover(shape: &Shape, past: &Past, loss: &Loss) -> Option<(SurvivingReplicas, Reconciliation)> {
    trace::event(format!("a quorum loss leaves {loss}"));
    let survivors = loss.survivors();
    let surviving = loss.surviving();
    if draw(0..4) == 0 {
        loss.check_follow_log(&survivors);
    }

    let mut remains = match SurvivingReplicas::of(&survivors, shape.shards) {
        Ok(remains) => remains,
        Err(refusal) => {
            check_refusal(&refusal, loss.excuses(&surviving, &refusal));
            return None;
        }
    };
    loss.check_report(&remains);

    let table = reconciled::table_of(&remains, shape.shards);
    reconciled::check_groups(&surviving, &remains, &table);

    let deleted = &past.meddling.deleted;
    let operations = Operations::read(&remains, &table);
    let reported = relations::reconcile_and_check(&surviving, &mut remains, &table, deleted);
    operations.check_reconciled(&surviving, &remains, &table, &reported.operations);
    trace::event(format!("{reported:?}"));
    Some((remains, reported))
}

fn check_refusal(refusal: &RecoveryError, is_excused: bool) {
    trace::event(format!("the recovery is refused: {refusal}"));
    ensure(is_excused, Invariant::ShardsAreReconciled, || {
        format!("the survivors have all that is needed, and the recovery is refused: {refusal}")
    });
}
