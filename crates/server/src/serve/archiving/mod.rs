//! Archives the cluster, on the node that leads its metadata group: one is enough, and the next leader goes on where the archive ends.
//!
//! Three things happen beside each other. Moments are found, whatever becomes of them ([`moments`]). The log between them is delivered, and
//! waits while the store is away ([`delivery`]). Now and then everything is copied ([`copying`]). None of it makes a caller wait, but for the
//! milliseconds in which the groups stand still for a moment.

mod copying;
mod delivery;
mod hindrance;
mod moments;
mod note;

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
use delivery::Delivery;
use moments::Moments;
use note::Note;

/// How often it is looked whether this node is still the one.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// After something went wrong.
const AGAIN_AFTER: Duration = Duration::from_secs(5);
/// How long a replica may take to have what the archive has.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(10);

/// Archives the cluster whenever this node is to do it, until the task is aborted.
pub fn start(node: Node) -> JoinHandle<()> {
    tokio::spawn(async move {
        tokio::join!(run(node.clone()), hindrance::watch(node));
    })
}

async fn run(node: Node) {
    loop {
        let Some(record) = node.archive_to_write() else {
            sleep(LOOK_EVERY).await;
            continue;
        };
        let note = Note::new(&node, &record);
        let insist = async {
            while let Err(problem) = archive(node.clone(), &record, note.clone()).await {
                node.note_archived(None);
                note.problem(problem);
                sleep(AGAIN_AFTER).await;
            }
        };
        tokio::select! {
            () = insist => {}
            () = is_over(&node, &record) => {}
        }
        node.note_archived(None);
        // Also a problem: it would be shown in place of what the next leader says.
        note.clear();
    }
}

/// Does something that takes a while, away from the threads that serve.
async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.map_err(|_| "the server is shutting down".into())
}

/// Returns when this node is not the one any more, or the cluster is to be archived elsewhere.
async fn is_over(node: &Node, record: &ArchiveRecord) {
    while node.archive_to_write().is_some_and(|now| now.begun_ns == record.begun_ns) {
        sleep(LOOK_EVERY).await;
    }
}

/// Goes on with an archive until something is wrong with it.
async fn archive(node: Node, begun: &ArchiveRecord, note: Arc<Note>) -> Result<(), Failure> {
    // An earlier attempt may have opened it.
    let Some(record) = node.archive_to_write().filter(|now| now.begun_ns == begun.begun_ns) else { return Ok(()) };
    let sentence = |problem: Problem| problem.to_string();
    let (store, key) = hindrance::store_and_key(&record).map_err(sentence)?;
    let opened = Archive::open(store, &Service::cluster_id(&node), key, !record.is_open).await;
    let (archive, copies, end) = opened.map_err(sentence)?;
    if let Some(end) = &end {
        belongs_to(&node, end).await?;
    }
    if !record.is_open {
        let open = ArchiveRecord { is_open: true, ..record.clone() };
        mainstay_node_tokio::put_archive(node.clone(), open).await.map_err(|error| error.to_string())?;
    }
    let moments = Arc::new(Moments::default());
    let keep = (record.keep_s > 0).then(|| Duration::from_secs(record.keep_s));
    let delivery = Delivery::new(node.clone(), archive, (copies, end), keep, note.clone(), moments.clone());
    tokio::select! {
        ended = delivery.run() => ended,
        () = moments.find(&node, &note) => Ok(()),
    }
}

/// Whether the log that was archived is the one of this cluster. It is not if the machines were put back to an earlier time, or if a copy of
/// them runs elsewhere: then two histories would be mixed.
async fn belongs_to(node: &Node, end: &End) -> Result<(), Failure> {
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
        sleep(LOOK_EVERY).await;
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
