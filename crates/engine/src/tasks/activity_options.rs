//! Validation and defaults of an activity's options, for the command that schedules it and for a later change.

use mainstay_api::temporal::common::v1::{Priority, RetryPolicy};
use mainstay_base::limits;

use crate::rules;
use crate::state::convert::least;
use crate::state::transaction::Transaction;
use crate::tasks::activities::{check_priority, check_queue};

/// The time-outs of an activity as its Scheduled event shows them, in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timeouts {
    pub(crate) schedule_to_close: i64,
    pub(crate) schedule_to_start: i64,
    pub(crate) start_to_close: i64,
    pub(crate) heartbeat: i64,
}

impl Timeouts {
    /// Fills and caps what a command gave; one of the first and third must be set.
    pub(crate) fn normalised(self, run_timeout: i64) -> Self {
        let mut t = self;
        if t.schedule_to_close > 0 {
            t.schedule_to_start = least(t.schedule_to_start, t.schedule_to_close);
            t.start_to_close = least(t.start_to_close, t.schedule_to_close);
        } else {
            t.schedule_to_close = run_timeout;
            if t.schedule_to_start == 0 {
                t.schedule_to_start = run_timeout;
            }
        }
        if run_timeout > 0 {
            t.schedule_to_close = least(t.schedule_to_close, run_timeout);
            t.schedule_to_start = least(t.schedule_to_start, run_timeout);
            t.start_to_close = least(t.start_to_close, run_timeout);
        }
        t.heartbeat = if t.heartbeat == 0 {
            0
        } else {
            least(t.heartbeat, t.start_to_close)
        };
        debug_assert!(
            t.schedule_to_close <= 0 || t.start_to_close <= t.schedule_to_close,
            "an attempt may take longer than its activity"
        );
        t
    }
}

/// What an activity is to be, before it is accepted: by a command, or by a change of options.
pub(crate) struct ActivitySpec<'a> {
    pub(crate) id: &'a str,
    pub(crate) kind: &'a str,
    pub(crate) task_queue: &'a str,
    pub(crate) retry_policy: Option<&'a RetryPolicy>,
    pub(crate) priority: Option<&'a Priority>,
    pub(crate) timeouts: Timeouts,
}

impl ActivitySpec<'_> {
    /// Refuses what cannot be, with Temporal's text.
    pub(crate) fn check(&self, tx: &Transaction<'_>) -> Result<(), String> {
        let named = [
            ("activityId", self.id),
            ("activityType", self.kind),
            ("taskQueue", self.task_queue),
        ];
        if let Some((what, _)) = named.iter().find(|(_, text)| text.is_empty()) {
            return Err(format!("{what} is not set"));
        }
        if let Some(policy) = self.retry_policy {
            rules::check_retry_policy(policy)?;
        }
        for (what, text) in named {
            let length = text.chars().count();
            if length > limits::ID_LENGTH_MAX {
                return Err(format!(
                    "{what} exceeds length limit. Length={length} Limit={}",
                    limits::ID_LENGTH_MAX
                ));
            }
        }
        check_queue(tx, self.task_queue)?;
        check_priority(tx, self.priority).map_err(|text| format!("invalid priorities: {text}"))?;
        let t = &self.timeouts;
        for (what, value) in [
            ("ScheduleToCloseTimeout", t.schedule_to_close),
            ("ScheduleToStartTimeout", t.schedule_to_start),
            ("StartToCloseTimeout", t.start_to_close),
            ("HeartbeatTimeout", t.heartbeat),
        ] {
            if value < 0 {
                return Err(format!("invalid {what}: negative duration"));
            }
        }
        if t.schedule_to_close == 0 && t.start_to_close == 0 {
            let text = "a valid StartToCloseTimeout or ScheduleToCloseTimeout must be set on the activity.";
            return Err(format!(
                "{text} ActivityId={} ActivityType={}",
                self.id, self.kind
            ));
        }
        Ok(())
    }
}
