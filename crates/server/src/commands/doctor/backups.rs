//! How old the cluster's last backup is.

use bytesize::ByteSize;
use mainstay_api::admin::GetClusterStatusResponse;
use mainstay_api::record::ArchiveRecord;
use mainstay_base::Timestamp;

use super::findings::Findings;
use crate::commands::backup::archive::age;
use crate::commands::cluster::release::REVOKED_KEYS;
use crate::commands::cluster::status::is_held;

const ABOUT: &str = "backups";
const OWN_CALLBACKS: &str = "warning: other clusters send Nexus results to the nodes' own addresses, which a standby does not \
    have; set component.nexusoperations.callback.endpoint.template to an address that fails over";
const HOUR_NS: i64 = 3_600_000_000_000;
/// Who makes backups at all makes them more often.
const OLD_HOURS: i64 = 7 * 24;
/// An archive is some seconds behind.
const ARCHIVE_OLD_NS: i64 = 300_000_000_000;

pub fn check(status: &GetClusterStatusResponse, now: Timestamp, found: &mut Findings) {
    if is_held(status) {
        found.remark(ABOUT, REVOKED_KEYS);
    }
    if let Some(archival) = &status.archival {
        found.fact(
            "archival",
            format!("expired histories go to {}", archival.address),
        );
    }
    // `cluster check` names a fence. Its archive is closed, and not behind.
    if status
        .fence
        .as_ref()
        .is_some_and(|fence| !fence.successor.is_empty())
    {
        return;
    }
    if let Some(record) = &status.archive {
        if status.nodes.iter().any(|node| node.has_own_callback_url) {
            found.fact(ABOUT, OWN_CALLBACKS);
        }
        return of_archive(status, record, now, found);
    }
    let Some(last) = &status.last_backup else {
        return found.fact(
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
    found.fact(
        ABOUT,
        format!(
            "the last one is {age} old, and takes {}",
            ByteSize(last.bytes)
        ),
    );
    if hours > OLD_HOURS {
        found.remark(
            ABOUT,
            format!(
                "the last backup is {age} old: see why there is no newer one, or make one with mainstay backup create"
            ),
        );
    }
}

/// An archive that goes on has everything that single backups could have.
fn of_archive(
    status: &GetClusterStatusResponse,
    record: &ArchiveRecord,
    now: Timestamp,
    found: &mut Findings,
) {
    let note = status
        .nodes
        .iter()
        .filter_map(|node| node.archive.as_ref())
        .find(|note| note.begun_ns == record.begun_ns);
    let until = note.map_or(0, |note| note.complete_ns).max(record.begun_ns);
    let behind = now.as_nanos().saturating_sub(until);
    let (address, old) = (&record.address, age(behind));
    found.fact(
        ABOUT,
        format!("continuous backup goes to {address}, which has everything until {old} ago"),
    );
    match note.map(|note| note.problem.as_str()).filter(|problem| !problem.is_empty()) {
        Some(problem) => found.remark(ABOUT, format!("the archive: {problem}")),
        None if behind > ARCHIVE_OLD_NS => found.remark(
            ABOUT,
            format!("the archive lacks what happened within the last {old}: see mainstay backup status, and the log of the node that leads"),
        ),
        None => {}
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
