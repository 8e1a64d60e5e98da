//! Write barriers, and a group that begins with rows.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use mainstay_consensus::{Config, Error, Group, Log, Machine, begin_with_rows};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_storage::{LogStore, MemoryLog, MemoryState, StateBatch, StateStore};

use crate::common::Rows;

const LONG: Duration = Duration::from_secs(60);

async fn start(
    node: u64,
    log: &Arc<MemoryLog>,
    state: &Arc<MemoryState>,
) -> Result<Group<TokioRuntime, Rows>, Error> {
    let machine = Arc::new(Rows::new(7, state.clone()));
    Group::start(
        7,
        node,
        Log::start(log.clone()),
        machine,
        Config::default(),
        None,
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposals_wait_behind_a_write_barrier() {
    let group = start(1, &Arc::default(), &Arc::default())
        .await
        .expect("starts");
    group
        .propose(Bytes::from_static(b"before"))
        .await
        .expect("is accepted");
    let barrier = group.raise_barrier(LONG).await.expect("is raised");
    assert_eq!(Some(barrier.applied), group.metrics().last);
    assert!(
        matches!(group.raise_barrier(LONG).await, Err(Error::Busy { .. })),
        "for one at a time"
    );
    let waits = group.clone();
    let waiting = tokio::spawn(async move { waits.propose(Bytes::from_static(b"after")).await });
    while group.metrics().pending == 0 {
        tokio::task::yield_now().await;
    }
    assert_eq!(group.machine().all().len(), 1);
    assert_eq!(group.lift_barrier(barrier.token).await, Ok(true));
    waiting.await.expect("does not panic").expect("goes on");
    assert_eq!(group.machine().all().len(), 2);
    assert_eq!(
        group.lift_barrier(barrier.token).await,
        Ok(false),
        "it was lifted"
    );
}

/// The entry happens all the same, so its effects could be seen after others had raised their barriers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_barrier_waits_for_entries_whose_callers_went_away() {
    let group = start(1, &Arc::default(), &Arc::default())
        .await
        .expect("starts");
    let mut abandoned = 0;
    for count in 1..=50 {
        // If this thread stops within the poll, the others may finish the proposal before it goes on.
        let proposal = group.propose(Bytes::from_static(b"left alone"));
        abandoned += usize::from(proposal.now_or_never().is_none());

        let barrier = group.raise_barrier(LONG).await.expect("is raised");
        assert_eq!(group.machine().all().len(), count);
        assert_eq!(group.lift_barrier(barrier.token).await, Ok(true));
    }
    assert!(abandoned > 0, "no caller went away before its answer");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_barrier_that_is_never_lifted_expires() {
    let group = start(1, &Arc::default(), &Arc::default())
        .await
        .expect("starts");
    let barrier = group
        .raise_barrier(Duration::from_millis(50))
        .await
        .expect("is raised");
    group
        .propose(Bytes::from_static(b"later"))
        .await
        .expect("is accepted when the time is up");
    assert_eq!(group.lift_barrier(barrier.token).await, Ok(false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_with_rows_goes_on_behind_them() {
    let (log, state) = (Arc::<MemoryLog>::default(), Arc::<MemoryState>::default());
    let position = begin_with_rows(&*log, 7, 41, 5).expect("writes");
    assert!(begin_with_rows(&*log, 7, 41, 5).is_err(), "it has begun");
    let mut rows = StateBatch::new();
    rows.put(Rows::new(7, state.clone()).range().mark, position);
    state.write(rows).expect("writes");
    state.flush().expect("flushes");
    log.sync().expect("syncs");
    assert!(
        start(6, &log, &state).await.is_err(),
        "it is another node's"
    );
    for _ in 0..2 {
        let group = start(5, &log, &state).await.expect("starts");
        group
            .propose(Bytes::from_static(b"new"))
            .await
            .expect("is accepted");
        assert!(group.machine().all().iter().all(|(index, _)| *index > 41));
        group.stop().await;
        state.crash();
    }
    let group = start(5, &log, &state).await.expect("starts");
    assert_eq!(
        group.machine().all().len(),
        2,
        "the log has what was behind the rows"
    );
}
