//! Work that a standby cannot get although the primary has archived it. A planned promotion must be refused then, and any other must
//! tell the operator.

use bytes::Bytes;
use mainstay_backup::standby::{Promotion, PromotionMode};
use mainstay_sim_runtime::draw;

use super::primary::{Primary, sleep_millis};
use super::traffic::start_request;
use crate::client::{CALL_TIMEOUT, Client, insist};
use crate::violation::{Invariant, ensure};
use crate::world::fence::operate;
use crate::world::standby::Site;

/// The workflow on which the standby's engine fails.
const FAILING_WORKFLOW: &str = "fails-at-the-standby";
/// Time for three restore points.
const ARCHIVED_AFTER_MS: u64 = 6_500;
/// The part that is lost, and two more that must stay, since they tell whether the store is a replica.
const PARTS_FROM_GAP: usize = 3;
const DAMAGED: Bytes = Bytes::from_static(b"damaged");

/// What keeps the standby from the end of the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    None,
    /// The bucket has lost or damaged a part of the log.
    Gap,
    /// An entry that the primary has applied fails at the standby.
    FailingEntry,
}

/// Brings a loss about for a standby that has caught up and stopped following.
pub(super) async fn cause(primary: &Primary<'_>) -> Loss {
    let first_new_part = primary.bucket.log_names().len();
    let fails_entry = primary.is_calm && draw(0..2) == 0;
    if fails_entry {
        primary.standby_failpoint.set(Some(FAILING_WORKFLOW.into()));
        let start = async |client: Client| {
            let request = start_request(FAILING_WORKFLOW.into());
            insist!(client.stub, CALL_TIMEOUT, start_workflow_execution, request)
        };
        let started = operate(primary.world, "a start", start).await;
        started.expect("the request is valid");
    }
    sleep_millis(ARCHIVED_AFTER_MS).await;
    if fails_entry {
        return Loss::FailingEntry;
    }

    let parts = primary.bucket.log_names();
    if parts.len() < first_new_part + PARTS_FROM_GAP {
        return Loss::None;
    }
    let content = (draw(0..2) == 0).then_some(DAMAGED);
    primary.bucket.damage(&parts[first_new_part], content);
    Loss::Gap
}

/// A standby whose last restore point is fenced cannot read the next part, which is `first_new_part`. The primary has worked since,
/// so the standby must not take that fence for the end of the archive. This is rehearsed on copies of the bucket.
pub(super) async fn check_gap_behind_lifted_fence(
    primary: &Primary<'_>,
    site: &Site,
    first_new_part: usize,
) {
    let archived = async {
        while primary.bucket.log_names().len() < first_new_part + PARTS_FROM_GAP {
            sleep_millis(300).await;
        }
    };
    primary.in_time("the upload of new work", archived).await;

    for content in [None, Some(DAMAGED)] {
        let bucket = primary.bucket.copy();
        bucket.damage(&primary.bucket.log_names()[first_new_part], content);
        let site = site.copy_with_bucket(bucket);
        primary
            .check_planned_is_refused(&site, "behind a gap")
            .await;

        // A failover would wait for the lease.
        if !primary.has_lease() {
            let promotion = primary.promote(&site, PromotionMode::AcceptLoss).await;
            let is_reported = !promotion.is_lossless && !promotion.warnings.is_empty();
            ensure(is_reported, Invariant::FenceHolds, || {
                format!("a failover behind a gap reports {promotion:?}")
            });
        }
    }
}

/// What a failover tells the operator, who decides by it whether to look for lost work and to stop the old primary.
pub(super) fn check_is_reported(promotion: &Promotion, loss: Loss) {
    let names_workflow = promotion.incomplete_workflows.contains(FAILING_WORKFLOW);
    let is_true = !promotion.is_lossless
        && promotion.is_closed
        && !promotion.is_replica
        && promotion.warnings.is_empty() == (loss == Loss::None)
        && names_workflow == (loss == Loss::FailingEntry);
    ensure(is_true, Invariant::FenceHolds, || {
        format!("a failover with the loss {loss:?} reports {promotion:?}")
    });
}
