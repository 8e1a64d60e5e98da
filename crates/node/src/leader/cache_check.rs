//! Compares the cache of each shard that this node leads with its rows, slowly and in the background.
//!
//! A cache that lacks a task or a message makes a workflow hang, and nothing else would notice. So a difference is
//! logged and counted, and the cache is loaded again. Each one is a bug.
//!
//! Rows are written before the effects of their entry change the cache, so the two differ all the time for a moment. A
//! difference counts only if it is still there when those effects were carried out. Sequences are never used twice, so a
//! row that exists before and after that wait has existed all along.

use std::time::Duration;

use mainstay_api::record::TaskRow;
use mainstay_base::Knob;
use mainstay_engine::MessageId;
use mainstay_runtime::Runtime;
use mainstay_shard::{Page, PagePosition, message_id, slot_of_task};
use mainstay_storage::StorageError;

use crate::groups;
use crate::leader::row_scan::{PAGE_LIMIT, RowScan, ScanError, ignore_superseded};
use crate::node::Node;
use crate::routing::reads;
use crate::state::group::LockedGroup;
use crate::state::task_windows::key_of_task;

/// The pause between two rounds over all shards.
const INTERVAL: Knob<Duration> = Knob::new(
    "leader cache: interval of checks",
    Duration::from_secs(300),
    &[Duration::from_secs(2), Duration::from_secs(10)],
);
/// The pause after each page, which keeps the check of a long backlog to a small share of one core.
const PAGE_PAUSE: Knob<Duration> = Knob::near(
    "leader cache: pause after a page",
    Duration::from_millis(50),
);

/// A row that the cache must have exactly if the store has it.
enum CachedRow {
    Task(Box<TaskRow>),
    Message(MessageId),
}

impl CachedRow {
    /// Whether the cache has this row. `None` if a leader keeps no list of such rows.
    fn is_in_cache(&self, locked: &LockedGroup<'_>) -> Option<bool> {
        match self {
            Self::Task(row) => locked.has_task(row),
            Self::Message(id) => Some(locked.outbox().contains(*id)),
        }
    }

    fn is_in_store<R: Runtime>(&self, scan: &RowScan<'_, R>) -> Result<bool, StorageError> {
        match self {
            Self::Task(row) => Ok(scan.shard.task(row)?.is_some()),
            Self::Message(id) => Ok(scan.shard.message(*id)?.is_some()),
        }
    }

    /// Whether the cache may rightly lack this row. A task of a suspended entity leaves its queue when it is polled,
    /// and keeps its row until the entity is resumed.
    fn may_be_withheld<R: Runtime>(&self, scan: &RowScan<'_, R>) -> Result<bool, StorageError> {
        match self {
            Self::Task(row) => scan
                .shard
                .suspended_entities()?
                .has(&row.namespace_id, &row.workflow_id),
            Self::Message(_) => Ok(false),
        }
    }

    /// Names the row in a log message.
    fn describe(&self) -> String {
        match self {
            Self::Task(row) => format!("task {} of queue {:?}", row.sequence, row.task_queue),
            Self::Message(id) => format!("message {} of slot {}", id.sequence, id.source_slot),
        }
    }
}

/// Checks all shards in turn until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while node.every(INTERVAL.get()).await {
        for group in 1..node.group_count() {
            if let Err(error) = ignore_superseded(check_shard(&node, group).await) {
                groups::cannot_read(&node, group, &error);
            }
        }
    }
}

/// Checks a message of the outbox whose row a delivery did not find. Usually the entry that deleted it is being applied.
/// Returns whether that is settled; otherwise the delivery should wait before it tries again.
pub(super) async fn check_missing_message<R: Runtime>(
    node: &Node<R>,
    group: u32,
    id: MessageId,
) -> bool {
    let Ok(scan) = begin_scan(node, group) else {
        return false;
    };
    check_are_stored(&scan, vec![CachedRow::Message(id)])
        .await
        .is_ok()
}

/// Begins a scan of a group. Fails as superseded unless this node leads the group and has loaded its cache.
fn begin_scan<R: Runtime>(node: &Node<R>, group: u32) -> Result<RowScan<'_, R>, ScanError> {
    let locked = node.state().lock_group(group);
    let generation = locked.and_then(|locked| locked.loaded_generation());
    RowScan::begin(node, group, generation.ok_or(ScanError::Superseded)?)
}

/// Runs all checks on one shard, up to the first difference.
async fn check_shard<R: Runtime>(node: &Node<R>, group: u32) -> Result<(), ScanError> {
    let scan = begin_scan(node, group)?;

    check_served_slots(&scan).await?;
    check_message_rows(&scan).await?;
    check_task_rows(&scan).await?;
    check_offered_tasks(&scan).await?;

    node.state().meter.shards.cache_checks.increment(1);
    Ok(())
}

/// The cache must serve the same slots as the rows say.
async fn check_served_slots<R: Runtime>(scan: &RowScan<'_, R>) -> Result<(), ScanError> {
    let stored = scan.shard.serving()?;
    if scan.lock()?.serving().serves_same_slots(&stored) {
        return Ok(());
    }

    // If an entry has changed them, its effect ends the generation.
    await_effects(scan).await?;
    Err(report_mismatch(scan, "the served slots differ"))
}

/// Each message row must be in the outbox. Deliveries notice the opposite themselves.
async fn check_message_rows<R: Runtime>(scan: &RowScan<'_, R>) -> Result<(), ScanError> {
    let serving = scan.lock()?.serving();

    check_pages_are_cached(scan, |position| {
        let page = scan.shard.message_page(position, PAGE_LIMIT.get())?;
        let ids = page.rows.iter().filter_map(message_id);
        let served = ids.filter(|id| serving.serves(id.source_slot));
        Ok(Page {
            rows: served.map(CachedRow::Message).collect(),
            next: page.next,
        })
    })
    .await
}

/// Each task row must be in a task window, or among the outbound calls.
async fn check_task_rows<R: Runtime>(scan: &RowScan<'_, R>) -> Result<(), ScanError> {
    let serving = scan.lock()?.serving();

    check_pages_are_cached(scan, |position| {
        let page = scan.task_page(position)?;
        let rows = page.rows.into_iter();
        let served = rows.filter(|row| serving.serves(slot_of_task(row)));
        Ok(Page {
            rows: served.map(|row| CachedRow::Task(Box::new(row))).collect(),
            next: page.next,
        })
    })
    .await
}

/// Looks for the rows of all pages in the cache, with a pause after each page.
async fn check_pages_are_cached<R: Runtime>(
    scan: &RowScan<'_, R>,
    read_page: impl Fn(&PagePosition) -> Result<Page<CachedRow>, ScanError>,
) -> Result<(), ScanError> {
    let mut next = Some(PagePosition::FIRST);
    while let Some(position) = next {
        let page = read_page(&position)?;
        check_are_cached(scan, page.rows).await?;

        scan.node.sleep(PAGE_PAUSE.get()).await;
        next = page.next;
    }
    Ok(())
}

/// Each offered task must have a row, or it takes the room of a spilled one in its window for ever.
async fn check_offered_tasks<R: Runtime>(scan: &RowScan<'_, R>) -> Result<(), ScanError> {
    let windows = &scan.node.state().task_windows;

    let mut next_sequence = 0;
    loop {
        let offered = windows.offered_from(scan.group, next_sequence, PAGE_LIMIT.get().rows);
        let Some(&(last_sequence, _)) = offered.last() else {
            return Ok(());
        };
        let rows = offered
            .iter()
            .map(|(sequence, queue)| CachedRow::Task(Box::new(key_of_task(queue, *sequence))));
        check_are_stored(scan, rows.collect()).await?;

        scan.node.sleep(PAGE_PAUSE.get()).await;
        next_sequence = last_sequence + 1;
    }
}

/// Reports the first of these rows, which were read from the store, that the cache lacks.
async fn check_are_cached<R: Runtime>(
    scan: &RowScan<'_, R>,
    rows: Vec<CachedRow>,
) -> Result<(), ScanError> {
    let suspects = missing_in_cache(scan, rows)?;
    if suspects.is_empty() {
        return Ok(());
    }

    // A suspect may have been added a moment ago, or deleted since it was read. An entry changes the cache only after
    // its rows are written, so wait for that.
    await_effects(scan).await?;
    for row in missing_in_cache(scan, suspects)? {
        // The cache may rightly lack a task of a suspended entity, whose tasks wait until it is resumed.
        if !row.is_in_store(scan)? || row.may_be_withheld(scan)? {
            continue;
        }

        // If its entity was resumed a moment ago, that effect has the cache loaded again, and nothing is reported.
        await_effects(scan).await?;
        return Err(report_mismatch(
            scan,
            &format!("{} is not in the cache", row.describe()),
        ));
    }
    Ok(())
}

/// Reports the first of these rows, which were found in the cache, that the store lacks.
async fn check_are_stored<R: Runtime>(
    scan: &RowScan<'_, R>,
    rows: Vec<CachedRow>,
) -> Result<(), ScanError> {
    let mut suspects = Vec::new();
    for row in rows {
        if !row.is_in_store(scan)? {
            suspects.push(row);
        }
    }
    if suspects.is_empty() {
        return Ok(());
    }

    // A suspect may have been deleted a moment ago. An entry changes the cache only after its rows are written, so wait
    // for that.
    await_effects(scan).await?;
    match first_in_cache(scan, suspects)? {
        Some(row) => Err(report_mismatch(
            scan,
            &format!("{} has no row", row.describe()),
        )),
        None => Ok(()),
    }
}

/// Those of these rows that the cache lacks.
fn missing_in_cache<R: Runtime>(
    scan: &RowScan<'_, R>,
    mut rows: Vec<CachedRow>,
) -> Result<Vec<CachedRow>, ScanError> {
    let locked = scan.lock()?;
    rows.retain(|row| row.is_in_cache(&locked) == Some(false));
    Ok(rows)
}

/// The first of these rows that the cache has.
fn first_in_cache<R: Runtime>(
    scan: &RowScan<'_, R>,
    rows: Vec<CachedRow>,
) -> Result<Option<CachedRow>, ScanError> {
    let locked = scan.lock()?;
    Ok(rows
        .into_iter()
        .find(|row| row.is_in_cache(&locked) == Some(true)))
}

/// Waits until the effects are carried out of all entries whose rows are written by now.
async fn await_effects<R: Runtime>(scan: &RowScan<'_, R>) -> Result<(), ScanError> {
    let written = groups::applied_position(scan.shard.applied())?;
    match reads::await_applied(scan.node, scan.group, written).await {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(ScanError::Superseded),
    }
}

/// Logs and counts a difference between the cache and the rows, and has the cache loaded again. Returns the error that
/// ends the check, which cannot go on with a new cache.
fn report_mismatch<R: Runtime>(scan: &RowScan<'_, R>, difference: &str) -> ScanError {
    let RowScan {
        node, group, shard, ..
    } = *scan;

    // What was read last may be of a snapshot that has been installed since.
    if let Err(superseded) = scan.lock() {
        return superseded;
    }

    node.state().meter.shards.cache_mismatches.increment(1);
    tracing::error!(
        component = "shard",
        "shard-id" = group,
        difference,
        "the leader's cache differs from its rows, and is loaded again; please report this as a bug"
    );

    match node.state().load(group, shard, node.now()) {
        Ok(()) => ScanError::Superseded,
        Err(error) => ScanError::Unreadable(error),
    }
}
