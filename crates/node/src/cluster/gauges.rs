//! Gauges that are set only just before they are read: groups, task queues, stores and the disk budget.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mainstay_consensus::Group;
use mainstay_runtime::Runtime;
use mainstay_shard::METADATA_GROUP;
use mainstay_storage::StoreFigures;
use metrics::gauge;

use crate::backup::archived_log::archived_until;
use crate::backup::restore_point::last_backup;
use crate::cluster::set_aside;
use crate::node::Node;
use crate::resources::APPLY_BATCH_BYTES;

impl<R: Runtime> Node<R> {
    /// Sets every gauge to its current value. It takes milliseconds, and is meant to be called before the metrics are read.
    /// `allocated` is what the Rust code of the process has on the heap, in bytes.
    pub fn set_gauges(&self, allocated: f64) {
        set_groups(self);
        set_queues(self);
        set_stores(self, allocated);
        set_cluster(self);
        set_backups(self);
        gauge!("mainstay_retention_delay_seconds").set(retention_delay_s(self) as f64);
        gauge!("mainstay_namespaces").set(self.state().registry.all().len() as f64);
    }
}

fn set_cluster<R: Runtime>(node: &Node<R>) {
    // A single node has no record of members, and counts as one.
    let cluster = node.state().members.now();
    let members = cluster
        .members
        .iter()
        .filter(|member| !member.removed)
        .count()
        .max(1);
    let alive = if node.is_single_node() {
        1
    } else {
        mainstay_shard::live(&cluster).count()
    };

    gauge!("mainstay_cluster_members_alive").set(alive as f64);
    gauge!("mainstay_cluster_members").set(members as f64);
    gauge!("mainstay_alarms").set(node.evidence().alarms().len() as f64);
    gauge!("mainstay_cluster_epoch").set(cluster.epoch as f64);
}

/// Sets the gauges of backups, the archive, the fence and archival.
fn set_backups<R: Runtime>(node: &Node<R>) {
    let last_backup_s = last_backup(node).map_or(0, |backup| backup.taken_ns / 1_000_000_000);
    gauge!("mainstay_last_backup_timestamp_seconds").set(last_backup_s as f64);

    let archived_until_s = archived_until(node) / 1_000_000_000;
    gauge!("mainstay_archive_timestamp_seconds").set(archived_until_s as f64);

    let is_fenced = node.state().holds.active_fence().is_some();
    gauge!("mainstay_cluster_fenced").set(u8::from(is_fenced));

    // If no run is due for archival, the lag is 0.
    let oldest_due_ns = crate::lock(&node.state().archival)
        .oldest_due_ns
        .unwrap_or(i64::MAX);
    let lag_ns = node.now().as_nanos().saturating_sub(oldest_due_ns).max(0);
    gauge!("mainstay_archival_lag_seconds").set(lag_ns as f64 / 1e9);
}

/// By how many seconds the time that retention goes by is behind the node's clock.
fn retention_delay_s<R: Runtime>(node: &Node<R>) -> i64 {
    // The clock is read first, so that the time between the two readings does not count as a delay.
    let now = node.now();
    if node.0.clock.target_ns().is_none() {
        return 0;
    }
    (now - node.retention_time()).as_nanos().max(0) / 1_000_000_000
}

/// Sets the gauges of each Raft group, their totals, and those of admission control.
fn set_groups<R: Runtime>(node: &Node<R>) {
    let mut led_shards = 0;
    let mut set_aside = 0;

    for (readiness, group) in node.readiness().into_iter().zip(node.groups()) {
        let number = readiness.group;
        let is_ready = readiness.problem.is_none();
        let metrics = group.metrics();
        let last = metrics.last.unwrap_or_default();
        let applied = metrics.applied.unwrap_or_default();

        let is_led = node.state().leads(number);
        led_shards += u32::from(is_led && number != METADATA_GROUP);
        set_aside += set_aside::of_group(node, number).count;

        let label = [("group", number.to_string())];
        gauge!("mainstay_raft_term", &label).set(metrics.term as f64);
        gauge!("mainstay_raft_leader", &label).set(f64::from(u8::from(is_led)));
        gauge!("mainstay_raft_has_leader", &label).set(f64::from(u8::from(is_ready)));
        gauge!("mainstay_raft_last_log_index", &label).set(last as f64);
        gauge!("mainstay_raft_commit_index", &label)
            .set(metrics.committed.unwrap_or_default() as f64);
        gauge!("mainstay_raft_applied_index", &label).set(applied as f64);
        gauge!("mainstay_raft_lag_entries", &label).set(last.saturating_sub(applied) as f64);
        gauge!("mainstay_raft_snapshot_index", &label)
            .set(metrics.snapshot.unwrap_or_default() as f64);
        gauge!("mainstay_raft_purged_index", &label).set(metrics.purged.unwrap_or_default() as f64);
        gauge!("mainstay_raft_pending_proposals", &label).set(metrics.pending as f64);
    }

    let (queued_commands, window) = node.state().command_limiter.queued_and_limit();
    let (queued_lists, _) = node.state().list_limiter.queued_and_limit();
    gauge!("mainstay_admission_waiting").set((queued_commands + queued_lists) as f64);
    gauge!("mainstay_admission_window").set(window as f64);
    gauge!("mainstay_workflows_set_aside").set(set_aside as f64);
    gauge!("numshards_gauge", "service_name" => "history").set(f64::from(led_shards));
}

fn set_queues<R: Runtime>(node: &Node<R>) {
    let dispatch = &node.state().dispatch;
    dispatch.queues.report(dispatch.backlogs(node.now()));

    let mut limited_queues = Vec::new();
    for (key, limit) in dispatch.own_limits() {
        if let Some(namespace) = node.state().registry.by_id(&key.namespace_id) {
            let usage = dispatch.permit_usage(&key);
            limited_queues.push(((namespace.name.clone(), key.name), limit, usage));
        }
    }
    node.state().meter.queue_limits.report(&limited_queues);

    let (queues, tasks, pollers) = dispatch.sizes();
    gauge!("loaded_task_queue_count", "service_name" => "matching").set(queues as f64);
    gauge!("mainstay_matching_tasks").set(tasks as f64);
    gauge!("mainstay_matching_pollers").set(pollers as f64);
}

fn set_stores<R: Runtime>(node: &Node<R>, allocated: f64) {
    let figures = [node.0.stores.log.figures(), node.0.stores.state.figures()];
    for (store, figures) in ["log", "state"].into_iter().zip(&figures) {
        set_store(store, figures);
    }
    set_resources(node, &figures, allocated);

    let room = match node.0.disk.room() {
        i64::MAX => f64::INFINITY,
        bytes => bytes as f64,
    };
    gauge!("mainstay_disk_room_bytes").set(room);
    gauge!("mainstay_disk_used_bytes").set(node.0.disk.usage().both().used as f64);
    gauge!("mainstay_state_unflushed_bytes")
        .set(node.state().unflushed_bytes.load(Ordering::Relaxed) as f64);
}

/// Sets the RocksDB gauges of one store. `store` is the value of their label.
fn set_store(store: &'static str, figures: &StoreFigures) {
    let values = [
        ("mainstay_rocksdb_live_data_bytes", figures.live_bytes),
        ("mainstay_rocksdb_sst_bytes", figures.table_bytes),
        ("mainstay_rocksdb_blob_bytes", figures.blob_bytes),
        ("mainstay_rocksdb_memtable_bytes", figures.buffer_bytes),
        ("mainstay_rocksdb_block_cache_bytes", figures.cache_bytes),
        (
            "mainstay_rocksdb_block_cache_pinned_bytes",
            figures.cache_pinned_bytes,
        ),
        (
            "mainstay_rocksdb_block_cache_capacity_bytes",
            figures.cache_capacity_bytes,
        ),
        (
            "mainstay_rocksdb_table_readers_bytes",
            figures.readers_bytes,
        ),
        ("mainstay_rocksdb_estimated_keys", figures.keys),
        ("mainstay_rocksdb_l0_files", figures.first_level_files),
        (
            "mainstay_rocksdb_pending_compaction_bytes",
            figures.pending_compaction_bytes,
        ),
        (
            "mainstay_rocksdb_running_compactions",
            figures.running_compactions,
        ),
        ("mainstay_rocksdb_running_flushes", figures.running_flushes),
        (
            "mainstay_rocksdb_write_stopped",
            u64::from(figures.writes_stopped),
        ),
        (
            "mainstay_rocksdb_delayed_write_rate_bytes",
            figures.delayed_write_rate,
        ),
        (
            "mainstay_rocksdb_background_errors",
            figures.background_errors,
        ),
    ];

    for (name, value) in values {
        gauge!(name, "store" => store).set(value as f64);
    }
}

/// Sets the gauges that say what memory is used for, and that of outbound connections. `stores` are the figures of the
/// log and of the state, and `allocated` is the size of the Rust heap in bytes.
fn set_resources<R: Runtime>(node: &Node<R>, stores: &[StoreFigures; 2], allocated: f64) {
    let resources = node.resources();
    let state = node.state();
    let caches = resources.caches();
    let of_stores =
        |figure: fn(&StoreFigures) -> u64| stores.iter().map(figure).sum::<u64>() as usize;
    let (dirty, dirty_max) = node.0.write_back.bytes_and_limit();

    // Each part of the memory is its name, the bytes that it uses, and its share in bytes if it has one.
    let quotas = resources
        .memory_shares()
        .map(|(part, quota)| (part, quota.used(), Some(quota.capacity())));
    // Each batch that is being applied holds a clone of `state.applying`, so its reference count tells their number.
    let others = [
        (
            "log_cache",
            node.groups().map(Group::cached_log_bytes).sum(),
            Some(caches.log),
        ),
        ("row_cache", node.0.row_cache.bytes(), Some(caches.rows)),
        (
            "task_windows",
            state.task_windows.bytes(),
            Some(caches.tasks),
        ),
        (
            "waiting_calls",
            state.nexus.calls.bytes(),
            Some(caches.calls),
        ),
        ("workers", state.workers.bytes(), Some(caches.workers)),
        (
            "completion_pages",
            state.completion_pages.bytes(),
            Some(caches.completion_pages),
        ),
        ("dirty_rows", dirty, Some(dirty_max)),
        (
            "apply_batches",
            (Arc::strong_count(&state.applying) - 1) * APPLY_BATCH_BYTES.get(),
            None,
        ),
        (
            "block_cache",
            of_stores(|store| store.cache_bytes + store.readers_bytes),
            Some(of_stores(|store| store.cache_capacity_bytes)),
        ),
        ("write_buffers", of_stores(|store| store.buffer_bytes), None),
    ];

    // RocksDB's memory is counted among the parts, but is not on the Rust heap.
    let counted: usize = quotas.iter().chain(&others).map(|(_, used, _)| used).sum();
    let of_rocksdb =
        of_stores(|store| store.cache_bytes + store.readers_bytes + store.buffer_bytes);
    let rest = (
        "heap_other",
        (allocated as usize + of_rocksdb).saturating_sub(counted),
        None,
    );

    for (part, used, share) in quotas.into_iter().chain(others).chain([rest]) {
        gauge!("mainstay_memory_used_bytes", "part" => part).set(used as f64);
        if let Some(share) = share {
            gauge!("mainstay_memory_share_bytes", "part" => part).set(share as f64);
        }
    }

    gauge!("mainstay_outbound_connections").set(resources.outbound_connections.used() as f64);
}
