//! Changes of a pending activity's options.
//!
//! The API has older and newer calls for this. An older call may match any number of activities, so
//! most problems with its options are found only when they are applied to one. A newer call names
//! a single activity, and its options are checked here at once.

use mainstay_api::log::operate_activities::UpdateOptions;
use mainstay_api::temporal::activity::v1::ActivityOptions;
use prost_types::FieldMask;

use crate::status::{CallResult, invalid};
use crate::validate::{priority, retry, task_queue, times};

/// The paths that the update mask of a newer call may contain.
const PATHS: [&str; 15] = [
    "task_queue.name",
    "schedule_to_close_timeout",
    "schedule_to_start_timeout",
    "start_to_close_timeout",
    "heartbeat_timeout",
    "start_delay",
    "retry_policy",
    "retry_policy.initial_interval",
    "retry_policy.backoff_coefficient",
    "retry_policy.maximum_interval",
    "retry_policy.maximum_attempts",
    "priority",
    "priority.priority_key",
    "priority.fairness_key",
    "priority.fairness_weight",
];

/// Checks the update of an older call, which may match any number of activities.
pub(crate) fn check(update: &UpdateOptions) -> CallResult<()> {
    let Some(Change { options, paths }) = change(update)? else {
        return Ok(());
    };
    warn_of_start_delay(options, update.mask.as_ref());

    let changes_queue = paths
        .iter()
        .any(|path| path == "task_queue.name" || path == "task_queue");
    // A queue that is missing altogether is reported when the update is applied to an activity.
    if changes_queue && options.task_queue.is_some() {
        task_queue::normalise_target(&mut options.task_queue.clone())?;
    }
    Ok(())
}

/// Checks the update of a newer call, such as `UpdateActivityExecutionOptions`, which names one activity. The priority
/// is always checked, the whole retry policy if the mask names any part of it, and other options if the mask names
/// them.
pub(crate) fn check_one(update: &UpdateOptions, is_standalone: bool) -> CallResult<()> {
    let Some(Change { options, paths }) = change(update)? else {
        return Ok(());
    };
    if !is_standalone {
        warn_of_start_delay(options, update.mask.as_ref());
    }

    if paths.is_empty() {
        return Err(invalid("UpdateMask must specify at least one path"));
    }
    if let Some(path) = paths.iter().find(|path| !PATHS.contains(&path.as_str())) {
        return Err(invalid(format!("unsupported update_mask path: \"{path}\"")));
    }

    let is_in_mask = |path: &str| paths.iter().any(|masked| masked == path);
    if is_in_mask("task_queue.name") {
        task_queue::normalise_target(&mut options.task_queue.clone())?;
    }

    for (path, name, mut value) in [
        (
            "schedule_to_close_timeout",
            "ScheduleToCloseTimeout",
            options.schedule_to_close_timeout,
        ),
        (
            "schedule_to_start_timeout",
            "ScheduleToStartTimeout",
            options.schedule_to_start_timeout,
        ),
        (
            "start_to_close_timeout",
            "StartToCloseTimeout",
            options.start_to_close_timeout,
        ),
        (
            "heartbeat_timeout",
            "HeartbeatTimeout",
            options.heartbeat_timeout,
        ),
        ("start_delay", "StartDelay", options.start_delay),
    ] {
        if is_in_mask(path) {
            times::normalise(&mut value)
                .map_err(|problem| invalid(format!("invalid {name}: {problem}")))?;
        }
    }

    if paths.iter().any(|path| path.starts_with("retry_policy")) {
        retry::check(options.retry_policy.clone().as_mut())?;
    }

    // `retry::check` accepts a coefficient of zero, which means the default. It does not mean that
    // if the mask names the coefficient itself.
    let is_coefficient_too_small = options
        .retry_policy
        .as_ref()
        .is_some_and(|policy| policy.backoff_coefficient < 1.0);
    if is_in_mask("retry_policy.backoff_coefficient") && is_coefficient_too_small {
        return Err(invalid(
            "BackoffCoefficient cannot be less than 1 on retry policy.",
        ));
    }
    Ok(())
}

/// New options for an activity, and which of them to apply.
struct Change<'a> {
    options: &'a ActivityOptions,
    /// The paths of the update mask, in snake case.
    paths: Vec<String>,
}

/// Runs the checks that older and newer calls share. Returns the requested change, or `None` if the
/// update restores the original options.
fn change(update: &UpdateOptions) -> CallResult<Option<Change<'_>>> {
    let new_priority = update
        .options
        .as_ref()
        .and_then(|options| options.priority.as_ref());
    priority::check(new_priority)?;

    let paths: Vec<String> = update
        .mask
        .iter()
        .flat_map(|mask| &mask.paths)
        .map(|path| snake(path))
        .collect();

    if update.restore_original {
        // Clients always send a mask, so an empty one does not conflict with a restore.
        if !paths.is_empty() {
            return Err(invalid("Both UpdateMask and RestoreOriginal are provided"));
        }
        return Ok(None);
    }

    let Some(options) = &update.options else {
        return Err(invalid("ActivityOptions are not provided"));
    };
    if update.mask.is_none() {
        return Err(invalid("UpdateMask is not provided"));
    }
    Ok(Some(Change { options, paths }))
}

/// Logs a warning if an update sets a start delay for a workflow's activity. Only standalone
/// activities have one, but Temporal and release 0.1.1 accept it for the others too.
pub(crate) fn warn_of_start_delay(options: &ActivityOptions, mask: Option<&FieldMask>) {
    let is_in_mask =
        mask.is_some_and(|mask| mask.paths.iter().any(|path| snake(path) == "start_delay"));
    if is_in_mask && times::is_set(options.start_delay.as_ref()) {
        tracing::warn!(
            component = "frontend",
            "start_delay is ignored for the activities of a workflow"
        );
    }
}

/// Converts a mask's path to the snake case of the proto files. JSON spells it in camel case.
fn snake(path: &str) -> String {
    let mut snake = String::with_capacity(path.len());
    for letter in path.chars() {
        if letter.is_ascii_uppercase() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::taskqueue::v1::TaskQueue;
    use prost_types::{Duration, FieldMask};

    use super::*;
    use crate::status::status_of;

    /// What both names say to a change: as recorded of Temporal.
    fn said(
        restore_original: bool,
        options: Option<ActivityOptions>,
        paths: Option<&[&str]>,
    ) -> [String; 2] {
        let mask = paths.map(|paths| FieldMask {
            paths: paths.iter().map(|path| path.to_string()).collect(),
        });
        let update = UpdateOptions {
            options,
            mask,
            restore_original,
        };
        [check(&update), check_one(&update, false)].map(|answer| {
            answer
                .err()
                .map(|refusal| status_of(&refusal).message().to_owned())
                .unwrap_or_default()
        })
    }

    #[test]
    fn the_original_options_come_back_with_an_empty_mask_and_options() {
        let both = "Both UpdateMask and RestoreOriginal are provided";
        assert_eq!(said(true, None, None), ["", ""]);
        assert_eq!(
            said(true, Some(ActivityOptions::default()), Some(&[])),
            ["", ""]
        );
        assert_eq!(
            said(true, None, Some(&["start_to_close_timeout"])),
            [both, both]
        );
    }

    #[test]
    fn a_change_needs_options_and_a_mask() {
        let options = || Some(ActivityOptions::default());
        assert_eq!(
            said(false, None, Some(&[])),
            ["ActivityOptions are not provided"; 2]
        );
        assert_eq!(
            said(false, options(), None),
            ["UpdateMask is not provided"; 2]
        );
        assert_eq!(
            said(false, options(), Some(&[])),
            ["", "UpdateMask must specify at least one path"]
        );
        assert_eq!(
            said(false, options(), Some(&["bogus"])),
            ["", "unsupported update_mask path: \"bogus\""]
        );
        assert_eq!(
            said(false, options(), Some(&["startToCloseTimeout"])),
            ["", ""]
        );
    }

    #[test]
    fn only_what_changes_is_checked() {
        let queue = TaskQueue {
            name: "/_sys/q".into(),
            ..TaskQueue::default()
        };
        let timeout = Some(Duration {
            seconds: -7,
            nanos: 0,
        });
        let options = || {
            Some(ActivityOptions {
                task_queue: Some(queue.clone()),
                heartbeat_timeout: timeout,
                ..ActivityOptions::default()
            })
        };
        let nameless = Some(ActivityOptions {
            task_queue: Some(TaskQueue::default()),
            ..ActivityOptions::default()
        });
        assert_eq!(
            said(false, nameless, Some(&["task_queue.name"])),
            ["missing task queue name"; 2]
        );
        let reserved = "task queue name cannot start with reserved prefix /_sys/";
        assert_eq!(
            said(false, options(), Some(&["task_queue.name"])),
            [reserved; 2]
        );
        assert_eq!(
            said(false, options(), Some(&["start_to_close_timeout"])),
            ["", ""]
        );
        let negative = "invalid HeartbeatTimeout: negative duration";
        assert_eq!(
            said(false, options(), Some(&["heartbeat_timeout"])),
            ["", negative]
        );
    }
}
