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

/// The pause that the first rule in force asks for which matches an activity that waits for an attempt.
pub(super) fn pause_of(
    tx: &Transaction<'_>,
    run: &Run,
    activity: &ActivityRecord,
) -> ApplyResult<Option<ActivityPause>> {
    for record in &tx.namespace()?.rules {
        let rule = or_default(&record.rule);
        let spec = or_default(&rule.spec);
        let is_over = spec
            .expiration_time
            .as_ref()
            .is_some_and(|end| time_ns(Some(end)) <= tx.context.now.as_nanos());
        let compare = |comparison: &RuleComparison| compare(tx, run, activity, comparison);
        if !is_over
            && record
                .condition
                .as_ref()
                .is_some_and(|condition| evaluate(condition, &compare))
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

fn evaluate(condition: &RuleCondition, compare: &dyn Fn(&RuleComparison) -> bool) -> bool {
    let mut results = Vec::new();
    for step in &condition.steps {
        let operands = results.split_off(results.len().saturating_sub(step.operands as usize));
        results.push(match &step.comparison {
            Some(comparison) => compare(comparison),
            None if step.is_any => operands.contains(&true),
            None => !operands.contains(&false),
        });
    }
    results == [true]
}

fn compare(
    tx: &Transaction<'_>,
    run: &Run,
    activity: &ActivityRecord,
    comparison: &RuleComparison,
) -> bool {
    let ordered = |order: Ordering| match comparison.operator() {
        Operator::Equal => order.is_eq(),
        Operator::Less => order.is_lt(),
        Operator::Greater => order.is_gt(),
        Operator::StartsWith | Operator::Unspecified => false,
    };
    let number = |own: i64| ordered(own.cmp(&comparison.number));
    let text = |own: &str| match comparison.operator() {
        Operator::StartsWith => own.starts_with(&comparison.text),
        _ => ordered(own.cmp(&comparison.text)),
    };
    let found = match comparison.field() {
        Field::ActivityType => text(&activity.activity_type),
        Field::ActivityId => text(&activity.activity_id),
        Field::TaskQueue => text(&activity.task_queue),
        Field::ActivityState => text("Scheduled"),
        Field::Attempts => number(activity.attempt.into()),
        Field::BackoffInterval if activity.attempt > 1 => number(
            retry::interval(&or_default(&activity.retry_policy), activity.attempt - 1)
                / NANOS_PER_SECOND,
        ),
        Field::StartedTime => number(activity.started_ns / 1_000),
        Field::WorkflowType => text(&run.record.workflow_type),
        Field::WorkflowId => text(&tx.entity.workflow_id),
        Field::ExecutionStatus => text(if run.is_paused() { "Paused" } else { "Running" }),
        Field::StartTime => number(run.record.start_ns / 1_000),
        Field::BackoffInterval | Field::Unspecified => return false,
    };
    found != comparison.is_negated
}
