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
use mainstay_shard::{ListSpace, METADATA_GROUP};
use mainstay_storage::{LogStore, StorageError};
use serde_json::{Value, json};

use super::findings::number;
use crate::Failure;
use crate::data_dir::offline::{OfflineDirectory, Rows};
use crate::global_flags::Global;
use crate::output::{print, printable, printable_json, wants_json};

/// How many histories are shown.
const LARGEST: usize = 10;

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
    largest: Vec<History>,
}

#[derive(Default)]
struct Group {
    number: u32,
    applied: Option<u64>,
    stand: Stand,
    voters: Vec<String>,
    set_aside: Option<String>,
}

#[derive(Default)]
struct Namespace {
    name: String,
    open: u64,
    closed: u64,
    schedules: u64,
}

#[derive(Default)]
struct History {
    bytes: i64,
    events: i64,
    namespace: String,
    workflow_id: String,
    run_id: String,
    is_open: bool,
}

pub fn run(global: &Global, path: &Path) -> Result<(), Failure> {
    let is_json = wants_json(global)?;
    let held = OfflineDirectory::take(path, false)?;
    let shown = look(&held).map_err(|error| {
        format!(
            "{error}; see what else is wrong: mainstay data check {}",
            path.display()
        )
    })?;
    print(if is_json {
        printable_json(&shown.json()) + "\n"
    } else {
        shown.text()
    });
    Ok(())
}

/// What `data show -o json` prints.
#[cfg(test)]
pub fn json_example() -> String {
    let shown = DirectorySummary {
        groups: vec![Group::default()],
        namespaces: vec![Namespace::default()],
        largest: vec![History::default()],
        ..DirectorySummary::default()
    };
    shown.json()
}

fn look(held: &OfflineDirectory) -> Result<DirectorySummary, StorageError> {
    let log = held.log()?;
    let rows = held.rows(Some(&log as &dyn LogStore))?;
    let mut shown = DirectorySummary {
        title: held.title(),
        cluster: held.identity.cluster_id.clone(),
        node: held.identity.name.clone(),
        level: held.identity.level.max(1),
        log_bytes: size_of(&held.path.join("log")),
        state_bytes: size_of(&held.path.join("state")),
        ..DirectorySummary::default()
    };
    let members = rows.shard(METADATA_GROUP).members()?.members;
    let name = |id: u64| {
        let member = members.iter().find(|member| member.node_id == id);
        member.map_or_else(
            || {
                if held.is_single() {
                    "this node".into()
                } else {
                    id.to_string()
                }
            },
            |member| member.name.clone(),
        )
    };
    for number in rows.groups() {
        let shard = rows.shard(number);
        let applied = offline::applied(shard.applied()?)?;
        shown.groups.push(Group {
            number,
            applied: applied.index,
            stand: offline::stand(&log, number)?,
            voters: applied.voters.iter().map(|(id, _)| name(*id)).collect(),
            set_aside: offline::unusable_reason(number, &range_of(&shard))?,
        });
    }
    let mut namespaces: Vec<NamespaceRecord> = Vec::new();
    rows.shard(METADATA_GROUP).namespaces(&mut |record| {
        namespaces.push(record);
        true
    })?;
    for namespace in namespaces {
        shown.count(&rows, &namespace)?;
    }
    Ok(shown)
}

/// Bytes of the files in a directory. What cannot be read counts nothing.
fn size_of(directory: &Path) -> u64 {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    files
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

impl DirectorySummary {
    fn count(&mut self, rows: &Rows, namespace: &NamespaceRecord) -> Result<(), StorageError> {
        let mut counts: BTreeMap<ListSpace, u64> = BTreeMap::new();
        for group in rows.groups() {
            let shard = rows.shard(group);
            for space in [ListSpace::Open, ListSpace::Closed, ListSpace::Schedules] {
                let mut failed = None;
                shard.list(&namespace.id, space, None, &mut |row| {
                    *counts.entry(space).or_default() += 1;
                    let history = match space {
                        ListSpace::Open => self.open_history(&shard, &row),
                        ListSpace::Closed => Ok((row.history_size_bytes, row.history_length)),
                        _ => return true,
                    };
                    match history {
                        Ok(size) => self.consider(namespace, row, size),
                        Err(error) => failed = Some(error),
                    }
                    failed.is_none()
                })?;
                failed.map_or(Ok(()), Err)?;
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

    /// Lists do not have the size of an open run's history.
    fn open_history(
        &self,
        shard: &mainstay_shard::Shard,
        row: &VisibilityRecord,
    ) -> Result<(i64, i64), StorageError> {
        let entity = EntityKey {
            namespace_id: row.namespace_id.clone(),
            workflow_id: row.workflow_id.clone(),
        };
        let run = row
            .run_id
            .parse::<RunId>()
            .ok()
            .map(|run| shard.run(&entity, run))
            .transpose()?
            .flatten();
        Ok(run.map_or((0, 0), |run| {
            (run.history_size_bytes, run.next_event_id - 1)
        }))
    }

    fn consider(
        &mut self,
        namespace: &NamespaceRecord,
        row: VisibilityRecord,
        (bytes, events): (i64, i64),
    ) {
        let at = self.largest.partition_point(|known| known.bytes >= bytes);
        if at < LARGEST {
            let history = History {
                bytes,
                events,
                namespace: namespace.name.clone(),
                workflow_id: row.workflow_id,
                run_id: row.run_id,
                is_open: row.close_ns == 0,
            };
            self.largest.insert(at, history);
            self.largest.truncate(LARGEST);
        }
    }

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
            let index = |index: Option<u64>| index.map_or_else(|| "-".into(), number);
            let name = if group.number == METADATA_GROUP {
                "metadata".into()
            } else {
                format!("shard {}", group.number)
            };
            let from = group
                .stand
                .last
                .map(|last| group.stand.purged.map_or(0, |purged| purged + 1).min(last));
            let term = group.stand.vote.map_or(0, |(term, _)| term);
            text += &format!(
                "{name:<9} {:>12} {:>12} {:>12} {term:>6}  {}{}\n",
                index(group.applied),
                index(from),
                index(group.stand.last),
                group.voters.join(", "),
                group
                    .set_aside
                    .as_ref()
                    .map(|reason| format!("  (not used: {})", printable(reason)))
                    .unwrap_or_default()
            );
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
    fn json(&self) -> Value {
        json!({
            "group": self.number, "applied": self.applied, "purged": self.stand.purged, "last": self.stand.last,
            "committed": self.stand.committed, "term": self.stand.vote.map(|(term, _)| term),
            "voters": self.voters, "not_used": self.set_aside,
        })
    }
}
