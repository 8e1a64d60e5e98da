//! Preflight check: every node tests whether it could write the archive, so that a missing key is reported before a
//! failover and another node can archive instead.
//!
//! An unreachable store is not a preflight error. It affects all nodes alike, and only the archiver retains the log
//! while it lasts.

use mainstay_api::record::ArchiveRecord;
use mainstay_runtime::Runtime;

use super::Archiver;
use crate::Problem;
use crate::archive::Archive;

/// Reports the result of each check to the node, forever.
pub async fn watch<R: Runtime>(archiver: &Archiver) {
    let Archiver { node, schedule, .. } = archiver;
    // Until the archive is open, only the leader reports on it, and `backup start` waits for that.
    let current = || node.archive_record().filter(|record| record.is_open);
    loop {
        let record = current();
        let found = match &record {
            Some(record) => find(archiver, record).await,
            None => None,
        };
        let pause = if found.is_some() { schedule.reopen_after() } else { schedule.preflight_every };
        node.note_archive_preflight_error(found.map(|problem| problem.to_string()));
        let changed = async {
            while current() == record {
                R::sleep(schedule.poll_every).await;
            }
        };
        let _changed = R::timeout(pause, changed).await;
    }
}

async fn find(archiver: &Archiver, record: &ArchiveRecord) -> Option<Problem> {
    let (store, key) = match archiver.store_and_key(record) {
        Ok(both) => both,
        Err(problem) => return Some(problem),
    };
    let cluster = archiver.node.cluster_id();
    let read = async { Archive::find(store, Some(&cluster), key).await?.copies().await };
    // The first one is a directory that this machine has for itself, as when a share is not mounted.
    read.await.err().filter(|problem| matches!(problem, Problem::NoArchive(_) | Problem::OtherKey { .. }))
}
