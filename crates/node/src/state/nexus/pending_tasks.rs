//! Nexus requests whose callers wait at this node for a worker. Like queries they are only in memory: a caller that gets no reply tries again.

use std::collections::HashMap;
use std::sync::Mutex;

use mainstay_api::peer::handler_reply::Reply;
use mainstay_api::temporal::nexus::v1::Request;
use mainstay_base::Timestamp;
use tokio::sync::oneshot;

use crate::lock;

/// A request as its caller has made it.
pub(crate) struct PendingRequest {
    pub(crate) request: Request,
    pub(crate) since: Timestamp,
    pub(crate) deadline: Timestamp,
}

struct PendingTask {
    namespace_id: String,
    /// None once a poller has taken it.
    request: Option<PendingRequest>,
    reply: oneshot::Sender<Reply>,
}

/// The Nexus tasks whose callers wait at this node, by id.
#[derive(Default)]
pub(crate) struct PendingTasks(Mutex<HashMap<String, PendingTask>>);

/// Keeps a task findable until its caller is gone.
pub(crate) struct TaskGuard<'a> {
    tasks: &'a PendingTasks,
    id: &'a str,
    pub(crate) reply: oneshot::Receiver<Reply>,
}

impl PendingTasks {
    /// Keeps a request for a poller until the guard is dropped. The worker's reply arrives in the guard.
    pub(crate) fn register<'a>(
        &'a self,
        id: &'a str,
        namespace_id: &str,
        request: PendingRequest,
    ) -> TaskGuard<'a> {
        let (sender, reply) = oneshot::channel();
        let pending = PendingTask {
            namespace_id: namespace_id.into(),
            request: Some(request),
            reply: sender,
        };
        lock(&self.0).insert(id.into(), pending);
        TaskGuard {
            tasks: self,
            id,
            reply,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }

    /// The request, for the first poller that asks.
    pub(crate) fn take(&self, id: &str) -> Option<PendingRequest> {
        lock(&self.0).get_mut(id)?.request.take()
    }

    /// Whether the task still waits for a poller.
    pub(crate) fn is_waiting(&self, id: &str) -> bool {
        lock(&self.0)
            .get(id)
            .is_some_and(|pending| pending.request.is_some())
    }

    /// Gives the caller a reply of a worker in this namespace. Returns whether it waited for one.
    pub(crate) fn answer(&self, id: &str, namespace_id: &str, reply: Reply) -> bool {
        let mut tasks = lock(&self.0);
        let is_in_namespace = tasks
            .get(id)
            .is_some_and(|pending| pending.namespace_id == namespace_id);
        if !is_in_namespace {
            return false;
        }

        tasks
            .remove(id)
            .is_some_and(|pending| pending.reply.send(reply).is_ok())
    }
}

impl Drop for TaskGuard<'_> {
    fn drop(&mut self) {
        lock(&self.tasks.0).remove(self.id);
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn one_poller_gets_the_request_and_one_reply_of_its_namespace_counts() {
        let (tasks, now) = (PendingTasks::default(), Timestamp::default());
        let mut task = tasks.register(
            "a",
            "n",
            PendingRequest {
                request: Request::default(),
                since: now,
                deadline: now,
            },
        );
        assert!(tasks.take("a").is_some() && tasks.take("a").is_none());
        let answer =
            |namespace_id| tasks.answer("a", namespace_id, Reply::Response(Default::default()));
        assert!(!answer("other") && answer("n") && !answer("n"));
        assert!(task.reply.try_recv().is_ok());
    }
}
