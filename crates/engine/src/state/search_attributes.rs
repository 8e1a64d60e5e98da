//! Search attributes and memos: which attributes exist and may be set, how commands change them,
//! and the attributes that the server maintains itself.
//!
//! A value stays as its client encoded it. Only its type is added to its metadata, since SDKs need
//! that to decode it.

use bytes::Bytes;
use mainstay_api::record::{NamespaceRecord, VisibilityRecord};
use mainstay_api::temporal::common::v1::{Memo, Payload, SearchAttributes};
use mainstay_api::temporal::enums::v1::{IndexedValueType as Type, VersioningBehavior};
use mainstay_base::{Reason, features};

use crate::state::run::Run;
use crate::state::search_attribute_value as value;
use crate::state::transaction::Transaction;
use crate::state::versioning;

pub use crate::state::search_attribute_limits::{Excess, check_count, check_sizes};

// Keys in a payload's metadata.
const TYPE: &str = "type";
const ENCODING: &str = "encoding";

const JSON: &[u8] = b"json/plain";

pub(crate) const BUILD_IDS: &str = "BuildIds";
pub(crate) const BEHAVIOR: &str = "TemporalWorkflowVersioningBehavior";
/// The item in `BuildIds` that marks a run as unversioned. With a colon, it is also the prefix of
/// the builds of unversioned workers.
pub(crate) const UNVERSIONED: &str = "unversioned";
pub(crate) const EXTERNAL_COUNT: &str = "TemporalExternalPayloadCount";
pub(crate) const EXTERNAL_BYTES: &str = "TemporalExternalPayloadSizeBytes";
pub(crate) const USED_VERSIONS: &str = "TemporalUsedWorkerDeploymentVersions";
const CHECKSUMS: &str = "BinaryChecksums";
const PROBLEMS: &str = "TemporalReportedProblems";
const PAUSE_INFO: &str = "TemporalPauseInfo";
/// Only visibility records have this attribute. Workflow code never sees it, so it cannot make a
/// replay differ.
const ACTIVITY_FAILURES: &str = "MainstayActivityFailures";
pub(crate) const DIVISION: &str = "TemporalNamespaceDivision";
/// The task queue that lists show for the system's own entities: schedules and batch jobs.
pub(crate) const SYSTEM_TASK_QUEUE: &str = "temporal-sys-per-ns-tq";

/// Attributes that only the server sets.
pub const SYSTEM: [(&str, Type); 22] = [
    ("CloseTime", Type::Datetime),
    ("ExecutionDuration", Type::Int),
    ("ExecutionStatus", Type::Keyword),
    ("ExecutionTime", Type::Datetime),
    ("HistoryLength", Type::Int),
    ("HistorySizeBytes", Type::Int),
    ("ParentRunId", Type::Keyword),
    ("ParentWorkflowId", Type::Keyword),
    ("RootRunId", Type::Keyword),
    ("RootWorkflowId", Type::Keyword),
    ("RunId", Type::Keyword),
    ("StartTime", Type::Datetime),
    ("StateTransitionCount", Type::Int),
    ("TaskQueue", Type::Keyword),
    (EXTERNAL_COUNT, Type::Int),
    (EXTERNAL_BYTES, Type::Int),
    (USED_VERSIONS, Type::KeywordList),
    ("TemporalWorkerDeployment", Type::Keyword),
    ("TemporalWorkerDeploymentVersion", Type::Keyword),
    (BEHAVIOR, Type::Keyword),
    ("WorkflowId", Type::Keyword),
    ("WorkflowType", Type::Keyword),
];

/// Attributes that exist in every namespace and that clients may set.
pub const PREDEFINED: [(&str, Type); 11] = [
    ("BatcherNamespace", Type::Keyword),
    ("BatcherUser", Type::Keyword),
    (CHECKSUMS, Type::KeywordList),
    (BUILD_IDS, Type::KeywordList),
    ("TemporalChangeVersion", Type::KeywordList),
    ("TemporalNamespaceDivision", Type::Keyword),
    (PAUSE_INFO, Type::KeywordList),
    (PROBLEMS, Type::KeywordList),
    ("TemporalSchedulePaused", Type::Bool),
    ("TemporalScheduledById", Type::Keyword),
    ("TemporalScheduledStartTime", Type::Datetime),
];

/// A type as metadata and error texts spell it.
#[must_use]
pub fn type_name(kind: Type) -> &'static str {
    match kind {
        Type::Text => "Text",
        Type::Int => "Int",
        Type::Double => "Double",
        Type::Bool => "Bool",
        Type::Datetime => "Datetime",
        Type::KeywordList => "KeywordList",
        Type::Keyword => "Keyword",
        Type::Unspecified => "Unspecified",
    }
}

/// The registered type of an attribute that a client or a workflow may set. For a system attribute
/// or an unknown name, it returns Temporal's error text.
fn type_of(name: &str, namespace: &NamespaceRecord) -> Result<Type, String> {
    if SYSTEM.iter().any(|(system, _)| *system == name) {
        return Err(format!("{name} attribute can't be set in SearchAttributes"));
    }

    if let Some((_, kind)) = PREDEFINED
        .iter()
        .find(|(predefined, _)| *predefined == name)
    {
        return Ok(*kind);
    }
    if let Some(number) = namespace.search_attributes.get(name)
        && let Ok(kind) = Type::try_from(*number)
    {
        return Ok(kind);
    }

    Err(format!(
        "Namespace {} {} {name}",
        namespace.name,
        Reason::UnknownSearchAttribute.text()
    ))
}

/// Validates one attribute, and adds its registered type to the metadata of `value`. Returns
/// whether it holds a value: null and an empty list do not. `level` is the feature level.
///
/// # Errors
/// Temporal's text of the refusal.
pub fn add_type(
    name: &str,
    value: &mut Payload,
    namespace: &NamespaceRecord,
    level: u32,
) -> Result<bool, String> {
    let kind = type_of(name, namespace)?;
    let registered = type_name(kind);
    let is_set = value::check(kind, value, level).map_err(|shown| {
        format!("invalid value for search attribute {name} of type {registered}: {shown}")
    })?;

    write_type(value, kind, level);
    Ok(is_set)
}

/// Adds the registered type to the metadata of `value` as [`add_type`] does, without a check of the value. An attribute
/// that may not be set stays as it is.
pub(crate) fn name_type(name: &str, value: &mut Payload, namespace: &NamespaceRecord, level: u32) {
    if let Ok(kind) = type_of(name, namespace) {
        write_type(value, kind, level);
    }
}

/// Writes the registered type `kind` into the metadata of a value.
fn write_type(value: &mut Payload, kind: Type, level: u32) {
    // Workflow code finds a value only under the type with which it was set. So another type that
    // the client has named stays, and the registered one goes under a key of its own.
    let mut key = TYPE;
    if level >= features::CLIENT_ATTRIBUTE_TYPES {
        value.metadata.remove(mainstay_api::INDEXED_TYPE);
        if names_other_type(value, kind) {
            key = mainstay_api::INDEXED_TYPE;
        }
    }

    let registered = Bytes::from_static(type_name(kind).as_bytes());
    value.metadata.insert(key.into(), registered);
}

/// Whether the metadata of a value names a valid type other than `registered`.
fn names_other_type(value: &Payload, registered: Type) -> bool {
    let Some(named) = value.metadata.get(TYPE) else {
        return false;
    };

    let mut valid_types = (1..).map_while(|number| Type::try_from(number).ok());
    valid_types.any(|kind| kind != registered && named == type_name(kind))
}

/// Validates all attributes, and returns a copy in which each value has its type; see [`add_type`].
///
/// # Errors
/// Temporal's text of the refusal.
pub(crate) fn typed(
    fields: &SearchAttributes,
    namespace: &NamespaceRecord,
    level: u32,
) -> Result<SearchAttributes, String> {
    let mut typed = fields.clone();
    for (name, value) in &mut typed.indexed_fields {
        add_type(name, value, namespace, level)?;
    }
    Ok(typed)
}

/// Whether a visibility record has a list of several items in an attribute that is not known to be a KeywordList.
#[must_use]
pub fn has_list_in_single_type(record: &VisibilityRecord) -> bool {
    let is_keyword_list = |payload: &Payload| {
        let registered = payload.metadata.get(mainstay_api::INDEXED_TYPE);
        registered
            .or_else(|| payload.metadata.get(TYPE))
            .is_some_and(|name| name == type_name(Type::KeywordList))
    };

    record
        .search_attributes
        .iter()
        .flat_map(|all| all.indexed_fields.values())
        .any(|payload| !is_keyword_list(payload) && value::has_several_items(payload))
}

/// Whether the server sets an attribute by itself, so that it is no part of what a client or a workflow has asked for.
pub(crate) fn is_set_by_server(name: &str) -> bool {
    let is_predefined_for_server = [BUILD_IDS, CHECKSUMS, PAUSE_INFO, PROBLEMS].contains(&name);
    is_predefined_for_server
        || name.starts_with("TemporalScheduled")
        || SYSTEM.iter().any(|(system, _)| *system == name)
}

/// Whether a payload encodes null, which in an upsert removes the field.
fn is_null(value: &Payload) -> bool {
    let encoding = value.metadata.get(ENCODING).map(|e| e.as_ref());
    match encoding {
        Some(b"binary/null") => true,
        Some(b"json/plain") => matches!(value.data.trim_ascii(), b"null"),
        _ => false,
    }
}

/// Whether upserting this value removes a search attribute: it is null or an empty list.
fn is_removal(value: &Payload) -> bool {
    is_null(value) || value.data.trim_ascii() == b"[]"
}

/// Applies an upsert to search attributes. Null or an empty list removes an attribute.
pub(crate) fn upsert(attributes: &mut SearchAttributes, upserted: &SearchAttributes) {
    for (name, value) in &upserted.indexed_fields {
        if is_removal(value) {
            attributes.indexed_fields.remove(name);
        } else {
            attributes
                .indexed_fields
                .insert(name.clone(), value.clone());
        }
    }
}

/// Upserts search attributes of a run.
pub(crate) fn merge(tx: &Transaction<'_>, run: &mut Run, upserted: &SearchAttributes) {
    upsert(attributes_mut(tx, run), upserted);

    // The record caches facts about two attributes, which the upsert may have changed.
    run.record.problems_reported = has_problems(run.details(tx).search_attributes.as_ref());
    if upserted.indexed_fields.contains_key(BUILD_IDS) {
        run.record.last_build = None;
    }

    run.mark_listed();
}

/// The run's search attributes, to be changed. The caller must call [`Run::mark_listed`] for lists
/// to show the change.
fn attributes_mut<'a>(tx: &Transaction<'_>, run: &'a mut Run) -> &'a mut SearchAttributes {
    run.details_mut(tx)
        .search_attributes
        .get_or_insert_default()
}

/// Upserts fields of a memo. Null removes a field.
pub(crate) fn merge_memo(into: &mut Option<Memo>, upserted: &Memo) {
    let memo = into.get_or_insert_with(Memo::default);
    for (name, value) in &upserted.fields {
        if is_null(value) {
            memo.fields.remove(name);
        } else {
            memo.fields.insert(name.clone(), value.clone());
        }
    }
}

/// Normalises the memo with which a run starts: null fields are dropped, and an empty memo counts
/// as none. Each rule applies only from its feature level on.
pub(crate) fn first_memo(tx: &Transaction<'_>, memo: Option<Memo>) -> Option<Memo> {
    let mut memo = memo?;
    if memo.fields.is_empty() && tx.has(features::FAITHFUL_TIMEOUTS) {
        return None;
    }

    if tx.has(features::FAITHFUL_DETAILS) && memo.fields.values().any(is_null) {
        memo.fields.retain(|_, value| !is_null(value));
        if memo.fields.is_empty() {
            return None;
        }
    }
    Some(memo)
}

/// Sets `BinaryChecksums` to the checksums of the run's reset points.
#[allow(deprecated)]
pub(crate) fn show_checksums(tx: &Transaction<'_>, run: &mut Run) {
    let reset_points = &run.details(tx).reset_points;
    let mut checksums: Vec<String> = reset_points
        .iter()
        .flat_map(|reset_points| &reset_points.points)
        .map(|point| point.binary_checksum.clone())
        .filter(|checksum| !checksum.is_empty())
        .collect();
    fit_limit(tx, &mut checksums, 0);

    attributes_mut(tx, run)
        .indexed_fields
        .insert(CHECKSUMS.into(), keyword_list(&checksums));
    run.mark_listed();
}

/// Adds a worker's build to `BuildIds`, unless `build_id` is empty, and marks the run as
/// unversioned unless it has an override.
///
/// This is for runs without versioning state. Others use `version_attributes`.
pub(crate) fn add_build_id(tx: &Transaction<'_>, run: &mut Run, build_id: &str) {
    let behavior = versioning::behavior(run.details(tx).versioning_override.as_ref());
    let fields = &mut attributes_mut(tx, run).indexed_fields;
    let before = fields
        .get(BUILD_IDS)
        .map(|list| builds_in(tx, list))
        .unwrap_or_default();

    let mut builds = before.clone();
    let mut add_once = |item: String| {
        if !builds.contains(&item) {
            builds.push(item);
        }
    };
    if behavior == VersioningBehavior::Unspecified {
        add_once(UNVERSIONED.to_string());
    }
    if !build_id.is_empty() {
        add_once(format!("{UNVERSIONED}:{build_id}"));
    }

    // The marker stays even if the list is too large.
    let marker_count = usize::from(builds.first().is_some_and(|first| first == UNVERSIONED));
    fit_limit(tx, &mut builds, marker_count);

    if builds != before {
        fields.insert(BUILD_IDS.into(), keyword_list(&builds));
        run.mark_listed();
    }
}

/// Shows the behaviour of the run's override, at feature level 1. Later levels show more, with
/// `version_attributes`.
///
/// A run with an override is not marked as unversioned in `BuildIds`.
pub(crate) fn show_versioning(tx: &Transaction<'_>, run: &mut Run) {
    let behavior = versioning::behavior(run.details(tx).versioning_override.as_ref());
    let behavior_name = match behavior {
        VersioningBehavior::AutoUpgrade => Some("AutoUpgrade"),
        VersioningBehavior::Pinned => Some("Pinned"),
        VersioningBehavior::Unspecified => None,
    };

    let fields = &mut attributes_mut(tx, run).indexed_fields;
    let mut builds = fields
        .remove(BUILD_IDS)
        .map(|list| builds_in(tx, &list))
        .unwrap_or_default();
    builds.retain(|build| build != UNVERSIONED);

    if let Some(name) = behavior_name {
        fields.insert(BEHAVIOR.into(), typed_json("Keyword", &quote(name)));
    } else {
        fields.remove(BEHAVIOR);
        builds.insert(0, UNVERSIONED.into());
    }

    if !builds.is_empty() {
        fields.insert(BUILD_IDS.into(), keyword_list(&builds));
    }
    run.mark_listed();
}

/// Whether `TemporalReportedProblems` is set, which says that a run's workflow task keeps failing.
pub(crate) fn has_problems(attributes: Option<&SearchAttributes>) -> bool {
    attributes.is_some_and(|attributes| attributes.indexed_fields.contains_key(PROBLEMS))
}

/// Gives the copy of a run the lists that its server has kept without an event, from the `described` attributes.
pub(crate) fn copy_unrecorded(tx: &Transaction<'_>, run: &mut Run, described: &SearchAttributes) {
    for name in [BUILD_IDS, CHECKSUMS, PROBLEMS, USED_VERSIONS] {
        let items = described
            .indexed_fields
            .get(name)
            .map(|value| parse_json(&value.data))
            .unwrap_or_default();
        if !items.is_empty() {
            let fields = &mut attributes_mut(tx, run).indexed_fields;
            fields.insert(name.into(), keyword_list(&items));
        }
    }
    run.record.problems_reported = has_problems(run.details(tx).search_attributes.as_ref());
}

/// Why a run's workflow task keeps failing, as `TemporalReportedProblems` shows it.
pub(crate) struct Problem {
    pub(crate) category: &'static str,
    pub(crate) cause: String,
}

/// Sets `TemporalReportedProblems`, or removes it if there is no problem.
pub(crate) fn set_problems(tx: &Transaction<'_>, run: &mut Run, problem: Option<Problem>) {
    // Every completion comes here, and should not have to read the run's details.
    if problem.is_none() && !run.record.problems_reported {
        return;
    }
    run.record.problems_reported = problem.is_some();

    let fields = &mut attributes_mut(tx, run).indexed_fields;
    let has_changed = match problem {
        Some(Problem { category, cause }) => {
            let list = keyword_list(&[format!("category={category}"), format!("cause={cause}")]);
            let previous = fields.insert(PROBLEMS.into(), list.clone());
            previous != Some(list)
        }
        None => fields.remove(PROBLEMS).is_some(),
    };
    if has_changed {
        run.mark_listed();
    }
}

/// Adds the count of an activity's consecutive failures to the attributes of a visibility record,
/// unless it is 0.
pub(crate) fn show_activity_failures(attributes: &mut Option<SearchAttributes>, failures: i32) {
    if failures > 0 {
        attributes.get_or_insert_default().indexed_fields.insert(
            ACTIVITY_FAILURES.into(),
            typed_json("Int", &failures.to_string()),
        );
    }
}

/// Sets `TemporalPauseInfo` to `entries`, or removes it if there are none.
pub(crate) fn set_paused(tx: &Transaction<'_>, run: &mut Run, entries: &[String]) {
    let mut shown = entries.to_vec();
    fit_limit(tx, &mut shown, 0);

    // An entry that does not fit by itself leaves no value, like a run with nothing paused.
    let new_value = (!shown.is_empty()).then(|| keyword_list(&shown));
    let old_value = run
        .details(tx)
        .search_attributes
        .as_ref()
        .and_then(|attributes| attributes.indexed_fields.get(PAUSE_INFO));
    if old_value == new_value.as_ref() {
        return;
    }

    let fields = &mut attributes_mut(tx, run).indexed_fields;
    match new_value {
        Some(list) => fields.insert(PAUSE_INFO.into(), list),
        None => fields.remove(PAUSE_INFO),
    };
    run.mark_listed();
}

/// Shortens a list that the server maintains to the limit of one value, from the feature level on that demands it.
fn fit_limit(tx: &Transaction<'_>, items: &mut Vec<String>, protected_count: usize) {
    if tx.has(features::LIMITS_ON_EVERY_WAY_IN) {
        let size_max = tx.context.limits.attribute_size as usize;
        drop_oldest(items, protected_count, size_max);
    }
}

/// Drops the first items of a list until it is encoded in at most `size_max` bytes, as Temporal does with `BuildIds`. The
/// first `protected_count` items stay in any case.
pub(crate) fn drop_oldest(items: &mut Vec<String>, protected_count: usize, size_max: usize) {
    // Each item is followed by a comma or by the closing bracket.
    let size_of = |item: &String| quote(item).len() + 1;
    let mut size = "[".len() + items.iter().map(size_of).sum::<usize>();

    let mut first_kept = protected_count;
    while size > size_max && first_kept < items.len() {
        size -= size_of(&items[first_kept]);
        first_kept += 1;
    }
    items.drain(protected_count..first_kept);
}

/// Encodes strings as the value of a KeywordList attribute.
pub(crate) fn keyword_list(list: &[String]) -> Payload {
    let quoted: Vec<String> = list.iter().map(|id| quote(id)).collect();
    let payload = typed_json("KeywordList", &format!("[{}]", quoted.join(",")));
    debug_assert_eq!(
        parse_json(&payload.data),
        list,
        "a list reads back as it was written"
    );
    payload
}

/// Wraps JSON text as the value of an attribute whose type has the name `kind`.
pub(crate) fn typed_json(kind: &'static str, json: &str) -> Payload {
    debug_assert!(
        serde_json::from_str::<serde_json::Value>(json).is_ok(),
        "no filter could compare {json}"
    );

    let metadata = [
        (ENCODING.to_string(), Bytes::from_static(JSON)),
        (TYPE.to_string(), Bytes::from_static(kind.as_bytes())),
    ];
    Payload {
        metadata: metadata.into(),
        data: Bytes::copy_from_slice(json.as_bytes()),
        ..Payload::default()
    }
}

/// Sets `TemporalNamespaceDivision`, which marks a visibility record as the system's. Lists hide it
/// unless their filter names the division.
pub(crate) fn put_division(attributes: &mut SearchAttributes, division: &str) {
    attributes
        .indexed_fields
        .insert(DIVISION.into(), typed_json("Keyword", &quote(division)));
}

/// Encodes a string as JSON.
///
/// `serde_json` cannot be used: it writes `\n` where stored rows have `\u000a`, and replicas must
/// agree to the byte.
pub(crate) fn quote(text: &str) -> String {
    let mut out = String::from("\"");
    for ch in text.chars() {
        match ch {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            c if (c as u32) < 0x20 => out.push_str(&format!("\\u{:04x}", c as u32)),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

/// Decodes the value of `BuildIds`, which the server or a client has set.
fn builds_in(tx: &Transaction<'_>, list: &Payload) -> Vec<String> {
    if tx.has(features::BUILDS_READ_AS_JSON) {
        parse_json(&list.data)
    } else {
        parse_early(&list.data)
    }
}

/// Decodes a JSON list of strings. Anything else gives an empty list.
pub(crate) fn parse_json(data: &[u8]) -> Vec<String> {
    serde_json::from_slice(data).unwrap_or_default()
}

/// Decodes a list of strings as feature level 1 does. It only drops the backslash of an escape, so
/// `\u000a` becomes the letters `u000a`.
///
/// This must never change, because old logs are still applied with it.
fn parse_early(data: &[u8]) -> Vec<String> {
    let mut items = Vec::new();
    let mut item = String::new();
    let mut is_in_string = false;
    let mut is_escaped = false;

    for ch in String::from_utf8_lossy(data).chars() {
        if !is_in_string {
            is_in_string = ch == '"';
        } else if is_escaped {
            item.push(ch);
            is_escaped = false;
        } else if ch == '\\' {
            is_escaped = true;
        } else if ch == '"' {
            items.push(std::mem::take(&mut item));
            is_in_string = false;
        } else {
            item.push(ch);
        }
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_loses_its_oldest_items_until_it_fits() {
        let fitted = |size_max| {
            let mut items = ["marker", "old", "new"].map(String::from).to_vec();
            drop_oldest(&mut items, 1, size_max);
            keyword_list(&items).data
        };
        assert_eq!(fitted(22), r#"["marker","old","new"]"#);
        assert_eq!(fitted(21), r#"["marker","new"]"#);
        assert_eq!(fitted(1), r#"["marker"]"#);
    }

    #[test]
    fn a_build_is_read_as_it_was_written() {
        let builds = [
            "unversioned:two\nlines".to_string(),
            "\"quoted\" \\ é".to_string(),
        ];
        let list = keyword_list(&builds);
        assert_eq!(parse_json(&list.data), builds);
        assert_eq!(
            parse_early(&list.data),
            ["unversioned:twou000alines", "\"quoted\" \\ é"]
        );
        assert_eq!(parse_json(br#"["caf\u00e9"]"#), ["café"]);
    }
}
