//! The search attributes of worker versioning. Users find the workflows of a version by them, and a
//! deployment finds those that are pinned to one of its versions.
//!
//! They change with a completed workflow task or an override, and do not show a transition.

use std::collections::BTreeSet;

use mainstay_api::temporal::common::v1::SearchAttributes;
use mainstay_api::temporal::deployment::v1::WorkerDeploymentVersion as Version;
use mainstay_api::temporal::enums::v1::VersioningBehavior as Behavior;
use mainstay_base::features;

use crate::state::run::Run;
use crate::state::run_version::{name_of, settled_behavior, settled_version};
use crate::state::search_attributes::{
    BEHAVIOR, BUILD_IDS, UNVERSIONED, USED_VERSIONS, drop_oldest, keyword_list, parse_json, quote,
    typed_json,
};
use crate::state::transaction::Transaction;

const DEPLOYMENT: &str = "TemporalWorkerDeployment";
const VERSION: &str = "TemporalWorkerDeploymentVersion";
/// The prefix of the item in `BuildIds` that names the version of a pinned run.
const PINNED_PREFIX: &str = "pinned:";
/// The most bytes of an encoded list, before log entries carried the limit of a search attribute's value.
const LIST_BYTES_MAX: usize = 2 << 10;

/// Brings the run's versioning search attributes up to date.
///
/// If a worker has just completed a task, `used_version` is its version and `build_id` is the build
/// in its deprecated version stamp. Either may be absent or empty.
pub(crate) fn show(
    tx: &Transaction<'_>,
    run: &mut Run,
    used_version: Option<&Version>,
    build_id: &str,
) {
    let before = run
        .details(tx)
        .search_attributes
        .clone()
        .unwrap_or_default();
    let mut attributes = before.clone();

    let state = run.record.versioning.clone().unwrap_or_default();
    // The settled behaviour and version leave out a move to another version that is still under way.
    let behavior = settled_behavior(&state);
    let version = settled_version(&state);
    let deployment_name =
        version.map_or(&state.deployment_name, |version| &version.deployment_name);
    let version_name = version.map(version_text).unwrap_or_default();
    let behavior_name = if behavior == Behavior::Unspecified {
        ""
    } else {
        name_of(behavior)
    };

    set_keyword(&mut attributes, DEPLOYMENT, deployment_name);
    set_keyword(&mut attributes, VERSION, &version_name);
    set_keyword(&mut attributes, BEHAVIOR, behavior_name);

    let size_max = if tx.has(features::LIMITS_ON_EVERY_WAY_IN) {
        tx.context.limits.attribute_size as usize
    } else {
        LIST_BYTES_MAX
    };
    update_build_ids(&mut attributes, behavior, &version_name, build_id, size_max);

    if let Some(used_version) = used_version {
        let mut versions = read_list(&attributes, USED_VERSIONS);
        versions.push(version_text(used_version));
        // If the list is too large, its oldest items are dropped. The 0 exempts none of them.
        let mut versions = distinct(versions);
        drop_oldest(&mut versions, 0, size_max);
        set_list(&mut attributes, USED_VERSIONS, &versions);
    }

    if attributes != before {
        run.details_mut(tx).search_attributes = Some(attributes);
        run.mark_listed();
    }
}

/// Updates `BuildIds`. Its first item marks the run as unversioned or pinned, unless the run is
/// auto-upgrade. The builds that have worked on the run follow, now including `build_id`.
fn update_build_ids(
    attributes: &mut SearchAttributes,
    behavior: Behavior,
    version_name: &str,
    build_id: &str,
    size_max: usize,
) {
    let mut builds = read_list(attributes, BUILD_IDS);
    builds.retain(|build| build != UNVERSIONED && !build.starts_with(PINNED_PREFIX));
    if !build_id.is_empty() {
        builds.push(format!("{UNVERSIONED}:{build_id}"));
    }

    let mut items = match behavior {
        Behavior::Unspecified => vec![UNVERSIONED.to_string()],
        Behavior::Pinned => vec![format!("{PINNED_PREFIX}{version_name}")],
        Behavior::AutoUpgrade => Vec::new(),
    };
    // The marker stays even if the list is too large, and its oldest builds are dropped.
    let marker_count = items.len();
    items.extend(distinct(builds));
    drop_oldest(&mut items, marker_count, size_max);
    set_list(attributes, BUILD_IDS, &items);
}

/// A version as search attributes spell it.
fn version_text(version: &Version) -> String {
    format!("{}:{}", version.deployment_name, version.build_id)
}

/// Removes duplicates, and keeps the order of first occurrences.
fn distinct(mut items: Vec<String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    items.retain(|item| seen.insert(item.clone()));
    items
}

/// Sets a Keyword attribute, or removes it if `value` is empty.
fn set_keyword(attributes: &mut SearchAttributes, name: &str, value: &str) {
    if value.is_empty() {
        attributes.indexed_fields.remove(name);
    } else {
        let value = typed_json("Keyword", &quote(value));
        attributes.indexed_fields.insert(name.into(), value);
    }
}

/// The items of a KeywordList attribute. Empty if it is absent or is no list of strings.
fn read_list(attributes: &SearchAttributes, name: &str) -> Vec<String> {
    attributes
        .indexed_fields
        .get(name)
        .map(|value| parse_json(&value.data))
        .unwrap_or_default()
}

/// Sets a KeywordList attribute, or removes it if there are no items.
fn set_list(attributes: &mut SearchAttributes, name: &str, items: &[String]) {
    if items.is_empty() {
        attributes.indexed_fields.remove(name);
    } else {
        let value = keyword_list(items);
        attributes.indexed_fields.insert(name.into(), value);
    }
}
