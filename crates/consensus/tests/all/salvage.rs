//! A replica is copied out of a damaged store and rebuilt, whichever of its keys are damaged.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mainstay_consensus::{Config, Machine, Salvage};
use mainstay_storage::{LogOp, LogStore, MemoryState, StateView, StorageError, Visit};

use crate::common::Rows;
use crate::common::cluster::{Cluster, Disks, GROUP};

const TIMEOUT: Duration = Duration::from_secs(20);
const POSITION: Range<&[u8]> = &[GROUP, b'm']..&[GROUP, b'n'];
const ROWS: Range<&[u8]> = &[GROUP, b'r']..&[GROUP, b's'];
const FLAGS: Range<&[u8]> = &[0xff; 4]..&[0xff; 5];

/// A state in which some keys cannot be read.
struct Damaged<'a>(&'a MemoryState, Range<&'a [u8]>);

impl Damaged<'_> {
    fn check(&self, from: &[u8], to: &[u8]) -> Result<(), StorageError> {
        if from < self.1.end && self.1.start < to {
            Err(StorageError::Corrupt("checksum".into()))
        } else {
            Ok(())
        }
    }
}

impl StateView for Damaged<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.check(key, &[key, &[0]].concat())
            .and_then(|()| self.0.get(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.check(from, to)
            .and_then(|()| self.0.scan(from, to, visit))
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.check(from, to)
            .and_then(|()| self.0.scan_reverse(from, to, visit))
    }
}

/// Replaces the state of a node that does not run. Returns whether the group was quarantined.
fn salvage(disks: &mut Disks, node: u64, damaged: Range<&[u8]>) -> Result<bool, StorageError> {
    let new = Arc::<MemoryState>::default();
    let salvage = Salvage {
        node,
        log: &*disks.log,
        old: &Damaged(&disks.state, damaged),
    };
    let is_quarantined =
        salvage.copy_group(GROUP.into(), &Rows::new(GROUP, new.clone()).range())?;
    disks.state = new;
    Ok(is_quarantined)
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !holds().await {
        assert!(begun.elapsed() < TIMEOUT, "not within {TIMEOUT:?}: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A cluster with some rows, all of them flushed.
async fn written(voters: u64, is_purged: bool) -> Cluster {
    let keep_entries = if is_purged { 1 } else { 1_000 };
    let cluster = Cluster::of(
        voters,
        voters,
        Config {
            keep_entries,
            hold_entries: 1,
            ..Config::default()
        },
    )
    .await;
    for number in 0..30 {
        cluster.propose(&format!("before {number}")).await;
    }
    cluster.agree().await;
    until("the logs are purged", async || {
        cluster.compact().await;
        let purged = |disks: &Disks| disks.log.bounds(GROUP.into()).expect("in memory").purged;
        !is_purged || cluster.disks.values().all(|disks| purged(disks) > Some(20))
    })
    .await;
    cluster
}

async fn is_rebuilt_whatever_is_damaged(is_purged: bool) {
    let mut cluster = written(3, is_purged).await;
    for damaged in [POSITION, ROWS, FLAGS, &[][..]..&[0xff; 5][..]] {
        let (sound, victim) = (cluster.agree().await, cluster.leader().await % 3 + 1);
        cluster.kill_keeping(victim, usize::MAX, usize::MAX).await;
        assert_eq!(
            salvage(
                cluster.disks.get_mut(&victim).expect("exists"),
                victim,
                damaged
            ),
            Ok(true)
        );
        cluster.start(victim).await;
        cluster.propose("after").await;
        until("it is rebuilt", async || {
            cluster.group(victim).quarantined().is_none()
        })
        .await;
        assert_eq!(cluster.agree().await[..sound.len()], sound);
        assert_eq!(
            cluster.group(victim).members().voters.len(),
            3,
            "it must be able to stand for election"
        );
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_with_its_whole_log_is_rebuilt() {
    is_rebuilt_whatever_is_damaged(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_log_no_longer_names_the_members_is_rebuilt() {
    is_rebuilt_whatever_is_damaged(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_the_position_that_an_earlier_release_has_purged_past_is_not_used() {
    let mut cluster = written(3, true).await;
    let position = cluster.disks[&3]
        .log
        .bounds(GROUP.into())
        .expect("in memory")
        .purge_position
        .expect("is stored");
    cluster.propose("later").await;
    cluster.propose("and later").await;
    cluster.agree().await;
    let applied = mainstay_consensus::applied_index(position.clone()).expect("is a position");
    until("the log is purged further", async || {
        cluster.compact().await;
        cluster.disks[&3]
            .log
            .bounds(GROUP.into())
            .expect("in memory")
            .purged
            > applied
    })
    .await;
    cluster.kill_keeping(3, usize::MAX, usize::MAX).await;
    let bounds = cluster.disks[&3]
        .log
        .bounds(GROUP.into())
        .expect("in memory");
    let (upto, mark) = (
        bounds.purged.expect("is purged"),
        bounds.purge_mark.expect("is purged"),
    );
    let mut disks = Disks::default();
    disks
        .log
        .write(&[LogOp::Purge {
            group: GROUP.into(),
            upto,
            mark,
            position,
        }])
        .expect("writes");
    let refusal = salvage(&mut disks, 3, POSITION).expect_err("is refused");
    assert!(
        refusal.to_string().contains("its applied position is lost"),
        "{refusal}"
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rows_of_the_only_voter_are_not_given_up() {
    let mut cluster = written(1, false).await;
    cluster.kill_keeping(1, usize::MAX, usize::MAX).await;
    let refusal =
        salvage(cluster.disks.get_mut(&1).expect("exists"), 1, ROWS).expect_err("is refused");
    assert!(
        refusal.to_string().contains("no other node is a voter"),
        "{refusal}"
    );
}

#[test]
fn a_group_that_does_not_exist_yet_is_not_quarantined() {
    assert_eq!(salvage(&mut Disks::default(), 1, ROWS), Ok(false));
}
