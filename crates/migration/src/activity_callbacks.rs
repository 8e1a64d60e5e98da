//! The callbacks of a standalone activity. Its copy has them too, and the receiver must hear from the copy first.
//!
//! No call removes a callback, and the original sends its callbacks however it ends. So it must not end before its copy
//! has reported. A Nexus receiver then ignores it, since the operation is complete.

use mainstay_api::temporal::activity::v1::ActivityExecutionInfo;
use mainstay_api::temporal::common::v1::{Callback, callback::Variant};
use mainstay_api::temporal::enums::v1::CallbackState;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::nanos;
use mainstay_base::features;
use mainstay_base::sync::lock;

use crate::server::{call, found};
use crate::{Migration, Result, requests};

/// Whether a callback reaches the same receiver from any cluster.
fn is_external(callback: &Callback) -> bool {
    let Some(Variant::Nexus(nexus)) = &callback.variant else {
        return false;
    };
    nexus.url.starts_with("http://") || nexus.url.starts_with("https://")
}

impl Migration {
    /// Why an activity's callbacks keep it from moving. `None` if they do not, or if it has none.
    pub(crate) fn callback_problem(
        &self,
        info: &ActivityExecutionInfo,
        description: &api::DescribeActivityExecutionResponse,
    ) -> Option<&'static str> {
        let can_time_out = nanos(info.schedule_to_close_timeout.as_ref()) > 0
            || nanos(info.schedule_to_start_timeout.as_ref()) > 0;
        let keeps_workers = !lock(&self.record).skipped_roots.is_empty();
        // Until the target is open a copy may be deleted again, and an older target would report that to the receiver.
        let target_level = lock(&self.target_limits).feature_level;
        let may_report_deletion =
            !self.has_target_opened() && target_level < features::COMPLETE_COPIES;

        if description.callbacks.is_empty() {
            None
        } else if !requests::callbacks(description).all(is_external) {
            Some("it has a callback that only the source can deliver")
        } else if can_time_out {
            Some("it has a callback, to which the source would report that it has timed out there")
        } else if keeps_workers {
            Some(
                "it has a callback, so it must wait at the source, where the workers of skipped workflows would run it",
            )
        } else if may_report_deletion {
            Some("it has a callback, which needs feature level 5 at the target")
        } else {
            None
        }
    }

    /// Whether the target's latest run of an activity has ended, and has delivered all its callbacks.
    pub(crate) async fn has_copy_reported(&self, id: &str) -> Result<bool> {
        let activity_id = id.to_owned();
        let described = call!(
            self.target,
            api::DescribeActivityExecutionRequest { activity_id }
        );
        let callbacks = found(described.await)?.unwrap_or_default().callbacks;

        let mut deliveries = callbacks.iter().filter_map(|shown| shown.info.as_ref());
        let are_delivered = deliveries.all(|delivery| delivery.state() == CallbackState::Succeeded);
        Ok(!callbacks.is_empty() && are_delivered)
    }
}
