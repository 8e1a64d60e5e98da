//! The operations of a node that concern standalone activities and concurrency limits. What changes an activity is an ordinary command.

use std::time::Duration;

use mainstay_api::peer::{ActivityRead, PermitUsage, ReadActivity};
use mainstay_engine::Error;

use super::Namespace;

/// The SDK of a worker, as the headers of its poll name it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sdk {
    /// Such as `temporal-go`.
    pub name: String,
    /// Such as `1.38.0`.
    pub version: String,
}

/// The part of [`super::Service`] for standalone activities and concurrency limits.
pub trait ActivityService {
    /// Reads a standalone activity, waiting until it has come as far as `read` asks. The answer is empty if it has not
    /// after `timeout`.
    fn read_activity(
        &self,
        read: ReadActivity,
        timeout: Duration,
    ) -> impl Future<Output = Result<ActivityRead, Error>> + Send;

    /// How many concurrency permits of a task queue are in use, as its owner knows it.
    fn permit_usage(
        &self,
        namespace: Namespace,
        task_queue: String,
    ) -> impl Future<Output = Result<PermitUsage, Error>> + Send;

    /// Returns when every shard has this revision of a namespace, and so obeys its limits and rules.
    fn put_namespace_into_shards(
        &self,
        namespace: Namespace,
    ) -> impl Future<Output = Result<(), Error>> + Send;
}
