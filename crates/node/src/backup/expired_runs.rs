//! Archival, the node's part: finds the runs whose retention has ended, reads them, and deletes them on request.
//!
//! The task that fires timers passes over their retention timers. So runs need no mark, and stay until they are in archival.

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_api::log::{Command, FireTimers, command::Op};
use mainstay_api::record::{
    ArchivalRecord, RunRecord, TimerRow, VisibilityRecord, timer_row::Kind,
};
use mainstay_api::temporal::enums::v1::{ArchivalState, NamespaceState};
use mainstay_base::{EntityKind, Knob, RunId, sometimes};
use mainstay_engine::{EntityKey, Error};
use mainstay_runtime::Runtime;
use mainstay_shard::{METADATA_GROUP, Shard, slot_of_timer};
use mainstay_storage::StorageError;
use prost::Message;

use crate::entities::history::describe_here;
use crate::node::Node;
use crate::routing::propose::{self, Proposal};
use crate::routing::{metadata, reads};
use crate::service::Namespace;
use crate::state::NodeState;
use crate::state::archival::ArchivalBacklog;
use crate::{groups, lock, unreadable};

/// How many retention timers one entry fires at most.
const DELETED_TOGETHER: Knob<usize> =
    Knob::new("archival: runs that an entry deletes", 128, &[1, 3]);
/// A larger description is not stored, and readers rebuild it from the history.
const DESCRIPTION_BYTES_MAX: Knob<usize> =
    Knob::new("archival: bytes of a description", 16 << 20, &[1]);

/// A closed run as archival stores it.
#[derive(Clone, Debug)]
pub struct ExpiredRun {
    /// Its namespace.
    pub namespace: Namespace,
    /// Its row in the list of closed runs.
    pub row: VisibilityRecord,
    /// All of its events.
    pub history: RawHistory,
    /// Its encoded `DescribeWorkflowExecutionResponse`, unless that is too large or could not be made.
    pub description: Option<Bytes>,
}

impl ExpiredRun {
    /// The bytes of its row, its events and its description.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let description_bytes = self.description.as_ref().map_or(0, Bytes::len);
        self.row.encoded_len() + self.history.encoded_len() + description_bytes
    }
}

/// The next expired runs of a shard.
#[derive(Debug, Default)]
pub struct ExpiredRuns {
    /// The runs to upload.
    pub runs: Vec<ExpiredRun>,
    /// Their retention timers, and those of runs that users have deleted.
    pub timers: Vec<TimerRow>,
    /// The last timer that was read, if there may be more. The next page begins after it.
    pub last: Option<TimerRow>,
    /// Why a run could not be read, if one could not. Its timer is left out, so the run is not deleted.
    pub unreadable: Option<String>,
}

/// If a timer is a retention timer that must wait for archival: its namespace. `None` for a timer that may simply fire.
pub(crate) fn namespace_with_archival(
    state: &NodeState,
    shard: &Shard,
    row: &TimerRow,
) -> Result<Option<Namespace>, Error> {
    if row.kind() != Kind::Retention {
        return Ok(None);
    }

    // A node that has just started may lead a shard which knows a later revision than its own metadata.
    let in_shard = shard
        .read(|store| store.namespace(&row.namespace_id))
        .map_err(unreadable)?;
    let newest = in_shard
        .into_iter()
        .chain(state.registry.by_id(&row.namespace_id))
        .max_by_key(|namespace| namespace.revision);
    let Some(namespace) = newest else {
        return Ok(None);
    };
    if namespace.archival() != ArchivalState::Enabled
        || namespace.state() == NamespaceState::Deleted
    {
        return Ok(None);
    }

    // Standalone activities do not go to archival. The prefix alone does not tell one from a workflow, which has a run.
    let is_activity = row.workflow_id.starts_with(EntityKind::Activity.prefix())
        && matches!(run_of(shard, row), Ok(None));
    if is_activity {
        return Ok(None);
    }
    Ok(Some(namespace))
}

/// A run with the keys under which its shard has it.
struct StoredRun {
    entity: EntityKey,
    id: RunId,
    record: RunRecord,
}

/// Reads the run that a timer belongs to, if it exists.
fn run_of(shard: &Shard, timer: &TimerRow) -> Result<Option<StoredRun>, StorageError> {
    let entity = EntityKey {
        namespace_id: timer.namespace_id.clone(),
        workflow_id: timer.workflow_id.clone(),
    };
    let Ok(id) = timer.run_id.parse() else {
        return Ok(None);
    };

    let record = shard.run(&entity, id)?;
    Ok(record.map(|record| StoredRun { entity, id, record }))
}

/// The encoded description of a run. A failure must not keep the run from being archived, since readers can do without.
fn read_description<R: Runtime>(node: &Node<R>, run: &StoredRun) -> Option<Bytes> {
    let description = match describe_here(node, &run.entity, &run.record.run_id) {
        Ok(description) => description,
        Err(Error::NotFound(_)) => return None,
        Err(error) => {
            tracing::warn!(
                component = "archival",
                "run {} is archived without its description: {error}",
                run.id
            );
            return None;
        }
    };

    if description.encoded_len() > DESCRIPTION_BYTES_MAX.get() {
        sometimes!("archival: description too large to be stored");
        return None;
    }
    Some(description.encode_to_vec().into())
}

/// Reads the run of a retention timer with its whole history. `None` if there is nothing to upload, because the run is
/// gone or a user has deleted it.
fn read_expired_run<R: Runtime>(
    node: &Node<R>,
    shard: &Shard,
    namespace: Namespace,
    timer: &TimerRow,
) -> Result<Option<ExpiredRun>, StorageError> {
    let Some(run) = run_of(shard, timer)? else {
        return Ok(None);
    };
    if run.record.is_deleted {
        return Ok(None);
    }

    // The description comes first, so that the check of the history below also shows that the run was whole for it.
    let description = read_description(node, &run);

    // Read all events, from the first one on and not in reverse.
    let mut history = RawHistory::default();
    shard.history(
        &run.entity,
        run.id,
        1,
        run.record.next_event_id.max(1),
        false,
        &mut |(_, batch)| {
            history.events.extend(batch.events);
            true
        },
    )?;

    let expected = run.record.next_event_id - 1;
    let got = history.events.len() as i64;
    let list_row = shard.list_row(&timer.namespace_id, &timer.run_id)?;
    if let Some(row) = list_row
        && got == expected
    {
        return Ok(Some(ExpiredRun {
            namespace,
            row,
            history,
            description,
        }));
    }

    // These reads are no snapshot, so the run may have been erased between them.
    if run_of(shard, timer)?.is_none() {
        return Ok(None);
    }
    Err(StorageError::Corrupt(format!(
        "expected a list row and {expected} events, got {got} events"
    )))
}

/// The key by which timers are sorted, as in the shard's index of timers.
fn sort_key(row: &TimerRow) -> (i64, &str, &str, &str) {
    (row.due_ns, &row.namespace_id, &row.workflow_id, &row.run_id)
}

impl<R: Runtime> Node<R> {
    /// The archival location, as far as this node has applied it.
    #[must_use]
    pub fn archival_record(&self) -> Option<ArchivalRecord> {
        self.shard(METADATA_GROUP).ok()?.archival().ok()?
    }

    /// The archival location, with every change that was acknowledged.
    ///
    /// # Errors
    /// If the metadata group is unavailable.
    pub async fn current_archival_record(&self) -> Result<Option<ArchivalRecord>, Error> {
        reads::catch_up(self, METADATA_GROUP).await?;
        self.shard(METADATA_GROUP)?.archival().map_err(unreadable)
    }

    /// Sets or removes the archival location.
    ///
    /// # Errors
    /// If the metadata group is unavailable, or the feature level is too low.
    pub async fn put_archival(&self, record: ArchivalRecord) -> Result<(), Error> {
        let command = Command {
            op: Some(Op::PutArchival(record)),
            ..Command::default()
        };
        propose::propose(self, METADATA_GROUP, command).await?;

        reads::catch_up(self, METADATA_GROUP).await?;
        metadata::await_live_nodes(self).await;
        Ok(())
    }

    /// The shards whose expired runs this node moves to archival now.
    #[must_use]
    pub fn shards_for_archival(&self) -> Vec<u32> {
        let state = self.state();
        let is_enabled = state
            .registry
            .all()
            .iter()
            .any(|namespace| namespace.archival() == ArchivalState::Enabled);

        (1..self.group_count())
            .filter(|group| is_enabled && !self.is_held() && state.leads(*group))
            .collect()
    }

    /// Reads a page of the runs that expired by `until_ns`. It begins after the timer `after`, and ends once it has
    /// `bytes_max`. The page is empty unless this node led the shard throughout. Blocks.
    ///
    /// # Errors
    /// If the shard cannot be read here.
    pub fn expired_runs(
        &self,
        group: u32,
        after: Option<&TimerRow>,
        until_ns: i64,
        bytes_max: usize,
    ) -> Result<ExpiredRuns, Error> {
        let shard = self.shard(group)?;
        let serving = self.state().serving(group);
        let suspended = shard.suspended_entities().map_err(unreadable)?;
        let epoch_before = groups::epoch_as_leader(self, group);

        let mut page = ExpiredRuns::default();
        let mut bytes = 0;
        // The visitor returns whether the scan goes on.
        let visit = &mut |timer: TimerRow| {
            if timer.due_ns > until_ns {
                return false;
            }

            // The scan begins at the time of `after`, so it may meet timers of the previous page.
            // A timer is left out if this shard does not serve the hash slot of its workflow, as during a split. So is
            // that of a suspended workflow, whose timers must wait, as while its namespace is held for a migration.
            let is_wanted = after.map(sort_key) < Some(sort_key(&timer))
                && serving.serves(slot_of_timer(&timer))
                && suspended.has(&timer.namespace_id, &timer.workflow_id) == Ok(false);
            let Ok(Some(namespace)) = namespace_with_archival(self.state(), shard, &timer) else {
                return true;
            };
            if !is_wanted {
                return true;
            }

            match read_expired_run(self, shard, namespace, &timer) {
                Ok(run) => {
                    bytes += timer.encoded_len() + run.as_ref().map_or(0, ExpiredRun::bytes);
                    if bytes >= bytes_max {
                        page.last = Some(timer.clone());
                    }
                    page.runs.extend(run);
                    page.timers.push(timer);
                }
                Err(error) => {
                    page.unreadable = Some(format!(
                        "run {} of workflow {:?} cannot be read ({error}); repair or delete it",
                        timer.run_id, timer.workflow_id
                    ));
                }
            }
            page.last.is_none()
        };
        shard
            .timers_from(after.map_or(i64::MIN, |row| row.due_ns), visit)
            .map_err(unreadable)?;

        // A replica that is being replaced lacks rows, and its runs would count as deleted. The epoch identifies one
        // period of this node's leadership, and is `None` while it does not lead.
        let has_led_throughout =
            epoch_before.is_some() && groups::epoch_as_leader(self, group) == epoch_before;
        if !has_led_throughout || groups::is_quarantined(self, group) {
            return Ok(ExpiredRuns::default());
        }
        Ok(page)
    }

    /// Fires retention timers, which deletes their runs. The caller must have uploaded those runs.
    ///
    /// # Errors
    /// If this node no longer leads the shard, or it is unavailable.
    pub async fn delete_expired(&self, group: u32, timers: Vec<TimerRow>) -> Result<(), Error> {
        let shard = self.shard(group)?;

        for chunk in timers.chunks(DELETED_TOGETHER.get()) {
            // An entry stops at its limit of bytes. So the rest is fired again, for as long as that makes progress.
            let mut remaining = chunk.to_vec();
            while !remaining.is_empty() {
                let fire = FireTimers {
                    rows: remaining.clone(),
                    ..FireTimers::default()
                };
                let command = Command {
                    op: Some(Op::FireTimers(fire)),
                    ..Command::default()
                };
                propose::propose_here(self, group, command, Proposal::default()).await?;

                let count_before = remaining.len();
                remaining.retain(|row| matches!(run_of(shard, row), Ok(Some(_))));
                if remaining.len() == count_before {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Records the backlog for the status and the metrics, and logs a problem when it first appears.
    pub fn note_archival(&self, backlog: ArchivalBacklog) {
        let notice = backlog.notice();
        let earlier = std::mem::replace(&mut *lock(&self.state().archival), backlog);
        if earlier.problem.is_none()
            && let Some(notice) = notice
        {
            tracing::warn!(component = "archival", "{notice}");
        }
    }
}
