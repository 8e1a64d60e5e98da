//! [`ActivityService`] of a node.

use std::time::Duration;

use mainstay_api::peer::{ActivityRead, PermitUsage, ReadActivity};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::metadata::namespaces;
use crate::node::Node;
use crate::queues::task_queues::key_of;
use crate::routing::{leader_calls, queue_calls};
use crate::service::{ActivityService, Namespace};

impl<R: Runtime> ActivityService for Node<R> {
    async fn read_activity(
        &self,
        read: ReadActivity,
        timeout: Duration,
    ) -> Result<ActivityRead, Error> {
        leader_calls::at_leader(self, read, timeout).await
    }

    async fn permit_usage(
        &self,
        namespace: Namespace,
        task_queue: String,
    ) -> Result<PermitUsage, Error> {
        let queue = key_of(&namespace, &task_queue, TaskQueueType::Activity);
        queue_calls::permit_usage(self, &queue).await
    }

    async fn put_namespace_into_shards(&self, namespace: Namespace) -> Result<(), Error> {
        namespaces::put_into_shards(self, &namespace).await
    }
}
