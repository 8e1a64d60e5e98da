//! What a store reports for metrics.

/// The state of a store. A value that this kind of store does not have is 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreFigures {
    /// Bytes of data that are not deleted. An estimate.
    pub live_bytes: u64,
    /// Bytes of table files.
    pub table_bytes: u64,
    /// Bytes of the blob files, which hold large values.
    pub blob_bytes: u64,
    /// Bytes of deleted values in those files, if they are enough for the store to reclaim them.
    pub reclaimable_blob_bytes: u64,
    /// Deletions in tables, whose rows may still take space.
    pub tombstones: u64,
    /// Bytes in write buffers.
    pub buffer_bytes: u64,
    /// Bytes in the cache of blocks.
    pub cache_bytes: u64,
    /// Bytes of the cache that are in use and cannot be dropped now.
    pub cache_pinned_bytes: u64,
    /// The capacity of that cache in bytes.
    pub cache_capacity_bytes: u64,
    /// Bytes in memory for open tables, beside the cache.
    pub readers_bytes: u64,
    /// The number of keys. An estimate.
    pub keys: u64,
    /// The number of files in level 0. If there are too many, writes are slowed down.
    pub first_level_files: u64,
    /// Bytes that compaction still has to rewrite. An estimate.
    pub pending_compaction_bytes: u64,
    /// Compactions under way.
    pub running_compactions: u64,
    /// Flushes under way.
    pub running_flushes: u64,
    /// Whether writes wait for compaction.
    pub writes_stopped: bool,
    /// Bytes per second to which writes are slowed down; 0: they are not.
    pub delayed_write_rate: u64,
    /// Failures of work in the background since the store was opened.
    pub background_errors: u64,
}
