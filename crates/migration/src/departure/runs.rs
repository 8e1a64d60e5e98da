//! Reads one run from the source, and imports it at the target.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as A};
use mainstay_api::time::time_ns;
use mainstay_base::sync::lock;
use mainstay_base::{Knob, sometimes};
use tonic::Code;

use super::Departure;
use super::checks::HISTORY_BYTES_MAX;
use super::clearing::Standing;
use super::events::{Rewrite, next_call};
use crate::runs::{Run, decoded, execution};
use crate::server::{Server, found};
use crate::temporal_admin::{ImportWorkflowExecutionRequest, VersionHistory, VersionHistoryItem};
use crate::{Error, Phase, Result};

/// Temporal's hosts cache namespaces and search attributes, and refuse what is new to them for up to this long.
pub(super) const CACHE_LAG: Knob<Duration> =
    Knob::near("departure: lag of caches", Duration::from_secs(25));
pub(super) const TRY_AGAIN_AFTER: Knob<Duration> =
    Knob::near("departure: import again after", Duration::from_secs(1));
/// The task id of a run that is not its workflow's current one. It is below all that Temporal gives out.
const NOT_CURRENT: i64 = 1;
/// A shard of Temporal counts its tasks from a million, and does not come near this.
const NATIVE_TASK_ID_MAX: i64 = 100_000_000_000_000;
/// The longest chain of resets that is followed, as in Temporal.
const RESETS_MAX: usize = 100;

/// The task id of a current run that was read at this time. It is above all that Temporal gives out, and above those of
/// earlier imports.
pub(super) fn task_id_at(read_ns: i64) -> i64 {
    read_ns / 1_000
}

impl Server {
    /// Reads and decodes a run's events. `None` if it was deleted since it was described.
    pub(super) async fn events(&self, run: &Run) -> Result<Option<Vec<HistoryEvent>>> {
        // The limit is for the stored size, which is a little below the encoded one.
        let encoded = found(self.history(run, 2 * HISTORY_BYTES_MAX.get()).await)?;
        Ok(encoded.map(|encoded| decoded(&encoded).collect()))
    }
}

impl Departure {
    /// The task id of this way back's open copies, by which they are told from all other runs of the target.
    pub(super) fn mark(&self) -> Option<i64> {
        self.recorded(|record| record.is_importing.then(|| task_id_at(record.stopped_ns)))
    }

    /// Waits until there is memory for a run's history.
    pub(super) async fn reserve_for(&self, run: &Run) -> mainstay_runtime::Reservation {
        let bytes_max = HISTORY_BYTES_MAX.get() as i64;
        let bytes = run.info.history_size_bytes.clamp(0, bytes_max);
        self.migration.histories.reserve("", bytes as usize).await
    }

    /// Reads a run's events, and records the task queues that it uses. `None` if it is deleted, or has a blocker.
    ///
    /// `attributes` are the names of the namespace's custom search attributes.
    pub(super) async fn read_movable(
        &self,
        run: &Run,
        attributes: &BTreeSet<String>,
    ) -> Result<Option<Vec<HistoryEvent>>> {
        if !self.check_description(run) {
            return Ok(None);
        }
        let mut events = match self.migration.source.events(run).await? {
            Some(events) => events,
            // No open run is deleted under the hold, so its history is missing.
            None if run.is_open() && self.phase() == Phase::Fenced => Vec::new(),
            None => return Ok(None),
        };
        if events.len() as i64 != run.info.history_length {
            let problem = format!(
                "only {} of its {} events can be read",
                events.len(),
                run.info.history_length
            );
            self.block_run(run, &problem, "reset it, or let it end");
            return Ok(None);
        }

        if run.is_open() {
            let mut queues = BTreeSet::from([run.info.task_queue.clone()]);
            for event in &events {
                if let Some(A::ActivityTaskScheduledEventAttributes(a)) = &event.attributes {
                    queues.extend(a.task_queue.iter().map(|queue| queue.name.clone()));
                }
            }
            self.migration.note_queues(queues).await?;
        }

        let is_movable = self.check_events(run, &mut events, attributes);
        Ok(is_movable.then_some(events))
    }

    /// Imports a run unless the target has its copy, and compares the two. What keeps it from that becomes a blocker.
    pub(super) async fn copy_run(&self, run: &Run, attributes: &BTreeSet<String>) -> Result<()> {
        let target = &self.migration.target;
        let existing = target.describe(&run.id).await?;
        if let Some(existing) = &existing {
            match self.standing(existing).await? {
                Standing::Equal if !self.needs_comparing(run, existing).await? => return Ok(()),
                // The command that imported it may have been killed before it compared.
                Standing::Equal | Standing::Copy { .. } => {
                    sometimes!("departure: copy of a killed command is kept");
                }
                _ => {
                    self.block_for_obstruction(run, existing);
                    return Ok(());
                }
            }
        }

        // The import of a current run would terminate another open run of its workflow.
        let read_at_ns = self.migration.now_ns();
        let latest = execution(&run.id.workflow_id, "");
        let rival = match existing {
            Some(_) => None,
            None => target.describe(&latest).await?.filter(|it| it.is_open()),
        };
        let task_id = if run.is_open() {
            if let Some(rival) = rival {
                self.block_for_obstruction(run, &rival);
                return Ok(());
            }
            task_id_at(self.recorded(|record| record.stopped_ns))
        } else {
            let current = self.migration.source.describe(&latest).await?;
            let is_current = current.is_some_and(|current| current.id == run.id);
            // Under the hold the clock has passed the mark of open copies, which a closed one must not get.
            let after_mark = task_id_at(self.recorded(|record| record.stopped_ns)) + 1;
            if is_current && rival.is_none() {
                task_id_at(read_at_ns).max(after_mark)
            } else {
                NOT_CURRENT
            }
        };

        let _memory = self.reserve_for(run).await;
        let Some(mut events) = self.read_movable(run, attributes).await? else {
            return Ok(());
        };
        let target_id = self.recorded(|record| record.target_namespace_id.clone());
        let rewrite = Rewrite {
            source_name: &self.migration.options.source,
            target_name: &self.migration.options.target,
            target_id: &target_id,
            task_id,
            parent_run_id: self.replacement_of_parent(run).await?,
            is_closed: !run.is_open(),
        };
        for event in &mut events {
            rewrite.apply(event);
        }

        if existing.is_none() {
            if let Some(refusal) = self.import(&run.id, &events).await? {
                let problem = format!("the target refuses it: {refusal}");
                self.block_run(
                    run,
                    &problem,
                    "abort, and change the target's settings or let the run end",
                );
                return Ok(());
            }
            lock(&self.migration.report).copied_runs += 1;
        }
        self.read_back(run, events).await
    }

    /// Whether a closed run of the target was imported by a pass that has not ended well.
    async fn needs_comparing(&self, run: &Run, existing: &Run) -> Result<bool> {
        let compared_until_ns = self.recorded(|record| record.closed_until_ns);
        if time_ns(run.info.close_time.as_ref()) < compared_until_ns {
            return Ok(false);
        }

        // Any other is the run from which the way in has made the source's.
        let first_page = found(self.migration.target.history(existing, 0).await)?;
        let first = decoded(&first_page.unwrap_or_default()).next();
        Ok(first.is_some_and(|first| {
            first.task_id == NOT_CURRENT || first.task_id > NATIVE_TASK_ID_MAX
        }))
    }

    /// Reports a run of the target that has appeared since the target was cleared.
    fn block_for_obstruction(&self, run: &Run, obstruction: &Run) {
        let problem = format!("run {} is in its way at the target", obstruction.id.run_id);
        let remedy = "repeat the command; if the source is held, abort first";
        self.migration
            .block("workflow", &run.id.workflow_id, &problem, remedy);
    }

    /// The run that has replaced an open run's parent, if that was reset. No event says so, and Temporal would tell only the
    /// run that the child names.
    async fn replacement_of_parent(&self, run: &Run) -> Result<Option<String>> {
        let Some(parent) = run.info.parent_execution.as_ref().filter(|_| run.is_open()) else {
            return Ok(None);
        };

        let mut replacement = None;
        let mut id = parent.clone();
        for _ in 0..RESETS_MAX {
            match self.migration.source.describe(&id).await? {
                Some(parent) if !parent.extended.reset_run_id.is_empty() => {
                    sometimes!("departure: child of a reset parent");
                    id.run_id.clone_from(&parent.extended.reset_run_id);
                    replacement = Some(id.run_id.clone());
                }
                Some(_) => break,
                // The link is deleted with its run, which a retention rule can do seconds after the reset.
                None => return self.run_waiting_for(run, &parent.workflow_id).await,
            }
        }
        Ok(replacement)
    }

    /// The current run of the workflow `parent_id`, if it has this child among its pending ones.
    async fn run_waiting_for(&self, child: &Run, parent_id: &str) -> Result<Option<String>> {
        let latest = execution(parent_id, "");
        let Some(parent) = self.migration.source.describe(&latest).await? else {
            return Ok(None);
        };

        let has_child = parent.description.pending_children.iter().any(|pending| {
            pending.workflow_id == child.id.workflow_id && pending.run_id == child.info.first_run_id
        });
        Ok(has_child.then(|| parent.id.run_id.clone()))
    }

    /// Imports a history, and returns the target's message if it refuses. Success proves nothing: over a run with the same id
    /// the import changes nothing.
    pub(super) async fn import(
        &self,
        id: &WorkflowExecution,
        events: &[HistoryEvent],
    ) -> Result<Option<String>> {
        let host = &self.migration.host;
        loop {
            self.migration.ensure_in_charge().await?;
            let Err(error) = self.send_events(id, events).await else {
                return Ok(None);
            };

            // A commit whose response was lost fails when it is repeated.
            if self.migration.target.describe(id).await?.is_some() {
                return Ok(None);
            }

            let refusal = match error {
                // Temporal answers so if it cannot apply an event.
                Error::Call { status, .. } if status.code() == Code::Internal => {
                    status.message().into()
                }
                other => other.refusal()?,
            };
            let caches_may_lag = host.uptime() < *lock(&self.configured_at) + CACHE_LAG.get();
            if !caches_may_lag {
                return Ok(Some(refusal));
            }
            host.sleep(TRY_AGAIN_AFTER.get()).await;
        }
    }

    /// Makes the calls of an import. The run exists only after the last one, which has no events.
    async fn send_events(&self, id: &WorkflowExecution, events: &[HistoryEvent]) -> Result<()> {
        let target = &self.migration.target;
        let last = VersionHistoryItem {
            event_id: events.len() as i64,
        };
        let mut request = ImportWorkflowExecutionRequest {
            namespace: target.namespace.clone(),
            execution: Some(id.clone()),
            history_batches: Vec::new(),
            version_history: Some(VersionHistory { items: vec![last] }),
            token: Bytes::new(),
        };

        let mut rest = events;
        loop {
            (request.history_batches, rest) = next_call(rest);
            request.token = target.call(&request).await?.token;
            if request.history_batches.is_empty() {
                return Ok(());
            }
        }
    }
}
