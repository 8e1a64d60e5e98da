//! What a namespace's data asks for when a run closes: a notice, and a retention by status and type.
//!
//! The rules are read from the shard's own copy of the namespace, so all replicas decide alike. A value that does not parse sets
//! nothing: only a release that did not know its key can have stored it.

use std::ops::RangeInclusive;

use mainstay_api::close_rules::{
    self, CLOSED_STATUSES, DEFAULT_GIVE_UP_AFTER, DEFAULT_STATUSES, Data, GIVE_UP_AFTER, MOVED_TO,
    RETENTION_PREFIX, STATUSES,
};
use mainstay_api::migration::MARKER;
use mainstay_api::record::migration_record::Phase;
use mainstay_api::record::{NamespaceRecord, RunRecord};
use mainstay_api::temporal::enums::v1::NamespaceState;
use mainstay_base::features;
use mainstay_base::time::{NANOS_PER_DAY, NANOS_PER_SECOND};

/// The periods for which a rule or an operator can keep a run, in nanoseconds.
pub const RETENTION_NS: RangeInclusive<i64> = 10 * NANOS_PER_SECOND..=36_500 * NANOS_PER_DAY;
/// The periods for which a notice can be retried, in nanoseconds. Its run stays meanwhile, so this bounds what a dead target costs.
pub const GIVE_UP_AFTER_NS: RangeInclusive<i64> = 10 * NANOS_PER_SECOND..=30 * NANOS_PER_DAY;

/// Parses the value of a rule, in nanoseconds. `None` if it is no duration, or not in `allowed`.
///
/// It has the grammar of schedules and not that of settings, since only that one is fixed by the feature level.
#[must_use]
pub fn period_ns(text: &str, allowed: &RangeInclusive<i64>) -> Option<i64> {
    mainstay_calendar::parse_span(features::CLOSE_RULES, text.trim())
        .ok()
        .filter(|nanos| allowed.contains(nanos))
}

/// The retention of a closed run by its rule, in nanoseconds. `None` if it gets that of its namespace.
pub(crate) fn retention_ns(namespace: &NamespaceRecord, run: &RunRecord) -> Option<i64> {
    let status = close_rules::status_name(run.status());
    let by_rule = rule_ns(&namespace.data, status, &run.workflow_type)?;

    let is_too_short = by_rule < namespace.retention_ns && awaits_finish(namespace);
    (!is_too_short).then_some(by_rule)
}

/// The period of the most specific rule for a status and a type, in nanoseconds.
fn rule_ns(data: &Data, status: &str, workflow_type: &str) -> Option<i64> {
    // A namespace without a rule must not pay for the keys below.
    close_rules::retention_rules(data).next()?;

    close_rules::retention_keys(status, workflow_type)
        .iter()
        .find_map(|key| period_ns(data.get(key)?, &RETENTION_NS))
}

/// Whether the namespace is at either end of a migration whose `--finish` has yet to compare the two. That step cannot tell a copy
/// that the target has deleted from a run that the cutover has missed. It also passes on late starts and signals each time that
/// it is repeated, and only the runs that took them know them as duplicates.
fn awaits_finish(namespace: &NamespaceRecord) -> bool {
    let is_source = close_rules::value(&namespace.data, MOVED_TO).is_some();
    let is_target = namespace
        .migration
        .as_ref()
        .is_some_and(|migration| matches!(migration.phase(), Phase::Open | Phase::Finishing));
    is_source || is_target
}

/// The longest retention that a run of this type gets if it closes now, with any status, in nanoseconds.
pub(crate) fn longest_retention_ns(namespace: &NamespaceRecord, workflow_type: &str) -> i64 {
    CLOSED_STATUSES
        .iter()
        .filter_map(|(_, status)| rule_ns(&namespace.data, status, workflow_type))
        .fold(namespace.retention_ns, i64::max)
}

/// The shortest time for which a closed run of the namespace may have stayed, in nanoseconds. 0 if runs are never deleted.
///
/// A run keeps the time of the rule at its close, and that rule may have had any value.
#[must_use]
pub fn shortest_retention_ns(namespace: &NamespaceRecord) -> i64 {
    let has_had_rule = close_rules::entries(&namespace.data, RETENTION_PREFIX)
        .next()
        .is_some();
    if !has_had_rule {
        return namespace.retention_ns;
    }

    let by_rule = *RETENTION_NS.start();
    match namespace.retention_ns {
        0 => by_rule,
        own => own.min(by_rule),
    }
}

/// Whether a run that has just closed gets a notice.
pub(crate) fn wants_notice(namespace: &NamespaceRecord, run: &RunRecord) -> bool {
    let data = &namespace.data;
    if close_rules::target(data).is_none() {
        return false;
    }

    // These closes are no outcomes of the user's work: a namespace's deletion terminates all its runs, a migration
    // terminates those that go on at its target, and its markers time out.
    let is_housekeeping = namespace.state() == NamespaceState::Deleted
        || close_rules::value(data, MOVED_TO).is_some()
        || run.workflow_type == MARKER;
    if is_housekeeping {
        return false;
    }

    let status = close_rules::status_name(run.status());
    let wanted = close_rules::value(data, STATUSES).unwrap_or(DEFAULT_STATUSES);
    close_rules::items(wanted).any(|name| name == status)
}

/// How long a notice is retried, in nanoseconds.
pub(crate) fn give_up_after_ns(data: &Data) -> i64 {
    close_rules::value(data, GIVE_UP_AFTER)
        .into_iter()
        .chain([DEFAULT_GIVE_UP_AFTER])
        .find_map(|text| period_ns(text, &GIVE_UP_AFTER_NS))
        .unwrap_or(NANOS_PER_DAY)
}

#[cfg(test)]
mod tests {
    use mainstay_api::record::MigrationRecord;
    use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;

    use super::*;

    const SHORT: (&str, &str) = ("mainstay.retention.Completed", "10s");
    const LONG: (&str, &str) = ("mainstay.retention.Failed", "90d");

    /// A namespace with this data, and a retention of a day.
    fn with_data(entries: &[(&str, &str)]) -> NamespaceRecord {
        let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        NamespaceRecord {
            retention_ns: NANOS_PER_DAY,
            data: entries.iter().map(owned).collect(),
            ..NamespaceRecord::default()
        }
    }

    fn closed(status: Status, workflow_type: &str) -> RunRecord {
        RunRecord {
            status: status as i32,
            workflow_type: workflow_type.into(),
            ..RunRecord::default()
        }
    }

    #[test]
    fn the_most_specific_valid_rule_sets_the_retention() {
        let rules = with_data(&[
            SHORT,
            ("mainstay.retention.type.Order", "20s"),
            ("mainstay.retention.Failed.type.Order", "1m30s"),
            ("mainstay.retention.type.Emptied", ""),
            ("mainstay.retention.type.Invalid", "9s"),
        ]);
        let seconds = |status, workflow_type| {
            retention_ns(&rules, &closed(status, workflow_type)).map(|ns| ns / NANOS_PER_SECOND)
        };

        assert_eq!(seconds(Status::Failed, "Order"), Some(90));
        assert_eq!(seconds(Status::Completed, "Order"), Some(20));
        assert_eq!(seconds(Status::Completed, "Emptied"), Some(10));
        assert_eq!(seconds(Status::Completed, "Invalid"), Some(10));
        assert_eq!(seconds(Status::Failed, "Other"), None);
    }

    #[test]
    fn at_the_source_of_a_migration_a_rule_only_lengthens_the_retention() {
        let source = with_data(&[SHORT, LONG, (MOVED_TO, "shop")]);
        let by_rule = |status| retention_ns(&source, &closed(status, "Order"));

        assert_eq!(by_rule(Status::Completed), None);
        assert_eq!(by_rule(Status::Failed), Some(90 * NANOS_PER_DAY));
    }

    #[test]
    fn at_the_target_no_rule_shortens_a_retention_before_the_finish() {
        let is_short = |phase: Phase| {
            let mut target = with_data(&[SHORT]);
            target.migration = Some(Box::new(MigrationRecord {
                phase: phase as i32,
                ..MigrationRecord::default()
            }));
            retention_ns(&target, &closed(Status::Completed, "Order")).is_some()
        };

        assert!(!is_short(Phase::Open) && !is_short(Phase::Finishing));
        assert!(is_short(Phase::Finished));
    }

    #[test]
    fn the_longest_retention_is_that_of_a_rule_or_of_the_namespace() {
        let namespace = with_data(&[SHORT, LONG, ("mainstay.retention.type.Ping", "1h")]);
        let longest_ns = |workflow_type| longest_retention_ns(&namespace, workflow_type);

        assert_eq!(longest_ns("Order"), 90 * NANOS_PER_DAY);
        assert_eq!(longest_ns("Ping"), NANOS_PER_DAY);
    }

    #[test]
    fn an_emptied_rule_may_have_deleted_runs_early() {
        let shortest_ns = |entries: &[(&str, &str)]| shortest_retention_ns(&with_data(entries));

        assert_eq!(shortest_ns(&[]), NANOS_PER_DAY);
        let emptied = ("mainstay.retention.Failed", "");
        assert_eq!(shortest_ns(&[emptied]), 10 * NANOS_PER_SECOND);
    }

    #[test]
    fn a_notice_needs_a_target_its_status_and_a_namespace_that_is_in_charge() {
        let is_wanted = |entries: &[(&str, &str)], status, workflow_type| {
            wants_notice(&with_data(entries), &closed(status, workflow_type))
        };
        let url = (close_rules::URL, "https://hooks.example");
        let failures = (STATUSES, "Failed, TimedOut");

        assert!(is_wanted(&[url, failures], Status::TimedOut, "Order"));
        assert!(!is_wanted(&[url, failures], Status::Completed, "Order"));
        assert!(!is_wanted(&[failures], Status::Failed, "Order"));

        assert!(is_wanted(&[url], Status::Completed, "Order"));
        assert!(!is_wanted(&[url], Status::ContinuedAsNew, "Order"));

        assert!(!is_wanted(&[url], Status::TimedOut, MARKER));
        assert!(!is_wanted(
            &[url, (MOVED_TO, "shop")],
            Status::Failed,
            "Order"
        ));
    }
}
