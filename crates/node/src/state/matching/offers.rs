//! Messages to the nodes that own task queues: new tasks, and tasks that are gone.
//!
//! Each node has a list, which is sent in order, one batch at a time, and again until it arrives. When the members
//! change, the lists are dropped and leaders offer all their tasks again, so nothing is lost.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;

use mainstay_api::peer::{Offer, Offers};
use mainstay_base::{Knob, sometimes};
use tokio::sync::Notify;

use crate::lock;

/// How many offers one message holds at most.
const BATCH: Knob<usize> = Knob::new("matching: offers of a message", 512, &[2, 8]);

#[derive(Default)]
struct Lists {
    /// The offers that were not sent yet, by node.
    waiting: BTreeMap<u64, VecDeque<Offer>>,
    /// Nodes to which a batch is on its way.
    busy: BTreeSet<u64>,
    /// The epoch of the members by which the waiting offers were addressed.
    epoch: u64,
}

/// Offers for other nodes.
#[derive(Default)]
pub(crate) struct OfferOutbox {
    lists: Mutex<Lists>,
    /// Notified when [`Self::take`] may have another batch.
    pub(crate) ready: Notify,
}

impl OfferOutbox {
    pub(crate) fn push(&self, node: u64, offer: Offer) {
        lock(&self.lists)
            .waiting
            .entry(node)
            .or_default()
            .push_back(offer);
        self.ready.notify_one();
    }

    pub(super) fn is_empty(&self) -> bool {
        let lists = lock(&self.lists);
        lists.busy.is_empty() && lists.waiting.values().all(VecDeque::is_empty)
    }

    /// Drops all offers, because the queues may have other owners now.
    pub(crate) fn clear(&self, epoch: u64) {
        let mut lists = lock(&self.lists);
        lists.waiting.clear();
        lists.epoch = epoch;
    }

    /// Takes the next batch for each node to which none is on its way. The caller must end each with [`Self::done`].
    pub(crate) fn take(&self) -> Vec<(u64, Offers)> {
        let mut lists = lock(&self.lists);
        let Lists {
            waiting,
            busy,
            epoch,
        } = &mut *lists;
        let mut batches = Vec::new();
        for (node, list) in waiting.iter_mut() {
            if !list.is_empty() && busy.insert(*node) {
                let count = list.len().min(BATCH.get());
                sometimes!(count < list.len(), "matching: offers cut into batches");
                let batch = Offers {
                    epoch: *epoch,
                    offers: list.drain(..count).collect(),
                };
                batches.push((*node, batch));
            }
        }
        batches
    }

    /// Ends the batch that was on its way to `node`. If it did not arrive, pass it as `unsent`: it returns to the front of the
    /// list, unless the owners have changed meanwhile.
    pub(crate) fn done(&self, node: u64, unsent: Option<Offers>) {
        let mut lists = lock(&self.lists);
        let was_busy = lists.busy.remove(&node);
        debug_assert!(was_busy, "each batch ends once");

        if let Some(Offers { epoch, offers }) = unsent
            && epoch == lists.epoch
        {
            let list = lists.waiting.entry(node).or_default();
            for offer in offers.into_iter().rev() {
                list.push_front(offer);
            }
        }

        drop(lists);
        self.ready.notify_one();
    }
}
