//! `cluster release`: ends the hold on a restored cluster or lifts a fence, and shows what happens then.

use clap::{Args, ValueEnum};
use mainstay_api::admin::{
    DueWork, GetClusterStatusResponse, MissedActions, ReleaseClusterRequest, ReleaseClusterResponse,
};
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;

use super::split_brain::SplitBrainFlags;
use super::{ClusterError, fence, status};
use crate::client::{ClientError, ClientFlags, Target};
use crate::output::{print, say};

/// The warning that a restore also undoes the revocation of API keys.
pub const REVOKED_KEYS: &str = "API keys that were revoked after the restore point are valid again; see mainstay auth key list, and revoke them";

/// Flags of `cluster release`.
#[derive(Debug, Args)]
pub struct Release {
    /// Shows what would happen, and changes nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// What schedules do about the actions that they missed since the backup.
    #[arg(long, value_name = "WHAT")]
    pub missed: Option<MissedPolicy>,
    #[command(flatten)]
    pub split_brain: SplitBrainFlags,
    #[command(flatten)]
    pub client: ClientFlags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum MissedPolicy {
    /// Runs them late, as after any other downtime.
    Run,
    /// Skips them, since the old cluster may have run them.
    Skip,
}

/// Releases the cluster or, with `--dry-run`, prints what a release would do.
pub fn run(flags: &Release) -> Result<(), ClusterError> {
    let target = Target::new(&flags.client.connect, None)?;
    TokioRuntime::new(1).block_on(release(flags, &target))
}

/// Lifts the cluster's fence if it has one. Otherwise it releases a restored cluster, which is held and does no work
/// until then, unless its archive shows that another cluster may serve the same workflows.
async fn release(flags: &Release, target: &Target) -> Result<(), ClusterError> {
    // A dry run first, which shows what the cluster was restored from and which work is due.
    let preview = request_release(target, flags.missed, true).await?;
    let status = status::of(target).await?;
    if let Some(active) = fence::active(&status) {
        return Ok(fence::lift(target, active, &flags.split_brain, flags.dry_run).await?);
    }

    // Only a cluster that is held reports due work.
    if preview.due.is_some() && has_single_replica(&status) {
        say(
            "some data has only one replica, until other nodes have joined and copied it: mainstay cluster shards",
        );
    }

    let mut split_brain_check = Ok(());
    if let (Some(restored), Some(due)) = (&preview.restored, preview.due) {
        // The server refuses a release without `--missed` if schedules have missed actions. The archive must not record
        // a release that will be refused.
        let will_release = !flags.dry_run && (due.schedules == 0 || flags.missed.is_some());
        split_brain_check = flags
            .split_brain
            .check(&status.cluster_id, restored, will_release)
            .await;
    }

    let print_outcome = |response| {
        let now_ns = TokioRuntime::wall_clock().as_nanos();
        print(describe(&response, flags.dry_run, now_ns));
    };
    if flags.dry_run {
        print_outcome(preview);
        if let Err(error) = split_brain_check {
            say(format_args!("that will be refused: {error}"));
        }
        return Ok(());
    }

    split_brain_check?;
    print_outcome(request_release(target, flags.missed, false).await?);
    Ok(())
}

async fn request_release(
    target: &Target,
    missed: Option<MissedPolicy>,
    dry_run: bool,
) -> Result<ReleaseClusterResponse, ClientError> {
    let missed = match missed {
        None => MissedActions::Unspecified,
        Some(MissedPolicy::Run) => MissedActions::Run,
        Some(MissedPolicy::Skip) => MissedActions::Skip,
    };
    let request = ReleaseClusterRequest {
        dry_run,
        missed: missed as i32,
        ..Default::default()
    };

    let response = target.admin().await?.release_cluster(request).await;
    let response = response.map_err(|status| target.call_error(&status))?;
    Ok(response.into_inner())
}

/// Whether a group has only one voter. A single-node server, whose node has no name, does not count.
fn has_single_replica(status: &GetClusterStatusResponse) -> bool {
    let named_nodes = status.nodes.iter().filter(|node| {
        node.member
            .as_ref()
            .is_some_and(|member| !member.name.is_empty())
    });
    named_nodes
        .flat_map(|node| &node.groups)
        .any(|group| group.voters.len() == 1)
}

/// Describes what the release of a restored cluster does, or with `dry_run` would do: the work that has become due
/// since its restore point, and what the operator must see to.
fn describe(response: &ReleaseClusterResponse, dry_run: bool, now_ns: i64) -> String {
    let Some(restored) = &response.restored else {
        return "this cluster works, and is not fenced\n".into();
    };
    let time = |nanos| rfc3339(Timestamp::from_nanos(nanos));
    // A cluster that was released earlier reports no due work.
    let Some(DueWork {
        timers,
        schedules,
        closed,
    }) = response.due
    else {
        return format!("this cluster works since {}\n", time(restored.released_ns));
    };

    let minutes = now_ns.saturating_sub(restored.taken_ns).max(0) / 60_000_000_000;
    let mut text = format!(
        "restored to {}; since then {} h {} min have passed\n  {timers} timers and time-outs of workflows are due\n",
        time(restored.taken_ns),
        minutes / 60,
        minutes % 60
    );
    text += &format!(
        "  {schedules} schedules have missed actions\n  {closed} closed runs are past their retention, and are deleted\n"
    );
    // Unless the old cluster was fenced at the restore point, keys that were revoked after it work again.
    if !restored.is_lossless {
        text += &format!("  {REVOKED_KEYS}\n");
    }
    if !restored.archive.is_empty() {
        text += "  archiving is off; to turn it on after the release: mainstay backup start\n";
    }

    if dry_run {
        text += &format!(
            "  cluster {} must not run any more: two clusters that serve the same workflows do everything twice\n\
             nothing was changed; to let it work: mainstay cluster release{}\n",
            restored.cluster_id,
            if schedules > 0 {
                " --missed run (or skip)"
            } else {
                ""
            }
        );
    } else {
        text += "the cluster works now\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use mainstay_api::record::RestoredRecord;

    #[test]
    fn what_will_happen_is_told() {
        let restored = Some(RestoredRecord {
            cluster_id: "c".into(),
            ..RestoredRecord::default()
        });
        let due = Some(DueWork {
            timers: 3,
            schedules: 2,
            closed: 1,
        });
        let text = describe(
            &ReleaseClusterResponse { restored, due },
            true,
            3_660_000_000_000,
        );
        assert!(
            text.contains("1 h 1 min")
                && text.contains("3 timers")
                && text.contains("--missed run"),
            "{text}"
        );
        assert!(text.contains("cluster c must not run"), "{text}");
    }
}
