//! The two stores in a data directory.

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

/// What helps a node of a cluster. A backup of its directory would be an old copy.
pub const REJOIN: &str = "if the other nodes serve, start this one with an empty directory, and it is rebuilt from them. Keep \
                          this directory until `mainstay cluster check` is content: what no other node has is lost with it";

const LEVEL_EVERY: Duration = Duration::from_secs(1);

/// The stores of a starting node.
pub struct OpenStores {
    pub stores: Stores,
    /// None for data that is thrown away.
    pair: Option<Pair>,
}

/// Where the stores of a data directory are.
pub fn place(data: &Path) -> Place {
    Place {
        log: data.join("log"),
        state: data.join("state"),
        pair: data.join("stores"),
    }
}

/// Opens or creates the stores, with caches for so many bytes of memory.
pub fn open(data: &DataDirectory, memory: u64) -> Result<OpenStores, DataDirError> {
    let limits = resources::size_stores();
    mainstay_storage_rocksdb::limit_memory(memory);
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    tracing::info!(component = "process", cpus, "the process has {limits}");
    if let Some(problem) = limits.problem() {
        tracing::warn!(component = "process", "{problem}");
    }
    let is_member = !data.identity().name.is_empty();
    let failed = |source| DataDirError::Stores {
        path: data.path().into(),
        is_cluster_node: is_member,
        source,
    };
    if data.is_temporary() {
        // It is not kept after a crash, so its log need not wait for the disk.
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
    let place = place(data.path());
    if place.has_damaged_note() {
        tracing::warn!(path = %place.pair.display(), "the file is damaged, so nobody knows whether the log has lost its end; it is written anew");
    }
    let pair = if is_member {
        salvage::open(&place, data.identity())
    } else {
        Pair::open(place)
    }
    .map_err(failed)?;
    Ok(OpenStores {
        stores: Stores {
            log: pair.log.clone(),
            state: pair.state.clone(),
        },
        pair: Some(pair),
    })
}

impl OpenStores {
    /// Where the node keeps its alarms, and checkpoints of its state.
    pub fn evidence(&self, data: &DataDirectory) -> Arc<dyn EvidenceStore> {
        let state = self.pair.as_ref().map(|pair| Arc::downgrade(&pair.state));
        Arc::new(EvidenceFiles::new(data.path(), state.unwrap_or_default()))
    }

    /// The node has started, so the stores belong together. From now on a lost end of the log is noticed.
    pub fn started(&self, level: Arc<FeatureLevel>) {
        if let Some(pair) = &self.pair {
            TokioRuntime::spawn_supervised(
                "compression switch",
                allow_zstd(Arc::downgrade(&pair.state), level),
            );
        }
        let noted = self.pair.as_ref().map_or(Ok(()), Pair::started);
        if let Err(error) = noted {
            tracing::warn!(%error, "a lost end of the log would not be noticed at the next start");
        }
    }
}

/// Waits until no release that lacks Zstandard can open the directory any more.
async fn allow_zstd(state: Weak<RocksState>, level: Arc<FeatureLevel>) {
    while level.now() < features::ZSTD_TABLES {
        tokio::time::sleep(LEVEL_EVERY).await;
    }
    if let Ok(Some(Err(error))) =
        tokio::task::spawn_blocking(move || state.upgrade().map(|it| it.allow_zstd())).await
    {
        tracing::warn!(component = "storage", %error, "old rows may take more disk space until the next start");
    }
}
