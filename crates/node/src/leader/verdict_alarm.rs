//! Raises an alarm when the verdict on a failed entry waits for a node that does not answer.
//!
//! A leader needs the opinion of every voter on an entry that it has not proposed itself. Meanwhile no backup or restore
//! point of the cluster succeeds, and only an operator can tell whether the node will come back.

use std::time::Duration;

use mainstay_api::admin::alarm::Kind;
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::{Instant, Runtime};

use crate::groups;
use crate::node::Node;
use crate::routing::leader_calls;

/// How long a verdict waits for a silent voter before the alarm is raised. It allows for a restart of that node.
const ALARM_AFTER: Knob<Duration> = Knob::new(
    "verdict alarm: alarm after",
    Duration::from_secs(30),
    &[Duration::from_secs(2)],
);

/// How long the verdict in one group has been waiting for silent voters.
pub(super) struct VerdictAlarm<R: Runtime> {
    waits_since: Option<R::Instant>,
    /// Each wait raises one alarm, so that an operator who knows of it can clear it.
    is_raised: bool,
}

impl<R: Runtime> VerdictAlarm<R> {
    pub(super) fn new() -> Self {
        Self {
            waits_since: None,
            is_raised: false,
        }
    }

    /// Raises the alarm if the wait has become too long. Call it after each attempt at a verdict.
    pub(super) fn update(&mut self, node: &Node<R>, group: u32) {
        let Some(name) = awaited_voter(node, group) else {
            *self = Self::new();
            return;
        };

        let waits_since = *self.waits_since.get_or_insert_with(R::Instant::now);
        if self.is_raised || waits_since.elapsed() < ALARM_AFTER.get() {
            return;
        }

        sometimes!("alarms: a verdict waits for a dead node");
        self.is_raised = true;
        let text = format!(
            "an entry of group {group} has failed, and the verdict on it waits for node {name}, which does not answer. The \
             workflows that the entry names wait too, and no backup or restore point succeeds meanwhile. Start that node; if it is \
             permanently gone: mainstay cluster remove {name}"
        );
        node.evidence()
            .raise(Kind::VerdictWaits, group, text, node.now());
    }
}

/// The name of a voter that does not answer, if this node leads the group and an entry that failed in apply still lacks
/// its verdict: the voters' agreement that it failed for them too.
fn awaited_voter<R: Runtime>(node: &Node<R>, group: u32) -> Option<String> {
    if !node.state().leads(group) {
        return None;
    }
    let discards = groups::discards(node, group).ok()?.discards?;
    if discards.unconfirmed.is_empty() {
        return None;
    }

    let voters = node.group(group).ok()?.members().voters;
    let silent = voters
        .into_iter()
        .find(|voter| !leader_calls::reaches(node, *voter))?;

    let cluster = node.state().members.now();
    let member = cluster
        .members
        .iter()
        .find(|member| member.node_id == silent);
    Some(member.map_or_else(|| silent.to_string(), |member| member.name.clone()))
}
