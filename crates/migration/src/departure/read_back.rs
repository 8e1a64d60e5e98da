//! Compares a copy with its run. Temporal's import can succeed and change nothing, or store a run that is not the current one.

use std::collections::BTreeSet;

use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_base::sometimes;

use super::Departure;
use super::clearing::author_among;
use super::deployments::pinned_version;
use super::events::search_attributes;
use crate::Result;
use crate::runs::{Run, execution};

/// Removes from an event what a server fills in by itself, or what depends on the time of the import.
fn comparable(mut event: HistoryEvent) -> HistoryEvent {
    event.task_id = 0;
    if let Some(attributes) = search_attributes(&mut event) {
        for value in attributes.indexed_fields.values_mut() {
            value.metadata.remove("type");
        }
    }
    event
}

/// Whether a history ends with a workflow task that is due, or has failed and is tried again.
fn awaits_task(events: &[HistoryEvent]) -> bool {
    let kinds = events.iter().rev().map(HistoryEvent::event_type);
    kinds
        .take_while(|kind| *kind != EventType::WorkflowTaskCompleted)
        .any(|kind| kind == EventType::WorkflowTaskScheduled)
}

/// What the target has rebuilt differently from the same events.
fn difference_in_state(run: &Run, copy: &Run, awaits_task: bool) -> Option<&'static str> {
    fn activities(run: &Run) -> BTreeSet<&String> {
        let pending = run.description.pending_activities.iter();
        pending.map(|activity| &activity.activity_id).collect()
    }
    fn children(run: &Run) -> BTreeSet<(i64, &String)> {
        let pending = run.description.pending_children.iter();
        pending
            .map(|child| (child.initiated_id, &child.run_id))
            .collect()
    }
    let has_task = |run: &Run| run.description.pending_workflow_task.is_some();

    if run.info.status != copy.info.status {
        Some("status")
    } else if !run.is_open() {
        None
    } else if activities(run) != activities(copy) {
        Some("pending activities")
    } else if children(run) != children(copy) {
        Some("pending children")
    } else if awaits_task && has_task(run) && !has_task(copy) {
        Some("workflow task")
    } else if pinned_version(run) != pinned_version(copy) {
        Some("pinned version")
    } else if run.extended.cancel_requested != copy.extended.cancel_requested {
        Some("cancel request")
    } else {
        None
    }
}

impl Departure {
    /// Reads the copy of a run, and reports a blocker unless it is what the events that were `sent` should have made.
    pub(super) async fn read_back(&self, run: &Run, sent: Vec<HistoryEvent>) -> Result<()> {
        if let Some(problem) = self.difference(run, sent).await? {
            let remedy = "abort, which deletes the copies; then let it end, or upgrade the target";
            self.block_run(run, &problem, remedy);
        }
        Ok(())
    }

    async fn difference(&self, run: &Run, sent: Vec<HistoryEvent>) -> Result<Option<String>> {
        let target = &self.migration.target;
        let missing = || Some("the target has accepted its import, and does not have it".into());
        let Some(copy) = target.describe(&run.id).await? else {
            return Ok(missing());
        };
        let Some(mut stored) = target.events(&copy).await? else {
            return Ok(missing());
        };
        if stored.len() < sent.len() {
            let problem = format!("its copy has {} of {} events", stored.len(), sent.len());
            return Ok(Some(problem));
        }

        // The copy's timers run, so it may have further events. Then its state differs for a good reason.
        let added = stored.split_off(sent.len());
        let awaits_task = awaits_task(&sent);
        for (sent, stored) in sent.into_iter().zip(stored) {
            let id = sent.event_id;
            if comparable(sent) != comparable(stored) {
                return Ok(Some(format!("event {id} of its copy differs")));
            }
        }
        sometimes!(!added.is_empty(), "departure: copy has gone on by itself");
        if added.is_empty()
            && let Some(part) = difference_in_state(run, &copy, awaits_task)
        {
            return Ok(Some(format!("the target rebuilds its {part} differently")));
        }

        if let Some(identity) = author_among(&added) {
            self.migration.warn(
                "client or worker",
                identity,
                "it uses the target before that is open, where other workflows may still be missing",
                "stop it until the target is open",
            );
        }

        // Signals go to the current run. A copy that has closed meanwhile may have a successor.
        if copy.is_open() {
            let current = target.describe(&execution(&run.id.workflow_id, "")).await?;
            if current.is_none_or(|current| current.info.first_run_id != copy.info.first_run_id) {
                return Ok(Some("its copy is not the workflow's current run".into()));
            }
        }
        Ok(None)
    }
}
