//! Messages between shards that are repeated and come late. `docs/internals/mechanisms/low-water-marks.md` has the design.

mod batches;
mod contract;
mod traffic;

use std::time::Duration;

use futures_util::future::{join, join_all, join5};
use mainstay_api::admin::SplitShardRequest;
use mainstay_base::features;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::delays::{self, Places};
use mainstay_sim_runtime::{SimRuntime, draw, marks, trace};

use super::driving::{await_no_lack, elections, limit_entries, next_reach, on_clients};
use crate::fault::{Fault, Kind, TARGETS, recent};
use crate::play::{Report, boot, patiently};

use crate::client::namespace::{pick, retry};
use crate::shape::Shape;
use crate::violation::Invariant;
use crate::world::{World, engine_bug};
use contract::Contract;
use traffic::Traffic;

/// Rounds begin within this time, as the faults of the scenario do.
const SPAN: Duration = Duration::from_secs(5);
/// After the last fault: a restart, the end of a split, and the longest backoff of a delivery.
const DELIVERED_WITHIN: Duration = Duration::from_secs(90);
/// A calm cluster delivers a message at once, and not only when its outbox wakes up to send marks.
const DELIVERED_CALM_WITHIN: Duration = Duration::from_secs(5);
/// Marks travel by themselves after a pause of about ten seconds. The timer of a parked message may begin that pause anew.
const MARKED_WITHIN: Duration = Duration::from_secs(25);
/// Several times what the messages of a run need, in batches of one and with all retries.
const ENTRIES_MAX: u64 = 2_500;
/// The steps of a split at which messages change their destination or their outbox.
const SPLIT_STEPS: [&str; 2] = [
    "split: slots frozen",
    "split: new shard ready but not yet published",
];

pub(super) async fn alone(shape: &Shape) -> Report {
    let booted = boot(shape);
    let world = &booted.world;
    let contract = Contract::watch(world);
    limit_entries(world, ENTRIES_MAX);
    if shape.level < features::PACED_WORK {
        patiently(
            shape,
            Box::pin(batches::play_unpaced_backfill(world, &contract)),
        )
        .await;
        return Report::default();
    }

    let traffic = Traffic::new(world.addresses());

    let playing = async {
        on_clients(world, traffic.clone().begin()).await;
        send_amid_faults(shape, world, &traffic).await;
        trace::event("no more faults");

        let is_splitting = || {
            world
                .is_split_under_way()
                .then(|| "a split is under way".into())
        };
        await_no_lack(DELIVERED_WITHIN, Invariant::EverythingCompletes, || {
            contract.waiting_message().or_else(is_splitting)
        })
        .await;

        check_marks_catch_up(world, &contract, &traffic).await;
        on_clients(world, traffic.clone().finish()).await;
        engine_bug::check_no_other(world);
        batches::check_sizes(shape, world);
    };
    patiently(shape, Box::pin(playing)).await;

    Report {
        faults: shape.faults.len(),
        ..Report::default()
    }
}

/// The contract watches the messages of all the usual work, from the beginning of the run to its end.
pub(super) fn watch_run(world: &World) {
    Contract::watch(world);
}

async fn send_amid_faults(shape: &Shape, world: &World, traffic: &Traffic) {
    // The times of the shape count from here.
    let began = trace::now();
    let faults = shape.faults.iter().map(|fault| async move {
        let at = began + fault.at;
        let striking = Fault { at, ..*fault }.strike(world);

        // Messages are under way when the fault begins, and go on under the next leader.
        let before = fault.at.saturating_sub(Duration::from_millis(draw(0..40)));
        let after = fault.at + Duration::from_millis(draw(0..2_500));
        join(
            striking,
            join_all([before, after].map(|delay| round_after(world, traffic, delay))),
        )
        .await;
    });
    let mistakes = shape
        .outbox_mistakes
        .map(|mistakes| mistakes.order_in(traffic::NAMESPACE, &world.nodes));

    let rounds = (0..draw(3..9)).map(|_| round_after(world, traffic, within_span()));
    let late_receivers = async {
        SimRuntime::sleep(within_span()).await;
        on_clients(world, traffic.clone().start_late_receivers()).await;
    };
    let split = async {
        SimRuntime::sleep(within_span()).await;
        if has_slow_loads(shape) {
            acknowledge_during_load(world, traffic).await;
        } else if draw(0..2) == 0 {
            split_amid_messages(world, traffic).await;
        }
    };
    let isolation = async {
        // A planted mistake would hide behind the parked messages.
        if shape.outbox_mistakes.is_none() && draw(0..3) == 0 {
            isolate_a_workflow(world, traffic).await;
        }
    };

    let breaking = join(join_all(faults), join_all(mistakes));
    join5(breaking, join_all(rounds), late_receivers, split, isolation).await;

    let last_delay = shape.delays.as_ref().map(|plan| plan.until);
    let last_mistake = shape.outbox_mistakes.map(|mistakes| mistakes.until());
    let calm_from = last_delay.max(last_mistake).unwrap_or_default();
    SimRuntime::sleep(calm_from.saturating_sub(trace::now())).await;
}

fn within_span() -> Duration {
    Duration::from_millis(draw(0..SPAN.as_millis() as u64))
}

async fn round_after(world: &World, traffic: &Traffic, delay: Duration) {
    SimRuntime::sleep(delay).await;
    on_clients(world, traffic.clone().round(traffic.any_sender())).await;
}

/// Has one sender send in several rounds without a pause, so that old and new messages of its slot wait together.
async fn rounds_in_a_row(world: &World, traffic: &Traffic, sender: u64, rounds: u64) {
    for _ in 0..rounds {
        on_clients(world, traffic.clone().round(sender)).await;
    }
}

/// Messages for the frozen slots pile up. They must all move to the new shard's channel before that shard is told a mark.
async fn split_amid_messages(world: &World, traffic: &Traffic) {
    let _disturbance = recent::begin("split");

    let waves = SPLIT_STEPS.map(|step| {
        let reached = next_reach(step, SPAN);
        async move {
            reached.await;
            rounds_in_a_row(world, traffic, traffic.any_sender(), draw(1..4)).await;
        }
    });

    let namespace = traffic.namespace().clone();
    let request = SplitShardRequest {
        shard: draw(1..u64::from(world.shards) + 1) as u32,
    };
    let splitting = on_clients(world, async move {
        let answer = retry!(namespace, admin.split_shard, request);
        trace::event(format!("a split is asked for: {answer:?}"));
    });
    join(splitting, join_all(waves)).await;
}

/// Whether the task that loads a leader's outbox is delayed.
fn has_slow_loads(shape: &Shape) -> bool {
    let places = shape.delays.as_ref().map(|plan| &plan.slow_places);
    matches!(places, Some(Places::Named(names)) if names.iter().any(|name| name.contains("loader")))
}

/// A split has the leader load its outbox again. Meanwhile a delivery that began before comes back with its outcomes,
/// and finds the newest messages in the cache, but not yet all older ones.
async fn acknowledge_during_load(world: &World, traffic: &Traffic) {
    marks::break_at(TARGETS[Kind::AT_DELIVERY], |_| {
        delays::hang_running_task(trace::now() + Duration::from_millis(draw(1_000..2_500)));
        true
    });

    // No task is handed out during the first part of a load. So the workers nearly always hold one.
    let sending = traffic.sender_numbers().map(|sender| async move {
        for _ in 0..7 {
            let think_time = Duration::from_millis(draw(100..400));
            on_clients(world, traffic.clone().slow_round(sender, think_time)).await;
        }
    });
    let splitting = async {
        SimRuntime::sleep(Duration::from_millis(700)).await;
        split_amid_messages(world, traffic).await;
    };
    join(join_all(sending), splitting).await;
}

/// An engine bug strikes a receiver, or a sender whose messages are delivered and not yet acknowledged. Its messages are
/// parked, and hold their marks back while later ones pass them.
async fn isolate_a_workflow(world: &World, traffic: &Traffic) {
    SimRuntime::sleep(within_span()).await;
    let sender = traffic.any_sender();
    let victim = pick(&[
        sender,
        Traffic::any_early_receiver(),
        Traffic::any_early_receiver(),
    ]);

    let delivered = next_reach(TARGETS[Kind::AT_ACKNOWLEDGEMENT.start], SPAN);
    let striking = async {
        delivered.await;
        let _disturbance = recent::begin(Kind::EngineBug(victim).name());
        trace::event(format!("the engine panics for workflow {victim}"));
        // After the longer time no round and no mark is left that would take the parked messages along.
        let millis = pick(&[draw(200..4_000), draw(20_000..25_000)]);
        engine_bug::inject(world, victim, Duration::from_millis(millis)).await;
    };
    let sending = async {
        rounds_in_a_row(world, traffic, sender, 3).await;
        let delays = [(); 3].map(|()| Duration::from_millis(draw(0..4_000)));
        join_all(delays.map(|delay| round_after(world, traffic, delay))).await;
    };
    join(striking, sending).await;
}

/// In a calm cluster the marks pass all that is settled, so that outcomes do not pile up.
async fn check_marks_catch_up(world: &World, contract: &Contract, traffic: &Traffic) {
    // Marks that were not told are lost with their leader, until their slots send again.
    loop {
        let elections_before = elections();
        let is_calm = || elections() == elections_before;
        let earlier = contract.sent();

        on_clients(world, traffic.clone().last_round()).await;
        await_no_lack(
            DELIVERED_CALM_WITHIN,
            Invariant::EverythingCompletes,
            || contract.waiting_message().filter(|_| is_calm()),
        )
        .await;

        let mut last_messages = contract.sent();
        last_messages.retain(|id, _| !earlier.contains_key(id));
        await_no_lack(MARKED_WITHIN, Invariant::LowWaterMarksAreExact, || {
            contract
                .needless_outcome(&last_messages)
                .filter(|_| is_calm())
        })
        .await;

        if is_calm() {
            return;
        }
    }
}
