//! What archival needs of a node. It is a trait so that archival is compiled once for all runtimes.

use futures_util::future::BoxFuture;
use mainstay_api::record::{ArchivalRecord, TimerRow};
use mainstay_base::Timestamp;
use mainstay_engine::Error;
use mainstay_node::{ArchivalBacklog, ExpiredRuns, Node, Service};
use mainstay_runtime::{Quota, Runtime};

/// The node that archival runs on. Most methods are those of [`Node`] with the same name.
pub trait ArchivalSource: Send + Sync {
    /// The location, as far as the node has applied it.
    fn archival_record(&self) -> Option<ArchivalRecord>;
    /// The location, including every change that was acknowledged before this call.
    fn current_archival_record(&self) -> BoxFuture<'_, Result<Option<ArchivalRecord>, Error>>;
    /// Persists a new location.
    fn put_archival(&self, record: ArchivalRecord) -> BoxFuture<'_, Result<(), Error>>;
    /// The shards whose runs this node moves to archival now.
    fn shards_for_archival(&self) -> Vec<u32>;
    /// The feature level in force.
    fn feature_level(&self) -> u32;
    /// The time by which retention is counted.
    fn retention_time(&self) -> Timestamp;
    /// The next expired runs of a shard. Blocks.
    fn expired_runs(
        &self,
        group: u32,
        after: Option<&TimerRow>,
        until_ns: i64,
        bytes_max: usize,
    ) -> Result<ExpiredRuns, Error>;
    /// Deletes runs that are in archival.
    fn delete_expired(&self, group: u32, timers: Vec<TimerRow>)
    -> BoxFuture<'_, Result<(), Error>>;
    /// Records the backlog.
    fn note_archival(&self, backlog: ArchivalBacklog);
    /// The memory quota for the objects that archival reads and writes.
    fn memory(&self) -> Quota;
}

impl<R: Runtime> ArchivalSource for Node<R> {
    fn archival_record(&self) -> Option<ArchivalRecord> {
        Node::archival_record(self)
    }

    fn current_archival_record(&self) -> BoxFuture<'_, Result<Option<ArchivalRecord>, Error>> {
        Box::pin(Node::current_archival_record(self))
    }

    fn put_archival(&self, record: ArchivalRecord) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(Node::put_archival(self, record))
    }

    fn shards_for_archival(&self) -> Vec<u32> {
        Node::shards_for_archival(self)
    }

    fn feature_level(&self) -> u32 {
        Service::feature_level(self)
    }

    fn retention_time(&self) -> Timestamp {
        Node::retention_time(self)
    }

    fn expired_runs(
        &self,
        group: u32,
        after: Option<&TimerRow>,
        until_ns: i64,
        bytes_max: usize,
    ) -> Result<ExpiredRuns, Error> {
        Node::expired_runs(self, group, after, until_ns, bytes_max)
    }

    fn delete_expired(
        &self,
        group: u32,
        timers: Vec<TimerRow>,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(Node::delete_expired(self, group, timers))
    }

    fn note_archival(&self, backlog: ArchivalBacklog) {
        Node::note_archival(self, backlog);
    }

    fn memory(&self) -> Quota {
        self.resources().archival.clone()
    }
}
