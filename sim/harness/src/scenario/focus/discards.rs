//! Scenario `discards`: the engines of some or all nodes fail on the entries of one workflow, while a replica is away.
//!
//! Who fails and who is away depends on who leads, so `play/focus/discards/plan.rs` draws that during the run.

use std::time::Duration;

use mainstay_base::{Prng, features};

use crate::fault::{Kind, delays};
use crate::shape::{Focus, Purges, Shape};
use crate::worker::Habits;

/// By then the calls of a run have ended.
const DELAYS_UNTIL: Duration = Duration::from_secs(12);

/// Longer than a removal waits for a silent voter.
const LONG_ABSENCE: Duration = Duration::from_secs(345);

/// What a run plays. The seeds of each story are fixed, so that a series can leave out those that take long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Story {
    /// One bug, around which all is drawn.
    Drawn,
    /// The only replica of a shard is moved, and its leader may die between the steps.
    SoleReplica,
    /// A bug reaches the leader one entry later than its followers.
    SpreadingBug,
    /// The quarantined replicas restart before the only sound one has caught up.
    RestartInQuarantine,
    /// A call stands still at a leader that has discarded it, until that leader is rebuilt.
    LateAnswer,
    /// The only sound replica is away twice, with a long time between. It costs as much as ten other runs.
    SecondAbsence,
    /// The only sound replica is away for longer than a removal waits. It costs as much.
    LongAbsence,
}

impl Story {
    pub(crate) fn of(seed: u64) -> Self {
        match seed % 100 {
            ..77 => Self::Drawn,
            77..85 => Self::SoleReplica,
            85..88 => Self::SpreadingBug,
            88..91 => Self::RestartInQuarantine,
            91..94 => Self::LateAnswer,
            94..96 => Self::SecondAbsence,
            96.. => Self::LongAbsence,
        }
    }
}

fn pick<T: Copy>(prng: &mut Prng, values: &[T]) -> T {
    values[prng.below(values.len() as u64) as usize]
}

pub(in crate::scenario) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let story = Story::of(seed);

    // With four nodes one has no replica, and can take the place of another.
    let nodes = match story {
        Story::Drawn => pick(prng, &[1, 3, 3, 3, 3, 3, 3, 3, 3, 4, 4, 5]),
        Story::SpreadingBug | Story::RestartInQuarantine | Story::LateAnswer => 3,
        Story::SoleReplica | Story::SecondAbsence | Story::LongAbsence => 4,
    };
    let mut shape = Shape {
        seed,
        shards: if nodes == 1 {
            1 + prng.below(2) as u32
        } else {
            1
        },
        replicas: match story {
            Story::SoleReplica => 1,
            _ if nodes == 5 => 5,
            _ => 3,
        },
        latency: Duration::from_millis(pick(prng, &[1, 3, 15])),
        habits: Habits::default(),
        rest: if matches!(story, Story::SecondAbsence | Story::LongAbsence) {
            LONG_ABSENCE
        } else {
            Duration::ZERO
        },
        stops_for: vec!["was removed from the cluster".into()],
        sole_focus: Some(Focus::Discards),
        ..Shape::default()
    }
    .on(prng, nodes);

    // Where the log is purged at once, only the pin of a discard keeps what a returning replica needs.
    let kept = if story == Story::RestartInQuarantine {
        0
    } else {
        pick(prng, &[0, 1_000])
    };
    shape.purges = Some(Purges {
        every: Duration::from_millis(pick(prng, &[500, 1_000, 3_000])),
        keep: kept,
        hold: kept,
    });

    shape
        .chosen_knobs
        .insert("verdict alarm: alarm after".into(), 0);
    shape.chosen_knobs.insert(
        "apply: time between batches of a follower".into(),
        pick(prng, &[0, 0, 1, 2]),
    );

    // A comparison of rows that begins while the only sound replica is away must not outvote it.
    if story == Story::Drawn && seed.is_multiple_of(3) {
        shape
            .chosen_knobs
            .insert("digests: time between comparisons".into(), 0);
    }

    // The other stories need their steps in order.
    if matches!(story, Story::Drawn | Story::LongAbsence) && prng.below(4) == 0 {
        shape.delays = Some(delays::draw(prng, DELAYS_UNTIL));
    }
    shape
}

/// The contract watches each engine bug of `swarm`. Some other runs get a bug on chosen replicas after their recovery.
pub(super) fn join_swarm(shape: &mut Shape, prng: &mut Prng, _span: Duration) {
    let has_engine_bug = shape
        .faults
        .iter()
        .any(|fault| matches!(fault.kind, Kind::EngineBug(_)));

    // A standby has an engine of its own, which that bug does not model. Chaos refuses calls, and fails tasks.
    let is_kept_apart = shape.archives || shape.has_chaos;
    let may_get_bug = shape.level == features::NEWEST && !is_kept_apart;
    if has_engine_bug || (may_get_bug && prng.below(8) == 0) {
        shape.focuses.push(Focus::Discards);
    }
}
