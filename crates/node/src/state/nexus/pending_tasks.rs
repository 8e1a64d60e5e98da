//! Nexus requests whose callers wait at this node for a worker. Like queries they are only in memory: a caller that gets no reply tries again.

use std::collections::HashMap;
use std::sync::Mutex;

use mainstay_api::peer::handler_reply::Reply;
use mainstay_api::temporal::nexus::v1::Request;
use mainstay_base::Timestamp;
use mainstay_matching::QueueKey;
use prost::Message;
use tokio::sync::oneshot;

use crate::lock;

/// How many bytes of requests from other servers may wait in one task queue, and in all.
const QUEUE_BYTES_MAX: usize = 32 << 20;
const ALL_BYTES_MAX: usize = 128 << 20;
/// What the connection of a waiting caller takes besides.
const OVERHEAD_BYTES: usize = 16 << 10;

/// A request as its caller has made it.
pub(crate) struct PendingRequest {
    pub(crate) request: Request,
    pub(crate) since: Timestamp,
    pub(crate) deadline: Timestamp,
}

struct PendingTask {
    namespace_id: String,
    /// Until a poller has it.
    request: Option<PendingRequest>,
    reply: oneshot::Sender<Reply>,
}

#[derive(Default)]
struct Inner {
    by_id: HashMap<String, PendingTask>,
    bytes_by_queue: HashMap<QueueKey, usize>,
    bytes: usize,
}

/// All of them, by id.
#[derive(Default)]
pub(crate) struct PendingTasks(Mutex<Inner>);

/// Keeps a task findable until its caller is gone.
pub(crate) struct TaskGuard<'a> {
    tasks: &'a PendingTasks,
    id: &'a str,
    pub(crate) reply: oneshot::Receiver<Reply>,
}

/// Memory that a request from another server takes.
pub(crate) struct Reservation<'a> {
    tasks: &'a PendingTasks,
    queue: QueueKey,
    bytes: usize,
}

impl PendingTasks {
    pub(crate) fn register<'a>(&'a self, id: &'a str, namespace_id: &str, request: PendingRequest) -> TaskGuard<'a> {
        let (sender, reply) = oneshot::channel();
        let pending = PendingTask { namespace_id: namespace_id.into(), request: Some(request), reply: sender };
        lock(&self.0).by_id.insert(id.into(), pending);
        TaskGuard { tasks: self, id, reply }
    }

    /// The request, for the first poller that asks.
    pub(crate) fn take(&self, id: &str) -> Option<PendingRequest> {
        lock(&self.0).by_id.get_mut(id)?.request.take()
    }

    /// Whether the task still waits for a poller.
    pub(crate) fn is_waiting(&self, id: &str) -> bool {
        lock(&self.0).by_id.get(id).is_some_and(|pending| pending.request.is_some())
    }

    /// Gives the caller a reply of a worker in this namespace. Returns whether it waited for one.
    pub(crate) fn answer(&self, id: &str, namespace_id: &str, reply: Reply) -> bool {
        let mut inner = lock(&self.0);
        inner.by_id.get(id).is_some_and(|pending| pending.namespace_id == namespace_id)
            && inner.by_id.remove(id).is_some_and(|pending| pending.reply.send(reply).is_ok())
    }

    /// None if too much waits already. The cluster's own calls need no reservation: their concurrency is limited.
    pub(crate) fn reserve(&self, queue: &QueueKey, request: &Request) -> Option<Reservation<'_>> {
        let (mut inner, bytes) = (lock(&self.0), request.encoded_len() + OVERHEAD_BYTES);
        if inner.bytes >= ALL_BYTES_MAX || inner.bytes_by_queue.get(queue).is_some_and(|own| *own >= QUEUE_BYTES_MAX) {
            return None;
        }
        inner.bytes += bytes;
        *inner.bytes_by_queue.entry(queue.clone()).or_default() += bytes;
        Some(Reservation { tasks: self, queue: queue.clone(), bytes })
    }
}

impl Drop for TaskGuard<'_> {
    fn drop(&mut self) {
        lock(&self.tasks.0).by_id.remove(self.id);
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut inner = lock(&self.tasks.0);
        inner.bytes -= self.bytes;
        if let Some((queue, bytes)) =
            inner.bytes_by_queue.remove_entry(&self.queue).filter(|(_, all)| *all > self.bytes)
        {
            inner.bytes_by_queue.insert(queue, bytes - self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use mainstay_matching::QueueKind;

    use super::*;

    #[test]
    fn one_poller_gets_the_request_and_one_reply_of_its_namespace_counts() {
        let (tasks, now) = (PendingTasks::default(), Timestamp::default());
        let mut task =
            tasks.register("a", "n", PendingRequest { request: Request::default(), since: now, deadline: now });
        assert!(tasks.take("a").is_some() && tasks.take("a").is_none());
        let answer = |namespace_id| tasks.answer("a", namespace_id, Reply::Response(Default::default()));
        assert!(!answer("other") && answer("n") && !answer("n"));
        assert!(task.reply.try_recv().is_ok());
    }

    #[test]
    fn a_queue_without_workers_leaves_room_for_others() {
        let tasks = PendingTasks::default();
        let queue = |name: &str| QueueKey { namespace_id: "n".into(), name: name.into(), kind: QueueKind::Nexus };
        let reserve = |name| tasks.reserve(&queue(name), &Request::default());
        let mut waiting: Vec<_> = std::iter::from_fn(|| reserve("dead")).collect();
        assert_eq!(waiting.len(), QUEUE_BYTES_MAX / OVERHEAD_BYTES);
        assert!(reserve("other").is_some());
        waiting.pop();
        assert!(reserve("dead").is_some());
    }
}
