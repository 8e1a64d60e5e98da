//! A batch of messages stays within its limit in bytes.
//!
//! No log takes an entry of any size. A batch that is too large would be refused at every try, and all messages behind it
//! would wait for ever.

use mainstay_api::log::command::Op;
use mainstay_base::knob;
use prost::Message;

use crate::oracle::log_replay;
use crate::violation::{Invariant, ensure};
use crate::world::World;

const LIMIT_KNOB: &str = "outbox: bytes of a batch";
const PRODUCTION_LIMIT: usize = 1 << 20;

/// Checks the deliveries in the logs of all shards. A message that passes the limit by itself travels alone.
pub(super) fn check_sizes(world: &World) {
    let drawn_limit = knob::changed().remove(LIMIT_KNOB);
    let limit = drawn_limit.map_or(PRODUCTION_LIMIT, |bytes| {
        bytes.parse().expect("the knob is a number")
    });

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
