//! `mainstay data check`: reads everything in a data directory, and says what is wrong and what to do next.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use mainstay_consensus::offline;
use mainstay_node::range_of;
use mainstay_shard::{About, Audit, DAMAGED_MAX, Shard};
use mainstay_storage::{LogStore, StorageError};

use super::findings::{Findings, Severity, number, quoted};
use super::{CheckFlags, lost_messages};
use crate::Failure;
use crate::data_dir::offline::{OfflineDirectory, Rows};
use crate::data_dir::{self, stores};
use crate::global_flags::Global;
use crate::output::{Progress, print, printable_json, wants_json};

pub fn run(global: &Global, flags: &CheckFlags) -> Result<ExitCode, Failure> {
    let is_json = wants_json(global)?;
    let found = check(&flags.data.directory, flags.lost_messages.as_deref())?;
    print(if is_json {
        printable_json(&found.json()) + "\n"
    } else {
        found.text()
    });
    Ok(ExitCode::from(found.exit_code()))
}

/// What `data check -o json` prints.
#[cfg(test)]
pub fn json_example() -> String {
    let mut found = Findings {
        facts: vec![("log", String::new())],
        ..Findings::default()
    };
    found.add(Severity::Remark, "", "");
    found.add(Severity::Damage, "", "");
    found.json()
}

/// How `data check` ends.
#[cfg(test)]
pub fn exit_codes() -> [(u8, &'static str); 3] {
    let code = |severity: Option<Severity>| {
        let mut found = Findings::default();
        severity
            .into_iter()
            .for_each(|severity| found.add(severity, "", ""));
        found.exit_code()
    };
    [
        (code(None), "nothing wrong"),
        (code(Some(Severity::Remark)), "remarks"),
        (code(Some(Severity::Damage)), "damage"),
    ]
}

/// Advice for one directory.
struct Advice {
    path: String,
    /// None for a single node.
    node: Option<String>,
}

impl Advice {
    /// Something of the node is gone, and nobody else would notice.
    fn lost(&self) -> String {
        let path = &self.path;
        match &self.node {
            None => format!(
                "put the missing files back if you have them, or restore a backup (`mainstay backup restore`) or a copy of the whole directory. \
                 To go on without them: mainstay data repair {path} --accept-loss"
            ),
            Some(_) => format!(
                "put the missing files back if you have them. {}",
                self.another_node()
            ),
        }
    }

    /// The state cannot be used.
    fn restore(&self) -> String {
        match &self.node {
            None => "restore a backup (`mainstay backup restore`) or a copy of the whole directory, and check the disk"
                .into(),
            Some(_) => format!("check the disk. {}", self.another_node()),
        }
    }

    fn another_node(&self) -> String {
        let node = self.node.as_deref().unwrap_or_default();
        format!(
            "Otherwise let another node take its place, as the other nodes have its data: start one with a new name and an empty directory, \
             then: mainstay cluster replace {node} --by NEW"
        )
    }

    fn rebuild_lists(&self) -> String {
        format!("mainstay data repair {} --rebuild-lists", self.path)
    }

    fn shard(&self, group: u32) -> String {
        match &self.node {
            None => self.restore(),
            Some(_) => {
                format!(
                    "get it from the other nodes: mainstay data repair {} --rebuild-shard {group}",
                    self.path
                )
            }
        }
    }
}

fn check(path: &Path, repair_file: Option<&Path>) -> Result<Findings, Failure> {
    let mut found = Findings {
        title: path.display().to_string(),
        ..Findings::default()
    };
    // A server that runs is no finding.
    drop(data_dir::lock_directory(path, false)?);
    let held = match OfflineDirectory::take(path, false) {
        Ok(held) => held,
        Err(sentence) if path.join("identity").exists() => {
            found.add(
                Severity::Damage,
                sentence,
                "restore the file `identity` from a copy of this directory",
            );
            return Ok(found);
        }
        Err(sentence) => return Err(sentence.into()),
    };
    found.title = held.title();
    let advice = Advice {
        path: path.display().to_string(),
        node: (!held.is_single()).then(|| held.identity.name.clone()),
    };
    if let Err(error) = stores::place(path).check() {
        found.add(Severity::Damage, error.to_string(), advice.lost());
    }
    if stores::place(path).has_damaged_note() {
        let text = "the file `stores` is damaged, so a lost end of the log would not be noticed";
        found.add(
            Severity::Remark,
            text,
            "check the disk; the next start writes the file anew",
        );
    }
    let log = match held.log() {
        Ok(log) => Some(log),
        Err(error) => {
            if !found
                .wrong
                .iter()
                .any(|finding| finding.text == error.to_string())
            {
                found.add(
                    Severity::Damage,
                    format!("the log cannot be read: {error}"),
                    advice.lost(),
                );
            }
            None
        }
    };
    let log = log.as_ref().map(|log| log as &dyn LogStore);
    match held.rows(log) {
        Ok(rows) => {
            if let Some(log) = log {
                check_log(log, &rows, &advice, &mut found);
            }
            let shards = check_state(&rows, &advice, &mut found);
            lost_messages::check(&held, &rows, &shards, repair_file, &mut found)?;
        }
        Err(error) => found.add(
            Severity::Damage,
            format!("the state cannot be read: {error}"),
            advice.restore(),
        ),
    }
    Ok(found)
}

fn check_log(log: &dyn LogStore, rows: &Rows, advice: &Advice, found: &mut Findings) {
    let (mut entries, mut damaged) = (0, 0);
    for group in rows.groups() {
        match offline::read(log, group) {
            Ok(count) => {
                entries += count;
                // Rows that cannot be read are told of where all rows are read.
                if is_behind(log, rows, group).unwrap_or_default() {
                    damaged += 1;
                    let text = format!(
                        "the log of {} ends before its rows: it is an old copy, or has lost its end",
                        name(group)
                    );
                    found.add(Severity::Damage, text, advice.lost());
                }
            }
            Err(error) => {
                damaged += 1;
                found.add(Severity::Damage, error.to_string(), advice.lost());
            }
        }
    }
    let how = if damaged == 0 {
        "all can be read".to_owned()
    } else {
        format!("{damaged} groups are damaged")
    };
    found.facts.push((
        "log",
        format!(
            "{} groups, {} entries; {how}",
            rows.groups().count(),
            number(entries)
        ),
    ));
}

/// Whether a group has applied more than its log has. Such a node does not start.
fn is_behind(log: &dyn LogStore, rows: &Rows, group: u32) -> Result<bool, StorageError> {
    let shard = rows.shard(group);
    let is_used = offline::unusable_reason(group, &range_of(&shard))?.is_none();
    Ok(is_used && offline::applied(shard.applied()?)?.index > offline::stand(log, group)?.last)
}

/// Checks each group by itself. Returns those that can be compared with each other.
fn check_state(rows: &Rows, advice: &Advice, found: &mut Findings) -> BTreeMap<u32, Shard> {
    for (group, error) in &rows.behind {
        let next = if matches!(error, StorageError::TooNew(_)) {
            "start that release".into()
        } else {
            advice.shard(*group)
        };
        found.add(
            Severity::Damage,
            format!("the log of {} does not fit its rows: {error}", name(*group)),
            next,
        );
    }
    let (mut all, mut progress) = (0, Progress::new());
    let (mut open, mut closed, before) = (0, 0, found.wrong.len());
    let mut damaged = Vec::new();
    let mut comparable = BTreeMap::new();
    for group in rows.groups() {
        let shard = rows.shard(group);
        match offline::unusable_reason(group, &range_of(&shard)) {
            Ok(None) => {}
            Ok(Some(reason)) => {
                found
                    .facts
                    .push(("state", format!("{} is not used: {reason}", name(group))));
                if offline::quarantined(group, &range_of(&shard))
                    .is_ok_and(|reason| reason.is_some())
                {
                    let next = "start the node: it gets the shard from another replica. If `mainstay cluster check` then finds \
                                no usable replica: mainstay backup restore";
                    found.add(
                        Severity::Damage,
                        format!("the replica of {} is quarantined: {reason}", name(group)),
                        next,
                    );
                }
                continue;
            }
            Err(error) => found.add(Severity::Damage, error.to_string(), advice.shard(group)),
        }
        let mut audit =
            shard.audit(&mut |rows| progress.tell(|| format!("{} rows read", number(all + rows))));
        (all, open, closed) = (all + audit.rows, open + audit.open, closed + audit.closed);
        damaged.extend(audit.damaged.iter().cloned());
        if is_comparable(rows, group, &audit, advice) {
            audit.forget(&[About::Messages]);
            comparable.insert(group, rows.shard(group));
        }
        tell_problems(group, &audit, advice, found);
        // The audit has told of rows that cannot be read.
        let _read = shard.set_aside(&mut |record| {
            let (id, namespace) = (record.workflow_id, rows.name_of(&record.namespace_id));
            let text = format!(
                "workflow {id:?} in namespace {namespace:?} is set aside ({:?})",
                record.reason
            );
            found.add(
                Severity::Remark,
                text,
                "terminate or delete it, or after a fix: mainstay workflow resume",
            );
            true
        });
    }
    tell_damaged(rows, damaged, advice, found);
    let how = if found.wrong.len() == before {
        "all can be read; histories, tasks, timers and lists agree"
    } else {
        "not all is well"
    };
    let groups = rows.groups().count();
    found.facts.push((
        "state",
        format!("{groups} groups, {} rows; {how}", number(all)),
    ));
    found.facts.push((
        "runs",
        format!("{} open, {} closed", number(open), number(closed)),
    ));
    comparable
}

/// Whether the absence of a row from this shard means that it was never written, or was erased.
fn is_comparable(rows: &Rows, group: u32, audit: &Audit, advice: &Advice) -> bool {
    let has_followed_log = rows.behind.iter().all(|(behind, _)| *behind != group);
    let is_readable = [About::Rows, About::History]
        .iter()
        .all(|about| audit.counts[*about as usize] == 0);
    // A node of a large cluster has replicas of only some shards.
    let is_here = advice.node.is_none() || matches!(rows.shard(group).applied(), Ok(Some(_)));

    has_followed_log && is_readable && is_here
}

/// Names the workflows that cannot be read. A single node can go on without them.
fn tell_damaged(
    rows: &Rows,
    damaged: Vec<(String, String)>,
    advice: &Advice,
    found: &mut Findings,
) {
    let is_alone = advice.node.is_none();
    let can_be_salvaged = || {
        rows.groups()
            .all(|group| rows.shard(group).can_be_salvaged())
    };
    if let Some(settings) = rows
        .damaged_settings()
        .filter(|_| is_alone && can_be_salvaged())
    {
        let repair = if damaged.is_empty() {
            advice.rebuild_lists()
        } else {
            "the repair of the workflows".into()
        };
        let next = format!("if there is no copy, set them again after {repair}");
        found.add(
            Severity::Damage,
            format!("some {settings} cannot be read"),
            next,
        );
    } else if is_alone
        && damaged.is_empty()
        && !rows.groups().all(|group| rows.shard(group).is_whole())
        && can_be_salvaged()
    {
        let next = format!(
            "if there is no copy, make it again, which loses nothing: {}",
            advice.rebuild_lists()
        );
        return found.add(
            Severity::Damage,
            "what is damaged is only what lists are made from",
            next,
        );
    }
    let mut by_namespace: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (namespace_id, workflow_id) in damaged {
        by_namespace
            .entry(namespace_id)
            .or_default()
            .push(workflow_id);
    }
    for (namespace_id, workflow_ids) in by_namespace {
        let namespace = rows.name_of(&namespace_id);
        let more = if workflow_ids.len() >= DAMAGED_MAX {
            " and more"
        } else {
            ""
        };
        let text = format!(
            "these workflows of namespace {namespace} cannot be read whole: {}{more}",
            workflow_ids.join(", ")
        );
        let next = if !is_alone {
            "get their shards from the other nodes, as said here".into()
        } else if !can_be_salvaged() {
            advice.restore()
        } else {
            let flags: String = workflow_ids
                .iter()
                .map(|id| format!(" --drop-workflow {}", quoted(id)))
                .collect();
            format!(
                "if there is no copy, go on without them: mainstay data repair {} -n {namespace}{flags}",
                advice.path
            )
        };
        found.add(Severity::Damage, text, next);
    }
}

fn tell_problems(group: u32, audit: &Audit, advice: &Advice, found: &mut Findings) {
    for (about, text) in &audit.problems {
        let (severity, next) = match about {
            About::Lists if advice.node.is_none() => (
                Severity::Remark,
                format!(
                    "make the lists again, which loses nothing: {}",
                    advice.rebuild_lists()
                ),
            ),
            About::Lists => (Severity::Remark, advice.shard(group)),
            About::Rows => (Severity::Damage, advice.shard(group)),
            About::History | About::Work if advice.node.is_none() => (
                Severity::Damage,
                format!(
                    "restore a backup (`mainstay backup restore`) or a copy of the whole directory; or go on without such a workflow: \
                     mainstay data repair {} --drop-workflow WORKFLOW_ID",
                    advice.path
                ),
            ),
            About::History | About::Work => (Severity::Damage, advice.shard(group)),
            About::Messages => (
                Severity::Damage,
                "check again after the other repairs: then lost messages can be repaired, too"
                    .into(),
            ),
        };
        found.add(severity, format!("{}: {text}", name(group)), next);
    }
    let more = audit.counts.iter().sum::<u64>() - audit.problems.len() as u64;
    if more > 0 {
        found.facts.push((
            "state",
            format!("{} has {} problems more", name(group), number(more)),
        ));
    }
}

/// A group, for people.
fn name(group: u32) -> String {
    if group == 0 {
        "the metadata".into()
    } else {
        format!("shard {group}")
    }
}
