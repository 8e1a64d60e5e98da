//! The calls and commands that move a due time. A case makes one such change and then only waits.
//!
//! The effect must come at the new time, and not at the old one. A further call could set the timer again and hide a mistake, so a
//! case only reads, or has one poll that waits. Unless its function says otherwise, a case's variant is whether the time moves to
//! an earlier one.
//!
//! The model `successors` has the backoffs of retries and cron runs. The retries of callbacks have no case.

mod activities;
mod expiry;
mod nexus;
mod queues;
mod schedules;
mod waiting;
mod workflows;

use super::activity::Home::{Standalone, Workflow};
use super::{Case, Scope, case};
use activities::Timeout;
pub(crate) use expiry::DRAINAGE_GRACE;
use queues::Limit;

#[rustfmt::skip]
pub(super) const CASES: &[Case] = &[
    case!(Entities, "schedule: another time", schedules::update_time),
    case!(Entities, "schedule: another start time", schedules::update_start_time),
    case!(Entities, "schedule: its jitter is removed", schedules::remove_jitter),
    case!(Entities, "schedule: deleted and created again", schedules::create_again),
    case!(Entities, "schedule: paused and unpaused", schedules::pause_and_unpause),
    case!(Entities, "schedule: a time passes in a pause", schedules::pass_time_in_pause),
    case!(Entities, "schedule: more actions or a later end", schedules::revive),
    case!(Entities, "schedule: trigger or backfill", schedules::act_out_of_turn),
    case!(Entities, "schedule: the running workflow ends", schedules::release_buffer),

    case!(Entities, "activity: start-to-close", activities::move_timeout, Workflow, Timeout::StartToClose),
    case!(Entities, "activity: heartbeat timeout", activities::move_timeout, Workflow, Timeout::Heartbeat),
    case!(Entities, "activity: schedule-to-start", activities::move_timeout, Workflow, Timeout::ScheduleToStart),
    case!(Entities, "activity: schedule-to-close", activities::move_timeout, Workflow, Timeout::ScheduleToClose),
    case!(Entities, "activity: retry interval", activities::move_retry, Workflow),
    case!(Entities, "activity: original options", activities::restore_timeout, Workflow),
    case!(Entities, "activity: heartbeat", activities::heartbeat, Workflow),
    case!(Entities, "activity: reset in a backoff", activities::reset_in_backoff, Workflow),
    case!(Entities, "activity: pause in a backoff", activities::pause_in_backoff, Workflow),
    case!(Entities, "activity: pause before the start", activities::pause_before_start, Workflow),
    case!(Entities, "activity: another task queue", activities::move_to_another_queue, Workflow),
    case!(Entities, "standalone activity: start-to-close", activities::move_timeout, Standalone, Timeout::StartToClose),
    case!(Entities, "standalone activity: heartbeat timeout", activities::move_timeout, Standalone, Timeout::Heartbeat),
    case!(Entities, "standalone activity: schedule-to-start", activities::move_timeout, Standalone, Timeout::ScheduleToStart),
    case!(Entities, "standalone activity: schedule-to-close", activities::move_timeout, Standalone, Timeout::ScheduleToClose),
    case!(Entities, "standalone activity: retry interval", activities::move_retry, Standalone),
    case!(Entities, "standalone activity: original options", activities::restore_timeout, Standalone),
    case!(Entities, "standalone activity: heartbeat", activities::heartbeat, Standalone),
    case!(Entities, "standalone activity: reset in a backoff", activities::reset_in_backoff, Standalone),
    case!(Entities, "standalone activity: pause in a backoff", activities::pause_in_backoff, Standalone),
    case!(Entities, "standalone activity: pause before the start", activities::pause_before_start, Standalone),
    case!(Entities, "standalone activity: another task queue", activities::move_to_another_queue, Standalone),
    case!(Entities, "standalone activity: start delay", activities::move_start_delay),
    case!(Entities, "standalone activity: original start delay", activities::restore_start_delay),
    case!(Namespace, "activity: options by a batch job", activities::move_timeout_by_batch_job),

    case!(Entities, "workflow: a signal in the start delay", workflows::signal_in_delay),
    case!(Entities, "workflow: cancel or update in the start delay", workflows::end_delay),
    case!(Entities, "workflow: a timer is replaced", workflows::replace_timer),
    case!(Entities, "workflow: a task asks for another", workflows::extend_task),
    case!(Entities, "workflow: another run timeout", workflows::continue_with_timeout),
    case!(Entities, "workflow: continued with a backoff", workflows::continue_with_backoff),
    case!(Entities, "workflow: a reset renews the timeouts", workflows::reset_timeout),
    case!(Entities, "workflow: a timer across a reset or an import", workflows::carry_timer_over),
    case!(Entities, "workflow: pause in an activity's backoff", workflows::pause_in_backoff),
    case!(Entities, "workflow: time skipping is turned on or off", workflows::switch_time_skipping),
    case!(Entities, "workflow: another fast-forward", workflows::move_fast_forward),

    case!(Namespace, "Nexus operation: started", nexus::start, Workflow),
    case!(Namespace, "standalone Nexus operation: started", nexus::start, Standalone),
    case!(Namespace, "Nexus operation: a call fails", nexus::retry, Workflow),
    case!(Namespace, "standalone Nexus operation: a call fails", nexus::retry, Standalone),

    case!(Entities, "task queue: its rate is raised or removed", queues::relax, Limit::QueueRate),
    case!(Entities, "task queue: the rate of keys is raised or removed", queues::relax, Limit::KeyRate),
    case!(Entities, "task queue: its concurrency is raised or removed", queues::relax, Limit::Concurrency),
    case!(Entities, "task queue: its rate is lowered", queues::lower_rate),
    case!(Entities, "task queue: stopped and resumed", queues::stop_and_resume),
    case!(Entities, "task queue: routed to another version", queues::route_to_version),

    case!(Entities, "workflow rule: expires or is deleted", expiry::end_rule),
    case!(Namespace, "lost worker timeout", expiry::move_lost_worker_timeout),
    case!(Cluster, "retention of workflows", expiry::move_retention, Workflow),
    case!(Cluster, "retention of standalone activities", expiry::move_retention, Standalone),
    case!(Cluster, "API key: rotated twice", expiry::rotate_key),
    case!(Cluster, "worker version: drainage", expiry::drain_version),
];
