//! Gives the cluster the namespaces that this node declares, once after each start. [`super::declaration`] decides what
//! each record becomes; this module stores it, and says what operators and probes must know.
//!
//! Nodes do not coordinate. A record is stored only over the revision that was read, so of two nodes one loses, reads
//! again, and adds what is still missing. A namespace is created together with its attributes and data, in one entry.

use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstay_access::audit::{AuditDetails, AuditEvent, MethodKind};
use mainstay_access::{Caller, CallerKind};
use mainstay_api::command_gate::Condition;
use mainstay_api::record::NamespaceRecord;
use mainstay_base::{Knob, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use super::declaration::{self, Difference, attribute_type_text, retention_text};
use super::namespaces;
use crate::config::default_namespace;
use crate::node::Node;
use crate::service::Namespace;

/// How often a node that has started without its declared namespaces tries to create them.
const RETRY_INTERVAL: Knob<Duration> =
    Knob::near("start: namespaces retry", Duration::from_secs(1));
/// How many differences the node's status lists. The log has all of them.
const REMARKS_MAX: usize = 10;
/// The caller that the audit log names.
const AUDITED_CALLER: &str = "declaration";

/// A change of a namespace that a declaration asks for.
struct Change {
    /// `None` if the namespace does not exist.
    stored: Option<Namespace>,
    wanted: NamespaceRecord,
}

/// Tries once to store what is missing, unless the cluster takes no changes now.
pub(crate) async fn attempt<R: Runtime>(node: &Node<R>) {
    for declared in &node.config().namespaces {
        let Some(change) = missing(node, declared) else {
            continue;
        };
        if obstacle(node).is_some() {
            return;
        }

        let outcome = namespaces::change_namespace(node, change.wanted.clone()).await;
        if *declared != default_namespace() {
            report(node, &change, outcome.as_ref());
        }
        if outcome.is_err() {
            return;
        }
    }

    // A change counts only once this node's own replica has it, since that is what its clients are served from.
    if !is_done(node) && first_incomplete(node).is_none() {
        node.state()
            .registry
            .has_declared
            .store(true, Ordering::Release);
        for (name, difference) in differences(node) {
            tracing::warn!("namespace {name} {difference}");
        }
    }
}

/// Repeats [`attempt`] in the background, if something is still missing after the start.
pub(crate) fn finish_later<R: Runtime>(node: &Node<R>) {
    if !has_work(node) {
        return;
    }

    sometimes!("declared namespaces: missing after the start");
    if let Some(postponement) = postponement(node) {
        tracing::warn!("{postponement}");
    }
    R::spawn_supervised("declared namespaces", retry(node.clone()));
}

async fn retry<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() && has_work(&node) {
        let hold_changed = node.state().holds.changed.notified();
        attempt(&node).await;
        node.sleep_or_wake(RETRY_INTERVAL.get(), hold_changed).await;
    }
}

/// Whether something is still to be stored, now or after an upgrade.
fn has_work<R: Runtime>(node: &Node<R>) -> bool {
    // The level may rise between the two looks. In this order one of them sees the key that has waited for it.
    let awaits_upgrade = differences(node)
        .iter()
        .any(|(_, difference)| matches!(difference, Difference::NeedsUpgrade { .. }));

    !is_done(node) || awaits_upgrade || first_incomplete(node).is_some()
}

/// Why this node should get no clients yet, if a declared namespace is still to be created or completed.
///
/// A cluster that takes no changes may stay so for days, and must serve reads and its operator meanwhile. So readiness
/// does not wait then.
pub(crate) fn problem<R: Runtime>(node: &Node<R>) -> Option<String> {
    if is_done(node) || obstacle(node).is_some() {
        return None;
    }

    let name = first_incomplete(node)?;
    Some(format!(
        "the declared namespace {name} is not complete yet; check the other nodes"
    ))
}

/// The error for a namespace that the cluster does not have. Clients retry it if this node has yet to create that one.
pub(crate) fn unknown_namespace<R: Runtime>(node: &Node<R>, name: &str) -> Error {
    let mut declared = node.config().namespaces.iter();
    if is_done(node) || declared.all(|declared| declared.name != name) {
        return Error::NamespaceNotFound(name.into());
    }

    let reason = obstacle(node).unwrap_or("the node has only just started");
    Error::Unavailable(format!(
        "the declared namespace {name} is not created yet, since {reason}; try again"
    ))
}

/// Gives a namespace that a client registers the data that this node declares for all, where the client has not chosen.
///
/// Nothing would add a key later, so the registration fails if one cannot be added now.
pub(crate) fn add_to_registered<R: Runtime>(
    node: &Node<R>,
    record: &mut NamespaceRecord,
) -> Result<(), Error> {
    let declared = &node.config().for_registered;

    for difference in declaration::complete(record, declared, node.level().now()) {
        match difference {
            Difference::NeedsUpgrade { key } => {
                return Err(Error::FailedPrecondition(format!(
                    "this node declares the data key {key} for each new namespace, and that is available once all nodes of the cluster are upgraded"
                )));
            }
            Difference::TooLarge { .. } => {
                let name = &record.name;
                return Err(Error::invalid(format!("namespace {name} {difference}")));
            }
            // The client's own value wins.
            _ => {}
        }
    }
    Ok(())
}

/// The lines of this node's status about its declarations. A line goes away when an operator resolves the difference.
pub(crate) fn remarks<R: Runtime>(node: &Node<R>) -> Vec<String> {
    let mut remarks = Vec::from_iter(postponement(node));
    for (name, difference) in differences(node).into_iter().take(REMARKS_MAX) {
        remarks.push(format!("namespace {name} {difference}"));
    }
    remarks
}

/// Whether the declarations were found complete since the start. What an operator removes after that stays removed
/// until the next start.
fn is_done<R: Runtime>(node: &Node<R>) -> bool {
    node.state().registry.has_declared.load(Ordering::Acquire)
}

/// What must be stored for a declaration, going by this node's replica of the metadata.
fn missing<R: Runtime>(node: &Node<R>, declared: &NamespaceRecord) -> Option<Change> {
    let stored = node.state().registry.by_name(&declared.name);
    let mut wanted = match &stored {
        Some(stored) => NamespaceRecord::clone(stored),
        None => declaration::new_record(declared, node.config().retention_ns),
    };
    declaration::complete(&mut wanted, declared, node.level().now());

    // After the start only data is added, which has waited for an upgrade. An operator cannot have removed that.
    if is_done(node) {
        wanted.search_attributes = stored.as_ref()?.search_attributes.clone();
    }
    (stored.as_deref() != Some(&wanted)).then_some(Change { stored, wanted })
}

/// The name of the first declared namespace that lacks something.
fn first_incomplete<R: Runtime>(node: &Node<R>) -> Option<&str> {
    let mut declared = node.config().namespaces.iter();
    declared
        .find(|declared| missing(node, declared).is_some())
        .map(|declared| declared.name.as_str())
}

/// Each part of a declaration that an existing namespace does not follow, with the name of that namespace.
fn differences<R: Runtime>(node: &Node<R>) -> Vec<(&str, Difference)> {
    let mut differences = Vec::new();
    for declared in &node.config().namespaces {
        // An operator did not ask for the bare namespace `default`, and may deprecate it.
        let stored = node.state().registry.by_name(&declared.name);
        let Some(stored) = stored.filter(|_| *declared != default_namespace()) else {
            continue;
        };

        let mut record = NamespaceRecord::clone(&stored);
        for difference in declaration::complete(&mut record, declared, node.level().now()) {
            differences.push((declared.name.as_str(), difference));
        }
    }
    differences
}

/// Why this node must not change a namespace now, if that may last.
fn obstacle<R: Runtime>(node: &Node<R>) -> Option<&'static str> {
    // A fence stops a primary cluster from changing, so that its standby can take over.
    let holds = &node.state().holds;
    if holds.active_fence().is_some() {
        return Some("the cluster is fenced");
    }

    // A node gets its lease on the archive only after its start, and none while the bucket is away.
    let is_about_lease = |hold| {
        matches!(
            hold,
            Condition::PromotionUnchecked | Condition::LeaseExpired
        )
    };
    if holds.lease().is_some() && node.holds().find(is_about_lease).is_some() {
        return Some("this node has no lease on the archive");
    }

    // Like an operator's change, a declaration fails closed.
    let audit = node.config().audit.as_ref()?;
    audit
        .write_error()
        .map(|_| "the audit log cannot be written")
}

/// The sentence for operators while an [`obstacle`] delays a declaration.
fn postponement<R: Runtime>(node: &Node<R>) -> Option<String> {
    let obstacle = obstacle(node)?;
    let name = first_incomplete(node)?;
    Some(format!(
        "the declared namespace {name} is not created or completed while {obstacle}"
    ))
}

/// Writes an attempted change to the log and the audit log. One that has failed may still take effect.
fn report<R: Runtime>(node: &Node<R>, change: &Change, outcome: Result<&Namespace, &Error>) {
    let name = &change.wanted.name;
    match outcome {
        Ok(_) => tracing::info!(namespace = name, "a declared namespace is stored"),
        Err(Error::NamespaceAlreadyExists(_)) => {
            sometimes!("declared namespaces: another node was first");
            return;
        }
        Err(error) => tracing::info!(namespace = name, %error, "a declaration will be retried"),
    }

    let Some(audit) = &node.config().audit else {
        return;
    };
    let method = match change.stored {
        Some(_) => "UpdateNamespace",
        None => "RegisterNamespace",
    };
    let details = outcome.ok().map(|stored| audit_details(change, stored));
    let failure = outcome.err().map(ToString::to_string);
    audit.record(&AuditEvent {
        caller: Some(&Caller::admin(CallerKind::Cluster, AUDITED_CALLER)),
        namespace: name,
        details: details.as_ref(),
        failure: failure.as_deref(),
        ..AuditEvent::new(R::wall_clock(), method, MethodKind::Change)
    });
}

/// What a change has added, under the names that a client's change has in the audit log. Values of data may be secret.
fn audit_details(change: &Change, new: &NamespaceRecord) -> AuditDetails {
    let mut details = AuditDetails::default();
    details.facts.insert("namespace_id", new.id.clone());
    if change.stored.is_none() {
        details.after.insert("name", new.name.clone());
        details
            .after
            .insert("retention", retention_text(new.retention_ns));
    }

    let old = change.stored.clone().unwrap_or_default();
    let keys = new.data.keys().filter(|key| !old.data.contains_key(*key));
    let keys: Vec<&str> = keys.map(String::as_str).collect();
    if !keys.is_empty() {
        details.facts.insert("data_keys", keys.join(" "));
    }

    let attributes: Vec<String> = new
        .search_attributes
        .iter()
        .filter(|(name, _)| !old.search_attributes.contains_key(*name))
        .map(|(name, kind)| format!("{name}:{}", attribute_type_text(*kind)))
        .collect();
    if !attributes.is_empty() {
        details
            .after
            .insert("search_attributes", attributes.join(" "));
    }
    details
}
