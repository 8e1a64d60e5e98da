//! Archival, as in Temporal: histories move to an object store when their retention ends. This is unrelated to
//! [`crate::archive`], the continuous backup, whose object format it shares.
//!
//! ```text
//! mainstay-archival                                 says what this is, and which key it needs
//! NAME-HASH/NAMESPACE_ID/DAY.HASH.attributes        the types of the namespace's search attributes
//! NAME-HASH/NAMESPACE_ID/DAY/BATCH.histories        the events and descriptions of runs that closed on that day
//! NAME-HASH/NAMESPACE_ID/DAY/BATCH.rows             their list rows; written last, so without it the batch does not count
//! NAME-HASH/NAMESPACE_ID/DAY/HASH.index             which batches have which runs; readers write it, and can do without
//! ```
//!
//! A batch is named by its last and first close time and a random number. A run may be in several.

mod filter;
mod list;
mod location;
mod lookup;
mod run;
mod service;
mod source;
mod uploader;

use std::sync::Arc;

use mainstay_api::record::ArchivalRecord;

pub use filter::parse_filter;
pub use list::ListPosition;
pub use location::{Location, NamespaceFolder};
pub use source::ArchivalSource;

use crate::archiver::OpenStore;
use crate::{Key, Problem};

/// The archival of one node: it writes the expired runs of the shards that the node leads, and reads all.
pub struct Archival {
    node: Arc<dyn ArchivalSource>,
    open_store: OpenStore,
}

impl Archival {
    /// Creates the archival of a node. `open_store` opens the object store at an address.
    #[must_use]
    pub fn new(node: Arc<dyn ArchivalSource>, open_store: OpenStore) -> Self {
        Self { node, open_store }
    }

    /// Opens the location that a record names and reads its key file, without a request to the store.
    fn open(&self, record: &ArchivalRecord) -> Result<Location, Problem> {
        let key = if record.key_file.is_empty() {
            None
        } else {
            Some(Key::read(record.key_file.as_ref())?)
        };
        let store = (self.open_store)(&record.address)?;
        Ok(Location::new(store, key, self.node.memory()))
    }

    /// Opens the location that is configured, as far as this node has applied the settings.
    fn location(&self) -> Result<Location, Problem> {
        self.open(&self.node.archival_record().ok_or(Problem::ArchivalOff)?)
    }
}
