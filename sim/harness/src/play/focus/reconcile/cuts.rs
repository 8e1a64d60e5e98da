//! Where the logs of the survivors end.
//!
//! Ends at random times mostly leave nothing to repair. So most are drawn next to a message between shards, or to the
//! steps of a split, with each kind of these equally likely.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::{self, DeliverMessages};
use mainstay_api::record::SplitRecord;
use mainstay_api::record::entity_message::Body;
use mainstay_api::wire::decode_stored;
use mainstay_shard::{METADATA_GROUP, Placement};
use mainstay_sim_runtime::draw;

use super::past::GroupPast;

/// The group and the time of some entries, by their kind.
type Entries = BTreeMap<&'static str, Vec<(u32, Duration)>>;

/// The entries of a cluster next to which a log may end.
#[derive(Default)]
pub(super) struct Landmarks {
    /// Those that deliver a message from another shard, or a call between the caller and the handler of a Nexus operation.
    deliveries: Entries,
    /// Those that take a split one step further, by group.
    split_steps: BTreeMap<u32, Entries>,
    /// The splits, in order.
    splits: Vec<SplitRecord>,
    /// The times of all entries.
    all: Vec<Duration>,
}

impl Landmarks {
    pub(super) fn of(groups: &[GroupPast], table: &Placement) -> Self {
        let mut landmarks = Self {
            splits: table.splits().to_vec(),
            ..Self::default()
        };

        for (group, past) in (0..).zip(groups) {
            for (entry, _) in &past.committed.entries {
                let data = entry.data.clone();
                let decoded = data.and_then(|data| decode_stored::<log::Entry>(data).ok());
                let op = decoded.and_then(|entry| entry.command?.op);
                let applied = past.applied_at.range(entry.index..).next();

                if let (Some(op), Some((_, time))) = (op, applied) {
                    landmarks.add(&op, group, *time, table);
                }
            }
        }
        landmarks
    }

    fn add(&mut self, op: &Op, group: u32, time: Duration, table: &Placement) {
        self.all.push(time);
        if let Some(kind) = nexus_call(op) {
            return self.deliveries.entry(kind).or_default().push((group, time));
        }

        let step = match op {
            Op::DeliverMessages(delivery) => {
                return self.add_delivery(delivery, group, time, table);
            }
            Op::PutSplit(_) => "phase",
            Op::BeginArrival(_) => "begin of the copy",
            Op::HoldSlots(_) => "freeze",
            Op::CommitSplit(_) => "commit",
            Op::EndArrival(_) => "hand-over",
            Op::AbortSplit(_) | Op::UndoSplit(_) => "abort",
            Op::DropSlots(_) => "drop",
            _ => return,
        };
        let steps = self.split_steps.entry(group).or_default();
        steps.entry(step).or_default().push((group, time));
    }

    fn add_delivery(
        &mut self,
        delivery: &DeliverMessages,
        group: u32,
        time: Duration,
        table: &Placement,
    ) {
        for message in &delivery.messages {
            let kind = match message.body {
                _ if table.group_of(message.source_slot as u16) == group => continue,
                Some(Body::StartChild(_)) => "start of a child",
                Some(Body::WithdrawStart(_)) => "withdrawal",
                Some(Body::ReleaseChild(_)) => "release",
                Some(Body::CloseChild(_)) => "end of a parent",
                Some(Body::ChildClosed(_)) => "end of a child",
                Some(Body::StartScheduled(_)) => "start of an action",
                Some(Body::StopScheduled(_)) => "order to make way",
                Some(Body::ScheduledClosed(_)) => "end of an action",
                _ => continue,
            };
            self.deliveries.entry(kind).or_default().push((group, time));
        }
    }

    /// The times at which a group has taken a step, in any split.
    fn times_of(&self, group: u32, step: &str) -> Vec<Duration> {
        let entries = self.split_steps.get(&group).and_then(|it| it.get(step));
        entries
            .into_iter()
            .flatten()
            .map(|(_, time)| *time)
            .collect()
    }
}

/// What an entry is to a Nexus operation, if it is the effect of a call from another shard.
fn nexus_call(op: &Op) -> Option<&'static str> {
    let has_callbacks = |start: &log::StartWorkflow| {
        let request = start.request.as_ref();
        request.is_some_and(|request| !request.completion_callbacks.is_empty())
    };

    match op {
        Op::StartWorkflow(start) if has_callbacks(start) => Some("start of a handler"),
        Op::StartStandaloneActivity(_) => Some("start of a handler's activity"),
        Op::CompleteWorkflowTask(task) if !task.sent_updates.is_empty() => Some("update"),
        Op::RequestCancel(_) => Some("cancellation of a handler"),
        Op::CompleteNexusOperation(_) => Some("result of an operation"),
        _ => None,
    }
}

/// How the logs of one loss end.
#[derive(Clone, Copy)]
pub(super) enum Cut {
    /// A shard lacks a message that was delivered at this time, and the others go on beyond its acknowledgement.
    LostEffect(u32, Duration),
    /// A shard has a message that was delivered at this time, and the others end shortly before.
    LostCause(u32, Duration),
    /// Each log ends next to any step that its group has taken in a split.
    AtSplitSteps,
    /// The groups of the first split end far apart.
    InFirstSplit(Disagreement),
    /// Each log ends at any entry.
    Anywhere,
    /// The log of one shard ends at one time, and all others at another.
    Exactly {
        shard: u32,
        its_end: Duration,
        other_ends: Duration,
    },
}

/// Which groups alone go on beyond the beginning of a split. Ends that are drawn for each group alone rarely meet in these ways.
#[derive(Clone, Copy)]
pub(super) enum Disagreement {
    /// Its three groups end before its freeze, and the other shards may know of a later split.
    Others,
    /// The metadata group ends before the split, and the shards have all of it and of later ones.
    Shards,
    /// The source has its abort or has deleted rows, and the other two end before its freeze.
    Source,
    /// The metadata group has all of it, and the shards end before its freeze.
    Metadata,
}

impl Disagreement {
    const ALL: [Self; 4] = [Self::Others, Self::Shards, Self::Source, Self::Metadata];

    fn draw_end(self, landmarks: &Landmarks, group: u32) -> Duration {
        let split = &landmarks.splits[0];
        let is_of_split = [METADATA_GROUP, split.source, split.target].contains(&group);

        let first_time = |group, step| landmarks.times_of(group, step).first().copied();
        let begun_at = first_time(METADATA_GROUP, "phase").unwrap_or(Duration::MAX);
        let frozen_at = first_time(split.source, "freeze").unwrap_or(begun_at);
        let before_freeze = just_before(frozen_at).max(begun_at);

        match self {
            Self::Others if is_of_split => before_freeze,
            Self::Shards if group == METADATA_GROUP => just_before(begun_at),
            Self::Source if group == split.source => {
                let first_drop = first_time(group, "drop").unwrap_or(Duration::MAX);
                pick(&[first_drop, Duration::MAX])
            }
            Self::Source => before_freeze,
            Self::Metadata if group != METADATA_GROUP => before_freeze,
            _ => Duration::MAX,
        }
    }
}

impl Cut {
    pub(super) fn draw(landmarks: &Landmarks) -> Self {
        if !landmarks.split_steps.is_empty() && draw(0..5) < 3 {
            return match draw(0..3) {
                0 if !landmarks.splits.is_empty() => Self::InFirstSplit(pick(&Disagreement::ALL)),
                _ => Self::AtSplitSteps,
            };
        }
        if landmarks.deliveries.is_empty() {
            return Self::Anywhere;
        }

        let (group, time) = pick_of_any_kind(&landmarks.deliveries);
        match draw(0..8) {
            0..5 => Self::LostEffect(group, time),
            5..7 => Self::LostCause(group, time),
            _ => Self::Anywhere,
        }
    }

    /// A log has the entries that were applied by the returned time.
    pub(super) fn draw_end(self, landmarks: &Landmarks, group: u32) -> Duration {
        let millis = |range| Duration::from_millis(draw(range));
        let well_after = |time: Duration| match draw(0..3) {
            0 => time + millis(5..40),
            1 => time + millis(40..500),
            _ => Duration::MAX,
        };

        match self {
            Self::LostEffect(receiver, time) if group == receiver => just_before(time),
            Self::LostCause(receiver, time) if group != receiver => {
                time.saturating_sub(millis(10..200))
            }
            Self::LostEffect(_, time) | Self::LostCause(_, time) => well_after(time),
            Self::AtSplitSteps => match landmarks.split_steps.get(&group).map(pick_of_any_kind) {
                Some((_, time)) => pick(&[
                    just_before(time),
                    just_before(time),
                    time,
                    time,
                    Duration::MAX,
                ]),
                None => pick(&landmarks.all),
            },
            Self::InFirstSplit(disagreement) => disagreement.draw_end(landmarks, group),
            Self::Anywhere => pick(&landmarks.all),
            Self::Exactly { shard, its_end, .. } if group == shard => its_end,
            Self::Exactly { other_ends, .. } => other_ends,
        }
    }
}

fn just_before(time: Duration) -> Duration {
    time - Duration::from_nanos(1)
}

fn pick<T: Copy>(values: &[T]) -> T {
    values[draw(0..values.len() as u64) as usize]
}

fn pick_of_any_kind(entries: &Entries) -> (u32, Duration) {
    let kinds = Vec::from_iter(entries.values().map(Vec::as_slice));
    pick(pick(&kinds))
}
