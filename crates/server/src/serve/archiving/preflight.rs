//! Preflight check: every node tests whether it could write the archive, so that a missing key is reported before a
//! failover and another node can archive instead.
//!
//! An unreachable store is not a preflight error. It affects all nodes alike, and only the archiver retains the log
//! while it lasts.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::record::ArchiveRecord;
use mainstay_backup::archive::{Archive, Store};
use mainstay_backup::{Key, Problem};
use mainstay_node::Service;
use mainstay_node_tokio::Node;
use tokio::time::{sleep, timeout};

use super::{AGAIN_AFTER, POLL_INTERVAL};

/// The interval after a successful check. Object stores charge for each request.
const TRY_EVERY: Duration = Duration::from_secs(60);

/// Opens an archive's store and reads its key, without a request to the store.
pub fn store_and_key(record: &ArchiveRecord) -> Result<(Arc<dyn Store>, Option<Key>), Problem> {
    let key = (!record.key_file.is_empty()).then(|| Key::read(Path::new(&record.key_file))).transpose()?;
    Ok((mainstay_backup_store::open(&record.address, &|name| std::env::var(name).ok())?, key))
}

/// Reports the result of each check to the node, forever.
pub async fn watch(node: Node) {
    // Until the archive is open, only the leader reports on it, and `backup start` waits for that.
    let current = || node.archive_record().filter(|record| record.is_open);
    loop {
        let record = current();
        let found = match &record {
            Some(record) => find(record, &Service::cluster_id(&node)).await,
            None => None,
        };
        let pause = if found.is_some() { AGAIN_AFTER } else { TRY_EVERY };
        node.note_archive_preflight_error(found.map(|problem| problem.to_string()));
        let changed = async {
            while current() == record {
                sleep(POLL_INTERVAL).await;
            }
        };
        let _changed = timeout(pause, changed).await;
    }
}

async fn find(record: &ArchiveRecord, cluster: &str) -> Option<Problem> {
    let (store, key) = match store_and_key(record) {
        Ok(both) => both,
        Err(problem) => return Some(problem),
    };
    let read = async { Archive::find(store, Some(cluster), key).await?.copies().await };
    // The first one is a directory that this machine has for itself, as when a share is not mounted.
    read.await.err().filter(|problem| matches!(problem, Problem::NoArchive(_) | Problem::OtherKey { .. }))
}
