//! Opens the log store and the state store of a data directory.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstay_base::features;
use mainstay_node::{EvidenceStore, FeatureLevel, Stores};
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_storage_rocksdb::{Pair, Place, RocksLog, RocksState};

use super::evidence::EvidenceFiles;
use super::{DataDirError, DataDirectory, resources, salvage};

/// The remedy for a cluster node whose data is damaged. A backup of its directory would be stale.
pub const REJOIN: &str = "if the other nodes serve, start this one with an empty directory, and it is rebuilt from them. Keep \
                          this directory until `mainstay cluster check` is content: what no other node has is lost with it";

/// How often [`allow_zstd`] checks the feature level.
const LEVEL_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The stores of a starting node.
pub struct OpenStores {
    pub stores: Stores,
    /// `None` for a temporary directory, whose stores need not survive a restart.
    pair: Option<Pair>,
}

/// The paths of a data directory's stores.
pub fn place(data: &Path) -> Place {
    Place {
        log: data.join("log"),
        state: data.join("state"),
        pair: data.join("stores"),
    }
}

/// Opens or creates the stores, with caches that are sized for a process with `memory` bytes.
pub fn open(data: &DataDirectory, memory: u64) -> Result<OpenStores, DataDirError> {
    let limits = resources::size_stores();
    mainstay_storage_rocksdb::limit_memory(memory);

    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    tracing::info!(component = "process", cpus, "the process has {limits}");
    if let Some(problem) = limits.problem() {
        tracing::warn!(component = "process", "{problem}");
    }

    let is_cluster_node = !data.identity().name.is_empty();
    let failed = |source| DataDirError::Stores {
        path: data.path().into(),
        is_cluster_node,
        source,
    };

    if data.is_temporary() {
        // A temporary directory is not reused after a crash, so its log need not wait for the disk.
        let log = RocksLog::open_unsynced(&data.log()).map_err(failed)?;
        let state = RocksState::open(&data.state()).map_err(failed)?;
        return Ok(OpenStores {
            stores: Stores {
                log: Arc::new(log),
                state: Arc::new(state),
            },
            pair: None,
        });
    }

    // The pair file ties the two stores together: it records their ids, and how far the log was synced.
    let place = place(data.path());
    if place.has_damaged_note() {
        tracing::warn!(path = %place.pair.display(), "the file is damaged, so nobody knows whether the log has lost its end; it is written anew");
    }

    // Only a node with peers can replace a damaged state.
    let opened = if is_cluster_node {
        salvage::open(&place, data.identity())
    } else {
        Pair::open(place)
    };
    let pair = opened.map_err(failed)?;
    Ok(OpenStores {
        stores: Stores {
            log: pair.log.clone(),
            state: pair.state.clone(),
        },
        pair: Some(pair),
    })
}

impl OpenStores {
    /// The store of the node's alarms and of checkpoints of its state.
    pub fn evidence(&self, data: &DataDirectory) -> Arc<dyn EvidenceStore> {
        let state = self.pair.as_ref().map(|pair| Arc::downgrade(&pair.state));
        Arc::new(EvidenceFiles::new(data.path(), state.unwrap_or_default()))
    }

    /// Records that the node has started, which proves that the stores belong together. From now on, a lost end of the
    /// log is detected.
    pub fn started(&self, level: Arc<FeatureLevel>) {
        let Some(pair) = &self.pair else {
            return;
        };

        TokioRuntime::spawn_supervised(
            "compression switch",
            allow_zstd(Arc::downgrade(&pair.state), level),
        );
        if let Err(error) = pair.started() {
            tracing::warn!(%error, "a lost end of the log would not be noticed at the next start");
        }
    }
}

/// Lets the state use Zstandard once the feature level locks out every release that cannot read it.
async fn allow_zstd(state: Weak<RocksState>, level: Arc<FeatureLevel>) {
    while level.now() < features::ZSTD_TABLES {
        tokio::time::sleep(LEVEL_POLL_INTERVAL).await;
    }

    let allow = move || state.upgrade().map(|state| state.allow_zstd());
    if let Ok(Some(Err(error))) = tokio::task::spawn_blocking(allow).await {
        tracing::warn!(component = "storage", %error, "old rows may take more disk space until the next start");
    }
}
