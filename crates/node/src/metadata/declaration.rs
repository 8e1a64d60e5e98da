//! What a declaration does to the record of a namespace: it adds what is missing, and changes nothing that is there.
//!
//! So declarations commute with each other and with an operator's changes, and repeating one has no effect. Whatever
//! the record has first stays, and the declaration that differs from it is reported.

use mainstay_access::audit::duration_text;
use mainstay_api::close_rules;
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::enums::v1::{IndexedValueType, NamespaceState};
use mainstay_base::features;
use mainstay_base::limits::NAMESPACE_SIZE_MAX;
use mainstay_base::time::NANOS_PER_SECOND;
use mainstay_engine::search_attributes::type_name;
use mainstay_visibility::FilterRules;

use crate::namespace_record::{ATTRIBUTES_PER_TYPE_MAX, LOST_WORKER_TIMEOUT, user_data_size};

/// A part of a declaration that a namespace does not have, and will not get. The text follows the namespace's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Difference {
    #[error("is deprecated or deleted, so its declaration has no effect")]
    NotRegistered,
    #[error(
        "keeps its retention of {}, and {} is declared; `temporal operator namespace update --retention` changes it",
        retention_text(*.stored_ns),
        retention_text(*.declared_ns)
    )]
    Retention { stored_ns: i64, declared_ns: i64 },
    /// The values are the user's, and may be secret.
    #[error(
        "keeps its value of the data key {key}, and another is declared; `temporal operator namespace update --data` changes it"
    )]
    Data { key: String },
    #[error("keeps its search attribute {name} as {stored}, and {declared} is declared")]
    AttributeType {
        name: String,
        stored: &'static str,
        declared: &'static str,
    },
    #[error(
        "does not get the search attribute {name}: it has {ATTRIBUTES_PER_TYPE_MAX} of that type, which is the limit"
    )]
    TooManyAttributes { name: String },
    #[error("does not get {name}: it would be larger than the limit of {NAMESPACE_SIZE_MAX} bytes")]
    TooLarge { name: String },
    #[error("gets the data key {key} once all nodes of the cluster are upgraded")]
    NeedsUpgrade { key: String },
    #[error("does not get the data key {key}: its notices have another target")]
    OtherTarget { key: String },
}

/// The record of a namespace that does not exist yet, before [`complete`] adds to it.
pub(crate) fn new_record(declared: &NamespaceRecord, default_retention_ns: i64) -> NamespaceRecord {
    let retention_ns = match declared.retention_ns {
        0 => default_retention_ns,
        declared_ns => declared_ns,
    };

    NamespaceRecord {
        name: declared.name.clone(),
        state: NamespaceState::Registered as i32,
        retention_ns,
        ..NamespaceRecord::default()
    }
}

/// Adds the declared data and search attributes that `record` lacks, in a cluster of this feature level. Returns what
/// still differs.
pub(crate) fn complete(
    record: &mut NamespaceRecord,
    declared: &NamespaceRecord,
    level: u32,
) -> Vec<Difference> {
    let is_retired = matches!(
        record.state(),
        NamespaceState::Deprecated | NamespaceState::Deleted
    );
    if is_retired {
        return vec![Difference::NotRegistered];
    }

    // A shorter retention would delete closed workflows, and a longer one would undo what an operator has set.
    let mut differences = Vec::new();
    if declared.retention_ns != 0 && declared.retention_ns != record.retention_ns {
        differences.push(Difference::Retention {
            stored_ns: record.retention_ns,
            declared_ns: declared.retention_ns,
        });
    }

    for (key, value) in &declared.data {
        differences.extend(add_data(record, declared, key, value, level).err());
    }
    for (name, kind) in &declared.search_attributes {
        differences.extend(add_attribute(record, name, *kind).err());
    }
    differences
}

/// Adds one entry of the data of `declared`, unless the record has its key.
fn add_data(
    record: &mut NamespaceRecord,
    declared: &NamespaceRecord,
    key: &str,
    value: &str,
    level: u32,
) -> Result<(), Difference> {
    match record.data.get(key) {
        Some(stored) if stored == value => return Ok(()),
        Some(_) => return Err(Difference::Data { key: key.into() }),
        None => {}
    }

    if level < level_of_entry(key, value) {
        return Err(Difference::NeedsUpgrade { key: key.into() });
    }

    let mut grown = record.clone();
    grown.data.insert(key.into(), value.into());
    if close_rules::has_two_targets(&grown.data) && !close_rules::has_two_targets(&record.data) {
        return Err(Difference::OtherTarget { key: key.into() });
    }
    if key == LOST_WORKER_TIMEOUT {
        grown.lost_worker_timeout_ns = declared.lost_worker_timeout_ns;
    }
    grow(record, grown, key)
}

/// The feature level from which all nodes obey an entry of a namespace's data.
fn level_of_entry(key: &str, value: &str) -> u32 {
    match key {
        LOST_WORKER_TIMEOUT => features::ACTIVITY_CONTROLS,
        FilterRules::KEY if FilterRules::parse(value) != Some(FilterRules::default()) => {
            features::FILTER_RULES
        }
        _ if close_rules::is_key(key) => features::CLOSE_RULES,
        _ => features::FIRST,
    }
}

/// Adds one search attribute, unless the record has its name. Runs may hold values of the stored type, so that stays.
fn add_attribute(record: &mut NamespaceRecord, name: &str, kind: i32) -> Result<(), Difference> {
    match record.search_attributes.get(name) {
        Some(stored) if *stored == kind => return Ok(()),
        Some(stored) => {
            return Err(Difference::AttributeType {
                name: name.into(),
                stored: attribute_type_text(*stored),
                declared: attribute_type_text(kind),
            });
        }
        None => {}
    }

    let kinds = record.search_attributes.values();
    if kinds.filter(|other| **other == kind).count() >= ATTRIBUTES_PER_TYPE_MAX {
        return Err(Difference::TooManyAttributes { name: name.into() });
    }

    let mut grown = record.clone();
    grown.search_attributes.insert(name.into(), kind);
    grow(record, grown, name)
}

/// Replaces `record` by `grown`, which has `name` in addition, if that stays within the limit of a namespace's size.
fn grow(
    record: &mut NamespaceRecord,
    grown: NamespaceRecord,
    name: &str,
) -> Result<(), Difference> {
    if user_data_size(&grown) > NAMESPACE_SIZE_MAX {
        return Err(Difference::TooLarge { name: name.into() });
    }

    *record = grown;
    Ok(())
}

/// The name of a type of search attributes, such as `Keyword`.
pub(crate) fn attribute_type_text(kind: i32) -> &'static str {
    type_name(IndexedValueType::try_from(kind).unwrap_or_default())
}

/// A retention in the largest unit that divides it, such as `30d`.
pub(crate) fn retention_text(nanos: i64) -> String {
    duration_text(u64::try_from(nanos / NANOS_PER_SECOND).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use mainstay_base::time::NANOS_PER_DAY;

    use super::*;

    const KEYWORD: i32 = IndexedValueType::Keyword as i32;
    const INT: i32 = IndexedValueType::Int as i32;

    fn declared(days: i64, data: &[(&str, &str)], attributes: &[(&str, i32)]) -> NamespaceRecord {
        NamespaceRecord {
            name: "orders".into(),
            retention_ns: days * NANOS_PER_DAY,
            data: data
                .iter()
                .map(|(key, value)| ((*key).into(), (*value).into()))
                .collect(),
            search_attributes: attributes
                .iter()
                .map(|(name, kind)| ((*name).into(), *kind))
                .collect(),
            ..NamespaceRecord::default()
        }
    }

    fn created(declaration: &NamespaceRecord) -> NamespaceRecord {
        let mut record = new_record(declaration, NANOS_PER_DAY);
        assert_eq!(complete(&mut record, declaration, features::NEWEST), []);
        record
    }

    #[test]
    fn a_second_declaration_adds_and_reports_but_changes_nothing() {
        let mut record = created(&declared(30, &[("team", "a")], &[("Customer", KEYWORD)]));
        let second = declared(
            7,
            &[("team", "b"), ("tier", "1")],
            &[("Customer", INT), ("Total", INT)],
        );

        let differences = complete(&mut record, &second, features::NEWEST);

        let both = declared(
            30,
            &[("team", "a"), ("tier", "1")],
            &[("Customer", KEYWORD), ("Total", INT)],
        );
        assert_eq!(record, created(&both));
        let texts: Vec<String> = differences.iter().map(ToString::to_string).collect();
        assert!(texts[0].starts_with("keeps its retention of 30d, and 7d is declared"));
        assert!(texts[1].starts_with("keeps its value of the data key team"));
        assert_eq!(
            texts[2..],
            ["keeps its search attribute Customer as Keyword, and Int is declared"]
        );
    }

    #[test]
    fn the_limits_of_a_namespace_hold() {
        let mut record = created(&declared(0, &[], &[]));
        let full = (0..ATTRIBUTES_PER_TYPE_MAX).map(|number| (format!("A{number}"), INT));
        record.search_attributes.extend(full);
        let before = record.clone();

        let large = "x".repeat(NAMESPACE_SIZE_MAX);
        let more = declared(0, &[("large", &large)], &[("OneMore", INT)]);
        let expected = [
            Difference::TooLarge {
                name: "large".into(),
            },
            Difference::TooManyAttributes {
                name: "OneMore".into(),
            },
        ];
        assert_eq!(complete(&mut record, &more, features::NEWEST), expected);
        assert_eq!(record, before);
    }

    #[test]
    fn all_rules_but_the_default_wait_for_the_upgrade() {
        let waits = |rules: &str| {
            let declaration = declared(0, &[(FilterRules::KEY, rules)], &[]);
            let mut record = new_record(&declaration, NANOS_PER_DAY);
            complete(&mut record, &declaration, features::FILTER_RULES - 1);
            record.data.is_empty()
        };

        assert!(waits("postgres"));
        assert!(waits("elasticsearch"));
        assert!(!waits("default"));
    }

    #[test]
    fn a_target_of_notices_waits_for_the_upgrade_and_replaces_no_other() {
        let by_url = declared(0, &[(close_rules::URL, "https://hooks.example")], &[]);
        let mut record = new_record(&by_url, NANOS_PER_DAY);
        let differences = complete(&mut record, &by_url, features::CLOSE_RULES - 1);
        assert!(matches!(differences[..], [Difference::NeedsUpgrade { .. }]));

        let by_handler = declared(0, &[(close_rules::TASK_QUEUE, "notices")], &[]);
        let mut record = created(&by_handler);
        let differences = complete(&mut record, &by_url, features::NEWEST);
        assert!(matches!(differences[..], [Difference::OtherTarget { .. }]));
        assert_eq!(record, created(&by_handler));
    }

    #[test]
    fn a_key_of_a_later_level_waits_for_the_upgrade() {
        let declaration = NamespaceRecord {
            lost_worker_timeout_ns: 30 * NANOS_PER_SECOND,
            ..declared(0, &[(LOST_WORKER_TIMEOUT, "30s")], &[])
        };
        let mut record = new_record(&declaration, NANOS_PER_DAY);

        let differences = complete(&mut record, &declaration, features::FIRST);

        assert!(matches!(differences[..], [Difference::NeedsUpgrade { .. }]));
        assert_eq!(record, new_record(&declaration, NANOS_PER_DAY));
        assert_eq!(
            created(&declaration).lost_worker_timeout_ns,
            30 * NANOS_PER_SECOND
        );
    }
}
