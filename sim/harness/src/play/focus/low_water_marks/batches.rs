//! A batch of messages stays within its limits.
//!
//! No log takes an entry of any size. A batch that is too large would be refused at every try, and all messages behind it
//! would wait for ever.

use mainstay_api::log::command::Op;
use mainstay_api::record::EntityMessage;
use mainstay_api::record::entity_message::Body;
use mainstay_sim_runtime::draw;
use prost::Message;
use serde_json::json;

use super::DELIVERED_CALM_WITHIN;
use super::contract::Contract;
use super::traffic::NAMESPACE;
use crate::oracle::log_replay;
use crate::play::focus::caller::Caller;
use crate::play::focus::driving::await_no_lack;
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::world::World;

const LIMIT_KNOB: &str = "outbox: bytes of a batch";
/// The alternatives of that knob, and production's value. A server that ignored its limit would not report what it has drawn.
const LIMITS: [usize; 3] = [64, 1_024, 1 << 20];

/// Checks the deliveries in the logs of all shards. A message that passes the limit by itself travels alone.
pub(super) fn check_sizes(shape: &Shape, world: &World) {
    let limit = LIMITS[shape.chosen_knobs[LIMIT_KNOB]];

    for (index, messages) in deliveries(world) {
        let count = messages.len();
        let bytes: usize = messages.iter().map(Message::encoded_len).sum();
        ensure(
            count == 1 || bytes <= limit,
            Invariant::WorkIsBounded,
            || {
                format!(
                    "entry {index} has {count} messages of {bytes} bytes, and the limit is {limit}"
                )
            },
        );
    }
}

/// Below the feature level that paces work, the answer to each start of a backfill can make hundreds more, each with a copy of
/// the input. An entry with a whole batch of such answers could exhaust the memory of every replica, at every restart.
pub(super) async fn play_unpaced_backfill(world: &World, contract: &Contract) {
    let caller = Caller::new(world, NAMESPACE, &world.running_nodes());
    caller.register().await;

    let request = json!({
        "schedule_id": "backfilled",
        "request_id": "create",
        "schedule": {
            "spec": {"interval": [{"interval": "3600s"}]},
            "action": {"start_workflow": {
                "workflow_id": "scheduled",
                "workflow_type": {"name": "focused"},
                "task_queue": {"name": "none"},
            }},
        },
        "initial_patch": {"backfill_request": [{
            "start_time": "2020-01-01T00:30:00Z",
            "end_time": format!("2020-01-01T0{}:30:00Z", draw(3..10)),
            "overlap_policy": "SCHEDULE_OVERLAP_POLICY_ALLOW_ALL",
        }]},
    });
    caller.change("CreateSchedule", request).await;
    await_no_lack(
        DELIVERED_CALM_WITHIN,
        Invariant::EverythingCompletes,
        || contract.waiting_message(),
    )
    .await;

    let is_start = |message: &&EntityMessage| matches!(message.body, Some(Body::StartScheduled(_)));
    for (index, messages) in deliveries(world) {
        let starts = messages.iter().filter(is_start).count();
        ensure(starts <= 1, Invariant::WorkIsBounded, || {
            format!("entry {index} has {starts} starts of a backfill, which nothing paces")
        });
    }
}

/// The messages of each delivery in the logs of all shards, with the index of its entry.
fn deliveries(world: &World) -> Vec<(u64, Vec<EntityMessage>)> {
    let mut deliveries = Vec::new();
    for group in 1..world.groups() {
        let log = log_replay::whole_log(&world.running_machines(), group);
        for (index, entry) in log.unwrap_or_default() {
            let op = entry.command.and_then(|command| command.op);
            if let Some(Op::DeliverMessages(delivery)) = op {
                deliveries.push((index, delivery.messages));
            }
        }
    }
    deliveries
}
