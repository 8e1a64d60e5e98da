//! Reads of history: pages, long polls for new events, the close event alone, and newest first.
//!
//! Events stay encoded: a page is made of the stored bytes. As with Temporal, a page holds at most so many *batches*,
//! and a full page is followed by a token even if it was the last.
//!
//! Clients accept messages of 4 MiB by default, and a batch may be that large. So a page ends before a batch that would
//! make it too large, and inside of a batch that no message could hold. Only a single event may exceed the limit.
//!
//! The history of a reset run has parts: what it shares with the run before, and its own. Temporal reads one part after
//! the other until it has as many events as batches were asked for, so a page may end where a part does. This module
//! does the same.

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_api::record::{RunDetails, RunRecord};
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::limits::{self, GRPC_MESSAGE_SIZE_MAX};
use mainstay_base::{Knob, RunId, sometimes};
use mainstay_engine::{EntityKey, Error, outbound};
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::Shard;
use mainstay_storage::StorageError;

use crate::entities::run_waits::wait_for_run;
use crate::node::Node;
use crate::service::{HistoryPage, HistoryPosition, HistoryQuery, Namespace};
use crate::state::nexus::call_queues::Destination;
use crate::unreadable;

/// A page ends before the batch that would make it larger than this, unless that is its first.
const PAGE_BYTES: Knob<usize> = Knob::new("history: bytes of a page", 2 << 20, &[512, 4_096]);

/// How many bytes of events an answer may hold. The rest is for tokens, names and times.
const ANSWER_BYTES: Knob<usize> = Knob::new(
    "history: bytes of an answer",
    GRPC_MESSAGE_SIZE_MAX - (64 << 10),
    &[1_024, 8_192],
);

/// What a message adds to each event: a tag and a length.
const FRAME_BYTES: usize = 6;

/// Which part of a history to read, and how much of it.
#[derive(Default)]
pub(crate) struct Range {
    pub(crate) first: i64,
    /// Exclusive.
    pub(crate) end: i64,
    /// Whether the last page ended inside of the first batch of this one.
    pub(crate) inside_batch: bool,
    pub(crate) batches: usize,
    pub(crate) reverse: bool,
    /// The first events of the parts that resets added, in order. Empty if a page need not end where a part does.
    pub(crate) forks: Vec<i64>,
    /// Bytes of the other parts of the answer.
    pub(crate) beside: usize,
}

impl Range {
    /// The rest of the part that contains an event: where reading goes on, and where it must stop.
    fn part(&self, next: i64) -> (i64, i64) {
        let mut forks = self.forks.iter().copied();
        if self.reverse {
            let first = forks.rfind(|fork| *fork <= next).unwrap_or(self.first);
            (first.max(self.first), next + 1)
        } else {
            let end = forks.find(|fork| *fork > next).unwrap_or(self.end);
            (next, end.min(self.end))
        }
    }

    /// How many bytes of events still fit into the answer.
    fn room(&self) -> usize {
        ANSWER_BYTES.get().saturating_sub(self.beside)
    }
}

/// The result of a read.
pub(crate) struct EventPage {
    pub(crate) events: Vec<Bytes>,
    /// The next event to read.
    pub(crate) next: i64,
    /// The page is full. There may be more events.
    pub(crate) is_full: bool,
    /// Whether the page ends inside of a batch.
    pub(crate) inside_batch: bool,
    bytes: usize,
}

impl EventPage {
    /// Adds a batch to the page, or as much of it as fits.
    fn take(&mut self, first: i64, mut batch: Vec<Bytes>, range: &Range) {
        let size = |event: &Bytes| event.len() + FRAME_BYTES;
        let all: usize = batch.iter().map(size).sum();
        if !self.events.is_empty() && self.bytes + all > range.room().min(PAGE_BYTES.get()) {
            sometimes!("history: page cut at its byte limit");
            self.is_full = true;
            return;
        }
        let end = first.saturating_add(i64::try_from(batch.len()).unwrap_or(i64::MAX));
        // How many events of this batch the page before had.
        let (step, had) = if range.reverse {
            (-1, end - 1 - self.next)
        } else {
            (1, self.next - first)
        };
        let had = usize::try_from(had).unwrap_or(0);
        if range.reverse {
            batch.reverse();
        }
        for event in batch.into_iter().skip(had) {
            let bytes = self.bytes + size(&event);
            if !self.events.is_empty() && bytes > range.room() {
                (self.is_full, self.inside_batch) = (true, true);
                return;
            }
            self.bytes = bytes;
            self.next += step;
            self.events.push(event);
        }
        self.next = if range.reverse { first - 1 } else { end };
        self.is_full = self.bytes >= PAGE_BYTES.get();
    }

    /// Where the next page begins.
    pub(crate) fn position(&self, run: RunId, until_event_id: i64) -> HistoryPosition {
        HistoryPosition {
            inside_batch: self.inside_batch,
            ..HistoryPosition::page(run, self.next, until_event_id)
        }
    }
}

/// Finds the run that a client means, and reads its record.
pub(crate) fn read_run<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    run_id: &str,
) -> Result<(RunId, RunRecord), Error> {
    let current;
    let text = if run_id.is_empty() {
        let execution = node.shard(group)?.execution(entity).map_err(unreadable)?;
        current = execution.ok_or_else(|| unknown(entity))?.current_run_id;
        current.as_str()
    } else {
        run_id
    };
    let run: RunId = text.parse().map_err(|_| Error::invalid("Invalid RunId."))?;
    Ok((run, read_record(node, group, entity, run)?))
}

/// The record of a run. It includes a speculative workflow task, which only the leader's memory has.
pub(crate) fn read_record<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    run: RunId,
) -> Result<RunRecord, Error> {
    let (shard, begun) = (node.shard(group)?, R::Instant::now());
    let found = shard.run(entity, run).map_err(unreadable);
    node.state()
        .meter
        .reads
        .execution
        .ended(R::Instant::now() - begun, found.is_err());
    if let Some(mut record) = found? {
        let task = node.state().updates.task(entity, run);
        if let Some(task) = task.filter(|task| mainstay_engine::speculative::fits(&record, task)) {
            record.workflow_task = Some(task);
        }
        return Ok(record);
    }
    let id = &entity.workflow_id;
    let text =
        format!("workflow execution not found for workflow ID \"{id}\" and run ID \"{run}\"");
    Err(Error::not_found(text))
}

/// How a run began and what follows it.
pub(crate) fn read_details<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    run: RunId,
) -> Result<RunDetails, Error> {
    let found = node
        .shard(group)?
        .record(entity, &mainstay_engine::details_row(run))
        .map_err(unreadable)?;
    Ok(found.unwrap_or_default())
}

pub(crate) fn read_events<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    run: RunId,
    range: &Range,
) -> Result<EventPage, Error> {
    let next = if range.reverse {
        range.end - 1
    } else {
        range.first
    };
    let mut read = EventPage {
        events: Vec::new(),
        next,
        is_full: false,
        inside_batch: false,
        bytes: 0,
    };
    let (shard, begun) = (node.shard(group)?, R::Instant::now());
    let mut from = if range.inside_batch && !range.reverse {
        Some(batch_of(shard, entity, run, range.first).map_err(unreadable)?)
    } else {
        None
    };
    let done = loop {
        let (first, end) = range.part(read.next);
        let mut batches = 0;
        let visit = &mut |(first, batch): (i64, RawHistory)| {
            batches += 1;
            read.take(first, batch.events, range);
            read.is_full |= batches >= range.batches;
            !read.is_full
        };
        let from = from.take().unwrap_or(first);
        let done = shard
            .history(entity, run, from, end, range.reverse, visit)
            .map_err(unreadable);
        let is_last = if range.reverse {
            first == range.first
        } else {
            end == range.end
        };
        if done.is_err() || read.is_full || is_last {
            break done;
        }
        read.next = if range.reverse {
            read.next.min(first - 1)
        } else {
            read.next.max(end)
        };
        read.is_full = read.events.len() >= range.batches;
        if read.is_full {
            break done;
        }
    };
    node.state()
        .meter
        .reads
        .history
        .ended(R::Instant::now() - begun, done.is_err());
    read.events = read
        .events
        .into_iter()
        .map(mainstay_api::wire::readable_event)
        .collect();
    done.map(|()| read)
}

/// The events at which resets continued the history.
fn forks<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    run: RunId,
    record: &RunRecord,
) -> Result<Vec<i64>, Error> {
    let is_reset = record.last_reset_ns != 0;
    Ok(if is_reset {
        read_details(node, group, entity, run)?.forks
    } else {
        Vec::new()
    })
}

pub(crate) async fn read_history<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    query: HistoryQuery,
) -> Result<HistoryPage, Error> {
    let deadline = R::Instant::now() + query.timeout;
    let entity = EntityKey {
        namespace_id: namespace.id.clone(),
        workflow_id: query.execution.workflow_id.clone(),
    };
    let group = node.route(&entity);
    let run_id = query
        .position
        .as_ref()
        .map_or(query.execution.run_id.as_str(), |at| at.run_id.as_str());
    let (run, record) = read_run(node, group, &entity, run_id)?;
    if query.close_event_only {
        return close_event(node, group, &entity, run, &query, deadline).await;
    }
    if query.reverse {
        return reverse_page(node, group, &entity, run, &record, &query);
    }
    let waits = query.wait_new_event || query.position.as_ref().is_some_and(|at| at.wait);
    if !waits {
        return page(node, group, &entity, run, &record, &query);
    }
    awaited_page(node, group, &entity, run, &query, deadline).await
}

pub(crate) fn page<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    run: RunId,
    record: &RunRecord,
    query: &HistoryQuery,
) -> Result<HistoryPage, Error> {
    let at = query.position.clone().unwrap_or_default();
    // Not the end that the first page saw: a task that was unwritten then may have been written since, and must not be left out.
    let bound = record.next_event_id;
    let forks = forks(node, group, entity, run, record)?;
    let range = Range {
        first: at.event_id.max(1),
        end: bound,
        inside_batch: at.inside_batch,
        batches: page_size(query.page_size),
        forks,
        ..Range::default()
    };
    let mut read = read_events(node, group, entity, run, &range)?;
    let next = read.is_full.then(|| read.position(run, bound));
    if next.is_none() && read.next < bound {
        // The run may have been deleted since its record was read. A part must not pass for the whole history.
        read_record(node, group, entity, run)?;
    }
    if next.is_none() && !query.skip_unwritten {
        read.events.extend(mainstay_engine::unwritten(record));
    }
    Ok(HistoryPage {
        history: RawHistory {
            events: read.events,
        },
        next,
    })
}

fn reverse_page<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    run: RunId,
    record: &RunRecord,
    query: &HistoryQuery,
) -> Result<HistoryPage, Error> {
    let last = query
        .position
        .as_ref()
        .map_or(record.next_event_id - 1, |at| at.event_id);
    let forks = forks(node, group, entity, run, record)?;
    let batches = page_size(query.page_size);
    let range = Range {
        first: 1,
        end: last + 1,
        batches,
        reverse: true,
        forks,
        ..Range::default()
    };
    let read = read_events(node, group, entity, run, &range)?;
    let next = (read.is_full && read.next >= 1).then(|| read.position(run, 0));
    Ok(HistoryPage {
        history: RawHistory {
            events: read.events,
        },
        next,
    })
}

/// A page after the position. If there are no events yet, the call waits for them. An open run always has a next page.
async fn awaited_page<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    run: RunId,
    query: &HistoryQuery,
    deadline: R::Instant,
) -> Result<HistoryPage, Error> {
    let at = query.position.clone().unwrap_or_default();
    let (first, inside_batch) = (at.event_id.max(1), at.inside_batch);
    let wait = node.state().watchers.register(entity.clone(), run);
    let page = wait_for_run(node, wait, deadline, || {
        let record = read_record(node, group, entity, run)?;
        let (end, forks) = (
            record.next_event_id,
            forks(node, group, entity, run, &record)?,
        );
        let batches = page_size(query.page_size);
        let range = Range {
            first,
            end,
            inside_batch,
            batches,
            forks,
            ..Range::default()
        };
        let read = read_events(node, group, entity, run, &range)?;
        let open = is_open(&record);
        let next = (open || read.next < record.next_event_id).then(|| HistoryPosition {
            wait: true,
            ..read.position(run, 0)
        });
        Ok((!read.events.is_empty() || !open).then_some(HistoryPage {
            history: RawHistory {
                events: read.events,
            },
            next,
        }))
    });
    Ok(page.await?.unwrap_or_else(|| {
        sometimes!("history: long poll ended without events");
        HistoryPage {
            history: RawHistory::default(),
            next: Some(HistoryPosition::long_poll(run, first)),
        }
    }))
}

async fn close_event<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    run: RunId,
    query: &HistoryQuery,
    deadline: R::Instant,
) -> Result<HistoryPage, Error> {
    let wait = node.state().close_watchers.register(entity.clone(), run);
    let waits = query.wait_new_event || query.position.as_ref().is_some_and(|at| at.wait);
    let mut next = None;
    let events = wait_for_run(node, wait, deadline, || {
        let record = read_record(node, group, entity, run)?;
        // A paused run counts as closed for callers that do not wait: they get its last event, as with Temporal.
        // Callers that wait, wait for the real end.
        if !is_open(&record) || !waits && record.status() == Status::Paused {
            let range = Range {
                first: 1,
                end: record.next_event_id,
                batches: 1,
                reverse: true,
                ..Range::default()
            };
            let mut read = read_events(node, group, entity, run, &range)?;
            read.events.truncate(1);
            return Ok(Some(read.events));
        }
        next = waits.then(|| HistoryPosition::long_poll(run, record.next_event_id));
        Ok(None)
    });
    Ok(match events.await? {
        Some(events) => HistoryPage {
            history: RawHistory { events },
            next: None,
        },
        None => HistoryPage {
            history: RawHistory::default(),
            next,
        },
    })
}

/// The first event of the batch that an event is in.
fn batch_of(
    shard: &Shard,
    entity: &EntityKey,
    run: RunId,
    event_id: i64,
) -> Result<i64, StorageError> {
    let mut found = event_id;
    shard.history(
        entity,
        run,
        1,
        event_id.saturating_add(1),
        true,
        &mut |(first, _)| {
            found = first;
            false
        },
    )?;
    Ok(found)
}

fn unknown(entity: &EntityKey) -> Error {
    Error::not_found(format!("workflow not found for ID: {}", entity.workflow_id))
}

fn is_open(record: &RunRecord) -> bool {
    matches!(record.status(), Status::Running | Status::Paused)
}

fn page_size(asked: usize) -> usize {
    if asked == 0 {
        limits::HISTORY_PAGE_MAX
    } else {
        asked.min(limits::HISTORY_PAGE_MAX)
    }
}

fn add_signal_backlinks<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    described: &mut api::DescribeWorkflowExecutionResponse,
) -> Result<(), Error> {
    let mut room =
        crate::routing::limits::of_namespace(node, &entity.namespace_id, node.level().now())
            .signal_backlinks_size as usize;
    let run = described
        .workflow_execution_info
        .as_ref()
        .and_then(|info| info.execution.as_ref()?.run_id.parse().ok());
    let Some(run) = run.filter(|_| room > 0) else {
        return Ok(());
    };
    let signals = node
        .shard(node.route(entity))?
        .read(|store| mainstay_engine::signal_request_ids(store, entity, run));
    for (id, info) in signals.map_err(unreadable)? {
        let Some(left) = room.checked_sub(id.len()) else {
            break;
        };
        room = left;
        described
            .workflow_extended_info
            .get_or_insert_default()
            .request_id_infos
            .insert(id, info);
    }
    Ok(())
}

/// Describes a workflow that this node leads.
pub(crate) fn describe_here<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run_id: &str,
) -> Result<api::DescribeWorkflowExecutionResponse, Error> {
    let shard = node.shard(node.route(entity))?;
    let tasks = node.state().updates.tasks(entity);
    let described =
        shard.read(|store| mainstay_engine::describe(store, entity, run_id, &tasks, node.now()));
    let mut described = described.map_err(unreadable)??;
    let is_blocked = |name: &str| {
        node.state()
            .nexus
            .calls
            .is_blocked(&Destination::new(&entity.namespace_id, name), node.now())
    };
    outbound::show_blocked(&mut described, is_blocked);
    add_signal_backlinks(node, entity, &mut described)?;
    // A few activities with large heartbeats would make a description that no message can hold.
    let mut bytes = 0;
    for activity in &mut described.pending_activities {
        let size = activity
            .heartbeat_details
            .as_ref()
            .map_or(0, prost::Message::encoded_len);
        if size > limits::BLOB_SIZE_MAX && bytes + size > limits::DESCRIBED_DETAILS_SIZE_MAX {
            activity.heartbeat_details = None;
        } else {
            bytes += size;
        }
    }
    Ok(described)
}
