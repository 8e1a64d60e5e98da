//! Offers of queries and Nexus tasks. They have no row, and stay in a queue only as long as their callers wait.

use std::sync::Arc;

use mainstay_api::peer::offer::What;
use mainstay_api::peer::{Offer, QueryOffer};
use mainstay_base::Timestamp;
use mainstay_matching::{QueueKey, QueueKind, TaskId};

use crate::lock;
use crate::state::matching::Dispatch;
use crate::state::matching::matched_task::MatchedTask;
use crate::state::queries::PendingQuery;

/// A query or Nexus task that was offered here or to another node.
pub(crate) struct OfferedQuery {
    task: TaskId,
    owner: u64,
}

impl Dispatch {
    /// Offers a query in a queue.
    pub(crate) fn offer_query(
        &self,
        pending: Arc<PendingQuery>,
        queue: QueueKey,
        sticky: bool,
        now: Timestamp,
    ) -> OfferedQuery {
        self.offer_while_awaited(MatchedTask::Query(pending), queue, sticky, now)
    }

    /// Offers a Nexus task in its queue.
    pub(crate) fn offer_nexus_task(&self, offer: QueryOffer, now: Timestamp) -> OfferedQuery {
        let queue = QueueKey {
            namespace_id: offer.namespace_id.clone(),
            name: offer.normal_queue.clone(),
            kind: QueueKind::Nexus,
        };
        self.offer_while_awaited(MatchedTask::RemoteQuery(offer), queue, false, now)
    }

    /// Offers a task that has no row, and returns what [`Self::retract_query`] needs to take it back.
    fn offer_while_awaited(
        &self,
        matched: MatchedTask,
        queue: QueueKey,
        sticky: bool,
        now: Timestamp,
    ) -> OfferedQuery {
        let mut inner = lock(&self.inner);
        let owner = inner.owners.of(&queue);
        OfferedQuery {
            task: self.enqueue(&mut inner, matched, queue, sticky, now),
            owner,
        }
    }

    /// Takes a query or Nexus task back. Returns whether no poller had taken it, as far as this node knows.
    pub(crate) fn retract_query(&self, offered: &OfferedQuery, id: &str, now: Timestamp) -> bool {
        let mut inner = lock(&self.inner);
        if offered.owner != inner.owners.me() {
            let notice = Offer {
                group: 0,
                what: Some(What::QueryGone(id.into())),
                queue: None,
            };
            self.outbox.push(offered.owner, notice);
            return true;
        }

        // A Nexus task that a poller gave back is in its queue under a new number.
        let task = inner.tasks.by_query.remove(id).unwrap_or(offered.task);
        self.retract(&mut inner, task, now)
    }
}
