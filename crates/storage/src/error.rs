//! Why a store could not do what it was asked.

/// The disk failed, or what is stored on it is wrong. The caller cannot go on as if nothing had happened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// An I/O error, with the system's text.
    #[error("storage failed: {0}")]
    Io(String),
    /// The stored bytes are damaged: they are not what was written.
    #[error("stored data is corrupt: {0}")]
    Corrupt(String),
    /// Something that was acknowledged is not there any more, or what is there is another store's. The text names the file.
    #[error("{0}")]
    Lost(String),
    /// What was read is of another release than this one, mostly a later one. Nothing is damaged: that release can go on with it.
    #[error("{0}")]
    TooNew(String),
    /// A log operation that does not fit the log, such as entries that leave a gap. Nothing was written.
    #[error("log of group {group}: {reason}")]
    OutOfOrder {
        /// The group.
        group: u32,
        /// What does not fit.
        reason: String,
    },
    /// The write would pass the store's byte budget. Nothing was written.
    #[error("the store is full: {used} bytes used, {wanted} more wanted, {room} bytes of room")]
    Full {
        /// Bytes in use.
        used: u64,
        /// Bytes that were to be added.
        wanted: u64,
        /// Bytes that may still be added.
        room: u64,
    },
}
