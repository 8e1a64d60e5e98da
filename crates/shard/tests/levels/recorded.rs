//! Recorded logs: entries as (index, length, bytes), all numbers big-endian. The number behind the last dash of a file's name is the shard's.

use std::path::Path;

use bytes::Bytes;

/// Entries with their log indexes.
pub type Entries = Vec<(u64, Bytes)>;

pub fn read(path: &Path) -> Entries {
    let mut rest = Bytes::from(std::fs::read(path).expect("a recorded log can be read"));
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let head = rest.split_to(12);
        let index = u64::from_be_bytes(head[..8].try_into().expect("8 bytes"));
        let length = u32::from_be_bytes(head[8..].try_into().expect("4 bytes"));
        entries.push((index, rest.split_to(length as usize)));
    }
    entries
}

pub fn write(path: &Path, entries: &[(u64, Bytes)]) {
    let mut log = Vec::new();
    for (index, bytes) in entries {
        log.extend(index.to_be_bytes());
        log.extend((bytes.len() as u32).to_be_bytes());
        log.extend(bytes);
    }
    std::fs::write(path, log).expect("a log can be written");
}

pub fn shard_of(path: &Path) -> u32 {
    let name = path
        .file_stem()
        .and_then(|name| name.to_str())
        .expect("a log has a name");
    name.rsplit('-')
        .next()
        .and_then(|number| number.parse().ok())
        .expect("a log's name ends with the number of its shard")
}
