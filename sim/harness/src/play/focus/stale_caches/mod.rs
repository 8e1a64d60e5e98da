//! Metadata is deleted, changed and made again while a node is away, for so long that it returns by a snapshot. It then never
//! applies those changes, and must replace its caches as a whole.
//!
//! | cache of a node | what changes it here |
//! |---|---|
//! | namespaces by name and id, with their settings, search attributes, rules and limits of queues | [`metadata`] |
//! | the revision of each namespace in each shard | a workflow in each namespace |
//! | configurations of task queues; the rates, weights and limits that queues go by | [`metadata`] |
//! | deployments, and the versions and routing of each queue | [`metadata`] |
//! | Nexus endpoints by name, id and origin, their callers, the key of tokens | [`metadata`] |
//! | API keys, and the frontend's cache of verified secrets | [`keys`] |
//! | members, replica assignments, splits, served slots, the fence, settings of access | [`cluster_changes`] |
//!
//! The feature level and the record of a restore are audited too, but neither changes while a node is away. The records of
//! the archive and of archival are read from their rows each time.

mod absence;
mod cluster_changes;
mod keys;
mod metadata;

use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use serde_json::{Value, json};

use super::caller::{Caller, within};
use crate::client::NAMESPACE;
use crate::client::namespace::pick;
use crate::fault::recent;
use crate::oracle::memory;
use crate::play::{Report, boot};
use crate::shape::Shape;
use crate::violation::{Invariant, ensure, violated};
use crate::world::{World, membership};
use absence::Absence;
use cluster_changes::ClusterChanges;
use keys::Keys;
use metadata::{Metadata, Question};

/// A node that has returned gets its snapshots within this time.
const FRESH_WITHIN: Duration = Duration::from_secs(40);
const ASK_EVERY: Duration = Duration::from_secs(1);
/// All steps together take less.
const DONE_WITHIN: Duration = Duration::from_secs(400);

pub(super) async fn alone(shape: &Shape) -> Report {
    let booted = boot(shape);
    let world = &booted.world;
    world.kill_workers();
    membership::await_full_voters(world, 0).await;

    play(world, ClusterChanges::draw(shape)).await;
    Report::default()
}

/// The oracles that follow expect the members and shards that they have seen, so those stay.
pub(super) async fn after_recovery(_shape: &Shape, world: &World) {
    if world.running_nodes().len() >= 3 {
        membership::await_full_voters(world, 0).await;
        play(world, ClusterChanges::default()).await;
    }
}

async fn play(world: &World, cluster_changes: ClusterChanges) {
    // A version can be deleted only when its workers count as gone.
    let settings = world.config.deployments.get();
    world
        .config
        .deployments
        .set(mainstay_deployments::Settings {
            pollers_kept: Duration::from_secs(2),
            ..settings
        });

    let steps = leave_and_return(world, cluster_changes);
    if within(DONE_WITHIN, steps).await.is_none() {
        violated(
            Invariant::EverythingCompletes,
            "the changes of metadata around the absence of a node have not ended",
        );
    }
    world.config.deployments.set(settings);
}

async fn leave_and_return(world: &World, cluster_changes: ClusterChanges) {
    let mut others = world.running_nodes();
    let absent = pick(&others);
    others.retain(|node| *node != absent);
    let operator = Caller::new(world, NAMESPACE, &others);
    let at_absent = Caller::new(world, NAMESPACE, &[absent]);

    // The node has everything in its caches before it leaves.
    let metadata = Metadata::draw();
    let (old_ids, mut keys) = join(metadata.create(&operator), Keys::create(&operator)).await;
    let questions = metadata.questions(&old_ids);
    await_same_answers(&operator, &at_absent, &questions).await;
    keys.check(world, absent).await;
    cluster_changes.before_absence(world).await;

    let absence = Absence::begin(world, absent);
    cluster_changes.during_absence(world, &operator).await;
    join(metadata.change(&operator), keys.change(&operator)).await;
    // Otherwise the node returns amid the deletion of namespaces.
    if draw(0..4) != 0 {
        metadata.await_deletions(&operator, &old_ids).await;
    }
    absence.await_purge(&operator).await;

    // Until it has caught up, the node may ask callers to try again.
    let catching_up = recent::begin("snapshot");
    absence.end().await;
    await_same_answers(&operator, &at_absent, &questions).await;
    memory::check_caches_are_fresh(&world.nodes).await;
    drop(catching_up);

    keys.check(world, absent).await;
    metadata.check_is_usable(&at_absent).await;
}

/// Waits until a node answers each question as the nodes do that were there all the time.
async fn await_same_answers(present: &Caller<'_>, returned: &Caller<'_>, questions: &[Question]) {
    let deadline = trace::now() + FRESH_WITHIN;
    let mut open = Vec::from_iter(questions);

    while !open.is_empty() {
        let ask_both = open.iter().map(|question| async {
            let answers = join(question.ask(present), question.ask(returned));
            let unanswered = (Value::Null, json!("no answer"));
            within(FRESH_WITHIN, answers).await.unwrap_or(unanswered)
        });
        let answers = join_all(ask_both).await;

        let mut differing = Vec::new();
        for (question, (expected, got)) in open.into_iter().zip(answers) {
            if expected == got {
                continue;
            }
            ensure(
                trace::now() < deadline,
                Invariant::MetadataCachesAreFresh,
                || format!("{question:?}: other nodes answer {expected}, and this one {got}"),
            );
            differing.push(question);
        }

        open = differing;
        if !open.is_empty() {
            SimRuntime::sleep(ASK_EVERY).await;
        }
    }
}
