//! Logs that released servers wrote, applied again: every row must become what it was then.
//!
//! `tests/released/RELEASE/logs` has the logs, and `digests.txt` what the release itself made of them. For each log that is a line with its
//! name, then one for every 100 entries: the digest of all rows after the last of them, and the first four digits of that after each.
//!
//! Logs of the first release are what servers recorded, shortened: any part of a log is a log. `crafted` and `walk` have what clients seldom
//! do, and were composed of the rows that the release itself made of the entries before. Logs of a later feature level are those of
//! simulated clusters (`sim baseline` or `sim replay` with `--logs`), and `crafted` ones, which are written here or were composed once.
//!
//! A level above [`RELEASED`] may still change: `MAINSTAY_RECORD=1 cargo test -p mainstay-shard --test levels` rewrites its digests.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::Entry;
use mainstay_base::features;
use mainstay_shard::Shard;
use mainstay_storage::MemoryState;
use prost::Message;

use crate::fields::{self, ENTRY, Fields, Noting};
use crate::{crafted, deployments, listed, messages, recorded, splits};

/// The highest feature level that a release has. The digests and stored fields of all levels up to it are frozen.
pub const RELEASED: u32 = 4;

const _: () = assert!(
    features::NEWEST == RELEASED || features::NEWEST == RELEASED + 1,
    "only the newest level can be unreleased: update RELEASED"
);

const TOGETHER: usize = 100;

/// What a release made of 100 entries.
struct Block {
    /// After the last of them.
    digest: String,
    /// The first digits after each.
    each: Vec<String>,
}

pub fn releases() -> Vec<PathBuf> {
    let crate_ = PathBuf::from(
        std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo says where the crate is"),
    );
    let all = std::fs::read_dir(crate_.join("../../tests/released")).expect("there are releases");
    let logs = all.map(|entry| entry.expect("can be listed").path().join("logs"));
    logs.filter(|logs| logs.is_dir()).collect()
}

/// The feature level that the logs of a release end with, by the directory that they are in: `level-2`, or that of the first release.
fn level_of(logs: &Path) -> u32 {
    let name = logs
        .parent()
        .and_then(Path::file_name)
        .and_then(|name| name.to_str())
        .unwrap_or_default();
    name.strip_prefix("level-")
        .map_or(features::FIRST, |level| {
            level.parse().expect("a level is a number")
        })
}

fn blocks(logs: &Path) -> BTreeMap<String, Vec<Block>> {
    let text = std::fs::read_to_string(logs.join("digests.txt")).expect("each release has digests");
    let (mut all, mut name) = (BTreeMap::<String, Vec<Block>>::new(), "");
    for line in text.lines() {
        match line.split_once(' ') {
            None => name = line,
            Some((digest, each)) => {
                let each = each.split(' ').map(str::to_string).collect();
                all.entry(name.to_string()).or_default().push(Block {
                    digest: digest.to_string(),
                    each,
                });
            }
        }
    }
    all
}

/// Entries that failed when the log was written are discarded again.
pub fn replaying(shard: Shard, entries: &[(u64, Bytes)]) -> Shard {
    shard.discarding(
        entries
            .iter()
            .flat_map(|(_, entry)| mainstay_shard::confirmed_by(entry))
            .collect(),
    )
}

/// Applies entries, and answers a digest of all rows after every `step` of them.
fn digests(number: u32, entries: &[(u64, Bytes)], step: usize) -> Vec<String> {
    let shard = replaying(
        Shard::new(number, Arc::new(MemoryState::default())),
        entries,
    );
    let after = |batch: &[(u64, Bytes)]| {
        shard
            .apply(batch, Bytes::from_static(b"mark"))
            .expect("applies");
        format!("{:016x}", shard.digest().expect("reads"))
    };
    entries.chunks(step).map(after).collect()
}

/// Where the rows first differ, if they do.
fn first_difference(path: &Path, entries: &[(u64, Bytes)], then: &[Block]) -> Option<String> {
    let number = recorded::shard_of(path);
    let now = digests(number, entries, TOGETHER);
    assert_eq!(
        now.len(),
        then.len(),
        "{} has other entries than its digests",
        path.display()
    );
    let block = now
        .iter()
        .zip(then)
        .position(|(now, then)| *now != then.digest)?;
    let until = entries.len().min((block + 1) * TOGETHER);
    let each = digests(number, &entries[..until], 1);
    let known = then.iter().flat_map(|block| &block.each);
    let at = each
        .iter()
        .zip(known)
        .position(|(now, then)| !now.starts_with(then.as_str()))
        .unwrap_or(until - 1);
    let (index, bytes) = &entries[at];
    let op = Entry::decode(bytes.clone())
        .expect("decodes")
        .command
        .unwrap_or_default()
        .op;
    let op: String = format!("{op:?}")
        .chars()
        .skip("Some(".len())
        .take_while(|letter| *letter != '(')
        .collect();
    Some(format!(
        "{}: rows differ from entry {index} on, {op}",
        path.display()
    ))
}

/// Writes what this build makes of the logs in a directory.
fn record(logs: &Path) {
    let files = std::fs::read_dir(logs)
        .expect("there are logs")
        .map(|entry| entry.expect("can be listed").path());
    let mut files: Vec<PathBuf> = files
        .filter(|path| path.extension().is_some_and(|end| end == "log"))
        .collect();
    files.sort();
    let mut text = String::new();
    for path in files {
        text += &format!(
            "{}\n",
            path.file_name()
                .and_then(|name| name.to_str())
                .expect("a log has a name")
        );
        for block in digests(recorded::shard_of(&path), &recorded::read(&path), 1).chunks(TOGETHER)
        {
            let each: Vec<&str> = block.iter().map(|digest| &digest[..4]).collect();
            text += &format!(
                "{} {}\n",
                block.last().expect("no block is empty"),
                each.join(" ")
            );
        }
    }
    std::fs::write(logs.join("digests.txt"), text).expect("can be written");
}

#[test]
fn logs_of_releases_give_the_same_rows() {
    let mut wrong = Vec::new();
    for logs in releases() {
        let is_open = level_of(&logs) > RELEASED;
        if is_open && std::env::var_os("MAINSTAY_RECORD").is_some() {
            crafted::write(&logs);
            deployments::write(&logs);
            messages::write(&logs);
            splits::write(&logs);
            record(&logs);
        }
        for (name, then) in blocks(&logs) {
            let path = logs.join(name);
            let hint = if is_open {
                "; if no release has the new level yet, record it anew: see this file"
            } else {
                "; this level is released, so the change needs a later one"
            };
            let difference = first_difference(&path, &recorded::read(&path), &then);
            wrong.extend(difference.map(|difference| difference + hint));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// What no entry of the field's level writes, and why.
const NEVER: [(&str, &str); 16] = [
    (
        "mainstay.record.v1.RestoredRecord.archive",
        "a restore writes this row, and entries only change it",
    ),
    ("mainstay.record.v1.RestoredRecord.archive_end", "the same"),
    ("mainstay.record.v1.RestoredRecord.cluster_id", "the same"),
    (
        "mainstay.record.v1.RestoredRecord.earlier_cluster_ids",
        "the same",
    ),
    (
        "mainstay.record.v1.RestoredRecord.earlier_loss_ns",
        "the same",
    ),
    ("mainstay.record.v1.RestoredRecord.is_lossless", "the same"),
    ("mainstay.record.v1.RestoredRecord.released_ns", "the same"),
    ("mainstay.record.v1.RestoredRecord.taken_ns", "the same"),
    (
        "mainstay.record.v1.RunDetails.is_orphan",
        "the recovery from a lost majority sets it, without an entry",
    ),
    (
        "mainstay.record.v1.NexusCancellation.is_repeated",
        "the same",
    ),
    (
        "mainstay.record.v1.TaskVersioning.target",
        "it is only on the way to a worker",
    ),
    (
        "mainstay.log.v1.Refusal.failure",
        "only queries are refused with one, and no query is logged",
    ),
    ("mainstay.log.v1.TaskToken.query_id", "the same"),
    (
        "mainstay.record.v1.ActivityRecord.scheduled_batch_event_id",
        "nothing has ever set it",
    ),
    (
        "mainstay.record.v1.ActivityRecord.started_event_id",
        "nothing has ever set it",
    ),
    (
        "mainstay.record.v1.RunRecord.delete_after_close",
        "nothing has ever set it",
    ),
];

/// The recorded logs show something only of what occurs in them. An unreleased level needs none until its release is prepared.
#[test]
fn recorded_logs_have_every_field_of_their_level() {
    for level in features::FIRST..=features::NEWEST {
        let found = fields_of_logs(level);
        let missing = missing_fields(level, &found);

        let is_yet_to_record = level > RELEASED && found.is_empty();
        assert!(
            missing.is_empty() || is_yet_to_record,
            "{} fields of level {level} do not occur: {}",
            missing.len(),
            missing.join(", ")
        );
    }
}

/// What occurs in the logs of a level, and in the rows that are made of them.
fn fields_of_logs(level: u32) -> Fields {
    let pool = fields::pool();
    let mut found = Fields::new();
    for logs in releases()
        .into_iter()
        .filter(|logs| level_of(logs) == level)
    {
        for name in blocks(&logs).into_keys() {
            let path = logs.join(name);
            let store = Noting::new();
            let entries = recorded::read(&path);
            entries
                .iter()
                .for_each(|(_, bytes)| fields::add(&pool, ENTRY, bytes.clone(), &mut found));
            let shard = replaying(
                Shard::new(recorded::shard_of(&path), store.clone()),
                &entries,
            );
            // One by one: what a batch writes and removes again is not seen.
            for entry in entries.chunks(1) {
                shard
                    .apply(entry, Bytes::from_static(b"mark"))
                    .expect("applies");
            }
            found.extend(store.take());
        }
    }
    found
}

/// The fields that came with a level and are not among these.
fn missing_fields(level: u32, found: &Fields) -> Vec<String> {
    let pool = fields::pool();
    let is_own =
        |owner: &str| owner.starts_with("mainstay.") && pool.get_message_by_name(owner).is_some();
    let mut missing = Vec::new();
    for (owner, names) in listed::read()
        .into_iter()
        .filter(|(owner, _)| is_own(owner))
    {
        for (name, since) in names {
            let field = format!("{owner}.{name}");
            let is_found = found.contains(&field);
            assert!(
                !is_found || since <= level,
                "{field} is written before its level"
            );
            if since == level && !is_found && !NEVER.iter().any(|(never, _)| field == *never) {
                missing.push(field);
            }
        }
    }
    missing
}
