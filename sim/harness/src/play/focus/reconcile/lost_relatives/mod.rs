//! Parents, children and schedules of which a quorum loss leaves one side only.
//!
//! Random work seldom has a reset, a reused id or a missed order just where a log ends. So here short stories build each
//! of these states (`children`, `schedules`, `migration`). They run side by side, and keep step with the two moments at
//! which logs end (`stage`). Every loss is checked offline, and one becomes a new cluster (`sequel`).
//!
//! The stories with retention rules are a scenario of their own (`expiry`).

mod calls;
mod children;
pub(in crate::play::focus) mod expiry;
mod migration;
mod schedules;
mod sequel;
mod stage;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use mainstay_api::log::{self, command::Op};
use mainstay_api::record::EntityMessage;
use mainstay_api::record::entity_message::Body;
use mainstay_api::wire::decode_stored;
use mainstay_base::sync::lock;
use mainstay_sim_runtime::{Handle, draw, trace};

use super::cuts::Cut;
use super::past::{self, Past};
use super::recover;
use super::survivors::Loss;
use crate::fault::recent;
use crate::play::focus::driving::{on_clients, within};
use crate::play::{Report, boot};
use crate::shape::Shape;
use crate::violation::Invariant;
use crate::world::{World, splits};
use stage::{ELDERS, JUNIORS, Moment, Stage};

/// Losses whose logs end anywhere, amid the steps of the stories.
const RANDOM_LOSSES: usize = 2;

pub(in crate::play::focus) async fn alone(shape: &Shape) -> Report {
    let booted = boot(shape);
    let world = &booted.world;
    let _loss = recent::begin("lost-disk");
    let (stage, past) = play_stories(world).await;

    let (early, late) = (stage.time_of(Moment::EarlyCut), stage.time_of(Moment::Cut));
    let starts = lock(&stage.starts).clone();
    let start_of = |workflow_id: &String| delivery_of_start(&past, workflow_id);

    // The new cluster is made of one of these. After the others, something may wait for a workflow that was deleted.
    let mut cuts = vec![juniors_end_at(late), elders_end_at(late)];
    cuts.extend(
        starts
            .unanswered
            .iter()
            .filter_map(start_of)
            .map(elders_end_at),
    );
    let continued = cuts.remove(shape.seed as usize % cuts.len());

    cuts.extend([juniors_end_at(early), elders_end_at(early)]);
    cuts.extend(
        starts
            .unfollowed
            .iter()
            .filter_map(start_of)
            .map(juniors_end_at),
    );
    for cut in cuts {
        recover(shape, &past, &Loss::at(shape, &past, cut));
    }
    for _ in 0..RANDOM_LOSSES {
        recover(shape, &past, &Loss::draw(shape, &past));
    }

    let recovered = recover(shape, &past, &Loss::at(shape, &past, continued));
    let (remains, reported) = recovered.expect("the survivor has all groups");
    sequel::play(shape, world, &remains, &reported).await;

    // A child has been created, and its parent has not heard of that. It must go on waiting for its first workflow task.
    for delivery in starts.unanswered.iter().filter_map(start_of) {
        recover(shape, &past, &Loss::at(shape, &past, all_end_at(delivery)));
    }

    Report::default()
}

async fn play_stories(world: &World) -> (Stage, Past) {
    let applied_at = past::watch_applies();
    world.kill_workers();
    let stage = Stage::set_up(world).await;
    let founded_at = stage.time_of(Moment::LongAgo);

    let stories = [children::all, schedules::all, migration::all].map(|all| all(&stage));
    let telling = on_clients(world, join_all(stories.into_iter().flatten()));
    let playing = async {
        join(telling, direct(world, &stage)).await;
    };
    let timeout = stage.time_of(Moment::End) - trace::now();
    within(
        timeout,
        Invariant::EverythingCompletes,
        "a story does not end",
        playing,
    )
    .await;
    Handle::current().kill(world.clients.id());

    let meddling = lock(&stage.meddling).clone();
    let past = Past::take(world, applied_at.take(), Vec::new(), founded_at, meddling);
    (stage, past)
}

/// What happens to the cluster between the steps of the stories.
async fn direct(world: &World, stage: &Stage) {
    stage.until(Moment::Downtime).await;
    past::stay_down(world).await;
    world.kill_workers();

    stage.until(Moment::Split).await;
    if draw(0..2) == 0 {
        splits::split(world, ELDERS).await;
    }
}

fn juniors_end_at(time: Duration) -> Cut {
    Cut::Exactly {
        shard: JUNIORS,
        its_end: time,
        other_ends: Duration::MAX,
    }
}

fn elders_end_at(time: Duration) -> Cut {
    Cut::Exactly {
        shard: JUNIORS,
        its_end: Duration::MAX,
        other_ends: time,
    }
}

fn all_end_at(time: Duration) -> Cut {
    Cut::Exactly {
        shard: JUNIORS,
        its_end: time,
        other_ends: time,
    }
}

/// When the first start of a child or an action was applied. None if it was withdrawn before.
fn delivery_of_start(past: &Past, workflow_id: &str) -> Option<Duration> {
    let is_its_start = |message: &EntityMessage| {
        message.workflow_id == workflow_id
            && matches!(
                message.body,
                Some(Body::StartChild(_) | Body::StartScheduled(_))
            )
    };
    let delivers_start = |data: Bytes| {
        let op = decode_stored::<log::Entry>(data)
            .ok()
            .and_then(|entry| entry.command?.op);
        matches!(op, Some(Op::DeliverMessages(delivery)) if delivery.messages.iter().any(is_its_start))
    };

    let juniors = &past.groups[JUNIORS as usize];
    let mut entries = juniors.committed.entries.iter();
    let (entry, _) = entries.find(|(entry, _)| entry.data.clone().is_some_and(delivers_start))?;
    let (_, time) = juniors.applied_at.range(entry.index..).next()?;
    Some(*time)
}
