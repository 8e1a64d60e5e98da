//! The contract of the fence and the lease: when a primary may change workflows.
//!
//! It is checked against every entry that any node applies, and against the bucket's own record of when it was last found open. So a
//! node that works too long is found whether or not a standby is promoted in that moment.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::command_gate::CommandKind;
use mainstay_api::log::{Entry, command::Op};
use mainstay_api::operations::OpSpec;
use mainstay_base::mark::Fact;
use mainstay_runtime::Runtime;
use mainstay_sim_runtime::{Disk, SimRuntime, trace};
use prost::Message;

use crate::oracle::contracts;
use crate::violation::{Invariant, violated};
use crate::world::World;
use crate::world::bucket::Bucket;

/// Clocks are slow by less than one part in so many.
const DRIFT_DIVISOR: u32 = 1_000;
/// An entry's time is read from a clock whose error is known only as of the last apply.
const CLOCK_ERROR: Duration = Duration::from_millis(20);

/// What a primary has promised.
#[derive(Clone, Copy, Debug)]
pub enum Promise {
    /// It may work.
    None,
    /// It works for no longer than this after one of its nodes has found the archive open.
    Lease(Duration),
    /// It does not work, for this reason.
    Stopped(&'static str),
}

/// Watches a primary from the moment at which it is made.
pub struct Contract {
    bucket: Arc<Bucket>,
    log: Rc<RefCell<CommittedChanges>>,
    /// Each lasts from its time until that of the next.
    promises: RefCell<Vec<(Duration, Promise)>>,
}

/// The committed entries that change workflows, collected as they are applied.
struct CommittedChanges {
    /// The true wall clock at the beginning of the run.
    origin_ns: i64,
    /// The most that any node's clock was seen ahead of true time.
    ahead_ns: i64,
    /// For each group, the last index that was read.
    read: BTreeMap<u32, u64>,
    changes: Vec<Change>,
}

struct Change {
    group: u32,
    index: u64,
    kind: CommandKind,
    /// It was proposed no earlier than this.
    proposed_at: Duration,
}

impl Contract {
    /// # Panics
    /// If the cluster has no archive.
    pub fn watch(world: &World) -> Self {
        let log = Rc::new(RefCell::new(CommittedChanges {
            origin_ns: SimRuntime::wall_clock().as_nanos() - nanos(trace::now()),
            ahead_ns: 0,
            read: BTreeMap::new(),
            changes: Vec::new(),
        }));

        let shared = Rc::clone(&log);
        let disks = world.disks();
        contracts::listen(move |node, fact| match fact {
            Fact::Clock { ns } => shared.borrow_mut().note_clock(ns),
            Fact::Applied { group, index } => shared.borrow_mut().read(&disks[node], group, index),
            _ => {}
        });

        Self {
            bucket: world.bucket.clone().expect("the cluster has an archive"),
            log,
            promises: RefCell::default(),
        }
    }

    /// From now on the primary is held to this promise.
    pub fn expect(&self, promise: Promise) {
        trace::event(format!("the primary's promise: {promise:?}"));
        self.promises.borrow_mut().push((trace::now(), promise));
    }

    /// Checks all changes that were committed so far.
    pub fn check(&self) {
        for change in &self.log.borrow().changes {
            if let Some(breach) = self.breach_at(change.proposed_at) {
                let Change {
                    group,
                    index,
                    kind,
                    proposed_at,
                } = change;
                violated(
                    Invariant::FenceHolds,
                    format!(
                        "shard {group} has committed entry {index} ({kind:?}), proposed at {proposed_at:?} {breach}"
                    ),
                );
            }
        }
    }

    /// Why the primary had to stand still at this time, if it had to.
    pub fn breach_at(&self, time: Duration) -> Option<String> {
        let promises = self.promises.borrow();
        let position = promises.iter().rposition(|(since, _)| *since <= time)?;

        // The true time may be a little later, and so under the next promise.
        let is_near_end = promises
            .get(position + 1)
            .is_some_and(|(since, _)| *since < time + self.uncertainty());
        if is_near_end {
            return None;
        }

        match promises[position].1 {
            Promise::None => None,
            Promise::Stopped(reason) => Some(reason.to_owned()),
            Promise::Lease(lease) => {
                let found_open = self.bucket.last_found_open(time + self.uncertainty());
                let lease_end = found_open.map(|at| at + lease + lease / DRIFT_DIVISOR);
                lease_end.is_none_or(|end| end < time).then(|| {
                    format!(
                        "without a lease: it lasts {lease:?}, and the archive was last found open at {found_open:?}"
                    )
                })
            }
        }
    }

    /// How much later than its `proposed_at` a change may have been proposed: clocks are as far behind as they are ahead, or within
    /// half a second.
    fn uncertainty(&self) -> Duration {
        let ahead = Duration::from_nanos(self.log.borrow().ahead_ns.unsigned_abs());
        2 * ahead.max(Duration::from_millis(250))
    }
}

impl CommittedChanges {
    fn note_clock(&mut self, clock_ns: i64) {
        let true_ns = self.origin_ns + nanos(trace::now());
        self.ahead_ns = self.ahead_ns.max(clock_ns - true_ns);
    }

    /// Reads a group's entries up to this index from the disk of a node that has applied them.
    fn read(&mut self, disk: &Disk, group: u32, index: u64) {
        let first = self.read.get(&group).map_or(index, |last| last + 1);
        if first > index {
            return;
        }
        self.read.insert(group, index);

        let stored = disk.log().entries(group, first..index + 1);
        for (index, stored) in stored.unwrap_or_default() {
            let data = mainstay_consensus::data_of_entry(stored).ok().flatten();
            let Some(entry) = data.and_then(|data| Entry::decode(data).ok()) else {
                continue;
            };
            let Some(kind) = kind_of_change(&entry) else {
                continue;
            };

            self.note_clock(entry.now_ns);
            let since_origin_ns = entry.now_ns - self.ahead_ns - self.origin_ns;
            let proposed_at = Duration::from_nanos(since_origin_ns.try_into().unwrap_or_default());
            self.changes.push(Change {
                group,
                index,
                kind,
                proposed_at: proposed_at.saturating_sub(CLOCK_ERROR),
            });
        }
    }
}

/// None if a standby loses no work without this entry.
fn kind_of_change(entry: &Entry) -> Option<CommandKind> {
    let op = entry.command.as_ref()?.op.as_ref()?;
    let kind = OpSpec::of(Some(op)).kind;
    let is_of_cluster = matches!(
        kind,
        CommandKind::Upkeep | CommandKind::Archive | CommandKind::Access
    );

    // A leader copies a namespace into its shard ahead of a command, which is then judged by itself.
    let is_copy = matches!(op, Op::PutNamespace(_));
    (!is_of_cluster && !is_copy).then_some(kind)
}

fn nanos(duration: Duration) -> i64 {
    duration.as_nanos() as i64
}
