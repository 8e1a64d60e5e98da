//! Task queue names.

use mainstay_api::temporal::enums::v1::TaskQueueKind;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_base::limits::ID_LENGTH_MAX;
use mainstay_engine::rules;

use crate::status::{CallResult, invalid};

/// The queues of Temporal's own workers in each namespace: those with this prefix, and one more.
const INTERNAL_PREFIX: &str = "temporal-sys-per-ns-";
const INTERNAL_CONTROLLER: &str = "temporal-sys-worker-controller-per-ns-tq";

/// Checks a task queue and gives it a kind.
pub(crate) fn normalise(queue: &mut Option<TaskQueue>) -> CallResult<()> {
    normalise_any(queue)?;
    queue
        .iter()
        .flat_map(|queue| [&queue.name, &queue.normal_name])
        .try_for_each(|name| unreserved(name))
}

/// The same for a queue that a client sends work to. Polls are not checked so, as on Temporal: what is in such a queue can finish.
pub(crate) fn normalise_target(queue: &mut Option<TaskQueue>) -> CallResult<()> {
    normalise(queue)?;
    not_internal(queue.as_ref().map_or("", |queue| &queue.name))
}

/// The same for a name alone.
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

/// A name that is the server's own.
pub(crate) fn unreserved(name: &str) -> CallResult<()> {
    rules::check_queue(name).map_err(invalid)
}

/// Whether a name is that of a queue's part (`/_sys/queue/1`); one that begins so and goes on otherwise is refused.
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

/// The same for a queue that is only looked at: names of partitions are names too.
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

fn name(name: &str) -> CallResult<()> {
    if name.is_empty() {
        return Err(invalid("missing task queue name"));
    }
    if name.len() > ID_LENGTH_MAX {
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
