//! Validation and defaults of an activity's options, when it is scheduled and when they are changed.

use mainstay_api::temporal::common::v1::{Priority, RetryPolicy};

use crate::rules;
use crate::state::convert::least;
use crate::state::run_limits::{self, TooLong};
use crate::state::transaction::Transaction;
use crate::tasks::activities::{check_priority, check_queue};

/// The four timeouts of an activity, in nanoseconds. 0 means that a timeout is not set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timeouts {
    pub(crate) schedule_to_close: i64,
    pub(crate) schedule_to_start: i64,
    pub(crate) start_to_close: i64,
    pub(crate) heartbeat: i64,
}

impl Timeouts {
    /// Fills in missing timeouts, and caps each by those that enclose it, as the Scheduled event
    /// shows them.
    ///
    /// Schedule-to-close or start-to-close must be set. `run_timeout` is that of the workflow's run,
    /// or 0 if there is none.
    pub(crate) fn normalised(mut self, run_timeout: i64) -> Self {
        // `least` treats 0 as no limit, so it both fills in and caps.
        if self.schedule_to_close > 0 {
            self.schedule_to_start = least(self.schedule_to_start, self.schedule_to_close);
            self.start_to_close = least(self.start_to_close, self.schedule_to_close);
        } else {
            self.schedule_to_close = run_timeout;
            if self.schedule_to_start == 0 {
                self.schedule_to_start = run_timeout;
            }
        }

        if run_timeout > 0 {
            self.schedule_to_close = least(self.schedule_to_close, run_timeout);
            self.schedule_to_start = least(self.schedule_to_start, run_timeout);
            self.start_to_close = least(self.start_to_close, run_timeout);
        }

        // A missing heartbeat timeout is not filled in.
        if self.heartbeat != 0 {
            self.heartbeat = least(self.heartbeat, self.start_to_close);
        }

        debug_assert!(
            self.schedule_to_close <= 0 || self.start_to_close <= self.schedule_to_close,
            "an attempt may take longer than its activity"
        );
        self
    }
}

/// The names and options of an activity, to be validated when it is scheduled or changed.
pub(crate) struct ActivitySpec<'a> {
    pub(crate) id: &'a str,
    /// The activity type.
    pub(crate) kind: &'a str,
    pub(crate) task_queue: &'a str,
    pub(crate) retry_policy: Option<&'a RetryPolicy>,
    pub(crate) priority: Option<&'a Priority>,
    pub(crate) timeouts: Timeouts,
}

impl ActivitySpec<'_> {
    /// Validates the activity, and returns Temporal's text for the first problem.
    pub(crate) fn check(&self, tx: &Transaction<'_>) -> Result<(), String> {
        self.check_with(tx, &[])
    }

    /// Like [`Self::check`], but `names_in_use` may be longer than the limit, which may have been lowered since they were given.
    pub(crate) fn check_with(
        &self,
        tx: &Transaction<'_>,
        names_in_use: &[&str],
    ) -> Result<(), String> {
        let names = [
            ("activityId", self.id),
            ("activityType", self.kind),
            ("taskQueue", self.task_queue),
        ];
        for (field, value) in names {
            if value.is_empty() {
                return Err(format!("{field} is not set"));
            }
        }

        if let Some(policy) = self.retry_policy {
            rules::check_retry_policy(policy)?;
        }

        let too_long = |field: &str, TooLong { length, limit }| {
            format!("{field} exceeds length limit. Length={length} Limit={limit}")
        };
        run_limits::check_name(tx, self.id, names_in_use)
            .map_err(|error| too_long("activityId", error))?;
        run_limits::check_name(tx, self.kind, names_in_use)
            .map_err(|error| too_long("activityType", error))?;
        run_limits::check_queue_name(tx, self.task_queue, names_in_use)
            .map_err(|error| too_long("taskQueue", error))?;

        check_queue(tx, self.task_queue)?;
        check_priority(tx, self.priority).map_err(|text| format!("invalid priorities: {text}"))?;
        self.check_timeouts()
    }

    /// Checks that no timeout is negative, and that at least one limits a running attempt.
    fn check_timeouts(&self) -> Result<(), String> {
        let timeouts = &self.timeouts;
        for (field, value) in [
            ("ScheduleToCloseTimeout", timeouts.schedule_to_close),
            ("ScheduleToStartTimeout", timeouts.schedule_to_start),
            ("StartToCloseTimeout", timeouts.start_to_close),
            ("HeartbeatTimeout", timeouts.heartbeat),
        ] {
            if value < 0 {
                return Err(format!("invalid {field}: negative duration"));
            }
        }

        if timeouts.schedule_to_close == 0 && timeouts.start_to_close == 0 {
            let text = "a valid StartToCloseTimeout or ScheduleToCloseTimeout must be set on the activity.";
            return Err(format!(
                "{text} ActivityId={} ActivityType={}",
                self.id, self.kind
            ));
        }
        Ok(())
    }
}
