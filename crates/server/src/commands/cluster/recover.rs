//! `cluster recover`: recovery from quorum loss. Writes the surviving replicas as a backup, from which a new cluster is
//! restored.
//!
//! The surviving nodes must be stopped; this command locks their directories. Before it writes the backup it retires each
//! of them from the old cluster: a lost node that returns must not form a quorum with them.

use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use mainstay_api::admin::{BackupGroup, BackupPart, BackupPoint};
use mainstay_backup::{Key, Manifest, Writer};
use mainstay_base::time::NANOS_PER_SECOND;
use mainstay_base::{EntityKind, Timestamp};
use mainstay_calendar::rfc3339;
use mainstay_consensus::read_part;
use mainstay_node::{LeftOutLog, SurvivingReplicas, Survivor};
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_shard::{METADATA_GROUP, NexusFinding, NexusVerdict, Reconciliation};

use super::error::RecoverError;
use crate::commands::backup::{describe, read_key};
use crate::data_dir::offline::OfflineDirectory;
use crate::data_dir::{give_up, take_back};
use crate::output::{print, printable, say};

/// A majority that has been gone for less than this may come back by itself.
const OUTAGE_MIN_NS: i64 = 60 * NANOS_PER_SECOND;
/// How long a lost node has to accept a connection, which shows that it is not lost.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How many workflows a line of the report names; the others are only counted.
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

/// Reports what is left of the cluster and, if the flags ask for it, writes that as a backup.
pub fn run(flags: &Recover) -> Result<(), RecoverError> {
    let directories = lock_directories(&flags.data_dir)?;
    if flags.undo {
        return undo(&directories);
    }

    // The key and the destination are checked before the long work.
    let key = read_key(flags.key_file.as_deref())?;
    if let Some(backup) = flags.accept_loss.as_ref().or(flags.diverged.as_ref()) {
        Writer::examine(backup)?;
    }

    let survivors = directories
        .iter()
        .map(open_survivor)
        .collect::<Result<Vec<_>, _>>()?;
    let shards = directories
        .first()
        .map_or(0, |directory| directory.identity.shards);
    let mut remains = SurvivingReplicas::of(&survivors, shards)?;

    // `--diverged` saves a node whose cluster still runs, and so does not retire it.
    match &flags.diverged {
        Some(backup) => save_diverged(&mut remains, &directories, backup, key.as_ref()),
        None => recover(flags, &mut remains, &directories, key.as_ref()),
    }
}

/// `--diverged`: writes the replicas of a node that has diverged from its running cluster as a backup. The node is not
/// retired.
fn save_diverged(
    remains: &mut SurvivingReplicas,
    directories: &[OfflineDirectory],
    backup: &Path,
    key: Option<&Key>,
) -> Result<(), RecoverError> {
    let reconciliation = write_and_announce(remains, directories, backup, key)?;

    print(describe_losses(remains, directories));
    print(describe_reconciliation(&reconciliation));
    print(format_args!(
        "Leave the other nodes running, and do not start a cluster from this backup. To bring back the workflows that they lack:\n\
         \x20 mainstay backup restore {} --data-dir NEW\n\
         \x20 mainstay namespace import NEW --namespace NAMESPACE\n",
        backup.display()
    ));
    Ok(())
}

/// Recovers from the loss of a quorum. Without `--accept-loss` it only reports what is left.
///
/// With it, the survivors' directories are marked so that no server starts on them again, and their data is written as
/// a backup, from which the operator restores a new cluster.
fn recover(
    flags: &Recover,
    remains: &mut SurvivingReplicas,
    directories: &[OfflineDirectory],
    key: Option<&Key>,
) -> Result<(), RecoverError> {
    let lost = lost_nodes(remains, directories)?;
    check_quorum_is_lost(remains, directories, &lost)?;
    let lost: Vec<&str> = lost.iter().map(|node| node.name.as_str()).collect();
    let lost = lost.join(", ");

    print(describe_losses(remains, directories));
    let Some(backup) = &flags.accept_loss else {
        print(format_args!(
            "{} of cluster {}: left are {}, lost are {lost}\n\
             the last change that is left is of {}; what only the lost nodes had after it is gone\n\
             better than to go on without them:\n\
             \x20 start one of them again, if its disk is intact: then nothing is lost\n\
             \x20 restore a backup, if it is recent enough: it is consistent across shards\n\
             nothing was changed; to go on without them, add --accept-loss BACKUP (a new directory)\n",
            count(remains.groups.len(), "group"),
            cluster_of(directories),
            node_names(directories),
            rfc3339(Timestamp::from_nanos(last_change_ns(remains))),
        ));
        return Ok(());
    };
    // A log is left out if it has more than the one that is taken, but cannot be applied to any survivor's rows. Its
    // further entries may have been acknowledged.
    if !remains.left_out.is_empty() && !flags.accept_shorter_log {
        return Err(RecoverError::LongerLogLeftOut);
    }

    // The survivors are retired first, so that there is never a backup while they can still run in the old cluster.
    for directory in directories {
        give_up(&directory.path, backup)?;
    }
    let reconciliation = write_and_announce(remains, directories, backup, key)
        .map_err(|error| RecoverError::BackupNotWritten(Box::new(error)))?;

    print(describe_reconciliation(&reconciliation));
    print(format_args!(
        "{} will not run in the old cluster any more. See that {lost} never run again: two clusters would do everything twice\n\
         It becomes a new cluster, as every backup does:\n\
         \x20 mainstay backup restore {} --data-dir NEW\n",
        node_names(directories),
        backup.display()
    ));
    Ok(())
}

/// Reconciles the shards, writes them as a backup, and prints where that is.
fn write_and_announce(
    remains: &mut SurvivingReplicas,
    directories: &[OfflineDirectory],
    backup: &Path,
    key: Option<&Key>,
) -> Result<Reconciliation, RecoverError> {
    let taken_ns = last_change_ns(remains);
    let reconciliation = remains.reconcile()?;
    let manifest = write_backup(remains, directories, taken_ns, backup, key)?;

    say(format_args!(
        "{} has {}",
        backup.display(),
        describe(&manifest)
    ));
    Ok(reconciliation)
}

/// The time of the last change that a surviving replica has.
fn last_change_ns(remains: &SurvivingReplicas) -> i64 {
    remains
        .replicas
        .iter()
        .map(|replica| replica.end_ns)
        .max()
        .unwrap_or_default()
}

/// The names of the nodes that own these directories, separated by commas.
fn node_names(directories: &[OfflineDirectory]) -> String {
    let names: Vec<&str> = directories
        .iter()
        .map(|directory| directory.identity.name.as_str())
        .collect();
    names.join(", ")
}

/// The id of the cluster that the directories belong to.
fn cluster_of(directories: &[OfflineDirectory]) -> &str {
    directories
        .first()
        .map_or("", |directory| directory.identity.cluster_id.as_str())
}

/// A number with a noun in the singular or the plural.
fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Locks the directories, which must be those of different nodes of one cluster.
fn lock_directories(paths: &[PathBuf]) -> Result<Vec<OfflineDirectory>, RecoverError> {
    let mut locked: Vec<OfflineDirectory> = Vec::new();
    for path in paths {
        // This is checked before the lock is taken, which would fail as if a server ran there.
        let is_duplicate = locked
            .iter()
            .any(|other| other.path.canonicalize().ok() == path.canonicalize().ok());
        if is_duplicate {
            return Err(RecoverError::DuplicateDirectory { path: path.clone() });
        }

        let directory = OfflineDirectory::take(path, true)?;
        check_survivor(path, &directory, &locked)?;
        locked.push(directory);
    }
    Ok(locked)
}

/// Checks that the directory at `path` is that of a further node of the same cluster as the `others`.
fn check_survivor(
    path: &Path,
    directory: &OfflineDirectory,
    others: &[OfflineDirectory],
) -> Result<(), RecoverError> {
    let path = path.to_owned();
    let identity = &directory.identity;
    if directory.is_single() {
        return Err(RecoverError::SingleNode { path });
    }
    if identity.cluster_id.is_empty() {
        return Err(RecoverError::NoCluster {
            path,
            node: identity.name.clone(),
        });
    }

    if let Some(first) = others.first()
        && first.identity.cluster_id != identity.cluster_id
    {
        return Err(RecoverError::DifferentClusters {
            path,
            cluster: identity.cluster_id.clone(),
            first_path: first.path.clone(),
            first_cluster: first.identity.cluster_id.clone(),
        });
    }
    if others
        .iter()
        .any(|other| other.identity.node_id == identity.node_id)
    {
        return Err(RecoverError::DuplicateNode {
            path,
            node: identity.name.clone(),
        });
    }
    Ok(())
}

/// `--undo`: lets retired nodes run in the old cluster again. Fails if none was retired.
fn undo(directories: &[OfflineDirectory]) -> Result<(), RecoverError> {
    let mut was_retired = false;
    for directory in directories {
        was_retired |= take_back(&directory.path)?;
    }
    if !was_retired {
        return Err(RecoverError::NothingToUndo {
            survivors: node_names(directories),
        });
    }

    print(format_args!(
        "{} may run in the old cluster again. Nobody can know whether a cluster works that was recovered from it: if one was released, \
         do not start them\n",
        node_names(directories)
    ));
    Ok(())
}

/// Opens a survivor's log, and a scratch layer over its rows, so that the recovery does not change its data.
fn open_survivor(directory: &OfflineDirectory) -> Result<Survivor, RecoverError> {
    let unusable = |source| RecoverError::UnusableData {
        path: directory.path.clone(),
        source,
    };

    directory.check_pair().map_err(unusable)?;
    let log = directory.log().map_err(unusable)?;
    let state = directory.scratch().map_err(unusable)?;
    Ok(Survivor {
        node: directory.identity.node_id,
        log: Arc::new(log),
        state,
    })
}

/// The voters that are not among the survivors, sorted by name.
fn lost_nodes(
    remains: &SurvivingReplicas,
    directories: &[OfflineDirectory],
) -> Result<Vec<LostNode>, RecoverError> {
    let mut voters: Vec<(u64, String)> = remains
        .replicas
        .iter()
        .flat_map(|replica| replica.voters.clone())
        .collect();
    voters.sort();
    voters.dedup_by_key(|(id, _)| *id);
    voters.retain(|(id, _)| {
        directories
            .iter()
            .all(|directory| directory.identity.node_id != *id)
    });

    // The surviving metadata may not know a voter. Then only its group has an address for it.
    let members = remains.members()?.members;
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

/// Refuses a recovery if the survivors have a quorum in every group, or if the other nodes may come back.
fn check_quorum_is_lost(
    remains: &SurvivingReplicas,
    directories: &[OfflineDirectory],
    lost: &[LostNode],
) -> Result<(), RecoverError> {
    let ids: Vec<u64> = directories
        .iter()
        .map(|directory| directory.identity.node_id)
        .collect();
    // `alive` counts the groups that have a majority of their voters among the survivors.
    if remains.alive(&ids) == remains.replicas.len() {
        return Err(RecoverError::MajoritySurvives {
            survivors: node_names(directories),
        });
    }

    if let Some(node) = lost.iter().find(|node| is_listening(&node.address)) {
        return Err(RecoverError::NodeNotLost {
            node: node.name.clone(),
            address: node.address.clone(),
            survivors: node_names(directories),
        });
    }

    let outage_ns = TokioRuntime::wall_clock()
        .as_nanos()
        .saturating_sub(last_change_ns(remains));
    if outage_ns < OUTAGE_MIN_NS {
        return Err(RecoverError::OutageTooShort {
            outage_s: outage_ns / NANOS_PER_SECOND,
            retry_in_s: (OUTAGE_MIN_NS - outage_ns) / NANOS_PER_SECOND + 1,
        });
    }
    Ok(())
}

/// Whether a process accepts connections at a node's peer address.
fn is_listening(address: &str) -> bool {
    let Ok(addresses) = address.to_socket_addrs() else {
        return false;
    };
    addresses
        .into_iter()
        .any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
}

/// Writes the rows of all recovered groups as a backup into the directory `backup`.
fn write_backup(
    remains: &SurvivingReplicas,
    directories: &[OfflineDirectory],
    taken_ns: i64,
    backup: &Path,
    key: Option<&Key>,
) -> Result<Manifest, RecoverError> {
    let identity = directories
        .first()
        .map(|directory| directory.identity.clone())
        .unwrap_or_default();
    let group = |(group, recovered): (u32, &mainstay_shard::RecoveredShard)| BackupGroup {
        group,
        applied: recovered.applied,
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

    let mut writer = Writer::new(backup, &point, key)?;
    for (group, recovered) in (0..).zip(&remains.groups) {
        let (snapshot, mut from, to, _) = recovered.shard.range();
        while let Some((rows, next)) = read_part(&*snapshot, &from, &to)? {
            writer.take(BackupPart {
                point: None,
                group,
                rows,
            })?;
            from = next;
        }
    }

    // An empty part marks the end of a backup.
    writer.take(BackupPart::default())?;
    Ok(writer.finish()?)
}

/// Describes what is lost beyond the last moments of each shard, if anything.
fn describe_losses(remains: &SurvivingReplicas, directories: &[OfflineDirectory]) -> String {
    let mut text = String::new();

    for log in &remains.left_out {
        let owner = directories
            .iter()
            .find(|directory| directory.identity.node_id == log.node);
        text += &describe_left_out(
            log,
            owner.map_or("a survivor", |directory| &directory.identity.name),
        );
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

/// Explains why the best log of a group, which the node `owner` has, cannot be used.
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

    let mut text = describe_workflows(
        started_again,
        "had been started by others and were lost; they begin again",
    );
    text += &describe_workflows(
        orphans,
        "are children that their parents have forgotten; who starts them again finds them",
    );
    text += &describe_workflows(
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

/// A line that counts workflows with the same `fate`, and names the first of them. Empty if there are none.
fn describe_workflows(ids: &[String], fate: &str) -> String {
    if ids.is_empty() {
        return String::new();
    }

    let named: Vec<&str> = ids.iter().take(NAMED_MAX).map(String::as_str).collect();
    let more = match ids.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!(
        "  {} {fate}: {}{more}\n",
        count(ids.len(), "workflow"),
        printable(&named.join(", "))
    )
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
