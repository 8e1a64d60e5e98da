//! Makes the stores of a new cluster out of a backup.

use std::path::Path;

use mainstay_api::record::RestoredRecord;
use mainstay_node::FirstNode;

use crate::read::Blocks;
use crate::{Key, Manifest, Problem};

/// Fills the stores of a new cluster's first node from the files of a backup. Each Raft group gets its rows, and a
/// log that begins after them.
///
/// # Errors
/// If the backup cannot be read, or the stores cannot be written or are not empty. Then they are of no use.
pub fn restore(directory: &Path, key: Option<&Key>, first: FirstNode<'_>) -> Result<(), Problem> {
    let (manifest, cipher) = Manifest::open(directory, key)?;
    if let (Some(sealed), None) = (&manifest.sealed, &cipher) {
        return Err(Problem::NeedsKey {
            path: directory.to_path_buf(),
            key: sealed.key.clone(),
        });
    }

    let origin = RestoredRecord {
        cluster_id: manifest.cluster.clone(),
        taken_ns: manifest.taken_ns,
        ..RestoredRecord::default()
    };
    for group in &manifest.groups {
        let mut blocks = Blocks::open(directory, group, cipher.as_ref())?;
        while let Some(rows) = blocks.next()? {
            first.take(rows)?;
        }
        first.begin(group.group, group.applied, &origin)?;
    }

    Ok(first.finish()?)
}
