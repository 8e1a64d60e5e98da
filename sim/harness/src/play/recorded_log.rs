//! The logs of a run, as the tests of `mainstay-shard` replay them: for each entry its index, its length, and its bytes.

use bytes::Bytes;

use crate::world::World;

/// For each group, by its number, the log of the node that has most of it.
///
/// # Panics
/// If a node stored an entry that cannot be read.
pub fn of(world: &World) -> Vec<(u32, Vec<u8>)> {
    let longest = |group| {
        let logs = world.nodes.iter().map(|node| node.disk.log().entries(group, 0..u64::MAX).unwrap_or_default());
        logs.max_by_key(Vec::len).unwrap_or_default()
    };
    (0..world.groups()).map(|group| (group, encoded(longest(group)))).collect()
}

fn encoded(entries: Vec<(u64, Bytes)>) -> Vec<u8> {
    let mut log = Vec::new();
    for (index, stored) in entries {
        let Some(data) = mainstay_consensus::data_of_entry(stored).expect("a stored entry can be read") else {
            continue;
        };
        log.extend(index.to_be_bytes());
        log.extend((data.len() as u32).to_be_bytes());
        log.extend(data);
    }
    log
}
