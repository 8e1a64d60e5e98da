//! Composes a log entry by entry. Each is applied at once, so the next one can use its reply and its rows.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::{Command, Entry, Reply, command::Op};
use mainstay_base::features;
use mainstay_shard::Shard;
use mainstay_storage::MemoryState;
use prost::Message;

use crate::recorded;

const SECOND_NS: i64 = 1_000_000_000;

/// The log of one group at the newest feature level.
pub struct Composer {
    /// It has applied all entries so far.
    pub shard: Shard,
    /// Each entry takes its limits from this one.
    pub template: Entry,
    group: u32,
    entries: recorded::Entries,
}

impl Composer {
    pub fn new(group: u32) -> Self {
        Self {
            shard: Shard::new(group, Arc::new(MemoryState::default())),
            template: Entry::default(),
            group,
            entries: Vec::new(),
        }
    }

    /// Appends a command a second after the one before. It must be accepted.
    pub fn append(&mut self, command: Command) -> Reply {
        let index = self.entries.len() as u64 + 1;
        let entry = Entry {
            now_ns: index as i64 * SECOND_NS,
            seed_low: index,
            seed_high: u64::from(self.group),
            version: features::NEWEST,
            command: Some(command),
            ..self.template.clone()
        };
        let entry = (index, Bytes::from(entry.encode_to_vec()));
        self.entries.push(entry.clone());

        let applied = self.shard.apply(&[entry], Bytes::from_static(b"mark"));
        let outcome = applied.expect("applies").remove(0);
        outcome.reply.expect("is accepted")
    }

    /// Appends an operation of the group itself.
    pub fn at_group(&mut self, op: Op) -> Reply {
        self.append(Command {
            op: Some(op),
            ..Command::default()
        })
    }

    /// Writes the log beside the others of its level.
    pub fn write(&self, logs: &Path, subject: &str) {
        let name = format!("crafted-{subject}-{}.log", self.group);
        recorded::write(&logs.join(name), &self.entries);
    }
}
