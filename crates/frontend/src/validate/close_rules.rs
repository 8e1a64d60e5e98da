//! The keys of a namespace's data that ask for close notices or set a retention. A mistyped one would silently do nothing, so
//! every key under their two prefixes must be known.

use mainstay_api::close_rules::{
    self, CLOSED_STATUSES, Data, GIVE_UP_AFTER, MOVED_TO, NOTICE_PREFIX, OPERATION,
    RETENTION_PREFIX, RetentionRule, SECRET, SERVICE, STATUSES, TASK_QUEUE, URL,
};
use mainstay_base::features;
use mainstay_base::limits::ID_LENGTH_MAX;
use mainstay_engine::Error;
use mainstay_engine::close_rules::{GIVE_UP_AFTER_NS, RETENTION_NS, period_ns};
use mainstay_nexus::address::Origin;
use mainstay_nexus::notice_secret::{self, Secrets};
use mainstay_nexus::redact;
use mainstay_node::Service;

use crate::status::{CallResult, Refusal, invalid, status_of};
use crate::validate::{at_most, task_queue};

/// The keys about notices that are meant for users.
const NOTICE_KEYS: [&str; 7] = [
    URL,
    SECRET,
    TASK_QUEUE,
    SERVICE,
    OPERATION,
    STATUSES,
    GIVE_UP_AFTER,
];

/// Checks the entries that a client adds to the `stored` data of a namespace.
///
/// An entry that is stored already passes. Tools send the whole data back, and an earlier release may have stored any value.
pub(crate) fn change(
    stored: &Data,
    given: &Data,
    namespace_id: &str,
    service: &impl Service,
) -> CallResult<()> {
    let changed: Vec<(&String, &String)> = given
        .iter()
        .filter(|(key, value)| is_meant_as_rule(key) && stored.get(*key) != Some(*value))
        .collect();

    for (key, value) in &changed {
        let clears_stored_key = value.is_empty() && stored.contains_key(*key);
        if clears_stored_key {
            continue;
        }

        entry(key, value)?;
        if value.is_empty() {
            continue;
        }
        if service.feature_level() < features::CLOSE_RULES {
            let text = format!("{key} is available once all nodes of the cluster are upgraded");
            return Err(Error::FailedPrecondition(text).into());
        }
        if *key == URL {
            allowed_url(value, namespace_id, service)?;
        }
    }

    if changed.is_empty() {
        return Ok(());
    }
    let mut merged = stored.clone();
    merged.extend(given.clone());
    one_target(&merged)
}

/// Checks the form of one entry of a namespace's data. An empty value is valid, and any key that is about something else.
pub(crate) fn entry(key: &str, value: &str) -> CallResult<()> {
    if !is_meant_as_rule(key) {
        return Ok(());
    }
    // Errors quote the key, and parts of some values.
    at_most("a key of the data", key.len(), "bytes", 2 * ID_LENGTH_MAX)?;
    at_most(key, value.len(), "bytes", ID_LENGTH_MAX)?;

    if !close_rules::is_key(key) {
        return Err(invalid(format!(
            "unknown key {key:?}; the keys of notices begin with {NOTICE_PREFIX} and those of retention with {RETENTION_PREFIX}"
        )));
    }
    match RetentionRule::of(key, value) {
        Some(rule) => retention_rule(key, rule),
        None => notice_entry(key, value),
    }
}

/// Refuses data that has both kinds of target.
pub(crate) fn one_target(data: &Data) -> CallResult<()> {
    if close_rules::has_two_targets(data) {
        return Err(invalid(format!(
            "notices go to {URL} or to {TASK_QUEUE}, and both are set; give one of them an empty value"
        )));
    }
    Ok(())
}

/// Whether a key has one of the two prefixes, or a misspelling of one such as `mainstay.on_close.`.
fn is_meant_as_rule(key: &str) -> bool {
    let mut parts = key.split('.');
    let is_ours = parts
        .next()
        .is_some_and(|owner| owner.eq_ignore_ascii_case("mainstay"));
    if !is_ours {
        return false;
    }

    let topic = parts.next().unwrap_or_default().replace(['_', '-'], "");
    topic.eq_ignore_ascii_case("onClose") || topic.eq_ignore_ascii_case("retention")
}

fn retention_rule(key: &str, rule: RetentionRule<'_>) -> CallResult<()> {
    let is_known = rule.status.is_none_or(is_status) && rule.workflow_type != Some("");
    if !is_known {
        return Err(invalid(format!(
            "unknown key {key:?}; after {RETENTION_PREFIX} comes STATUS, type.TYPE or STATUS.type.TYPE, and the statuses are {}",
            status_names()
        )));
    }

    if !rule.period.is_empty() && period_ns(rule.period, &RETENTION_NS).is_none() {
        return Err(invalid(format!(
            "{key:?} must be a duration from 10s to 36500d, such as 1h or 90d, or empty; it is {:?}",
            rule.period
        )));
    }
    Ok(())
}

fn notice_entry(key: &str, value: &str) -> CallResult<()> {
    if !NOTICE_KEYS.contains(&key) && key != MOVED_TO {
        let names = NOTICE_KEYS.map(|known| known.trim_start_matches(NOTICE_PREFIX));
        return Err(invalid(format!(
            "unknown key {key:?}; after {NOTICE_PREFIX} comes one of {}",
            names.join(", ")
        )));
    }
    if value.is_empty() {
        return Ok(());
    }

    // The URL and the secret are never quoted.
    match key {
        URL | SECRET if value.ends_with(redact::REDACTED) => Err(invalid(format!(
            "{key} is redacted: it was read without the role admin"
        ))),
        URL if Origin::of(value).is_none() => Err(invalid(format!(
            "{URL} must begin with https:// or http://, and have a host and no user name"
        ))),
        SECRET if Secrets::parse(value).is_none() => Err(invalid(format!(
            "{SECRET} must be {}; with an empty value the server makes one",
            notice_secret::FORM
        ))),
        GIVE_UP_AFTER if period_ns(value, &GIVE_UP_AFTER_NS).is_none() => Err(invalid(format!(
            "{GIVE_UP_AFTER} must be a duration from 10s to 30d, such as 1h; it is {value:?}"
        ))),
        TASK_QUEUE => task_queue::target_name(value).map_err(|refusal| of_key(key, &refusal)),
        STATUSES => statuses(value),
        _ => Ok(()),
    }
}

fn statuses(list: &str) -> CallResult<()> {
    match close_rules::items(list).find(|name| !is_status(name)) {
        Some(unknown) => Err(invalid(format!(
            "{STATUSES} has the unknown status {unknown:?}; the statuses are {}",
            status_names()
        ))),
        None => Ok(()),
    }
}

/// Checks a URL against the allowlist of callbacks.
fn allowed_url(url: &str, namespace_id: &str, service: &impl Service) -> CallResult<()> {
    service
        .nexus_endpoints()
        .check_new_callback(url, namespace_id, &service.nexus_settings())
        .map_err(|why| {
            let why = why.replace(url, &redact::url(url));
            invalid(format!(
                "{URL}: {why}; the allowlist is the server's setting callback.allowedAddresses"
            ))
        })
}

/// A refusal whose text does not name the key, with the key before it.
fn of_key(key: &str, refusal: &Refusal) -> Refusal {
    invalid(format!("{key}: {}", status_of(refusal).message()))
}

fn is_status(name: &str) -> bool {
    CLOSED_STATUSES.iter().any(|(_, known)| *known == name)
}

fn status_names() -> String {
    CLOSED_STATUSES.map(|(_, name)| name).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(key: &str, value: &str) -> String {
        let refusal = entry(key, value).err();
        refusal.map_or_else(String::new, |refusal| {
            status_of(&refusal).message().to_owned()
        })
    }

    #[test]
    fn valid_entries_and_those_of_other_users_pass() {
        for (key, value) in [
            ("mainstay.retention.Completed", "10s"),
            ("mainstay.retention.type.shop.Order", "36500d"),
            ("mainstay.retention.TimedOut.type.Order", "1h30m"),
            ("mainstay.retention.Failed", ""),
            (URL, "https://hooks.example/a?b=c"),
            (STATUSES, "Failed, TimedOut"),
            (SECRET, ""),
            ("team", "anything"),
            ("retention.Failed", "anything"),
            ("mainstay.retentionOwner", "anything"),
        ] {
            assert_eq!(refusal(key, value), "", "{key}");
        }
    }

    #[test]
    fn a_refusal_names_what_is_right() {
        let statuses = "Completed, Failed, Canceled, Terminated, ContinuedAsNew, TimedOut";
        for (key, value, expected) in [
            ("mainstay.retention.completed", "1h", statuses),
            ("mainstay.retention.Running", "", statuses),
            ("mainstay.retention.Failed.Order", "1h", "STATUS.type.TYPE"),
            ("mainstay.retention.type.", "1h", "STATUS.type.TYPE"),
            ("mainstay.retention.Failed", "9s", "from 10s to 36500d"),
            ("mainstay.retention.Failed", "soon", "from 10s to 36500d"),
            ("mainstay.onClose.uri", "x", "url, secret, taskQueue"),
            ("mainstay.onclose.url", "x", NOTICE_PREFIX),
            ("mainstay.on_close.url", "x", NOTICE_PREFIX),
            ("Mainstay.Retention.Failed", "1h", RETENTION_PREFIX),
            ("mainstay.retention", "1h", RETENTION_PREFIX),
            (STATUSES, "Failed,Cancelled", statuses),
            (GIVE_UP_AFTER, "31d", "from 10s to 30d"),
            (URL, "temporal://system", "https://"),
            (URL, "https://hooks.example/[redacted]", "role admin"),
            (SECRET, "[redacted]", "role admin"),
        ] {
            let text = refusal(key, value);
            assert!(text.contains(expected), "{key}={value}: {text}");
        }
    }

    #[test]
    fn a_refusal_quotes_no_secret() {
        for (key, value) in [
            (URL, "https://user:hunter2@hooks.example"),
            (SECRET, "hunter2"),
        ] {
            let text = refusal(key, value);
            assert!(text.starts_with(key) && !text.contains("hunter2"), "{text}");
        }
    }
}
