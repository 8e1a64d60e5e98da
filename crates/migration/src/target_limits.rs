//! The limits of the target. A dry run checks its copies against them, as the target would on an import.

use mainstay_api::admin::{GetMigrationRequest, MigrationLimits};
use mainstay_api::log::RunCopy;
use mainstay_base::limits::BLOB_SIZE_CEILING;
use mainstay_base::sync::lock;
use mainstay_base::{Limits, RunLimits, features};
use mainstay_engine::check_copy_under;
use tonic::Code;

use crate::run_checks::Obstacle;
use crate::server::{call, unless};
use crate::{Migration, Result};

/// The remedy for anything that is above a limit which the target's operator can raise. The problem names the setting.
pub(crate) const RAISE_SETTING: &str = "raise that setting at the target, as it is at the source";
/// The remedy if the target cannot store all state yet.
pub(crate) const FINISH_UPGRADE: &str =
    "upgrade all nodes of the target, and run `mainstay cluster upgrade` there";

/// Whether a copy would be accepted if the target's settings were as high as they can be.
fn fits_highest_limits(workflow_id: &str, copy: &RunCopy) -> bool {
    let highest = Limits {
        blob_size: BLOB_SIZE_CEILING as u64,
        run: RunLimits::CEILINGS,
        attribute_count: u32::MAX,
        attribute_size: u32::MAX,
        attributes_size: u32::MAX,
        ..Limits::default()
    };
    check_copy_under(workflow_id, copy, highest, features::NEWEST).is_ok()
}

impl Migration {
    /// Asks the target for the limits of its namespace, which need not exist. Each pass asks again, since an operator may
    /// have raised one.
    pub(crate) async fn read_target_limits(&self) -> Result<()> {
        // A target of release 0.2 ignores the field. It describes the migration, or does not find the namespace.
        let response = call!(self.target, GetMigrationRequest { limits_only: true }).await;
        let limits = unless(response, &[Code::NotFound])?
            .and_then(|response| response.limits)
            .unwrap_or(MigrationLimits {
                feature_level: features::MIGRATIONS,
                ..MigrationLimits::default()
            });

        if limits.feature_level < features::COMPLETE_COPIES {
            let problem = format!(
                "the target is at feature level {}: it does not check runs against its limits, and loses some of their \
                 state that no event records",
                limits.feature_level
            );
            self.warn("namespace", &self.options.source, &problem, FINISH_UPGRADE);
        }
        *lock(&self.target_limits) = limits;
        Ok(())
    }

    /// Why the target would refuse the copy of a run, in the target's own words.
    pub(crate) fn check_as_target(&self, workflow_id: &str, copy: &RunCopy) -> Option<String> {
        let target = lock(&self.target_limits).clone();
        let limits = target
            .runs
            .unwrap_or_default()
            .applied_to(Limits::default());
        let level = target.feature_level.min(features::NEWEST);

        let refusal = check_copy_under(workflow_id, copy, limits, level).err()?;
        Some(refusal.to_string())
    }

    /// The obstacle of an open run whose copy the target refuses with `problem`.
    pub(crate) fn obstacle_of_refusal(
        &self,
        workflow_id: &str,
        copy: &RunCopy,
        problem: String,
    ) -> Obstacle {
        // The target may also refuse a copy because of what it has stored. That one passes the check here.
        let is_above_a_setting = self.check_as_target(workflow_id, copy).is_some()
            && fits_highest_limits(workflow_id, copy);
        if is_above_a_setting {
            Obstacle::AboveLimit(problem)
        } else {
            Obstacle::Lasting(problem)
        }
    }
}
