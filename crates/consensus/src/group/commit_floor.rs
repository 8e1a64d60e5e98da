//! Keeps a replica that has lost entries from helping to elect a leader that lacks them, too.
//!
//! Raft relies on voters that never forget. One that was started from an old copy of its directory has forgotten, and
//! would elect a candidate that is behind. So a replica that starts asks the other voters what is committed, and notes
//! what leaders tell it. The latest such entry is its *floor*: while its own log ends before that, it does not stand for
//! election, and it refuses every candidate whose log ends before it.
//!
//! This never keeps a group from electing a leader, since no candidate without a committed entry may win.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use mainstay_base::sync::lock;
use mainstay_runtime::Runtime;
use tokio::sync::Notify;

use crate::peer::{Peers, RAFT_SERVICE};
use crate::wire::codec::{self, Input};
use crate::wire::rpc::{self, Method};
use crate::wire::types::LogId;

/// Votes wait so long for a voter that is silent: about as long as a replica that starts waits for a leader anyway.
const ASK_WITHIN: Duration = Duration::from_millis(1_500);

/// The latest entry of a group that other replicas have said to be committed.
#[derive(Default)]
pub(crate) struct CommitFloor {
    committed: Mutex<Option<LogId>>,
    is_asking: AtomicBool,
    answered: Notify,
}

impl CommitFloor {
    /// Asks these voters, in the background.
    pub fn ask<R: Runtime>(self: &Arc<Self>, peers: Peers<R>, group: u32, voters: Vec<u64>) {
        self.is_asking.store(true, Ordering::Release);
        let floor = Arc::clone(self);
        drop(R::spawn(async move {
            let question = rpc::head(group, Method::Committed, 0).freeze();
            let asked = voters.into_iter().map(|voter| peers.call(voter, RAFT_SERVICE, question.clone(), ASK_WITHIN));
            for answer in join_all(asked).await.into_iter().flatten() {
                floor.raise(Input::raw(answer, "committed entry").optional_log_id().unwrap_or_default());
            }
            floor.is_asking.store(false, Ordering::Release);
            floor.answered.notify_waiters();
        }));
    }

    pub fn raise(&self, committed: Option<LogId>) {
        let mut known = lock(&self.committed);
        *known = committed.max(*known);
    }

    /// Returns when every voter has answered or failed to.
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

    /// The answer to another replica's question.
    pub fn answer(&self, own_commit: Option<LogId>) -> Bytes {
        let mut out = BytesMut::with_capacity(25);
        codec::put_optional_log_id(&mut out, own_commit.max(*lock(&self.committed)).as_ref());
        out.freeze()
    }
}
