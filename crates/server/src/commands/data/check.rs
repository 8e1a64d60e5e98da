//! `mainstay data check`: reads everything in a data directory, and says what is wrong and what to do next.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use mainstay_consensus::offline;
use mainstay_node::range_of;
use mainstay_shard::{About, Audit, DAMAGED_MAX, Shard};
use mainstay_storage::{LogStore, StorageError};

use super::error::DataError;
use super::findings::{Findings, Severity, number, quoted};
use super::{CheckFlags, lost_messages};
use crate::data_dir::offline::{OfflineDirectory, Rows};
use crate::data_dir::{self, stores};
use crate::global_flags::Global;
use crate::output::{Progress, print, printable_json, wants_json};

/// Checks a directory and prints the findings. The exit code is that of the worst finding.
pub fn run(global: &Global, flags: &CheckFlags) -> Result<ExitCode, DataError> {
    let is_json = wants_json(global)?;
    let findings = check(&flags.data.directory, flags.lost_messages.as_deref())?;

    print(if is_json {
        printable_json(&findings.json()) + "\n"
    } else {
        findings.text()
    });
    Ok(ExitCode::from(findings.exit_code()))
}

/// What `data check -o json` prints.
#[cfg(test)]
pub fn json_example() -> String {
    let mut findings = Findings {
        facts: vec![("log", String::new())],
        ..Findings::default()
    };
    findings.add(Severity::Remark, "", "");
    findings.add(Severity::Damage, "", "");
    findings.json()
}

/// The exit codes of `data check`, each with its meaning.
#[cfg(test)]
pub fn exit_codes() -> [(u8, &'static str); 3] {
    let code = |severity: Option<Severity>| {
        let mut findings = Findings::default();
        if let Some(severity) = severity {
            findings.add(severity, "", "");
        }
        findings.exit_code()
    };
    [
        (code(None), "nothing wrong"),
        (code(Some(Severity::Remark)), "remarks"),
        (code(Some(Severity::Damage)), "damage"),
    ]
}

/// Words what the operator should do next. That depends on whether other nodes have the same data.
struct Advice {
    path: String,
    /// The name of a cluster's node. `None` for a single node.
    node: Option<String>,
}

impl Advice {
    /// For files that are missing, or a log that has lost entries.
    fn lost(&self) -> String {
        let path = &self.path;
        match &self.node {
            None => format!(
                "put the missing files back if you have them, or restore a backup (`mainstay backup restore`) or a copy of the whole directory. \
                 To go on without them: mainstay data repair {path} --accept-loss"
            ),
            Some(_) => format!(
                "put the missing files back if you have them. {}",
                self.replace_node()
            ),
        }
    }

    /// For a state that cannot be used.
    fn restore(&self) -> String {
        match &self.node {
            None => "restore a backup (`mainstay backup restore`) or a copy of the whole directory, and check the disk"
                .into(),
            Some(_) => format!("check the disk. {}", self.replace_node()),
        }
    }

    /// The alternative that only a cluster has.
    fn replace_node(&self) -> String {
        let node = self.node.as_deref().unwrap_or_default();
        format!(
            "Otherwise let another node take its place, as the other nodes have its data: start one with a new name and an empty directory, \
             then: mainstay cluster replace {node} --by NEW"
        )
    }

    /// The command that rebuilds the visibility index.
    fn rebuild_lists(&self) -> String {
        format!("mainstay data repair {} --rebuild-lists", self.path)
    }

    /// For damage that is confined to one group.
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

/// Checks the identity, the log and the state of a directory. Lost messages are also written to `repair_file`.
fn check(path: &Path, repair_file: Option<&Path>) -> Result<Findings, DataError> {
    let mut findings = Findings {
        title: path.display().to_string(),
        ..Findings::default()
    };

    // Try the lock by itself first, so that a running server is an error, and is not taken for a damaged identity. Both
    // locks are shared, since the check only reads.
    drop(data_dir::lock_directory(path, false)?);
    let directory = match OfflineDirectory::take(path, false) {
        Ok(directory) => directory,
        Err(error) if path.join("identity").exists() => {
            findings.add(
                Severity::Damage,
                error.to_string(),
                "restore the file `identity` from a copy of this directory",
            );
            return Ok(findings);
        }
        Err(error) => return Err(error.into()),
    };
    findings.title = directory.title();
    let advice = Advice {
        path: path.display().to_string(),
        node: (!directory.is_single()).then(|| directory.identity.name.clone()),
    };

    // The file `stores` shows whether this log and this state belong together, and whether the log has lost its end.
    check_store_pair(path, &advice, &mut findings);

    // The state is checked even if the log cannot be opened.
    let log = directory.log();
    if let Err(error) = &log {
        let is_reported = findings
            .wrong
            .iter()
            .any(|finding| finding.text == error.to_string());
        if !is_reported {
            findings.add(
                Severity::Damage,
                format!("the log cannot be read: {error}"),
                advice.lost(),
            );
        }
    }
    let log = log.as_ref().ok().map(|log| log as &dyn LogStore);

    match directory.rows(log) {
        Ok(rows) => {
            if let Some(log) = log {
                check_log(log, &rows, &advice, &mut findings);
            }
            let shards = check_state(&rows, &advice, &mut findings);
            lost_messages::check(&directory, &rows, &shards, repair_file, &mut findings)?;
        }
        Err(error) => findings.add(
            Severity::Damage,
            format!("the state cannot be read: {error}"),
            advice.restore(),
        ),
    }

    Ok(findings)
}

/// Checks by the file `stores` that log and state belong together, and that the log has its end.
fn check_store_pair(path: &Path, advice: &Advice, findings: &mut Findings) {
    if let Err(error) = stores::place(path).check() {
        findings.add(Severity::Damage, error.to_string(), advice.lost());
    }

    if stores::place(path).has_damaged_note() {
        let text = "the file `stores` is damaged, so a lost end of the log would not be noticed";
        findings.add(
            Severity::Remark,
            text,
            "check the disk; the next start writes the file anew",
        );
    }
}

/// Reads every entry of every group's log, and checks that no log ends before its group's state.
fn check_log(log: &dyn LogStore, rows: &Rows, advice: &Advice, findings: &mut Findings) {
    let mut entries = 0;
    let mut damaged = 0;

    for group in rows.groups() {
        match offline::read(log, group) {
            Ok(count) => {
                entries += count;

                // An unreadable state is reported by `check_state`.
                if is_behind(log, rows, group).unwrap_or_default() {
                    damaged += 1;
                    let text = format!(
                        "the log of {} ends before its rows: it is an old copy, or has lost its end",
                        group_name(group)
                    );
                    findings.add(Severity::Damage, text, advice.lost());
                }
            }
            Err(error) => {
                damaged += 1;
                findings.add(Severity::Damage, error.to_string(), advice.lost());
            }
        }
    }

    let summary = if damaged == 0 {
        "all can be read".to_owned()
    } else {
        format!("{damaged} groups are damaged")
    };
    findings.facts.push((
        "log",
        format!(
            "{} groups, {} entries; {summary}",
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

/// Checks each group by itself. Returns the shards that are sound enough for the search for lost messages.
fn check_state(rows: &Rows, advice: &Advice, findings: &mut Findings) -> BTreeMap<u32, Shard> {
    report_unapplied_logs(rows, advice, findings);

    let earlier_findings = findings.wrong.len();
    let mut progress = Progress::new();
    let mut row_count = 0;
    let mut open_runs = 0;
    let mut closed_runs = 0;
    let mut damaged_workflows = Vec::new();
    let mut comparable = BTreeMap::new();

    for group in rows.groups() {
        let shard = rows.shard(group);
        if !check_is_used(group, &shard, advice, findings) {
            continue;
        }

        let mut audit = shard
            .audit(&mut |rows| progress.tell(|| format!("{} rows read", number(row_count + rows))));
        row_count += audit.rows;
        open_runs += audit.open;
        closed_runs += audit.closed;
        damaged_workflows.extend(audit.damaged.iter().cloned());

        // A shard is comparable if it is here, readable and up to date with its log. The search for lost messages then
        // reports its problems with messages, together with their repairs.
        if is_comparable(rows, group, &audit, advice) {
            audit.forget(&[About::Messages]);
            comparable.insert(group, rows.shard(group));
        }

        report_problems(group, &audit, advice, findings);
        report_set_aside_workflows(rows, &shard, findings);
    }
    report_damaged_workflows(rows, damaged_workflows, advice, findings);

    let summary = if findings.wrong.len() == earlier_findings {
        "all can be read; histories, tasks, timers and lists agree"
    } else {
        "not all is well"
    };
    let groups = rows.groups().count();
    findings.facts.push((
        "state",
        format!("{groups} groups, {} rows; {summary}", number(row_count)),
    ));
    findings.facts.push((
        "runs",
        format!("{} open, {} closed", number(open_runs), number(closed_runs)),
    ));

    comparable
}

/// Reports the groups whose log could not be applied to its end.
fn report_unapplied_logs(rows: &Rows, advice: &Advice, findings: &mut Findings) {
    for (group, error) in &rows.behind {
        let next = if matches!(error, StorageError::TooNew(_)) {
            "start that release".into()
        } else {
            advice.shard(*group)
        };
        findings.add(
            Severity::Damage,
            format!(
                "the log of {} does not fit its rows: {error}",
                group_name(*group)
            ),
            next,
        );
    }
}

/// Returns whether the node would use its replica of a group. If not, it reports why. If that cannot be read, it
/// reports the damage and returns true, so that the rest is still checked.
fn check_is_used(group: u32, shard: &Shard, advice: &Advice, findings: &mut Findings) -> bool {
    let reason = match offline::unusable_reason(group, &range_of(shard)) {
        Ok(None) => return true,
        Ok(Some(reason)) => reason,
        Err(error) => {
            findings.add(Severity::Damage, error.to_string(), advice.shard(group));
            return true;
        }
    };
    findings.facts.push((
        "state",
        format!("{} is not used: {reason}", group_name(group)),
    ));

    let is_quarantined =
        offline::quarantined(group, &range_of(shard)).is_ok_and(|reason| reason.is_some());
    if is_quarantined {
        let next = "start the node: it gets the shard from another replica. If `mainstay cluster check` then finds \
            no usable replica: mainstay backup restore";
        findings.add(
            Severity::Damage,
            format!(
                "the replica of {} is quarantined: {reason}",
                group_name(group)
            ),
            next,
        );
    }

    false
}

/// Adds a remark for each workflow of a shard that is set aside.
fn report_set_aside_workflows(rows: &Rows, shard: &Shard, findings: &mut Findings) {
    // The audit has already reported rows that cannot be read.
    let _read = shard.set_aside(&mut |record| {
        let id = record.workflow_id;
        let namespace = rows.name_of(&record.namespace_id);
        let text = format!(
            "workflow {id:?} in namespace {namespace:?} is set aside ({:?})",
            record.reason
        );
        findings.add(
            Severity::Remark,
            text,
            "terminate or delete it, or after a fix: mainstay workflow resume",
        );
        true
    });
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

/// Names the workflows that cannot be read, and says whether a single node can go on without them. `damaged` has the
/// namespace id and the workflow id of each.
///
/// It also reports damage to settings and to the rows behind lists, which the same repair mends. That repair salvages
/// the state: it copies the readable rows into a new one.
fn report_damaged_workflows(
    rows: &Rows,
    damaged: Vec<(String, String)>,
    advice: &Advice,
    findings: &mut Findings,
) {
    let is_single_node = advice.node.is_none();
    let can_be_salvaged = || {
        rows.groups()
            .all(|group| rows.shard(group).can_be_salvaged())
    };
    let is_whole = || rows.groups().all(|group| rows.shard(group).is_whole());

    if let Some(settings) = rows.damaged_settings()
        && is_single_node
        && can_be_salvaged()
    {
        let repair = if damaged.is_empty() {
            advice.rebuild_lists()
        } else {
            "the repair of the workflows".into()
        };
        let next = format!("if there is no copy, set them again after {repair}");
        findings.add(
            Severity::Damage,
            format!("some {settings} cannot be read"),
            next,
        );
    } else if is_single_node && damaged.is_empty() && !is_whole() && can_be_salvaged() {
        let next = format!(
            "if there is no copy, make it again, which loses nothing: {}",
            advice.rebuild_lists()
        );
        return findings.add(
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

        let next = if !is_single_node {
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
        findings.add(Severity::Damage, text, next);
    }
}

/// Reports the problems that a group's audit has listed, each with its remedy, and counts those beyond the list.
fn report_problems(group: u32, audit: &Audit, advice: &Advice, findings: &mut Findings) {
    // `advice.node` is `None` for a single node, which has no other replica from which to get a shard.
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
        findings.add(severity, format!("{}: {text}", group_name(group)), next);
    }

    let unlisted = audit.counts.iter().sum::<u64>() - audit.problems.len() as u64;
    if unlisted > 0 {
        findings.facts.push((
            "state",
            format!(
                "{} has {} problems more",
                group_name(group),
                number(unlisted)
            ),
        ));
    }
}

/// Returns how messages call a group.
fn group_name(group: u32) -> String {
    if group == 0 {
        "the metadata".into()
    } else {
        format!("shard {group}")
    }
}
