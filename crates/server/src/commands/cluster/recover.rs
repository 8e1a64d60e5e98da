//! `cluster recover`: recovery from quorum loss. Writes the surviving replicas as a backup, from which a new cluster is
//! restored.
//!
//! The surviving nodes must be stopped; this command locks their directories. Before it writes anything it fences each
//! of them off from the old cluster: a lost node that returns must not form a quorum with them.

use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use mainstay_api::admin::{BackupGroup, BackupPart, BackupPoint};
use mainstay_backup::{Manifest, Writer};
use mainstay_base::time::NANOS_PER_SECOND;
use mainstay_base::{EntityKind, Timestamp};
use mainstay_calendar::rfc3339;
use mainstay_consensus::read_part;
use mainstay_node::{LeftOutLog, SurvivingReplicas, Survivor};
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_shard::{METADATA_GROUP, NexusFinding, NexusVerdict, Reconciliation};

use crate::Failure;
use crate::commands::backup::{describe, key_of};
use crate::data_dir::offline::OfflineDirectory;
use crate::data_dir::{give_up, take_back};
use crate::output::{print, printable, say};

/// A majority that is gone for less than this may come back by itself.
const GONE_FOR: i64 = 60 * NANOS_PER_SECOND;
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);
/// Workflows that are named; the others are counted.
const NAMED_MAX: usize = 20;

/// Flags of `cluster recover`.
#[derive(Debug, Args)]
pub struct Recover {
    /// The data directory of a surviving node, which must be stopped. Repeatable: name all survivors.
    #[arg(long, value_name = "DIRECTORY", required = true)]
    pub data_dir: Vec<PathBuf>,
    /// Writes the surviving replicas as a backup into this new or empty directory. Changes that only the lost nodes had
    /// are lost.
    #[arg(long, value_name = "BACKUP", group = "backup")]
    pub accept_loss: Option<PathBuf>,
    /// Writes the backup though the longest log of a shard cannot be used. Its last changes are lost too.
    #[arg(long, requires = "accept_loss")]
    pub accept_shorter_log: bool,
    /// For a node that exited with "acknowledged writes were lost": writes its replicas as a backup into this new or
    /// empty directory, to import workflows from. The cluster keeps running, and the node's data is not changed.
    #[arg(long, value_name = "BACKUP", group = "backup")]
    pub diverged: Option<PathBuf>,
    /// Encrypts the backup with the key in this file.
    #[arg(long, value_name = "FILE", requires = "backup")]
    pub key_file: Option<PathBuf>,
    /// Lets the surviving nodes run in the old cluster again. Safe only if no recovered cluster was released.
    #[arg(long, conflicts_with = "backup")]
    pub undo: bool,
}

/// A node of the cluster that is not among the survivors.
struct LostNode {
    name: String,
    address: String,
}

/// Says what is left, and writes it if that is wanted.
pub fn run(flags: &Recover) -> Result<(), Failure> {
    let held = take(&flags.data_dir)?;
    if flags.undo {
        return undo(&held);
    }
    let key = key_of(flags.key_file.as_deref())?;
    if let Some(backup) = flags.accept_loss.as_ref().or(flags.diverged.as_ref()) {
        Writer::examine(backup).map_err(|problem| problem.to_string())?;
    }
    let survivors = held.iter().map(survivor).collect::<Result<Vec<_>, _>>()?;
    let shards = held.first().map_or(0, |held| held.identity.shards);
    let mut remains =
        SurvivingReplicas::of(&survivors, shards).map_err(|reason| reason.to_string())?;
    let end_ns = remains
        .replicas
        .iter()
        .map(|replica| replica.end_ns)
        .max()
        .unwrap_or_default();
    if let Some(backup) = &flags.diverged {
        let reconciled = remains.reconcile().map_err(|error| error.to_string())?;
        let manifest = write(&remains, &held, end_ns, backup, key.as_ref())?;
        say(format_args!(
            "{} has {}",
            backup.display(),
            describe(&manifest)
        ));
        print(describe_losses(&remains, &held));
        print(describe_reconciliation(&reconciled));
        print(format_args!(
            "Leave the other nodes running, and do not start a cluster from this backup. To bring back the workflows that they lack:\n\
             \x20 mainstay backup restore {} --data-dir NEW\n\
             \x20 mainstay namespace import NEW --namespace NAMESPACE\n",
            backup.display()
        ));
        return Ok(());
    }
    let lost = lost(&remains, &held)?;
    check(&remains, &held, &lost)?;
    let names = |lost: &[LostNode]| {
        lost.iter()
            .map(|lost| lost.name.as_str())
            .collect::<Vec<_>>()
            .join(", ")
    };
    let lost = names(&lost);
    print(describe_losses(&remains, &held));
    let Some(backup) = &flags.accept_loss else {
        print(format_args!(
            "{} of cluster {}: left are {}, lost are {lost}\n\
             the last change that is left is of {}; what only the lost nodes had after it is gone\n\
             better than to go on without them:\n\
             \x20 start one of them again, if its disk is intact: then nothing is lost\n\
             \x20 restore a backup, if it is recent enough: it is consistent across shards\n\
             nothing was changed; to go on without them, add --accept-loss BACKUP (a new directory)\n",
            count(remains.groups.len(), "group"),
            cluster_of(&held),
            title(&held),
            rfc3339(Timestamp::from_nanos(end_ns)),
        ));
        return Ok(());
    };
    if !remains.left_out.is_empty() && !flags.accept_shorter_log {
        return Err(
            "the backup would lack changes that a survivor has, and nothing was changed: add the directory of a node that is \
             further on, or go on without them with --accept-shorter-log"
                .into(),
        );
    }
    for held in &held {
        give_up(&held.path, backup)?;
    }
    let written = remains
        .reconcile()
        .map_err(|error| error.to_string())
        .and_then(|reconciled| {
            let manifest = write(&remains, &held, end_ns, backup, key.as_ref())?;
            Ok((reconciled, manifest))
        });
    let (reconciled, manifest) = written.map_err(|reason| {
        format!(
            "{reason}. There is no backup yet: run this command again, or let the nodes go on as before with --undo"
        )
    })?;
    say(format_args!(
        "{} has {}",
        backup.display(),
        describe(&manifest)
    ));
    print(describe_reconciliation(&reconciled));
    print(format_args!(
        "{} will not run in the old cluster any more. See that {lost} never run again: two clusters would do everything twice\n\
         It becomes a new cluster, as every backup does:\n\
         \x20 mainstay backup restore {} --data-dir NEW\n",
        title(&held),
        backup.display()
    ));
    Ok(())
}

fn title(held: &[OfflineDirectory]) -> String {
    held.iter()
        .map(|held| held.identity.name.as_str())
        .collect::<Vec<_>>()
        .join(", ")
}

fn cluster_of(held: &[OfflineDirectory]) -> &str {
    held.first()
        .map_or("", |held| held.identity.cluster_id.as_str())
}

fn count(number: usize, what: &str) -> String {
    format!("{number} {what}{}", if number == 1 { "" } else { "s" })
}

/// Takes the directories, which must be of different nodes of one cluster.
fn take(paths: &[PathBuf]) -> Result<Vec<OfflineDirectory>, Failure> {
    let mut all: Vec<OfflineDirectory> = Vec::new();
    for path in paths {
        if all
            .iter()
            .any(|other| other.path.canonicalize().ok() == path.canonicalize().ok())
        {
            return Err(format!(
                "{} is named twice; name each node once",
                path.display()
            ));
        }
        let held = OfflineDirectory::take(path, true)?;
        let (path, name) = (path.display(), &held.identity.name);
        if held.is_single() {
            return Err(format!(
                "{path} is the data of a single node, which has no majority to lose; what is wrong with it: mainstay data check {path}"
            ));
        }
        if held.identity.cluster_id.is_empty() {
            return Err(format!(
                "{path} is the data of {name}, which has no cluster yet: there is nothing to recover"
            ));
        }
        if let Some(first) = all
            .first()
            .filter(|first| first.identity.cluster_id != held.identity.cluster_id)
        {
            return Err(format!(
                "{path} is of cluster {}, and {} of cluster {}: name directories of one cluster",
                held.identity.cluster_id,
                first.path.display(),
                first.identity.cluster_id
            ));
        }
        if all
            .iter()
            .any(|other| other.identity.node_id == held.identity.node_id)
        {
            return Err(format!(
                "{path} is the data of {name} once more; name each node once"
            ));
        }
        all.push(held);
    }
    Ok(all)
}

fn undo(held: &[OfflineDirectory]) -> Result<(), Failure> {
    let mut undone = false;
    for held in held {
        undone |= take_back(&held.path)?;
    }
    if !undone {
        return Err(format!(
            "{} may run in the old cluster as it is: there is nothing to undo",
            title(held)
        ));
    }
    print(format_args!(
        "{} may run in the old cluster again. Nobody can know whether a cluster works that was recovered from it: if one was released, \
         do not start them\n",
        title(held)
    ));
    Ok(())
}

fn survivor(held: &OfflineDirectory) -> Result<Survivor, Failure> {
    let failed = |error: mainstay_storage::StorageError| {
        let path = held.path.display();
        format!(
            "the data in {path} cannot be used as they are: {error}; see mainstay data check {path}"
        )
    };
    held.check_pair().map_err(failed)?;
    let (log, rows) = (held.log().map_err(failed)?, held.scratch().map_err(failed)?);
    Ok(Survivor {
        node: held.identity.node_id,
        log: Arc::new(log),
        state: rows,
    })
}

/// The voters that are not among the survivors.
fn lost(remains: &SurvivingReplicas, held: &[OfflineDirectory]) -> Result<Vec<LostNode>, Failure> {
    let members = remains
        .members()
        .map_err(|error| error.to_string())?
        .members;
    let mut voters: Vec<(u64, String)> = remains
        .replicas
        .iter()
        .flat_map(|replica| replica.voters.clone())
        .collect();
    voters.sort();
    voters.dedup_by_key(|(id, _)| *id);
    voters.retain(|(id, _)| held.iter().all(|held| held.identity.node_id != *id));
    let named = voters.into_iter().map(|(id, address)| {
        match members.iter().find(|member| member.node_id == id) {
            Some(member) => LostNode {
                name: member.name.clone(),
                address: member.peer_address.clone(),
            },
            None => LostNode {
                name: format!("node {id}"),
                address,
            },
        }
    });
    let mut named: Vec<LostNode> = named.collect();
    named.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(named)
}

/// Refuses if nothing is lost, or may come back.
fn check(
    remains: &SurvivingReplicas,
    held: &[OfflineDirectory],
    lost: &[LostNode],
) -> Result<(), Failure> {
    let ids: Vec<u64> = held.iter().map(|held| held.identity.node_id).collect();
    if remains.alive(&ids) == remains.replicas.len() {
        return Err(format!(
            "{} are a majority: start them, and the cluster goes on without a loss",
            title(held)
        ));
    }
    if let Some(LostNode { name, address }) = lost.iter().find(|lost| answers(&lost.address)) {
        return Err(format!(
            "{name} is not lost: something is listening at {address}. Start {} again, and the cluster may have its majority; if that is another \
             server, stop it for as long as this command runs. If this node exited with \"acknowledged writes were lost\", use \
             --diverged BACKUP",
            title(held)
        ));
    }
    let end_ns = remains
        .replicas
        .iter()
        .map(|replica| replica.end_ns)
        .max()
        .unwrap_or_default();
    let gone_for = TokioRuntime::wall_clock().as_nanos().saturating_sub(end_ns);
    if gone_for < GONE_FOR {
        return Err(format!(
            "the cluster worked {} seconds ago, and the lost nodes may come back: look after them, and try again in {} seconds",
            gone_for / NANOS_PER_SECOND,
            (GONE_FOR - gone_for) / NANOS_PER_SECOND + 1
        ));
    }
    Ok(())
}

/// Whether somebody listens where a node was reached.
fn answers(address: &str) -> bool {
    let Ok(addresses) = address.to_socket_addrs() else {
        return false;
    };
    addresses
        .into_iter()
        .any(|address| TcpStream::connect_timeout(&address, ANSWERS_WITHIN).is_ok())
}

fn write(
    remains: &SurvivingReplicas,
    held: &[OfflineDirectory],
    taken_ns: i64,
    backup: &Path,
    key: Option<&mainstay_backup::Key>,
) -> Result<Manifest, Failure> {
    let identity = held
        .first()
        .map(|held| held.identity.clone())
        .unwrap_or_default();
    let group = |(group, ended): (u32, &mainstay_shard::RecoveredShard)| BackupGroup {
        group,
        applied: ended.applied,
    };
    let point = BackupPoint {
        fence: None,
        cluster_id: identity.cluster_id,
        level: remains.level,
        taken_ns,
        stood_still_ms: 0,
        shards: identity.shards,
        replicas: identity.replicas,
        groups: (0..).zip(&remains.groups).map(group).collect(),
    };
    let sentence = |problem: mainstay_backup::Problem| problem.to_string();
    let mut writer = Writer::new(backup, &point, key).map_err(sentence)?;
    for (group, ended) in (0..).zip(&remains.groups) {
        let (rows, mut from, to, _) = ended.shard.range();
        while let Some((rows, next)) =
            read_part(&*rows, &from, &to).map_err(|error| error.to_string())?
        {
            writer
                .take(BackupPart {
                    point: None,
                    group,
                    rows,
                })
                .map_err(sentence)?;
            from = next;
        }
    }
    writer.take(BackupPart::default()).map_err(sentence)?;
    writer.finish().map_err(sentence)
}

/// Describes what is lost beyond the last moments of each shard, if anything.
fn describe_losses(remains: &SurvivingReplicas, held: &[OfflineDirectory]) -> String {
    let mut text = String::new();

    for log in &remains.left_out {
        let owner = held.iter().find(|held| held.identity.node_id == log.node);
        text += &describe_left_out(log, owner.map_or("a survivor", |held| &held.identity.name));
    }
    for split in &remains.copied_again {
        text += &format!(
            "no survivor has a complete copy of shard {}, which was being split off: it gets its rows from shard {}, and whatever it \
             did after the split is gone\n",
            split.target, split.source
        );
    }
    text
}

fn describe_left_out(log: &LeftOutLog, owner: &str) -> String {
    let group = match log.group {
        METADATA_GROUP => "the metadata group".to_owned(),
        shard => format!("shard {shard}"),
    };
    let taken = match log.taken_last {
        Some(last) => format!("the log that is taken ends with entry {last}"),
        None => "there is no other".to_owned(),
    };

    format!(
        "{owner} has the best log of {group}, up to entry {}, but it is left out, and {taken}. The rows of {owner} cannot be used \
         ({}), and those of no other survivor lead to where that log begins\n",
        log.last,
        printable(&log.reason)
    )
}

/// Describes what was reconciled, if anything.
fn describe_reconciliation(reconciled: &Reconciliation) -> String {
    let Reconciliation {
        started_again,
        orphans,
        missing,
        messages,
        operations,
    } = reconciled;
    let mut text = String::new();
    let mut list = |ids: &[String], what: &str| {
        if !ids.is_empty() {
            let named: Vec<&str> = ids.iter().take(NAMED_MAX).map(String::as_str).collect();
            let more = ids.len().saturating_sub(NAMED_MAX);
            let more = if more > 0 {
                format!(" and {more} more")
            } else {
                String::new()
            };
            text += &format!(
                "  {} {what}: {}{more}\n",
                count(ids.len(), "workflow"),
                printable(&named.join(", "))
            );
        }
    };
    list(
        started_again,
        "had been started by others and were lost; they begin again",
    );
    list(
        orphans,
        "are children that their parents have forgotten; who starts them again finds them",
    );
    list(
        missing,
        "are gone, and others wait for them; end or reset those",
    );
    if *messages > 0 {
        text += &format!(
            "  {} between workflows and their children are sent again\n",
            count(*messages, "message")
        );
    }
    text += &describe_operations(operations);
    if text.is_empty() {
        return text;
    }
    format!("the shards ended at different times, and were reconciled:\n{text}")
}

/// Names each Nexus operation on a line of its own. None is left out, since no other command can list them later.
fn describe_operations(findings: &[NexusFinding]) -> String {
    let headings = [
        (
            NexusVerdict::ResultSentAgain,
            "whose result was lost, and is delivered again",
        ),
        (
            NexusVerdict::StartedAgain,
            "whose handler was lost, and is started again",
        ),
        (
            NexusVerdict::CancellationSentAgain,
            "whose cancellation was lost, and is sent again",
        ),
        (
            NexusVerdict::Undecided,
            "that may wait in vain; if the handler has finished or is gone, end or reset the caller",
        ),
        (
            NexusVerdict::Forgotten,
            "that the caller has forgotten; if it asks again, the handler may work a second time",
        ),
    ];

    let mut text = String::new();
    for (verdict, heading) in headings {
        let alike = findings.iter().filter(|finding| finding.verdict == verdict);
        let lines: Vec<String> = alike.map(describe_operation).collect();
        if !lines.is_empty() {
            let operations = count(lines.len(), "Nexus operation");
            text += &format!("  {operations} {heading}:\n{}", lines.concat());
        }
    }
    text
}

fn describe_operation(finding: &NexusFinding) -> String {
    let operation = &finding.operation;
    let caller = match operation.scheduled_event_id {
        0 => {
            let operation_id = EntityKind::NexusOperation.id_of(&operation.entity_id);
            format!("standalone operation {operation_id}")
        }
        event_id => format!("event {event_id} of workflow {}", operation.entity_id),
    };

    let line = format!(
        "{caller} in namespace {}, request {}, {}",
        finding.namespace, operation.request_id, finding.handler
    );
    format!("    {}\n", printable(&line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_did_not_fit_is_told() {
        assert_eq!(describe_reconciliation(&Reconciliation::default()), "");
        let orphans = (0..25).map(|number| format!("w-{number}")).collect();
        let text = describe_reconciliation(&Reconciliation {
            orphans,
            messages: 1,
            ..Reconciliation::default()
        });
        assert!(
            text.contains("25 workflows are children") && text.contains("w-19 and 5 more\n"),
            "{text}"
        );
        assert!(text.contains("1 message between"), "{text}");
    }

    #[test]
    fn every_undecided_nexus_operation_is_named() {
        let finding = |scheduled_event_id| NexusFinding {
            verdict: NexusVerdict::Undecided,
            operation: mainstay_api::log::NexusOperationReference {
                entity_id: "order".into(),
                scheduled_event_id,
                request_id: "r".into(),
                ..Default::default()
            },
            namespace: "shop".into(),
            handler: "endpoint bank".into(),
        };

        let text = describe_reconciliation(&Reconciliation {
            operations: (1..=25).map(finding).collect(),
            ..Reconciliation::default()
        });

        assert!(text.contains("25 Nexus operations that may wait"), "{text}");
        let last = "    event 25 of workflow order in namespace shop, request r, endpoint bank\n";
        assert!(text.ends_with(last), "{text}");
    }
}
