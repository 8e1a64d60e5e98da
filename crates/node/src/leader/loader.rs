//! The loader of a group: reads the tasks and messages in its rows into the leader's cache, a page at a time.
//!
//! A load is requested by a takeover, and whenever all tasks must be offered again: their queues have other owners, or an
//! suspended entity was resumed. Between two loads it refills the windows of calls (`state::group::call_windows`).

use std::time::Duration;

use mainstay_base::{Knob, sometimes};
use mainstay_consensus::let_others_run;
use mainstay_runtime::{Runtime, select2};
use mainstay_shard::{METADATA_GROUP, PageLimit, PagePosition};
use mainstay_storage::StorageError;

use crate::entities::speculative_tasks;
use crate::groups;
use crate::leader::row_scan::{PAGE_LIMIT, RowScan, ScanError, ignore_superseded};
use crate::node::Node;
use crate::state::group::Generation;

/// The pause before a load is repeated that found the replica unusable.
const RETRY_AFTER: Knob<Duration> =
    Knob::near("leader loader: retry after", Duration::from_millis(200));

/// Carries out the loads and refills of a group until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>, group: u32) {
    let Some(state) = node.state().group(group) else {
        return;
    };

    while !node.is_stopped() {
        if let Err(error) = load_if_requested(&node, group).await {
            groups::cannot_read(&node, group, &error);
        }
        if let Err(error) = refill_if_requested(&node, group).await {
            groups::cannot_read(&node, group, &error);
        }
        select2(state.load_requested.notified(), node.stopping()).await;
    }
}

/// Carries out the load that was requested last, unless it is superseded on its way.
pub(crate) async fn load_if_requested<R: Runtime>(
    node: &Node<R>,
    group: u32,
) -> Result<(), StorageError> {
    let locked = node.state().lock_group(group);
    let Some(generation) = locked.and_then(|mut locked| locked.begin_load()) else {
        return Ok(());
    };

    let loaded = load(node, group, generation).await;
    if matches!(loaded, Err(ScanError::Superseded)) {
        sometimes!("load: superseded before its end");
        retry_if_abandoned(node, group, generation).await;
    }
    ignore_superseded(loaded)
}

/// Refills the windows of calls that have room, if the cache is loaded.
async fn refill_if_requested<R: Runtime>(node: &Node<R>, group: u32) -> Result<(), StorageError> {
    let locked = node.state().lock_group(group);
    let Some(generation) = locked
        .filter(|locked| !locked.call_windows().hungry().is_empty())
        .and_then(|locked| locked.loaded_generation())
    else {
        return Ok(());
    };

    let refilled = refill_calls(node, group, generation).await;
    if matches!(refilled, Err(ScanError::Superseded)) {
        retry_if_abandoned(node, group, generation).await;
    }
    ignore_superseded(refilled)
}

/// Requests a load again if a load or a refill has ended early while its generation lasts.
///
/// A load also ends if the replica is unusable, as in a quarantine. That need not end the generation, and then no other
/// task would request the next load.
async fn retry_if_abandoned<R: Runtime>(node: &Node<R>, group: u32, generation: Generation) {
    let is_current = node.state().lock_generation(group, generation).is_some();
    if !is_current {
        return;
    }

    node.sleep(RETRY_AFTER.get()).await;
    if let Some(mut locked) = node.state().lock_generation(group, generation) {
        locked.request_load();
    }
}

/// Reads the tasks and messages of a group into its cache. Fails as superseded when the generation ends.
async fn load<R: Runtime>(
    node: &Node<R>,
    group: u32,
    generation: Generation,
) -> Result<(), ScanError> {
    let scan = RowScan::begin(node, group, generation)?;

    // Only entities have tasks and send messages, and they are in shards.
    if group != METADATA_GROUP {
        offer_tasks(&scan).await?;

        let is_outbox_loaded = scan.lock()?.outbox().is_loaded();
        if !is_outbox_loaded {
            load_outbox(&scan).await?;
        }
    }

    scan.lock()?.finish_load();
    Ok(())
}

/// Offers all tasks of a shard to their queues. Those that wait there already are ignored.
async fn offer_tasks<R: Runtime>(scan: &RowScan<'_, R>) -> Result<(), ScanError> {
    let RowScan { node, group, .. } = *scan;
    let dispatch = &node.state().dispatch;
    let owners_epoch = dispatch.owners().epoch;

    // Earlier withdrawals may still be on their way, and an earlier leader's notices about permits may have been lost.
    scan.lock()?.announce_load();
    dispatch.doubt_permits(group, node.now());

    let mut next = Some(PagePosition::FIRST);
    while let Some(position) = next {
        let page = scan.task_page(&position)?;
        let_others_run().await;
        scan.lock()?.load_tasks(page.rows, node.now());
        next = page.next;
    }

    let shards = node.state().slots.placement().serving().len() as u32;
    dispatch.tell_all_offered(group, shards, owners_epoch, node.now());
    Ok(speculative_tasks::offer_speculative_again(node, group)?)
}

/// Reads one page for each window of calls that has room. One that needs more wakes the loader again, so they take turns.
async fn refill_calls<R: Runtime>(
    node: &Node<R>,
    group: u32,
    generation: Generation,
) -> Result<(), ScanError> {
    let scan = RowScan::begin(node, group, generation)?;
    let hungry = scan.lock()?.call_windows().hungry().clone();

    for window in hungry {
        let Some(refill) = scan.lock()?.begin_refill(&window) else {
            continue;
        };

        let limit = PageLimit {
            rows: refill.room.min(PAGE_LIMIT.get().rows),
            ..PAGE_LIMIT.get()
        };
        let page = scan.shard.queue_page(&refill.first, limit)?;
        let_others_run().await;
        scan.lock()?.finish_refill(&window, page);
    }
    Ok(())
}

/// Files all messages of a shard in its outbox.
async fn load_outbox<R: Runtime>(scan: &RowScan<'_, R>) -> Result<(), ScanError> {
    let mut next = Some(PagePosition::FIRST);
    while let Some(position) = next {
        let page = scan.shard.message_page(&position, PAGE_LIMIT.get())?;
        let_others_run().await;
        scan.lock()?.load_messages(&page.rows);
        next = page.next;
    }
    Ok(())
}
