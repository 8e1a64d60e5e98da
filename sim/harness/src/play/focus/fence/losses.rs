//! Work that a standby cannot get although the primary has archived it. A planned promotion must be refused then, and any other must
//! tell the operator.

use bytes::Bytes;
use mainstay_backup::standby::Promotion;
use mainstay_sim_runtime::draw;

use super::primary::{Primary, sleep_millis};
use super::traffic::start_request;
use crate::client::{CALL_TIMEOUT, Client, insist};
use crate::violation::{Invariant, ensure};
use crate::world::fence::operate;

/// The workflow on which the standby's engine fails.
const FAILING_WORKFLOW: &str = "fails-at-the-standby";
/// Time for three restore points.
const ARCHIVED_AFTER_MS: u64 = 6_500;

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

    // The last two parts must stay, since they tell whether the store is a replica.
    let parts = primary.bucket.log_names();
    if parts.len() < first_new_part + 3 {
        return Loss::None;
    }
    let content = (draw(0..2) == 0).then(|| Bytes::from_static(b"damaged"));
    primary.bucket.damage(&parts[first_new_part], content);
    Loss::Gap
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
