//! A quorum loss amid Nexus operations, whose callers and handlers are in different shards.
//!
//! Most logs end next to a start, a cancellation or a result (`cuts`). `oracle::reconciled::operations` checks each
//! recovery. The one with the most repairs becomes a new cluster, in which each operation must end once, with its
//! own result.
//!
//! Some of these runs are at an earlier feature level, where less is repaired or the recovery is refused.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use mainstay_base::{Prng, features};
use mainstay_node::SurvivingReplicas;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::{NexusFinding, NexusVerdict};
use mainstay_sim_runtime::{Handle, SimRuntime, draw, trace};

use super::families::{self, Meddling};
use super::past::{Past, stay_down, watch_applies};
use super::survivors::Loss;
use super::{LOSSES, recover};
use crate::client::Client;
use crate::fault::recent;
use crate::ledger::Ledger;
use crate::oracle::reconciled::operations::Operations;
use crate::oracle::reconciled::table_of;
use crate::oracle::state_follows_history;
use crate::play::{PATIENCE, Report, boot, patiently};
use crate::scenario::backup::{self, Source};
use crate::scenario::lost_majority;
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::workload::tenants::nexus::quorum_loss::{Users, has_callback_here};
use crate::world::{World, splits};

/// By then all shards know the namespaces.
const SETTLING: Duration = Duration::from_millis(300);

/// Whether a seed of the scenario plays this story, and not that of parents and schedules.
pub(super) fn is_story_of(seed: u64) -> bool {
    seed % 4 == 3
}

pub(super) async fn alone(drawn: &Shape) -> Report {
    let shape = &calm_node(drawn);
    let booted = boot(shape);
    let _loss = recent::begin("lost-disk");

    let applied_at = watch_applies();
    let story = Story::tell(shape, &booted.world).await;
    Handle::current().kill(booted.world.clients.id());
    let past = Past::take(
        &booted.world,
        applied_at.take(),
        Vec::new(),
        story.founded_at,
        Meddling::default(),
    );

    let recoveries = (0..LOSSES)
        .filter_map(|_| recover(shape, &past, &Loss::draw(shape, &past)))
        .map(|(remains, reported)| (remains, reported.operations))
        .inspect(|(remains, findings)| story.check_undecided(shape, remains, findings));
    let hardest = recoveries
        .filter(|(_, findings)| story.can_complete(shape, findings))
        .max_by_key(|(_, findings)| difficulty(findings));

    if let Some((remains, findings)) = hardest {
        trace::event(format!("a new cluster begins after {findings:?}"));
        complete(shape, &booted.world, &remains, &findings).await;
    }
    Report::default()
}

/// One node without faults writes all the logs that this story needs.
fn calm_node(drawn: &Shape) -> Shape {
    let level = match draw(0..16) {
        0 => features::FIRST,
        1 => features::LOST_MAJORITIES,
        2 | 3 => features::REPEATED_NEXUS_CALLS - 1,
        _ => features::NEWEST,
    };
    let calm = Shape {
        level,
        faults: Vec::new(),
        tenants: Vec::new(),
        ..drawn.clone()
    };
    calm.on(&mut Prng::new(drawn.seed.into()), 1)
}

/// Runs a step of the users on the machine of the clients.
macro_rules! by_users {
    ($shape:expr, $world:expr, $method:ident($($argument:expr)?)) => {{
        let addresses = $world.addresses();
        let step = async move { Users::of(addresses).$method($($argument)?).await };
        async {
            let ended = patiently($shape, $world.clients.spawn(step)).await;
            ended.expect("nothing is damaged").expect("the users live")
        }
    }};
}

/// What has happened before the loss.
#[derive(Default)]
struct Story {
    founded_at: Duration,
    /// The workflows of handlers that were deleted after their end.
    deleted: BTreeSet<String>,
    /// Whether the handlers' endpoint was given another target at last.
    is_redirected: bool,
}

impl Story {
    async fn tell(shape: &Shape, world: &World) -> Self {
        if shape.level < features::NEXUS {
            return Self::without_operations(world).await;
        }

        by_users!(shape, world, set_up()).await;
        SimRuntime::sleep(SETTLING).await;
        let mut story = Self {
            founded_at: trace::now(),
            ..Self::default()
        };

        // The spare rows of a split have old copies of operations and callbacks.
        let splitting = async {
            if draw(0..4) == 0 {
                SimRuntime::sleep(Duration::from_millis(draw(0..1_000))).await;
                splits::split(world, 1 + draw(0..shape.shards.into()) as u32).await;
            }
        };
        join(by_users!(shape, world, call(0)), splitting).await;

        match draw(0..6) {
            0 | 1 => {
                story.deleted = by_users!(shape, world, delete_finished_handlers()).await;
                stay_down(world).await;
                by_users!(shape, world, call(1)).await;
            }
            2 => {
                by_users!(shape, world, redirect_endpoint()).await;
                story.is_redirected = true;
            }
            _ => {}
        }
        story
    }

    async fn without_operations(world: &World) -> Self {
        let client = Client::new(&world.addresses(), 0, "starter");

        // At the first level a shard has no entry before its first workflow.
        let starting = async move {
            for number in 0..16 {
                families::start(&client, &format!("first-{number}"), "t1!c").await;
            }
        };
        world
            .clients
            .spawn(starting)
            .await
            .expect("the client lives");
        SimRuntime::sleep(SETTLING).await;

        Self {
            founded_at: trace::now(),
            ..Self::default()
        }
    }

    /// An operation is left to the operator only for a reason that the manual gives.
    fn check_undecided(&self, shape: &Shape, remains: &SurvivingReplicas, found: &[NexusFinding]) {
        if self.is_redirected || shape.level < features::REPEATED_NEXUS_CALLS {
            return;
        }

        let operations = Operations::read(remains, &table_of(remains, shape.shards));
        for finding in undecided(found) {
            let record = operations.record_of(&finding.operation);

            // A handler's workflow has the token as its id, which is mostly the request id.
            let is_deleted =
                self.deleted.contains(&record.token) || self.deleted.contains(&record.request_id);
            ensure(
                is_deleted || !has_callback_here(record),
                Invariant::ShardsAreReconciled,
                || format!("{finding:?} is not repaired: {record:?}"),
            );
        }
    }

    /// The operator of this story can give up workflows, and no standalone operations.
    fn can_complete(&self, shape: &Shape, findings: &[NexusFinding]) -> bool {
        let are_workflows = undecided(findings).all(|it| it.operation.scheduled_event_id != 0);
        are_workflows && shape.level >= features::NEXUS && !self.is_redirected
    }
}

fn undecided(findings: &[NexusFinding]) -> impl Iterator<Item = &NexusFinding> {
    let all = findings.iter();
    all.filter(|finding| finding.verdict == NexusVerdict::Undecided)
}

/// Counts the repairs. The rarer a kind is, the more it weighs.
fn difficulty(findings: &[NexusFinding]) -> usize {
    let weight = |finding: &NexusFinding| match finding.verdict {
        NexusVerdict::CancellationSentAgain => 5,
        NexusVerdict::StartedAgain => 2,
        NexusVerdict::ResultSentAgain => 1,
        NexusVerdict::Undecided | NexusVerdict::Forgotten => 0,
    };
    findings.iter().map(weight).sum()
}

async fn complete(
    shape: &Shape,
    old: &World,
    remains: &SurvivingReplicas,
    findings: &[NexusFinding],
) {
    // How early timers fire is not the matter here, and the clocks change with the machines.
    let ledger = Arc::new(Ledger::default());
    ledger.promises().tolerance = PATIENCE;
    let copy = lost_majority::copy_of(remains);
    let world = backup::restore(old, shape, &Source::Copy(&copy), &ledger).await;
    world.kill_workers();

    let given_up = undecided(findings).map(|finding| finding.operation.entity_id.clone());
    let given_up: BTreeSet<String> = given_up.collect();
    by_users!(shape, world, finish(given_up)).await;

    for group in 1..world.groups() {
        state_follows_history::check(&world.nodes[0].disk, group);
    }
}
