//! Workflow rules: conditions of a namespace that pause an activity of a workflow before its next attempt.

use std::cmp::Ordering;

use mainstay_api::record::rule_comparison::{Field, Operator};
use mainstay_api::record::{ActivityPause, ActivityRecord, RuleComparison, RuleCondition};

use crate::ApplyResult;
use crate::state::convert::{or_default, time_ns};
use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::tasks::retry;
use mainstay_base::time::NANOS_PER_SECOND;

/// Evaluates the namespace's rules for an activity that waits for an attempt. Returns the pause that
/// the first matching rule imposes. Expired rules are skipped.
pub(super) fn pause_of(
    tx: &Transaction<'_>,
    run: &Run,
    activity: &ActivityRecord,
) -> ApplyResult<Option<ActivityPause>> {
    let compare = |comparison: &RuleComparison| compare(tx, run, activity, comparison);

    for record in &tx.namespace()?.rules {
        let rule = or_default(&record.rule);
        let spec = or_default(&rule.spec);

        // A rule expires by the shard's clock, also for a run that has skipped time.
        let is_expired = spec
            .expiration_time
            .as_ref()
            .is_some_and(|end| time_ns(Some(end)) <= tx.context.now.as_nanos());
        if is_expired {
            continue;
        }

        if let Some(condition) = &record.condition
            && evaluate(condition, &compare)
        {
            return Ok(Some(ActivityPause {
                time_ns: tx.now(),
                identity: rule.created_by_identity.clone(),
                reason: rule.description.clone(),
                request_id: String::new(),
                rule_id: spec.id.clone(),
            }));
        }
    }
    Ok(None)
}

/// Evaluates a condition, whose steps are in postfix order.
///
/// A comparison pushes its result onto a stack. Any other step replaces its operands on the stack
/// with their OR or their AND. The condition holds if a single `true` remains.
fn evaluate(condition: &RuleCondition, compare: &dyn Fn(&RuleComparison) -> bool) -> bool {
    let mut stack = Vec::new();
    for step in &condition.steps {
        let operands = stack.split_off(stack.len().saturating_sub(step.operands as usize));
        let result = match &step.comparison {
            Some(comparison) => compare(comparison),
            None if step.is_any => operands.contains(&true),
            None => !operands.contains(&false),
        };
        stack.push(result);
    }
    stack == [true]
}

/// Compares a field of the activity or its workflow with a rule's value.
///
/// A first attempt has no backoff interval, so a comparison with that is false even if negated.
fn compare(
    tx: &Transaction<'_>,
    run: &Run,
    activity: &ActivityRecord,
    comparison: &RuleComparison,
) -> bool {
    let satisfies_operator = |order: Ordering| match comparison.operator() {
        Operator::Equal => order.is_eq(),
        Operator::Less => order.is_lt(),
        Operator::Greater => order.is_gt(),
        Operator::StartsWith | Operator::Unspecified => false,
    };
    let number_matches = |value: i64| satisfies_operator(value.cmp(&comparison.number));
    let text_matches = |value: &str| match comparison.operator() {
        Operator::StartsWith => value.starts_with(&comparison.text),
        _ => satisfies_operator(value.cmp(&comparison.text)),
    };

    // Rules give intervals in seconds, and times in microseconds.
    let is_match = match comparison.field() {
        Field::ActivityType => text_matches(&activity.activity_type),
        Field::ActivityId => text_matches(&activity.activity_id),
        Field::TaskQueue => text_matches(&activity.task_queue),
        // Rules are evaluated only for activities that wait for an attempt.
        Field::ActivityState => text_matches("Scheduled"),
        Field::Attempts => number_matches(activity.attempt.into()),
        Field::BackoffInterval if activity.attempt > 1 => {
            let policy = or_default(&activity.retry_policy);
            let backoff_ns = retry::interval(&policy, activity.attempt - 1);
            number_matches(backoff_ns / NANOS_PER_SECOND)
        }
        Field::StartedTime => number_matches(activity.started_ns / 1_000),
        Field::WorkflowType => text_matches(&run.record.workflow_type),
        Field::WorkflowId => text_matches(&tx.entity.workflow_id),
        Field::ExecutionStatus => text_matches(if run.is_paused() { "Paused" } else { "Running" }),
        Field::StartTime => number_matches(run.record.start_ns / 1_000),
        Field::BackoffInterval | Field::Unspecified => return false,
    };
    is_match != comparison.is_negated
}
