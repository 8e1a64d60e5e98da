//! The search attributes by which people find workflows of a version, and a deployment those that are pinned to it.
//!
//! A transition is not shown: they change with a completed task, or with an override.

use mainstay_api::temporal::common::v1::{Payload, SearchAttributes};
use mainstay_api::temporal::deployment::v1::WorkerDeploymentVersion as Version;
use mainstay_api::temporal::enums::v1::VersioningBehavior as Behavior;

use crate::state::run::Run;
use crate::state::run_version::{name_of, settled_behavior, settled_version};
use crate::state::search_attributes::{
    BEHAVIOR, BUILD_IDS, UNVERSIONED, keyword_list, parse_json, quote, typed_json,
};
use crate::state::transaction::Transaction;

const DEPLOYMENT: &str = "TemporalWorkerDeployment";
const VERSION: &str = "TemporalWorkerDeploymentVersion";
const USED: &str = "TemporalUsedWorkerDeploymentVersions";
/// Begins the entry of a pinned run in the list of builds.
const PINNED: &str = "pinned:";
/// Bytes of a list. What was added first is dropped first.
const LIST_BYTES_MAX: usize = 2 << 10;

/// Shows a run's version as it is now. `used`: the version whose worker has just completed a task; `build`: what that worker says of its code
/// beside its version.
pub(crate) fn show(tx: &Transaction<'_>, run: &mut Run, used: Option<&Version>, build: &str) {
    let before = run
        .details(tx)
        .search_attributes
        .clone()
        .unwrap_or_default();
    let mut all = before.clone();
    let v = run.record.versioning.clone().unwrap_or_default();
    let (behavior, version) = (settled_behavior(&v), settled_version(&v));
    let name = version.map_or(&v.deployment_name, |version| &version.deployment_name);
    let behavior_name = if behavior == Behavior::Unspecified {
        ""
    } else {
        name_of(behavior)
    };
    let version = version.map(text).unwrap_or_default();
    for (attribute, value) in [
        (DEPLOYMENT, name.as_str()),
        (VERSION, &version),
        (BEHAVIOR, behavior_name),
    ] {
        set(
            &mut all,
            attribute,
            (!value.is_empty()).then(|| typed_json("Keyword", &quote(value))),
        );
    }
    let first = match behavior {
        Behavior::Unspecified => Some(UNVERSIONED.to_string()),
        Behavior::Pinned => Some(format!("{PINNED}{version}")),
        Behavior::AutoUpgrade => None,
    };
    let others = list(&all, BUILD_IDS)
        .into_iter()
        .filter(|build| build != UNVERSIONED && !build.starts_with(PINNED));
    let own = (!build.is_empty()).then(|| format!("{UNVERSIONED}:{build}"));
    let builds = distinct(others.chain(own));
    let kept = usize::from(first.is_some());
    put_list(
        &mut all,
        BUILD_IDS,
        first.into_iter().chain(builds).collect(),
        kept,
    );
    if let Some(used) = used {
        let versions = list(&all, USED).into_iter().chain([text(used)]);
        put_list(&mut all, USED, distinct(versions), 0);
    }
    if all != before {
        run.details_mut(tx).search_attributes = Some(all);
        run.mark_listed();
    }
}

fn text(version: &Version) -> String {
    format!("{}:{}", version.deployment_name, version.build_id)
}

fn distinct(items: impl Iterator<Item = String>) -> Vec<String> {
    let mut seen = Vec::new();
    items.for_each(|item| {
        if !seen.contains(&item) {
            seen.push(item);
        }
    });
    seen
}

fn set(all: &mut SearchAttributes, name: &str, value: Option<Payload>) {
    match value {
        Some(value) => all.indexed_fields.insert(name.into(), value),
        None => all.indexed_fields.remove(name),
    };
}

fn list(all: &SearchAttributes, name: &str) -> Vec<String> {
    all.indexed_fields
        .get(name)
        .map(|value| parse_json(&value.data))
        .unwrap_or_default()
}

/// Sets a list. If it is too long its oldest items go, but not the first `kept` ones.
fn put_list(all: &mut SearchAttributes, name: &str, mut items: Vec<String>, kept: usize) {
    let mut value = keyword_list(&items);
    while value.data.len() > LIST_BYTES_MAX && items.len() > kept {
        items.remove(kept);
        value = keyword_list(&items);
    }
    set(all, name, (!items.is_empty()).then_some(value));
}
