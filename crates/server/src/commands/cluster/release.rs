//! `cluster release`: ends the hold on a restored cluster, and shows what will happen then.

use clap::{Args, ValueEnum};
use mainstay_api::admin::{
    DueWork, GetClusterStatusResponse, MissedActions, ReleaseClusterRequest, ReleaseClusterResponse,
};
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;

use super::split_brain::SplitBrainFlags;
use super::{fence, status};
use crate::Failure;
use crate::client::{ClientFlags, Target};
use crate::output::{print, say};

/// What a restore undoes that nobody wanted undone.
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

/// Asks for the release, or what it would do.
pub fn run(flags: &Release) -> Result<(), Failure> {
    let missed = match flags.missed {
        None => MissedActions::Unspecified,
        Some(MissedPolicy::Run) => MissedActions::Run,
        Some(MissedPolicy::Skip) => MissedActions::Skip,
    };
    let target = Target::new(&flags.client.connect, None)?;
    let ask = async |dry_run| {
        let answer = target
            .admin()
            .await?
            .release_cluster(ReleaseClusterRequest {
                dry_run,
                missed: missed as i32,
                ..Default::default()
            })
            .await;
        Ok::<_, Failure>(
            answer
                .map_err(|refusal| target.explain(&refusal))?
                .into_inner(),
        )
    };
    let tell = |answer| {
        print(describe(
            &answer,
            flags.dry_run,
            TokioRuntime::wall_clock().as_nanos(),
        ))
    };
    TokioRuntime::new(1).block_on(async {
        let foreseen = ask(true).await?;
        let status = status::of(&target).await?;
        if let Some(active) = fence::active(&status) {
            return fence::lift(&target, active, &flags.split_brain, flags.dry_run).await;
        }
        if foreseen.due.is_some() && has_single_replica(&status) {
            say("some data has only one replica, until other nodes have joined and copied it: mainstay cluster shards");
        }
        let mut is_alone = Ok(());
        if let (Some(restored), Some(due)) = (&foreseen.restored, foreseen.due) {
            // The archive is not told of a release that the server will refuse.
            let is_meant = !flags.dry_run && (due.schedules == 0 || flags.missed.is_some());
            is_alone = flags.split_brain.check(&status.cluster_id, restored, is_meant).await;
        }
        if flags.dry_run {
            tell(foreseen);
            if let Err(reason) = is_alone {
                say(format_args!("that will be refused: {reason}"));
            }
            return Ok(());
        }
        is_alone?;
        ask(false).await.map(tell)
    })
}

fn has_single_replica(status: &GetClusterStatusResponse) -> bool {
    let members = status
        .nodes
        .iter()
        .filter(|node| node.member.as_ref().is_some_and(|it| !it.name.is_empty()));
    members
        .flat_map(|node| &node.groups)
        .any(|group| group.voters.len() == 1)
}

fn describe(answer: &ReleaseClusterResponse, dry_run: bool, now_ns: i64) -> String {
    let Some(restored) = &answer.restored else {
        return "this cluster works, and is not fenced\n".into();
    };
    let time = |nanos| rfc3339(Timestamp::from_nanos(nanos));
    let Some(DueWork {
        timers,
        schedules,
        closed,
    }) = answer.due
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
