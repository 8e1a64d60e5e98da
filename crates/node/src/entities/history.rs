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
    /// How many batches the page may have.
    pub(crate) batches: usize,
    pub(crate) reverse: bool,
    /// The first events of the parts that resets added, in order. Empty if a page need not end where a part does.
    pub(crate) forks: Vec<i64>,
    /// Bytes of the other parts of the answer.
    pub(crate) beside: usize,
}

impl Range {
    /// The events that are left to read in the part that contains the event `next`: the first one, and the one behind the last.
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
    /// Adds a batch, whose first event has the id `first`, or as much of it as fits. A page always takes at least one
    /// event. `self.next` is the id of the next event to read, and `range.room()` is how many bytes the answer can
    /// hold.
    fn take(&mut self, first: i64, mut batch: Vec<Bytes>, range: &Range) {
        let size = |event: &Bytes| event.len() + FRAME_BYTES;
        let batch_bytes: usize = batch.iter().map(size).sum();
        let page_bytes_max = range.room().min(PAGE_BYTES.get());
        if !self.events.is_empty() && self.bytes + batch_bytes > page_bytes_max {
            sometimes!("history: page cut at its byte limit");
            self.is_full = true;
            return;
        }

        // The page before may have ended inside of this batch.
        let end = first.saturating_add(i64::try_from(batch.len()).unwrap_or(i64::MAX));
        let already_read = if range.reverse {
            end - 1 - self.next
        } else {
            self.next - first
        };
        let already_read = usize::try_from(already_read).unwrap_or(0);
        if range.reverse {
            batch.reverse();
        }

        // A page's first batch is cut only if no answer could hold it.
        for event in batch.into_iter().skip(already_read) {
            let bytes = self.bytes + size(&event);
            if !self.events.is_empty() && bytes > range.room() {
                self.is_full = true;
                self.inside_batch = true;
                return;
            }
            self.bytes = bytes;
            self.next += if range.reverse { -1 } else { 1 };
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

/// Finds the run that a client means, and reads its record. An empty `run_id` means the current run.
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
    let shard = node.shard(group)?;
    let begun = R::Instant::now();
    let stored = shard.run(entity, run).map_err(unreadable);
    let metrics = &node.state().meter.reads.execution;
    metrics.ended(R::Instant::now() - begun, stored.is_err());

    let Some(mut record) = stored? else {
        return Err(unknown_run(entity, run));
    };

    // The speculative task fits if the run is still open, has no other task, and has got no event since.
    if let Some(task) = node.state().updates.task(entity, run)
        && mainstay_engine::speculative::fits(&record, &task)
    {
        record.workflow_task = Some(task);
    }
    Ok(record)
}

/// How a run began and what follows it.
pub(crate) fn read_details<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    run: RunId,
) -> Result<RunDetails, Error> {
    let stored = node
        .shard(group)?
        .record(entity, &mainstay_engine::details_row(run))
        .map_err(unreadable)?;
    Ok(stored.unwrap_or_default())
}

/// Reads one page of a run's stored events.
pub(crate) fn read_events<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    run: RunId,
    range: &Range,
) -> Result<EventPage, Error> {
    let shard = node.shard(group)?;
    let begun = R::Instant::now();

    // Batches are stored under their first event, so a page that begins inside of one must read from its beginning.
    let batch_start = if range.inside_batch && !range.reverse {
        Some(batch_of(shard, entity, run, range.first).map_err(unreadable)?)
    } else {
        None
    };
    let page = read_parts(shard, entity, run, range, batch_start).map_err(unreadable);
    let metrics = &node.state().meter.reads.history;
    metrics.ended(R::Instant::now() - begun, page.is_err());

    let mut page = page?;
    page.events = page
        .events
        .into_iter()
        .map(mainstay_api::wire::readable_event)
        .collect();
    Ok(page)
}

/// Fills a page from one part of the history after the other. A new part begins at each event where a reset continued
/// the history. `batch_start` is where the first read begins, if that is before the range.
fn read_parts(
    shard: &Shard,
    entity: &EntityKey,
    run: RunId,
    range: &Range,
    mut batch_start: Option<i64>,
) -> Result<EventPage, StorageError> {
    let next = if range.reverse {
        range.end - 1
    } else {
        range.first
    };
    let mut page = EventPage {
        events: Vec::new(),
        next,
        is_full: false,
        inside_batch: false,
        bytes: 0,
    };

    loop {
        let (first, end) = range.part(page.next);
        let mut batches = 0;
        let visit = &mut |(first, batch): (i64, RawHistory)| {
            batches += 1;
            page.take(first, batch.events, range);
            page.is_full |= batches >= range.batches;
            !page.is_full
        };
        let from = batch_start.take().unwrap_or(first);
        shard.history(entity, run, from, end, range.reverse, visit)?;

        let is_last_part = if range.reverse {
            first == range.first
        } else {
            end == range.end
        };
        if page.is_full || is_last_part {
            return Ok(page);
        }

        // Between parts, Temporal compares the number of events, not of batches, with the page size.
        page.next = if range.reverse {
            page.next.min(first - 1)
        } else {
            page.next.max(end)
        };
        page.is_full = page.events.len() >= range.batches;
        if page.is_full {
            return Ok(page);
        }
    }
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
    if !is_reset {
        return Ok(Vec::new());
    }
    Ok(read_details(node, group, entity, run)?.forks)
}

/// Answers a request for history in any of its forms: the close event alone, newest first, a plain page, or a long poll.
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

    // This is read before any wait, since a run may be deleted as soon as it has closed.
    let nexus_context = if record.has_nexus_context {
        let details = read_details(node, group, &entity, run)?;
        details.nexus_context.map(Box::new)
    } else {
        None
    };

    let read = if query.close_event_only {
        close_event(node, group, &entity, run, &query, deadline).await?
    } else if query.reverse {
        reverse_page(node, group, &entity, run, &record, &query)?
    } else if is_long_poll(&query) {
        awaited_page(node, group, &entity, run, &query, deadline).await?
    } else {
        page(node, group, &entity, run, &record, &query)?
    };
    Ok(HistoryPage {
        nexus_context,
        ..read
    })
}

/// Whether the caller wants to wait for events, by its request or by its page token.
fn is_long_poll(query: &HistoryQuery) -> bool {
    query.wait_new_event || query.position.as_ref().is_some_and(|at| at.wait)
}

/// The page at the query's position, oldest first. The last page also has the events of a workflow task that are not stored yet.
pub(crate) fn page<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    run: RunId,
    record: &RunRecord,
    query: &HistoryQuery,
) -> Result<HistoryPage, Error> {
    let at = query.position.clone().unwrap_or_default();

    // The end is the current one, not the one that the first page saw: the events of a workflow task that were not
    // stored then may have been stored since, and must not be left out.
    let bound = record.next_event_id;
    // Forks are the events at which resets continued the history. They affect where a page ends.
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
        nexus_context: None,
    })
}

/// The page at the query's position, newest first.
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

    let has_more = read.is_full && read.next >= 1;
    if !has_more && read.next >= 1 {
        // The run may have been deleted since its record was read. A part must not pass for the whole history.
        read_record(node, group, entity, run)?;
    }

    // The 0 leaves the token without an end of the history, which only nodes of earlier releases go by.
    let next = has_more.then(|| read.position(run, 0));
    Ok(HistoryPage {
        history: RawHistory {
            events: read.events,
        },
        next,
        nexus_context: None,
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
    let first = at.event_id.max(1);

    let read_page = || {
        let record = read_record(node, group, entity, run)?;
        let range = Range {
            first,
            end: record.next_event_id,
            inside_batch: at.inside_batch,
            batches: page_size(query.page_size),
            forks: forks(node, group, entity, run, &record)?,
            ..Range::default()
        };
        let read = read_events(node, group, entity, run, &range)?;
        if read.events.is_empty() && is_open(&record) {
            return Ok(None);
        }

        let has_more = is_open(&record) || read.next < record.next_event_id;
        // The 0 leaves the token without an end of the history, since the next page may bring later events.
        let next = has_more.then(|| HistoryPosition {
            wait: true,
            ..read.position(run, 0)
        });
        Ok(Some(HistoryPage {
            history: RawHistory {
                events: read.events,
            },
            next,
            nexus_context: None,
        }))
    };

    let wait = node.state().watchers.register(entity.clone(), run);
    if let Some(page) = wait_for_run(node, wait, deadline, read_page).await? {
        return Ok(page);
    }

    sometimes!("history: long poll ended without events");
    Ok(HistoryPage {
        history: RawHistory::default(),
        next: Some(HistoryPosition::long_poll(run, first)),
        nexus_context: None,
    })
}

/// A page with only the event that closed the run. It is empty if the run is still open at the deadline, except that a
/// caller who does not wait gets the last event of a paused run.
async fn close_event<R: Runtime>(
    node: &Node<R>,
    group: u32,
    entity: &EntityKey,
    run: RunId,
    query: &HistoryQuery,
    deadline: R::Instant,
) -> Result<HistoryPage, Error> {
    let wait = node.state().close_watchers.register(entity.clone(), run);
    let waits = is_long_poll(query);

    // The token with which a caller that waits asks again if the time is up.
    let mut next = None;
    let events = wait_for_run(node, wait, deadline, || {
        let record = read_record(node, group, entity, run)?;
        // A paused run counts as closed for callers that do not wait: they get its last event, as with Temporal.
        // Callers that wait, wait for the real end.
        let has_ended = !is_open(&record) || (!waits && record.status() == Status::Paused);
        if has_ended {
            let range = Range {
                first: 1,
                end: record.next_event_id,
                batches: 1,
                reverse: true,
                ..Range::default()
            };
            let mut read = read_events(node, group, entity, run, &range)?;
            if read.events.is_empty() {
                // The run may have been deleted since its record was read, and then archival may have the event.
                read_record(node, group, entity, run)?;
            }
            read.events.truncate(1);
            return Ok(Some(read.events));
        }
        next = waits.then(|| HistoryPosition::long_poll(run, record.next_event_id));
        Ok(None)
    });

    Ok(match events.await? {
        Some(events) => HistoryPage {
            history: RawHistory { events },
            ..HistoryPage::default()
        },
        None => HistoryPage {
            next,
            ..HistoryPage::default()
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
    // The scan runs backwards from the event and stops at the first batch, which is the one that has the event.
    let mut batch_start = event_id;
    shard.history(
        entity,
        run,
        1,
        event_id.saturating_add(1),
        true,
        &mut |(first, _)| {
            batch_start = first;
            false
        },
    )?;
    Ok(batch_start)
}

fn unknown(entity: &EntityKey) -> Error {
    Error::not_found(format!("workflow not found for ID: {}", entity.workflow_id))
}

fn unknown_run(entity: &EntityKey, run: RunId) -> Error {
    let id = &entity.workflow_id;
    Error::not_found(format!(
        "workflow execution not found for workflow ID \"{id}\" and run ID \"{run}\""
    ))
}

fn is_open(record: &RunRecord) -> bool {
    matches!(record.status(), Status::Running | Status::Paused)
}

fn page_size(requested: usize) -> usize {
    if requested == 0 {
        limits::HISTORY_PAGE_MAX
    } else {
        requested.min(limits::HISTORY_PAGE_MAX)
    }
}

/// Adds the request ids of a run's signals to its description, as many as fit into the namespace's limit.
fn add_signal_backlinks<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    described: &mut api::DescribeWorkflowExecutionResponse,
) -> Result<(), Error> {
    let limits =
        crate::routing::limits::of_namespace(node, &entity.namespace_id, node.level().now());
    let mut room = limits.signal_backlinks_size as usize;
    if room == 0 {
        return Ok(());
    }
    let info = described.workflow_execution_info.as_ref();
    let Some(run) = info.and_then(|info| info.execution.as_ref()?.run_id.parse().ok()) else {
        return Ok(());
    };

    let shard = node.shard(node.route(entity))?;
    let signals = shard.read(|store| mainstay_engine::signal_request_ids(store, entity, run));
    for (id, info) in signals.map_err(unreadable)? {
        if id.len() > room {
            break;
        }
        room -= id.len();
        let extended = described.workflow_extended_info.get_or_insert_default();
        extended.request_id_infos.insert(id, info);
    }
    Ok(())
}

/// Describes a workflow that this node leads.
pub(crate) fn describe_here<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run_id: &str,
) -> Result<api::DescribeWorkflowExecutionResponse, Error> {
    let group = node.route(entity);
    let shard = node.shard(group)?;
    let tasks = node.state().updates.tasks(entity);
    let described =
        shard.read(|store| mainstay_engine::describe(store, entity, run_id, &tasks, node.now()));
    let mut described = match described {
        Ok(described) => described?,
        Err(fault) => {
            // These reads are no snapshot. Rows are missing if the run was deleted between them, which is no damage.
            read_run(node, group, entity, run_id)?;
            return Err(unreadable(fault));
        }
    };

    // Only the leader's memory says which outbound calls wait behind an open circuit breaker.
    let is_blocked = |name: &str| {
        node.state()
            .nexus
            .calls
            .is_blocked(&Destination::new(&entity.namespace_id, name), node.now())
    };
    outbound::show_blocked(&mut described, is_blocked);
    add_signal_backlinks(node, entity, &mut described)?;
    drop_excess_heartbeat_details(&mut described);

    ensure_not_deleted(shard, entity, &described)?;
    Ok(described)
}

/// Fails with "not found" if a closed run was deleted while it was described, since the description may then lack parts.
fn ensure_not_deleted(
    shard: &Shard,
    entity: &EntityKey,
    described: &api::DescribeWorkflowExecutionResponse,
) -> Result<(), Error> {
    let info = described.workflow_execution_info.as_ref();
    let closed = info.filter(|info| info.close_time.is_some());
    let Some(run) = closed.and_then(|info| info.execution.as_ref()?.run_id.parse().ok()) else {
        return Ok(());
    };

    match shard.run(entity, run).map_err(unreadable)? {
        Some(_) => Ok(()),
        None => Err(unknown_run(entity, run)),
    }
}

/// Leaves out large heartbeat details beyond a total size. A few of them would make a description that no message can hold.
fn drop_excess_heartbeat_details(described: &mut api::DescribeWorkflowExecutionResponse) {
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
}
