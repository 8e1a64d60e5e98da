//! The keys of a namespace's data that say what happens when a run closes: who gets a notice, and how long the run stays.
//!
//! Apply reads these keys, so their names, their defaults and the way in which they are read are part of the state machine.
//! Temporal's API cannot remove a key, so an empty value counts as none. (Design: docs/internals/close-rules.md.)

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::temporal::common::v1::{Callback, Link, Payload, callback::Variant};
use crate::temporal::enums::v1::WorkflowExecutionStatus as Status;
use crate::temporal::failure::v1::Failure;

/// The data of a namespace.
pub type Data = BTreeMap<String, String>;

/// The beginning of all keys about notices.
pub const NOTICE_PREFIX: &str = "mainstay.onClose.";
/// The URL that gets notices. Its path and query may be secret.
pub const URL: &str = "mainstay.onClose.url";
/// The secrets that sign a notice to a URL, separated by commas.
pub const SECRET: &str = "mainstay.onClose.secret";
/// The task queue whose Nexus handler gets notices.
pub const TASK_QUEUE: &str = "mainstay.onClose.taskQueue";
/// The service of that handler.
pub const SERVICE: &str = "mainstay.onClose.service";
/// The operation of that handler.
pub const OPERATION: &str = "mainstay.onClose.operation";
/// The statuses that get a notice, separated by commas.
pub const STATUSES: &str = "mainstay.onClose.statuses";
/// How long a notice is retried.
pub const GIVE_UP_AFTER: &str = "mainstay.onClose.giveUpAfter";
/// Where a migration has moved the namespace. While it is set, the runs that close here get no notice, and no rule
/// shortens their retention.
pub const MOVED_TO: &str = "mainstay.onClose.movedTo";

/// The value of [`SERVICE`] if it is not set.
pub const DEFAULT_SERVICE: &str = "NotificationService";
/// The value of [`OPERATION`] if it is not set.
pub const DEFAULT_OPERATION: &str = "OnComplete";
/// The value of [`STATUSES`] if it is not set.
pub const DEFAULT_STATUSES: &str = "Completed,Failed,Canceled,Terminated,TimedOut";
/// The value of [`GIVE_UP_AFTER`] if it is not set.
pub const DEFAULT_GIVE_UP_AFTER: &str = "1d";

/// The beginning of all keys about retention. `STATUS`, `type.TYPE` or `STATUS.type.TYPE` follows.
pub const RETENTION_PREFIX: &str = "mainstay.retention.";
/// What stands before the workflow type in a key about retention.
const TYPE_PREFIX: &str = "type.";

/// The statuses of closed runs, with the names that rules and notices give them.
pub const CLOSED_STATUSES: [(Status, &str); 6] = [
    (Status::Completed, "Completed"),
    (Status::Failed, "Failed"),
    (Status::Canceled, "Canceled"),
    (Status::Terminated, "Terminated"),
    (Status::ContinuedAsNew, "ContinuedAsNew"),
    (Status::TimedOut, "TimedOut"),
];

/// The URL of the callback that delivers a notice. The real target is looked up for each attempt, so no run holds it.
pub const NOTICE_URL: &str = "mainstay://close-notice";

/// The attribute in list rows that says whether a run's notice is pending or was given up.
pub const NOTICE_ATTRIBUTE: &str = "MainstayNotice";
/// The attribute in list rows that says until when a run is kept.
pub const KEPT_ATTRIBUTE: &str = "MainstayKeptUntil";
/// Lists the runs whose notice is pending.
pub const PENDING_FILTER: &str = "MainstayNotice = 'Pending'";
/// Lists the runs whose notice was given up.
pub const GIVEN_UP_FILTER: &str = "MainstayNotice = 'GivenUp'";
/// Lists the runs that are kept.
pub const KEPT_FILTER: &str = "MainstayKeptUntil IS NOT NULL";

/// Who gets a namespace's notices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target<'a> {
    /// A server, which gets a signed request.
    Url(&'a str),
    /// A Nexus handler on a worker of the same namespace.
    Handler {
        /// The task queue that its worker polls.
        task_queue: &'a str,
        /// Its service.
        service: &'a str,
        /// Its operation.
        operation: &'a str,
    },
}

/// One key about retention, and its value. Neither is validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionRule<'a> {
    /// `None` if the rule is for every status.
    pub status: Option<&'a str>,
    /// `None` if the rule is for every type.
    pub workflow_type: Option<&'a str>,
    /// A duration, as it was written.
    pub period: &'a str,
}

/// What a notice says of a closed run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Notice {
    /// The name of its namespace.
    pub namespace: String,
    /// Its workflow's id.
    pub workflow_id: String,
    /// Its own id.
    pub run_id: String,
    /// The run that has taken its place, by continue-as-new, a retry, cron or a reset. Empty if the workflow has ended.
    pub next_run_id: String,
    /// Its workflow type.
    pub workflow_type: String,
    /// Its task queue.
    pub task_queue: String,
    /// One of the names in [`CLOSED_STATUSES`].
    pub status: &'static str,
    /// When it started, by its own clock.
    pub start_ns: i64,
    /// When it closed, by its own clock.
    pub close_ns: i64,
    /// The result of a completed run, if it has returned one.
    pub result: Option<Payload>,
    /// Why it has ended, unless it has completed or continued as new.
    pub failure: Option<Failure>,
    /// Leads to its close event.
    pub link: Link,
}

impl Notice {
    /// The id by which a receiver recognises a repetition, also one from a standby or from the target of a migration.
    ///
    /// It has the status because a restored cluster may close the same run in another way.
    #[must_use]
    pub fn id(&self) -> String {
        format!("{}-{}", self.run_id, self.status)
    }
}

impl<'a> RetentionRule<'a> {
    /// Splits a key. `None` if it is not about retention.
    #[must_use]
    pub fn of(key: &'a str, period: &'a str) -> Option<Self> {
        let rest = key.strip_prefix(RETENTION_PREFIX)?;
        if let Some(workflow_type) = rest.strip_prefix(TYPE_PREFIX) {
            return Some(Self {
                status: None,
                workflow_type: Some(workflow_type),
                period,
            });
        }

        let with_type = rest
            .split_once('.')
            .and_then(|(status, tail)| Some((status, tail.strip_prefix(TYPE_PREFIX)?)));
        Some(Self {
            status: Some(with_type.map_or(rest, |(status, _)| status)),
            workflow_type: with_type.map(|(_, workflow_type)| workflow_type),
            period,
        })
    }
}

/// Whether a key is about notices or retention, be it valid or not.
#[must_use]
pub fn is_key(key: &str) -> bool {
    key.starts_with(NOTICE_PREFIX) || key.starts_with(RETENTION_PREFIX)
}

/// The entries whose keys begin with `prefix`, also those that are empty.
pub fn entries<'a>(data: &'a Data, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    data.range::<str, _>((Bound::Included(prefix), Bound::Unbounded))
        .map(|(key, value)| (key.as_str(), value.as_str()))
        .take_while(move |(key, _)| key.starts_with(prefix))
}

/// Whether the data has a key about notices. An emptied one counts, since notices may be left from its time.
#[must_use]
pub fn mentions_notices(data: &Data) -> bool {
    entries(data, NOTICE_PREFIX).next().is_some()
}

/// Whether the data has a key about notices or retention, be it emptied or not.
#[must_use]
pub fn mentions_rules(data: &Data) -> bool {
    mentions_notices(data) || entries(data, RETENTION_PREFIX).next().is_some()
}

/// The value of a key, unless it is missing or empty.
#[must_use]
pub fn value<'a>(data: &'a Data, key: &str) -> Option<&'a str> {
    data.get(key)
        .map(String::as_str)
        .filter(|value| !value.is_empty())
}

/// The items of a value that is a list.
pub fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim)
}

/// Who gets the notices, if a target is set.
#[must_use]
pub fn target(data: &Data) -> Option<Target<'_>> {
    if let Some(url) = value(data, URL) {
        return Some(Target::Url(url));
    }

    Some(Target::Handler {
        task_queue: value(data, TASK_QUEUE)?,
        service: value(data, SERVICE).unwrap_or(DEFAULT_SERVICE),
        operation: value(data, OPERATION).unwrap_or(DEFAULT_OPERATION),
    })
}

/// Whether both kinds of target are set, which no change may cause.
#[must_use]
pub fn has_two_targets(data: &Data) -> bool {
    value(data, URL).is_some() && value(data, TASK_QUEUE).is_some()
}

/// The rules about retention that are not emptied, in the order of their keys.
pub fn retention_rules(data: &Data) -> impl Iterator<Item = RetentionRule<'_>> {
    entries(data, RETENTION_PREFIX)
        .filter(|(_, period)| !period.is_empty())
        .filter_map(|(key, period)| RetentionRule::of(key, period))
}

/// The keys that can set the retention of a run, the most specific first.
#[must_use]
pub fn retention_keys(status: &str, workflow_type: &str) -> [String; 3] {
    [
        format!("{RETENTION_PREFIX}{status}.{TYPE_PREFIX}{workflow_type}"),
        format!("{RETENTION_PREFIX}{TYPE_PREFIX}{workflow_type}"),
        format!("{RETENTION_PREFIX}{status}"),
    ]
}

/// The name of a closed run's status. Empty for an open run.
#[must_use]
pub fn status_name(status: Status) -> &'static str {
    CLOSED_STATUSES
        .iter()
        .find(|(closed, _)| *closed == status)
        .map_or("", |(_, name)| *name)
}

/// Whether a described callback is the one that delivers a notice.
#[must_use]
pub fn is_notice(callback: Option<&Callback>) -> bool {
    let variant = callback.and_then(|callback| callback.variant.as_ref());
    matches!(variant, Some(Variant::Nexus(target)) if target.url == NOTICE_URL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_about_retention_reads_back_as_it_was_made() {
        // A type may have dots, and may itself look like a part of a key.
        for workflow_type in ["Order", "shop.type.Order", "type.Failed"] {
            let keys = retention_keys("Failed", workflow_type);
            let parts = keys.each_ref().map(|key| {
                RetentionRule::of(key, "1h").map(|rule| (rule.status, rule.workflow_type))
            });

            let expected = [
                Some((Some("Failed"), Some(workflow_type))),
                Some((None, Some(workflow_type))),
                Some((Some("Failed"), None)),
            ];
            assert_eq!(parts, expected);
        }
    }

    #[test]
    fn an_emptied_key_sets_nothing_and_is_still_mentioned() {
        let data = Data::from([
            (URL.to_owned(), String::new()),
            (format!("{RETENTION_PREFIX}Failed"), String::new()),
            ("mainstay.other".to_owned(), "1h".to_owned()),
        ]);

        assert_eq!(target(&data), None);
        assert_eq!(retention_rules(&data).count(), 0);
        assert!(mentions_notices(&data) && !mentions_rules(&Data::new()));
    }
}
