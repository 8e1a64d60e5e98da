//! Subjects of calls that change the cluster: its members, shards, feature level, backups and archival.

use std::any::Any;

use mainstay_api::admin::{
    AbortSplitRequest, ChangeMemberRequest, ClearAlarmRequest, CreateBackupRequest,
    FenceClusterRequest, MemberChange, MoveShardRequest, PutArchivalRequest, PutArchiveRequest,
    ReleaseClusterRequest, ReportBackupRequest, SplitShardRequest, UpgradeAction,
    UpgradeClusterRequest,
};
use mainstay_api::temporal::operatorservice::v1::RemoveRemoteClusterRequest;
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;

use super::{Subject, enum_text};
use crate::auth::redact;

const CLUSTER: &str = "cluster";
const BACKUP: &str = "backup";

/// The audit subject of a request, if it is one of those that change the cluster.
pub(super) fn subject_of(request: &dyn Any) -> Option<Subject> {
    of_members(request)
        .or_else(|| of_shards(request))
        .or_else(|| of_whole_cluster(request))
        .or_else(|| of_backups(request))
}

/// The subject of a request that changes a member.
fn of_members(request: &dyn Any) -> Option<Subject> {
    let member = request.downcast_ref::<ChangeMemberRequest>()?;
    let change = match member.change() {
        MemberChange::Unspecified => String::new(),
        MemberChange::Add => "add".into(),
        MemberChange::Promote => "promote".into(),
        MemberChange::Remove => "remove".into(),
        MemberChange::Replace => format!("replace by {}", member.by),
        MemberChange::Drain => "drain".into(),
        MemberChange::Resume => "resume".into(),
    };
    let forced = if member.force_quorum_loss {
        ", forced after quorum loss"
    } else {
        ""
    };
    Some(Subject::new(&member.node, change + forced))
}

/// The subject of a request that moves or splits a shard.
fn of_shards(request: &dyn Any) -> Option<Subject> {
    if let Some(MoveShardRequest {
        shard, from, to, ..
    }) = request.downcast_ref()
    {
        return Some(Subject::new(
            format!("shard {shard}"),
            format!("from {from} to {to}"),
        ));
    }
    if let Some(SplitShardRequest { shard, .. }) = request.downcast_ref() {
        return Some(Subject::named(&format!("shard {shard}")));
    }

    let abort = request.downcast_ref::<AbortSplitRequest>()?;
    Some(Subject::named(&format!("shard {}", abort.shard)))
}

/// What the audit log shows of a request about upgrades, the fence, alarms or remote clusters. `None` for any other.
fn of_whole_cluster(request: &dyn Any) -> Option<Subject> {
    if let Some(upgrade) = request.downcast_ref::<UpgradeClusterRequest>() {
        let action = match upgrade.action() {
            UpgradeAction::Unspecified => "",
            UpgradeAction::Finalize => "finalize",
            UpgradeAction::Hold => "hold",
            UpgradeAction::Resume => "resume",
        };
        return Some(Subject::new(CLUSTER, action));
    }

    // A fence makes the cluster read-only for a switch to its standby. A release lets a fenced or restored one work.
    if let Some(fence) = request.downcast_ref::<FenceClusterRequest>() {
        return Some(Subject::named(CLUSTER).with_fact("drain", format!("{}ms", fence.drain_ms)));
    }
    if let Some(release) = request.downcast_ref::<ReleaseClusterRequest>() {
        let missed = enum_text(release.missed().as_str_name(), "MISSED_ACTIONS_");
        let subject = Subject::named(CLUSTER)
            .with_dry_run(release.dry_run)
            .with_fact("missed_actions", missed)
            .with_flag("force", release.force)
            .with_flag("without_archive", release.without_archive);
        return Some(subject);
    }

    if let Some(clear) = request.downcast_ref::<ClearAlarmRequest>() {
        return Some(Subject::named(&clear.id));
    }
    let remove = request.downcast_ref::<RemoveRemoteClusterRequest>()?;
    Some(Subject::named(&remove.cluster_name))
}

/// What the audit log shows of a request about backups or archival. `None` for any other.
fn of_backups(request: &dyn Any) -> Option<Subject> {
    if let Some(PutArchiveRequest { archive }) = request.downcast_ref() {
        let archive = archive.clone().unwrap_or_default();
        // A request that changes a running backup names it by the time at which it began.
        let is_update = archive.begun_ns != 0;
        return Some(of_location(
            "continuous backup",
            &archive.address,
            is_update,
        ));
    }
    if let Some(PutArchivalRequest { archival }) = request.downcast_ref() {
        let address = archival.as_ref().map_or("", |archival| &archival.address);
        // Archival makes no difference between an update and a start.
        return Some(of_location("archival", address, false));
    }

    if let Some(report) = request.downcast_ref::<ReportBackupRequest>() {
        let backup = report.backup.unwrap_or_default();
        let subject = Subject::new(BACKUP, "complete")
            .with_fact("taken", rfc3339(Timestamp::from_nanos(backup.taken_ns)))
            .with_fact("bytes", backup.bytes);
        return Some(subject);
    }
    request
        .is::<CreateBackupRequest>()
        .then(|| Subject::new(BACKUP, "begin"))
}

/// The subject of a request that configures a feature which writes to an object store. A request without an address
/// stops the feature.
fn of_location(feature: &str, address: &str, is_update: bool) -> Subject {
    let change = if address.is_empty() {
        "stop"
    } else if is_update {
        "update"
    } else {
        "start"
    };
    Subject::new(feature, change).with_fact("location", redact::address(address))
}
