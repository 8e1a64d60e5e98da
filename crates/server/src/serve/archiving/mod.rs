//! Continuous backup (log archiving). It runs on the leader of the metadata group; after a failover the next leader
//! continues where the archive ends.
//!
//! Three tasks run concurrently. [`restore_points`] creates a restore point every few seconds. [`log_upload`] uploads
//! the log between them, and waits while the object store is unreachable. [`full_copy`] copies all rows now and then.
//! Callers wait only for the milliseconds of a restore point's write barrier.

mod full_copy;
mod log_upload;
mod preflight;
mod restore_points;
mod status;

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::record::ArchiveRecord;
use mainstay_backup::Problem;
use mainstay_backup::archive::{Archive, End, checksum_of};
use mainstay_node::Service;
use mainstay_node_tokio::{Node, log_part};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::Failure;
use log_upload::LogUploader;
use restore_points::RestorePoints;
use status::StatusReporter;

/// How often the node checks whether it is still the archiver.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After something went wrong.
const AGAIN_AFTER: Duration = Duration::from_secs(5);
/// How long a replica may take to have what the archive has.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(10);

/// Archives the cluster whenever this node is to do it, until the task is aborted.
pub fn start(node: Node) -> JoinHandle<()> {
    tokio::spawn(async move {
        tokio::join!(run(node.clone()), preflight::watch(node));
    })
}

async fn run(node: Node) {
    loop {
        let Some(record) = node.archive_to_write() else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        let reporter = StatusReporter::new(&node, &record);
        let retry = async {
            while let Err(problem) = archive(node.clone(), &record, reporter.clone()).await {
                node.note_archived(None);
                reporter.problem(problem);
                sleep(AGAIN_AFTER).await;
            }
        };
        tokio::select! {
            () = retry => {}
            () = is_over(&node, &record) => {}
        }
        node.note_archived(None);
        // The problem too, or it would hide the status of the next leader.
        reporter.clear();
    }
}

/// Runs CPU-heavy work off the threads that serve calls.
async fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.map_err(|_| "the server is shutting down".into())
}

/// Returns when this node is no longer the archiver, or the archive was stopped or replaced.
async fn is_over(node: &Node, record: &ArchiveRecord) {
    while node.archive_to_write().is_some_and(|now| now.begun_ns == record.begun_ns) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Continues an archive until an error occurs.
async fn archive(node: Node, begun: &ArchiveRecord, reporter: Arc<StatusReporter>) -> Result<(), Failure> {
    // An earlier attempt may have opened it.
    let Some(record) = node.archive_to_write().filter(|now| now.begun_ns == begun.begun_ns) else { return Ok(()) };
    let sentence = |problem: Problem| problem.to_string();
    let (store, key) = preflight::store_and_key(&record).map_err(sentence)?;
    let opened = Archive::open(store, &Service::cluster_id(&node), key, !record.is_open).await;
    let (archive, copies, end) = opened.map_err(sentence)?;
    if let Some(end) = &end {
        check_not_diverged(&node, end).await?;
    }
    if !record.is_open {
        let open = ArchiveRecord { is_open: true, ..record.clone() };
        mainstay_node_tokio::put_archive(node.clone(), open).await.map_err(|error| error.to_string())?;
    }
    let points = Arc::new(RestorePoints::default());
    let keep = (record.keep_s > 0).then(|| Duration::from_secs(record.keep_s));
    let uploader = LogUploader::new(node.clone(), archive, (copies, end), keep, reporter.clone(), points.clone());
    tokio::select! {
        ended = uploader.run() => ended,
        () = points.run(&node, &reporter) => Ok(()),
    }
}

/// Checks that the archived log has not diverged from the cluster's. It has if the machines were rolled back to a
/// snapshot, or if a clone of them runs elsewhere; continuing would mix two histories.
async fn check_not_diverged(node: &Node, end: &End) -> Result<(), Failure> {
    let until = Instant::now() + CATCH_UP_WITHIN;
    let is_behind = |ends: &[u64]| {
        let place = |group: u32| ends.get(group as usize).copied().unwrap_or_default();
        end.groups.iter().find(|known| place(known.group) < known.upto).map(|known| known.group)
    };
    while let Some(group) = is_behind(&node.log_ends()) {
        if Instant::now() > until {
            return Err(format!(
                "the archive is ahead of shard {group}: the cluster's data was put back to an earlier time, or this node has not caught up yet. \
                 If it stays so, end this archive and begin another one elsewhere: mainstay backup stop"
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
    for known in end.groups.iter().filter(|known| known.last > 0) {
        let part = log_part(node.clone(), known.group, Some(known.last - 1), known.last).await;
        let part = part.map_err(|error| error.to_string())?;
        // It may be purged, or not applied yet.
        let Some(part) = part.filter(|part| !part.commands.is_empty()) else { continue };
        let command = mainstay_consensus::rows(part.commands).ok().and_then(|mut rows| rows.pop());
        if command.is_some_and(|(_, command)| checksum_of(&command) != known.xxh3) {
            return Err(format!(
                "the archive has another history of shard {}: the cluster's data was put back to an earlier time, or a copy of it runs \
                 elsewhere. End this archive and begin another one elsewhere: mainstay backup stop",
                known.group
            ));
        }
    }
    Ok(())
}
