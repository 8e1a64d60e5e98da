//! The logs of a run, as the tests of `mainstay-shard` replay them: for each entry its index, its length, and its bytes.

use bytes::Bytes;

use crate::usage::{self, Use};
use crate::world::World;

/// For each group, by its number, the log of the node that has most of it.
///
/// # Panics
/// If a node stored an entry that cannot be read.
pub fn of(world: &World) -> Vec<(u32, Vec<u8>)> {
    (0..world.groups())
        .map(|group| (group, encoded(commands(world, group))))
        .collect()
}

/// Counts the operations of what has not been purged.
pub fn record_usage(world: &World) {
    for (_, entry) in (0..world.groups()).flat_map(|group| commands(world, group)) {
        usage::record(usage::ENTRY, &entry, Use::Accepted);
    }
}

fn commands(world: &World, group: u32) -> impl Iterator<Item = (u64, Bytes)> {
    let logs = world.nodes.iter().map(|node| {
        node.disk
            .log()
            .entries(group, 0..u64::MAX)
            .unwrap_or_default()
    });
    let longest = logs.max_by_key(Vec::len).unwrap_or_default().into_iter();
    longest.filter_map(|(index, stored)| {
        Some((
            index,
            mainstay_consensus::data_of_entry(stored).expect("a stored entry can be read")?,
        ))
    })
}

fn encoded(entries: impl Iterator<Item = (u64, Bytes)>) -> Vec<u8> {
    let mut log = Vec::new();
    for (index, data) in entries {
        log.extend(index.to_be_bytes());
        log.extend((data.len() as u32).to_be_bytes());
        log.extend(data);
    }
    log
}
