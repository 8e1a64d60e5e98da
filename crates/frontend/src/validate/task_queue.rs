//! Task queue names.

use mainstay_api::temporal::enums::v1::TaskQueueKind;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_base::limits::ID_LENGTH_MAX;
use mainstay_engine::rules;

use crate::status::{CallResult, invalid};

/// The queues of Temporal's own workers in each namespace: those with this prefix, and one more.
const INTERNAL_PREFIX: &str = "temporal-sys-per-ns-";
const INTERNAL_CONTROLLER: &str = "temporal-sys-worker-controller-per-ns-tq";

/// Like [`normalise_any`], but also refuses names with the server's reserved prefix.
pub(crate) fn normalise(queue: &mut Option<TaskQueue>) -> CallResult<()> {
    normalise_any(queue)?;

    if let Some(queue) = queue {
        unreserved(&queue.name)?;
        unreserved(&queue.normal_name)?;
    }
    Ok(())
}

/// Like [`normalise`], for a queue that a client sends work to: it also refuses Temporal's internal
/// queues. As on Temporal, polls skip that check, so that tasks already in such a queue can finish.
pub(crate) fn normalise_target(queue: &mut Option<TaskQueue>) -> CallResult<()> {
    normalise(queue)?;
    not_internal(queue.as_ref().map_or("", |queue| &queue.name))
}

/// Checks the name of a queue that a client sends work to, as [`normalise_target`] does.
pub(crate) fn target_name(queue: &str) -> CallResult<()> {
    name(queue)?;
    unreserved(queue)?;
    not_internal(queue)
}

/// Refuses the queues of Temporal's own workers.
pub(crate) fn not_internal(name: &str) -> CallResult<()> {
    if name.starts_with(INTERNAL_PREFIX) || name == INTERNAL_CONTROLLER {
        return Err(invalid(format!(
            "cannot use internal per-namespace task queue:{name}"
        )));
    }
    Ok(())
}

/// Refuses a name that begins with the prefix that is reserved for the server.
pub(crate) fn unreserved(name: &str) -> CallResult<()> {
    rules::check_queue(name).map_err(invalid)
}

/// Whether a name is that of a task queue partition, such as `/_sys/queue/1`. A name that has the
/// reserved prefix but not this form is refused.
pub(crate) fn is_partition(name: &str) -> CallResult<bool> {
    let Some(rest) = name.strip_prefix(rules::RESERVED_QUEUE_PREFIX) else {
        return Ok(false);
    };

    let number = rest
        .rsplit_once('/')
        .filter(|(queue, _)| !queue.is_empty())
        .and_then(|(_, part)| part.parse().ok());
    if number.is_some_and(|part: i64| part > 0) {
        return Ok(true);
    }
    Err(invalid(format!("invalid task queue partition name {name}")))
}

/// Checks that a task queue is set and has a name of a valid length, and defaults its kind to
/// normal. Reserved names pass, since a call that only inspects a queue may name a partition.
pub(crate) fn normalise_any(queue: &mut Option<TaskQueue>) -> CallResult<()> {
    let Some(queue) = queue else {
        return Err(invalid("taskQueue is not set"));
    };
    name(&queue.name)?;

    if queue.kind() == TaskQueueKind::Unspecified {
        queue.kind = TaskQueueKind::Normal as i32;
    }
    if queue.kind() == TaskQueueKind::Sticky && !queue.normal_name.is_empty() {
        name(&queue.normal_name)?;
    }
    Ok(())
}

/// Checks that a queue's name is neither empty nor too long.
fn name(name: &str) -> CallResult<()> {
    if name.is_empty() {
        return Err(invalid("missing task queue name"));
    }
    length(name, ID_LENGTH_MAX)
}

/// Checks that a queue's name has at most `limit` bytes.
pub(crate) fn length(name: &str, limit: usize) -> CallResult<()> {
    if name.len() > limit {
        return Err(invalid("taskQueue length exceeds limit"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_have_a_queue_and_a_number() {
        for (name, is_one) in [
            ("q", false),
            ("/_sys", false),
            ("/_sys/q/1", true),
            ("/_sys/a/b/12", true),
        ] {
            assert_eq!(is_partition(name), Ok(is_one), "{name}");
        }
        for name in [
            "/_sys/",
            "/_sys/q",
            "/_sys//1",
            "/_sys/q/0",
            "/_sys/q/-1",
            "/_sys/q/v:1",
        ] {
            assert_eq!(
                is_partition(name),
                Err(invalid(format!("invalid task queue partition name {name}")))
            );
        }
    }
}
