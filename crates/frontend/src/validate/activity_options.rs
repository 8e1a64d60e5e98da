//! Changes of a pending activity's options.
//!
//! The calls' older names mean any number of activities: what else is wrong with the options is found when the activities are. The newer
//! names mean one, and say at once what is wrong.

use mainstay_api::log::operate_activities::UpdateOptions;
use mainstay_api::temporal::activity::v1::ActivityOptions;
use prost_types::FieldMask;

use crate::status::{CallResult, invalid};
use crate::validate::{priority, retry, task_queue, times};

/// What the newer names can change.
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

/// Checks what is asked for by an older name.
pub(crate) fn check(update: &UpdateOptions) -> CallResult<()> {
    let Some((options, paths)) = change(update)? else {
        return Ok(());
    };
    warn_of_start_delay(options, update.mask.as_ref());
    if paths
        .iter()
        .any(|path| path == "task_queue.name" || path == "task_queue")
    {
        // Where there is none at all, it is the activity's that says so.
        options.task_queue.clone().map_or(Ok(()), |queue| {
            task_queue::normalise_target(&mut Some(queue))
        })?;
    }
    Ok(())
}

/// Checks what is asked for by a newer name.
pub(crate) fn check_one(update: &UpdateOptions, is_standalone: bool) -> CallResult<()> {
    let Some((options, paths)) = change(update)? else {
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
    let named = |path: &str| paths.iter().any(|own| own == path);
    if named("task_queue.name") {
        task_queue::normalise_target(&mut options.task_queue.clone())?;
    }
    for (path, name, value) in [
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
        let mut value = value.filter(|_| named(path));
        times::normalise(&mut value)
            .map_err(|wrong| invalid(format!("invalid {name}: {wrong}")))?;
    }
    if paths.iter().any(|path| path.starts_with("retry_policy")) {
        retry::check(options.retry_policy.clone().as_mut())?;
    }
    // Elsewhere none means the default.
    let coefficient = options
        .retry_policy
        .as_ref()
        .map_or(0.0, |policy| policy.backoff_coefficient);
    if named("retry_policy.backoff_coefficient")
        && options.retry_policy.is_some()
        && coefficient < 1.0
    {
        return Err(invalid(
            "BackoffCoefficient cannot be less than 1 on retry policy.",
        ));
    }
    Ok(())
}

/// The new options, and the paths that are to change; none if the original ones are to come back.
fn change(update: &UpdateOptions) -> CallResult<Option<(&ActivityOptions, Vec<String>)>> {
    priority::check(
        update
            .options
            .as_ref()
            .and_then(|options| options.priority.as_ref()),
    )?;
    let paths: Vec<String> = update
        .mask
        .iter()
        .flat_map(|mask| &mask.paths)
        .map(|path| snake(path))
        .collect();
    // Clients send an empty mask with everything.
    match (update.restore_original, paths.is_empty()) {
        (true, true) => return Ok(None),
        (true, false) => return Err(invalid("Both UpdateMask and RestoreOriginal are provided")),
        (false, _) => {}
    }
    let Some(options) = &update.options else {
        return Err(invalid("ActivityOptions are not provided"));
    };
    if update.mask.is_none() {
        return Err(invalid("UpdateMask is not provided"));
    }
    Ok(Some((options, paths)))
}

/// Only standalone activities have a start delay. Temporal and release 0.1.1 accept one for the others too.
pub(crate) fn warn_of_start_delay(options: &ActivityOptions, mask: Option<&FieldMask>) {
    let is_named =
        mask.is_some_and(|mask| mask.paths.iter().any(|path| snake(path) == "start_delay"));
    if is_named && times::is_set(options.start_delay.as_ref()) {
        tracing::warn!(
            component = "frontend",
            "start_delay is ignored for the activities of a workflow"
        );
    }
}

/// A path in the spelling of the proto files; that of JSON means the same.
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
