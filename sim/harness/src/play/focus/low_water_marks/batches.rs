//! A batch of messages stays within its limit in bytes.
//!
//! No log takes an entry of any size. A batch that is too large would be refused at every try, and all messages behind it
//! would wait for ever.

use mainstay_api::log::command::Op;
use prost::Message;

use crate::oracle::log_replay;
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::world::World;

const LIMIT_KNOB: &str = "outbox: bytes of a batch";
/// The alternatives of that knob, and production's value. A server that ignored its limit would not report what it has drawn.
const LIMITS: [usize; 3] = [64, 1_024, 1 << 20];

/// Checks the deliveries in the logs of all shards. A message that passes the limit by itself travels alone.
pub(super) fn check_sizes(shape: &Shape, world: &World) {
    let limit = LIMITS[shape.chosen_knobs[LIMIT_KNOB]];

    for group in 1..world.groups() {
        let log = log_replay::whole_log(&world.running_machines(), group);
        for (index, entry) in log.unwrap_or_default() {
            let Some(Op::DeliverMessages(delivery)) = entry.command.and_then(|command| command.op)
            else {
                continue;
            };

            let count = delivery.messages.len();
            let bytes: usize = delivery.messages.iter().map(Message::encoded_len).sum();
            ensure(
                count == 1 || bytes <= limit,
                Invariant::WorkIsBounded,
                || {
                    format!(
                        "entry {index} of shard {group} has {count} messages of {bytes} bytes, and the limit is {limit}"
                    )
                },
            );
        }
    }
}
