//! Checks that the cluster has a recent backup, or a continuous one that keeps up.

use bytesize::ByteSize;
use mainstay_api::admin::GetClusterStatusResponse;
use mainstay_api::record::ArchiveRecord;
use mainstay_base::Timestamp;

use super::findings::Findings;
use crate::commands::backup::archive::age;
use crate::commands::cluster::release::REVOKED_KEYS;
use crate::commands::cluster::status::is_held;

const ABOUT: &str = "backups";
const OWN_CALLBACKS_WARNING: &str = "warning: other clusters send Nexus results to the nodes' own addresses, which a standby does not \
    have; set component.nexusoperations.callback.endpoint.template to an address that fails over";
const HOUR_NS: i64 = 3_600_000_000_000;
/// An operator who makes backups at all makes them more often than this.
const STALE_BACKUP_HOURS: i64 = 7 * 24;
/// A healthy archive lags by some seconds, far less than this.
const ARCHIVE_LAG_MAX_NS: i64 = 300_000_000_000;

/// Reports the state of archival, and of the continuous backup or else of the last single one.
pub fn check(status: &GetClusterStatusResponse, now: Timestamp, findings: &mut Findings) {
    // A restored cluster is held until `cluster release`. Keys that were revoked after its restore point work again.
    if is_held(status) {
        findings.remark(ABOUT, REVOKED_KEYS);
    }
    if let Some(archival) = &status.archival {
        findings.fact(
            "archival",
            format!("expired histories go to {}", archival.address),
        );
    }

    // After the promotion of its standby the archive is closed, and not behind. `cluster check` reports the fence.
    let has_successor = status
        .fence
        .as_ref()
        .is_some_and(|fence| !fence.successor.is_empty());
    if has_successor {
        return;
    }

    // A continuous backup has everything that single backups could have.
    match &status.archive {
        Some(record) => {
            if status.nodes.iter().any(|node| node.has_own_callback_url) {
                findings.fact(ABOUT, OWN_CALLBACKS_WARNING);
            }
            check_archive(status, record, now, findings);
        }
        None => check_last_backup(status, now, findings),
    }
}

/// Reports the age and size of the last single backup.
fn check_last_backup(status: &GetClusterStatusResponse, now: Timestamp, findings: &mut Findings) {
    let Some(last) = &status.last_backup else {
        return findings.fact(
            ABOUT,
            "none was made yet; mainstay backup create DIRECTORY makes one",
        );
    };

    let hours = now.as_nanos().saturating_sub(last.taken_ns).max(0) / HOUR_NS;
    let age = if hours < 48 {
        format!("{hours} hours")
    } else {
        format!("{} days", hours / 24)
    };

    findings.fact(
        ABOUT,
        format!(
            "the last one is {age} old, and takes {}",
            ByteSize(last.bytes)
        ),
    );

    if hours > STALE_BACKUP_HOURS {
        findings.remark(
            ABOUT,
            format!(
                "the last backup is {age} old: see why there is no newer one, or make one with mainstay backup create"
            ),
        );
    }
}

/// Reports how far the continuous backup lags, and any problem that its archiver has.
fn check_archive(
    status: &GetClusterStatusResponse,
    record: &ArchiveRecord,
    now: Timestamp,
    findings: &mut Findings,
) {
    // A node may still report on an earlier archive, which began at another time.
    let progress = status
        .nodes
        .iter()
        .filter_map(|node| node.archive.as_ref())
        .find(|progress| progress.begun_ns == record.begun_ns);
    let complete_until_ns = progress
        .map_or(0, |progress| progress.complete_ns)
        .max(record.begun_ns);
    let lag_ns = now.as_nanos().saturating_sub(complete_until_ns);

    let address = &record.address;
    let lag = age(lag_ns);
    findings.fact(
        ABOUT,
        format!("continuous backup goes to {address}, which has everything until {lag} ago"),
    );

    let problem = progress.map_or("", |progress| progress.problem.as_str());
    if !problem.is_empty() {
        findings.remark(ABOUT, format!("the archive: {problem}"));
    } else if lag_ns > ARCHIVE_LAG_MAX_NS {
        findings.remark(
            ABOUT,
            format!("the archive lacks what happened within the last {lag}: see mainstay backup status, and the log of the node that leads"),
        );
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::admin::{ArchiveStatus, NodeStatus};
    use mainstay_api::record::BackupRecord;

    use super::*;

    #[test]
    fn an_archive_that_stands_still_is_told() {
        let told = |complete_ns: i64, problem: &str| {
            let note = ArchiveStatus {
                begun_ns: 1,
                complete_ns,
                problem: problem.into(),
                ..ArchiveStatus::default()
            };
            let node = NodeStatus {
                archive: Some(note),
                ..NodeStatus::default()
            };
            let archive = Some(ArchiveRecord {
                address: "/a".into(),
                begun_ns: 1,
                ..ArchiveRecord::default()
            });
            let mut found = Findings::default();
            let status = GetClusterStatusResponse {
                nodes: vec![node],
                archive,
                ..GetClusterStatusResponse::default()
            };
            check(&status, Timestamp::from_nanos(HOUR_NS), &mut found);
            (found.text(), found.remarks.len())
        };
        let (text, remarks) = told(HOUR_NS - 9_000_000_000, "");
        assert!(
            text.contains("/a, which has everything until 9 seconds ago") && remarks == 0,
            "{text}"
        );
        assert_eq!(told(HOUR_NS, "the disk is full").1, 1);
        assert_eq!(told(HOUR_NS / 2, "").1, 1);
        assert_eq!(told(0, "").1, 1);
    }

    #[test]
    fn backups_that_stopped_are_told() {
        let told = |hours: Option<i64>| {
            let last_backup = hours.map(|hours| BackupRecord {
                taken_ns: HOUR_NS,
                bytes: 5 + hours as u64,
            });
            let mut found = Findings::default();
            let status = GetClusterStatusResponse {
                last_backup,
                ..GetClusterStatusResponse::default()
            };
            check(
                &status,
                Timestamp::from_nanos((1 + hours.unwrap_or_default()) * HOUR_NS),
                &mut found,
            );
            (found.text(), found.remarks.len())
        };
        assert!(told(None).0.contains("none was made yet") && told(None).1 == 0);
        assert!(told(Some(26)).0.contains("26 hours old") && told(Some(26)).1 == 0);
        assert!(told(Some(240)).0.contains("10 days old: see why") && told(Some(240)).1 == 1);
    }
}
