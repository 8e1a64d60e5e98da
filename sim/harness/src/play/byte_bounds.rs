//! Work is bounded in bytes: an entry, a batch, a read of the log, all reads against their use, and the log that stays.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_base::{features, knob, mark};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;

use crate::shape::Shape;
use crate::violation::{Invariant, violated};
use crate::world::World;

/// For keys, framing, and the rows that every batch reads.
const OVERHEAD: usize = 16 << 10;
/// What an entry may read and write of its own entities, beside payloads.
const ENTITY_BYTES: usize = 64 << 10;
/// A log is purged after the second flush at the latest.
const PURGED_WITHIN_S: usize = 120;

/// The bytes of all pieces of one kind of work.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
struct Sizes {
    largest: usize,
    sum: usize,
}

/// What a run has measured, by name.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Measurements(BTreeMap<String, Sizes>);

/// The limits of a run.
#[derive(Clone, Copy, Debug)]
pub struct ByteLimits {
    /// For the server's own work in one entry. None below the level that paces it.
    pub paced: Option<usize>,
    /// For the rows of a batch.
    pub batch: usize,
    /// For a read of the log.
    pub read: usize,
    /// For the commands that wait in memory to be applied.
    pub read_ahead: usize,
    /// For the log of a group that nobody needs.
    pub log: usize,
}

thread_local! {
    static MEASURED: RefCell<BTreeMap<&'static str, Sizes>> = RefCell::default();
}

/// Starts to collect what this thread measures.
pub fn begin() {
    mark::observe_bytes(|name, bytes| {
        MEASURED.with_borrow_mut(|all| {
            let sizes = all.entry(name).or_default();
            // The bounds are checked at the end of the run. This tells when the work was done that exceeds one.
            if bytes > sizes.largest {
                tracing::trace!("the largest so far of {name}: {bytes} bytes");
            }
            *sizes = Sizes {
                largest: sizes.largest.max(bytes),
                sum: sizes.sum + bytes,
            };
        });
    });
}

impl ByteLimits {
    /// As docs/using/resources.md has them.
    pub const DOCUMENTED: Self = Self {
        paced: Some(4 << 20),
        batch: 8 << 20,
        read: 1 << 20,
        read_ahead: 2 << 20,
        log: 4 << 20,
    };

    fn drawn(shape: &Shape) -> Self {
        let (knobs, usual) = (knob::changed(), Self::DOCUMENTED);
        let drawn = |name| {
            knobs
                .get(name)?
                .split(['[', ','])
                .find_map(|word| word.parse().ok())
        };
        Self {
            paced: drawn("apply: bytes of paced work of an entry")
                .or(usual.paced)
                .filter(|_| shape.level >= features::PACED_WORK),
            batch: drawn("apply: bytes of rows of a batch").unwrap_or(usual.batch),
            read: drawn("replication: bytes of an append").unwrap_or(usual.read),
            read_ahead: drawn("apply: bytes that are read ahead").unwrap_or(usual.read_ahead),
            log: drawn("log: bytes that are always kept").unwrap_or(usual.log),
        }
    }
}

impl Measurements {
    /// The first bound that does not hold. Each piece of work may end with one item that passes its limit.
    #[must_use]
    pub fn excess(&self, limits: ByteLimits) -> Option<String> {
        let of = |name: &str| self.0.get(name).copied().unwrap_or_default();
        let (entry, rows) = (of("entry"), of("rows of an entry"));
        let bounds = [
            // What is written is also read, and a payload is in an event, a record and a message.
            (
                "rows of an entry",
                rows.largest,
                limits
                    .paced
                    .map(|paced| 2 * paced + 4 * entry.largest + ENTITY_BYTES),
            ),
            (
                "rows of a batch",
                of("rows of a batch").largest,
                Some(limits.batch + rows.largest),
            ),
            (
                "a read of the log",
                of("log read").largest,
                Some(limits.read + entry.largest),
            ),
            (
                "commands that were read ahead",
                of("commands read ahead").largest,
                Some(limits.read_ahead + entry.largest),
            ),
            (
                "all reads of the log",
                of("log read").sum,
                Some(2 * (of("append").sum + of("log part").sum + entry.sum)),
            ),
            (
                "a log at rest",
                of("log").largest,
                Some(limits.log + entry.largest + OVERHEAD),
            ),
        ];
        bounds.into_iter().find_map(|(what, bytes, bound)| {
            let bound = bound? + OVERHEAD;
            (bytes > bound).then(|| {
                format!("{what}: expected at most {bound} bytes, got {bytes} ({limits:?})")
            })
        })
    }
}

fn largest_log(world: &World) -> usize {
    let logs = world
        .nodes
        .iter()
        .filter(|node| node.is_up())
        .map(|node| node.disk.log());
    let entries = logs
        .flat_map(|log| (0..world.groups()).flat_map(move |group| log.entries(group, 0..u64::MAX)));
    entries
        .map(|entries| entries.iter().map(|(_, entry)| entry.len()).sum())
        .max()
        .unwrap_or_default()
}

/// Checks a cluster that has recovered and is at rest.
pub async fn check(shape: &Shape, world: &World) -> Measurements {
    let mut measured = Measurements(
        MEASURED
            .take()
            .into_iter()
            .map(|(name, sizes)| (name.into(), sizes))
            .collect(),
    );
    let mut excess = String::new();
    for _ in 0..PURGED_WITHIN_S / 10 {
        // The log stays for the archive for longer than a run lasts.
        if !shape.archives {
            measured.0.entry("log".into()).or_default().largest = largest_log(world);
        }
        let Some(found) = measured.excess(ByteLimits::drawn(shape)) else {
            return measured;
        };
        excess = found;
        SimRuntime::sleep(Duration::from_secs(10)).await;
    }
    violated(Invariant::WorkIsBounded, excess)
}
