//! Archival, the node's part: finds the runs whose retention has ended, reads them, and deletes them on request.
//!
//! The task that fires timers passes over their retention timers. So runs need no mark, and stay until they are archived.

use mainstay_api::RawHistory;
use mainstay_api::log::{Command, FireTimers, command::Op};
use mainstay_api::record::{
    ArchivalRecord, RunRecord, TimerRow, VisibilityRecord, timer_row::Kind,
};
use mainstay_api::temporal::enums::v1::{ArchivalState, NamespaceState};
use mainstay_base::{EntityKind, Knob, RunId};
use mainstay_engine::{EntityKey, Error};
use mainstay_runtime::Runtime;
use mainstay_shard::{METADATA_GROUP, Shard, slot_of_timer};
use mainstay_storage::StorageError;
use prost::Message;

use crate::node::Node;
use crate::routing::propose::{self, Proposal};
use crate::routing::{metadata, reads};
use crate::service::Namespace;
use crate::state::NodeState;
use crate::state::archival::ArchivalBacklog;
use crate::{groups, lock, unreadable};

const DELETED_TOGETHER: Knob<usize> =
    Knob::new("archival: runs that an entry deletes", 128, &[1, 3]);

/// A closed run as it is archived.
#[derive(Clone, Debug)]
pub struct ExpiredRun {
    /// Its namespace.
    pub namespace: Namespace,
    /// Its row in the list of closed runs.
    pub row: VisibilityRecord,
    /// All of its events.
    pub history: RawHistory,
}

/// The next expired runs of a shard.
#[derive(Debug, Default)]
pub struct ExpiredRuns {
    /// Those to archive.
    pub runs: Vec<ExpiredRun>,
    /// Their retention timers, and those of runs that users have deleted.
    pub timers: Vec<TimerRow>,
    /// The last timer that was read, if there may be more.
    pub last: Option<TimerRow>,
    /// Why one of them cannot be read. It stays.
    pub unreadable: Option<String>,
}

/// The namespace of a retention timer that must wait for archival.
pub(crate) fn archiving_namespace(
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
        .max_by_key(|it| it.revision);
    let archiving = newest.filter(|it| {
        it.archival() == ArchivalState::Enabled && it.state() != NamespaceState::Deleted
    });
    let is_activity = || {
        row.workflow_id.starts_with(EntityKind::Activity.prefix())
            && matches!(run_of(shard, row), Ok(None))
    };
    Ok(archiving.filter(|_| !is_activity()))
}

fn run_of(
    shard: &Shard,
    timer: &TimerRow,
) -> Result<Option<(EntityKey, RunId, RunRecord)>, StorageError> {
    let entity = EntityKey {
        namespace_id: timer.namespace_id.clone(),
        workflow_id: timer.workflow_id.clone(),
    };
    let Ok(run) = timer.run_id.parse() else {
        return Ok(None);
    };
    Ok(shard.run(&entity, run)?.map(|record| (entity, run, record)))
}

/// None if there is nothing to archive.
fn read(
    shard: &Shard,
    namespace: Namespace,
    timer: &TimerRow,
) -> Result<Option<ExpiredRun>, StorageError> {
    let Some((entity, run, record)) = run_of(shard, timer)?.filter(|(.., it)| !it.is_deleted)
    else {
        return Ok(None);
    };
    let mut history = RawHistory::default();
    shard.history(
        &entity,
        run,
        1,
        record.next_event_id.max(1),
        false,
        &mut |(_, batch)| {
            history.events.extend(batch.events);
            true
        },
    )?;
    let (expected, got) = (record.next_event_id - 1, history.events.len() as i64);
    match shard.list_row(&timer.namespace_id, &timer.run_id)? {
        Some(row) if got == expected => Ok(Some(ExpiredRun {
            namespace,
            row,
            history,
        })),
        _ if run_of(shard, timer)?.is_none() => Ok(None),
        _ => Err(StorageError::Corrupt(format!(
            "expected a list row and {expected} events, got {got} events"
        ))),
    }
}

/// As in the index.
fn order(row: &TimerRow) -> (i64, &str, &str, &str) {
    (row.due_ns, &row.namespace_id, &row.workflow_id, &row.run_id)
}

impl<R: Runtime> Node<R> {
    /// Where histories are archived, as far as this node has applied it.
    #[must_use]
    pub fn archival_record(&self) -> Option<ArchivalRecord> {
        self.shard(METADATA_GROUP).ok()?.archival().ok()?
    }

    /// The same with every change that was acknowledged.
    ///
    /// # Errors
    /// If the metadata group is unavailable.
    pub async fn current_archival_record(&self) -> Result<Option<ArchivalRecord>, Error> {
        reads::catch_up(self, METADATA_GROUP).await?;
        self.shard(METADATA_GROUP)?.archival().map_err(unreadable)
    }

    /// Sets or removes that location.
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

    /// The shards whose expired runs this node archives now.
    #[must_use]
    pub fn archiving_shards(&self) -> Vec<u32> {
        let state = self.state();
        let is_enabled = state
            .registry
            .all()
            .iter()
            .any(|it| it.archival() == ArchivalState::Enabled);
        (1..self.group_count())
            .filter(|group| is_enabled && !self.is_held() && state.leads(*group))
            .collect()
    }

    /// Reads the runs that expired by `until_ns`, from the timer behind `after` on, until they have `bytes_max`. Blocks.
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
        let (shard, serving) = (self.shard(group)?, self.state().serving(group));
        let leadership = || groups::epoch_as_leader(self, group);
        let (isolated, before) = (shard.isolated_entities().map_err(unreadable)?, leadership());
        let (mut found, mut bytes) = (ExpiredRuns::default(), 0);
        let visit = &mut |timer: TimerRow| {
            if timer.due_ns > until_ns {
                return false;
            }
            let is_wanted = after.map(order) < Some(order(&timer))
                && serving.serves(slot_of_timer(&timer))
                && isolated.has(&timer.namespace_id, &timer.workflow_id) == Ok(false);
            let (true, Ok(Some(namespace))) =
                (is_wanted, archiving_namespace(self.state(), shard, &timer))
            else {
                return true;
            };
            match read(shard, namespace, &timer) {
                Ok(run) => {
                    let size = |run: &ExpiredRun| run.row.encoded_len() + run.history.encoded_len();
                    bytes += timer.encoded_len() + run.as_ref().map_or(0, size);
                    found.last = (bytes >= bytes_max).then(|| timer.clone());
                    found.runs.extend(run);
                    found.timers.push(timer);
                }
                Err(error) => {
                    found.unreadable = Some(format!(
                        "run {} of workflow {:?} cannot be read ({error}); repair or delete it",
                        timer.run_id, timer.workflow_id
                    ));
                }
            }
            found.last.is_none()
        };
        shard
            .timers_from(after.map_or(i64::MIN, |row| row.due_ns), visit)
            .map_err(unreadable)?;
        // A replica that is being replaced lacks rows, and its runs would count as deleted.
        let is_sound =
            before.is_some() && leadership() == before && !groups::is_quarantined(self, group);
        Ok(if is_sound {
            found
        } else {
            ExpiredRuns::default()
        })
    }

    /// Fires retention timers whose runs are archived.
    ///
    /// # Errors
    /// If this node no longer leads the shard, or it is unavailable.
    pub async fn delete_expired(&self, group: u32, timers: Vec<TimerRow>) -> Result<(), Error> {
        let shard = self.shard(group)?;
        for chunk in timers.chunks(DELETED_TOGETHER.get()) {
            let (mut rows, mut before) = (chunk.to_vec(), usize::MAX);
            // An entry stops at its limit of written bytes.
            while (1..before).contains(&rows.len()) {
                let op = Some(Op::FireTimers(FireTimers {
                    rows: rows.clone(),
                    ..FireTimers::default()
                }));
                propose::propose_here(
                    self,
                    group,
                    Command {
                        op,
                        ..Command::default()
                    },
                    Proposal::default(),
                )
                .await?;
                before = rows.len();
                rows.retain(|row| matches!(run_of(shard, row), Ok(Some(_))));
            }
        }
        Ok(())
    }

    /// Records the backlog for the status and the metrics.
    pub fn note_archival(&self, backlog: ArchivalBacklog) {
        let notice = backlog.notice();
        let earlier = std::mem::replace(&mut *lock(&self.state().archival), backlog);
        if let (None, Some(notice)) = (earlier.problem, notice) {
            tracing::warn!(component = "archival", "{notice}");
        }
    }
}
