//! `mainstay data show`: what is in the data directory of a stopped node.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bytesize::ByteSize;
use mainstay_api::record::{NamespaceRecord, VisibilityRecord};
use mainstay_base::RunId;
use mainstay_consensus::offline::{self, Stand};
use mainstay_engine::EntityKey;
use mainstay_node::range_of;
use mainstay_shard::{ListSpace, METADATA_GROUP, Shard};
use mainstay_storage::{LogStore, StorageError};
use serde_json::{Value, json};

use super::error::DataError;
use super::findings::number;
use crate::data_dir::offline::{OfflineDirectory, Rows};
use crate::global_flags::Global;
use crate::output::{print, printable, printable_json, wants_json};

const LARGEST_HISTORIES_SHOWN: usize = 10;

/// Everything that the command prints.
#[derive(Default)]
struct DirectorySummary {
    title: String,
    cluster: String,
    node: String,
    level: u32,
    log_bytes: u64,
    state_bytes: u64,
    groups: Vec<Group>,
    namespaces: Vec<Namespace>,
    /// The largest histories, in descending order of their bytes.
    largest: Vec<History>,
}

/// This node's replica of a Raft group.
#[derive(Default)]
struct Group {
    number: u32,
    /// The index of the last applied log entry.
    applied: Option<u64>,
    /// The range of the log, and the last vote.
    stand: Stand,
    voters: Vec<String>,
    /// Why the node does not use this replica, if it does not.
    unusable_reason: Option<String>,
}

/// A namespace with its numbers of runs and schedules.
#[derive(Default)]
struct Namespace {
    name: String,
    open: u64,
    closed: u64,
    schedules: u64,
}

/// A run and the size of its history.
#[derive(Default)]
struct History {
    bytes: i64,
    events: i64,
    namespace: String,
    workflow_id: String,
    run_id: String,
    is_open: bool,
}

#[derive(Default)]
struct HistorySize {
    bytes: i64,
    events: i64,
}

/// Prints a summary of a data directory.
pub fn run(global: &Global, path: &Path) -> Result<(), DataError> {
    let is_json = wants_json(global)?;
    let directory = OfflineDirectory::take(path, false)?;
    let summary = summarize(&directory).map_err(|error| directory.unreadable(error))?;

    print(if is_json {
        printable_json(&summary.json()) + "\n"
    } else {
        summary.text()
    });
    Ok(())
}

/// What `data show -o json` prints.
#[cfg(test)]
pub fn json_example() -> String {
    let summary = DirectorySummary {
        groups: vec![Group::default()],
        namespaces: vec![Namespace::default()],
        largest: vec![History::default()],
        ..DirectorySummary::default()
    };
    summary.json()
}

/// Reads the groups and the namespaces of a directory.
fn summarize(directory: &OfflineDirectory) -> Result<DirectorySummary, StorageError> {
    let log = directory.log()?;
    let rows = directory.rows(Some(&log as &dyn LogStore))?;
    let mut summary = DirectorySummary {
        title: directory.title(),
        cluster: directory.identity.cluster_id.clone(),
        node: directory.identity.name.clone(),
        level: directory.identity.level.max(1),
        log_bytes: directory_size(&directory.path.join("log")),
        state_bytes: directory_size(&directory.path.join("state")),
        ..DirectorySummary::default()
    };

    let members = rows.shard(METADATA_GROUP).members()?.members;
    let name = |id: u64| match members.iter().find(|member| member.node_id == id) {
        Some(member) => member.name.clone(),
        None if directory.is_single() => "this node".into(),
        None => id.to_string(),
    };
    for number in rows.groups() {
        let shard = rows.shard(number);
        let applied = offline::applied(shard.applied()?)?;
        summary.groups.push(Group {
            number,
            applied: applied.index,
            stand: offline::stand(&log, number)?,
            voters: applied.voters.iter().map(|(id, _)| name(*id)).collect(),
            unusable_reason: offline::unusable_reason(number, &range_of(&shard))?,
        });
    }

    let mut namespaces: Vec<NamespaceRecord> = Vec::new();
    rows.shard(METADATA_GROUP).namespaces(&mut |record| {
        namespaces.push(record);
        true
    })?;
    for namespace in namespaces {
        summary.add_namespace(&rows, &namespace)?;
    }

    Ok(summary)
}

/// Sums the bytes of the files in a directory, without those that cannot be read.
fn directory_size(directory: &Path) -> u64 {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    files
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

impl DirectorySummary {
    /// Counts a namespace's runs and schedules in all shards, and notes its largest histories.
    fn add_namespace(
        &mut self,
        rows: &Rows,
        namespace: &NamespaceRecord,
    ) -> Result<(), StorageError> {
        let mut counts: BTreeMap<ListSpace, u64> = BTreeMap::new();
        for group in rows.groups() {
            let shard = rows.shard(group);
            for space in [ListSpace::Open, ListSpace::Closed, ListSpace::Schedules] {
                let mut read_error = None;
                shard.list(&namespace.id, space, None, &mut |row| {
                    *counts.entry(space).or_default() += 1;

                    let size = match space {
                        ListSpace::Open => Self::open_history_size(&shard, &row),
                        ListSpace::Closed => Ok(HistorySize {
                            bytes: row.history_size_bytes,
                            events: row.history_length,
                        }),
                        // Schedules are only counted, since they have no history.
                        _ => return true,
                    };
                    match size {
                        Ok(size) => self.keep_if_among_largest(namespace, row, size),
                        Err(error) => read_error = Some(error),
                    }
                    read_error.is_none()
                })?;

                if let Some(error) = read_error {
                    return Err(error);
                }
            }
        }

        let count = |space| counts.get(&space).copied().unwrap_or_default();
        self.namespaces.push(Namespace {
            name: namespace.name.clone(),
            open: count(ListSpace::Open),
            closed: count(ListSpace::Closed),
            schedules: count(ListSpace::Schedules),
        });
        Ok(())
    }

    /// Reads the size of an open run's history from its record, since the visibility index does not have it.
    fn open_history_size(
        shard: &Shard,
        row: &VisibilityRecord,
    ) -> Result<HistorySize, StorageError> {
        let entity = EntityKey {
            namespace_id: row.namespace_id.clone(),
            workflow_id: row.workflow_id.clone(),
        };

        let run = match row.run_id.parse::<RunId>() {
            Ok(run_id) => shard.run(&entity, run_id)?,
            Err(_) => None,
        };

        let size = run.map(|run| HistorySize {
            bytes: run.history_size_bytes,
            events: run.next_event_id - 1,
        });
        Ok(size.unwrap_or_default())
    }

    fn keep_if_among_largest(
        &mut self,
        namespace: &NamespaceRecord,
        row: VisibilityRecord,
        HistorySize { bytes, events }: HistorySize,
    ) {
        let at = self.largest.partition_point(|larger| larger.bytes >= bytes);
        if at < LARGEST_HISTORIES_SHOWN {
            let history = History {
                bytes,
                events,
                namespace: namespace.name.clone(),
                workflow_id: row.workflow_id,
                run_id: row.run_id,
                is_open: row.close_ns == 0,
            };
            self.largest.insert(at, history);
            self.largest.truncate(LARGEST_HISTORIES_SHOWN);
        }
    }

    /// Renders the summary for a terminal: tables of the groups, the namespaces and the largest histories.
    fn text(&self) -> String {
        let mut text = format!(
            "{}\nlog {}, state {}\n\n{:<9} {:>12} {:>12} {:>12} {:>6}  voters\n",
            self.title,
            ByteSize(self.log_bytes),
            ByteSize(self.state_bytes),
            "group",
            "applied",
            "log from",
            "log to",
            "term"
        );
        for group in &self.groups {
            text += &group.table_row();
        }

        text += &format!(
            "\n{:<30} {:>10} {:>10} {:>10}\n",
            "namespace", "open", "closed", "schedules"
        );
        for Namespace {
            name,
            open,
            closed,
            schedules,
        } in &self.namespaces
        {
            let name = printable(name);
            text += &format!(
                "{name:<30} {:>10} {:>10} {:>10}\n",
                number(*open),
                number(*closed),
                number(*schedules)
            );
        }

        if !self.largest.is_empty() {
            text += "\nlargest histories\n";
        }
        for history in &self.largest {
            let state = if history.is_open { "open" } else { "closed" };
            text += &format!(
                "{:>10} {:>8} events  {state:<6}  {} (run {}, namespace {})\n",
                ByteSize(history.bytes.unsigned_abs()).to_string(),
                number(history.events.unsigned_abs()),
                printable(&history.workflow_id),
                history.run_id,
                printable(&history.namespace)
            );
        }

        text
    }

    /// Renders the summary for `-o json`.
    fn json(&self) -> String {
        let groups: Vec<Value> = self.groups.iter().map(Group::json).collect();
        let namespaces = self.namespaces.iter().map(|namespace| {
            let Namespace {
                name,
                open,
                closed,
                schedules,
            } = namespace;
            json!({ "name": name, "open": open, "closed": closed, "schedules": schedules })
        });
        let largest = self.largest.iter().map(|history| {
            json!({
                "namespace": history.namespace, "workflow": history.workflow_id, "run": history.run_id,
                "bytes": history.bytes, "events": history.events, "open": history.is_open,
            })
        });

        json!({
            "cluster": self.cluster, "node": self.node, "level": self.level,
            "log_bytes": self.log_bytes, "state_bytes": self.state_bytes,
            "groups": groups,
            "namespaces": namespaces.collect::<Vec<Value>>(),
            "largest": largest.collect::<Vec<Value>>(),
        })
        .to_string()
    }
}

impl Group {
    /// The group's line in the table: its applied index, the first and last index of its log, its term, and its voters.
    fn table_row(&self) -> String {
        let name = if self.number == METADATA_GROUP {
            "metadata".into()
        } else {
            format!("shard {}", self.number)
        };
        let after_purged = self.stand.purged.map_or(0, |purged| purged + 1);
        let first = self.stand.last.map(|last| after_purged.min(last));
        let term = self.stand.vote.map_or(0, |(term, _)| term);
        let note = self
            .unusable_reason
            .as_ref()
            .map(|reason| format!("  (not used: {})", printable(reason)));

        let index = |index: Option<u64>| index.map_or_else(|| "-".into(), number);
        format!(
            "{name:<9} {:>12} {:>12} {:>12} {term:>6}  {}{}\n",
            index(self.applied),
            index(first),
            index(self.stand.last),
            self.voters.join(", "),
            note.unwrap_or_default()
        )
    }

    fn json(&self) -> Value {
        json!({
            "group": self.number, "applied": self.applied, "purged": self.stand.purged, "last": self.stand.last,
            "committed": self.stand.committed, "term": self.stand.vote.map(|(term, _)| term),
            "voters": self.voters, "not_used": self.unusable_reason,
        })
    }
}
