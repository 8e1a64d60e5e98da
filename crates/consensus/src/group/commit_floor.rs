//! Keeps a replica that has lost entries from helping to elect a leader that lacks them, too.
//!
//! Raft relies on voters that never forget. One that was started from an old copy of its directory has forgotten, and
//! would elect a candidate that is behind. So a replica that starts asks the other nodes what is committed, and notes
//! what leaders tell it. The latest such entry is its *floor*: while its own log ends before that, it does not stand for
//! election, and it refuses every candidate whose log ends before it. It has forgotten its votes, too, so it does not
//! follow a leader from before that entry.
//!
//! This never keeps a group from electing a leader, since no candidate without a committed entry may win.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::future::join_all;
use mainstay_base::sync::lock;
use mainstay_runtime::Runtime;
use tokio::sync::Notify;

use crate::peer::{Peers, RAFT_SERVICE};
use crate::wire::codec::{self, Input};
use crate::wire::rpc::{self, Method};
use crate::wire::types::{LeaderId, LogId};

/// Votes wait so long for a node that is silent: about as long as a replica that starts waits for a leader anyway.
const ASK_WITHIN: Duration = Duration::from_millis(1_500);
const PASS_ON_WITHIN: Duration = Duration::from_millis(700);

fn question(group: u32, is_to_be_passed_on: bool) -> Bytes {
    let mut out = rpc::head(group, Method::Committed, 1);
    out.put_u8(is_to_be_passed_on.into());
    out.freeze()
}

/// The latest entry of a group that other replicas have said to be committed.
#[derive(Default)]
pub(crate) struct CommitFloor {
    committed: Mutex<Option<LogId>>,
    is_asking: AtomicBool,
    answered: Notify,
}

impl CommitFloor {
    /// Asks all other nodes, in the background.
    pub fn ask<R: Runtime>(self: &Arc<Self>, peers: Peers<R>, group: u32) {
        self.is_asking.store(true, Ordering::Release);
        let floor = Arc::clone(self);
        drop(R::spawn(async move {
            floor.learn(&peers, peers.nodes(), question(group, true), ASK_WITHIN).await;
            floor.is_asking.store(false, Ordering::Release);
            floor.answered.notify_waiters();
        }));
    }

    /// Asks the other nodes on behalf of one that starts: an old copy knows neither new members nor new addresses.
    pub async fn pass_on<R: Runtime>(&self, peers: &Peers<R>, group: u32, from: u64, asked: Bytes) {
        if Input::raw(asked, "question for the committed entry").flag().unwrap_or_default() {
            let others = peers.nodes().into_iter().filter(|node| *node != from).collect();
            self.learn(peers, others, question(group, false), PASS_ON_WITHIN).await;
        }
    }

    async fn learn<R: Runtime>(&self, peers: &Peers<R>, nodes: Vec<u64>, question: Bytes, within: Duration) {
        let asked: Vec<_> =
            nodes.into_iter().map(|node| peers.call(node, RAFT_SERVICE, question.clone(), within)).collect();
        for answer in join_all(asked).await.into_iter().flatten() {
            self.raise(Input::raw(answer, "committed entry").optional_log_id().unwrap_or_default());
        }
    }

    pub fn forget(&self) {
        *lock(&self.committed) = None;
    }

    pub fn raise(&self, committed: Option<LogId>) {
        let mut known = lock(&self.committed);
        *known = committed.max(*known);
    }

    /// Returns when every node has answered or failed to.
    pub async fn until_known(&self) {
        let answered = self.answered.notified();
        if self.is_asking.load(Ordering::Acquire) {
            answered.await;
        }
    }

    /// Whether a log that ends with this entry may be that of a leader.
    pub fn is_reached_by(&self, last: Option<LogId>) -> bool {
        !self.is_asking.load(Ordering::Acquire) && last >= *lock(&self.committed)
    }

    /// Whether this leader may be followed: no later one has committed anything.
    pub fn allows(&self, leader: LeaderId) -> bool {
        !self.is_asking.load(Ordering::Acquire) && lock(&self.committed).is_none_or(|floor| floor.leader_id <= leader)
    }

    /// The answer to another replica's question.
    pub fn answer(&self, own_commit: Option<LogId>) -> Bytes {
        let mut out = BytesMut::with_capacity(25);
        codec::put_optional_log_id(&mut out, own_commit.max(*lock(&self.committed)).as_ref());
        out.freeze()
    }
}
