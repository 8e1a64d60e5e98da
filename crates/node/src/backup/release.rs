//! Releases a cluster that is held after a restore. A dry run reports the work that is overdue.

use std::time::Duration;

use mainstay_api::admin::{DueWork, MissedActions, ReleaseClusterRequest, ReleaseClusterResponse};
use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, Empty, FireTimers};
use mainstay_api::peer::{self, call};
use mainstay_api::record::{TimerRow, timer_row::Kind};
use mainstay_base::Knob;
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime, try_join_all};
use mainstay_shard::{METADATA_GROUP, slot_of_timer};

use crate::backup::fence;
use crate::node::Node;
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::routing::propose::{self, Proposal};
use crate::routing::{metadata, reads};
use crate::state::slots::Place;
use crate::unreadable;

/// How many schedules skip their missed actions at once. Each has an entry of its own, since its record may have megabytes.
const SKIP_BATCH: usize = 256;
/// How long a release waits until this node has applied it. The metadata group's leader may know of it earlier.
const APPLY_TIMEOUT: Knob<Duration> =
    Knob::near("backup release: heard within", Duration::from_secs(2));

/// Counts what is due in a group and, if requested, has schedules skip their missed actions.
#[derive(Clone)]
pub(crate) struct CountDue {
    pub(crate) group: u32,
    pub(crate) request: peer::CountDue,
}

impl LeaderCall for CountDue {
    const NAME: &'static str = "CountDue";
    type Response = DueWork;

    fn place(&self) -> Place {
        Place::Group(self.group)
    }

    fn message(&self) -> call::Call {
        call::Call::CountDue(self.request)
    }

    /// Counts the overdue timers of one shard, at its leader, before a restored cluster resumes work. With `pass_over`
    /// it also has the overdue schedules skip their missed actions.
    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<DueWork, Error> {
        // Slots are frozen while a split has taken them from this shard, and is not yet published. No shard would count
        // their timers, and their schedules could not skip.
        let placement = node.state().slots.placement();
        let serving = node.state().serving(attempt.group);
        let has_frozen_slots = placement
            .under_way()
            .is_some_and(|split| !split.is_published() && serving.has_left_to(split.target));
        if has_frozen_slots {
            return Err(Error::Unavailable(format!(
                "shard {} is handing slots over in a split; try again",
                attempt.group
            )));
        }

        let overdue = overdue_in(node, attempt.group)?;
        if self.request.pass_over {
            let skip = |timer: &TimerRow| {
                let command = skip_missed_command(timer, node.now().as_nanos());
                propose::propose_here(node, attempt.group, command, Proposal::default())
            };
            for timers in overdue.schedule_timers.chunks(SKIP_BATCH) {
                try_join_all(timers.iter().map(skip)).await?;
            }
        }
        Ok(overdue.counts)
    }
}

/// The command that fires a schedule's timer, and makes the schedule skip the actions that it missed until `until_ns`.
fn skip_missed_command(timer: &TimerRow, until_ns: i64) -> Command {
    let fire = FireTimers {
        rows: vec![timer.clone()],
        missed_until_ns: until_ns,
    };
    Command {
        op: Some(Op::FireTimers(fire)),
        ..Command::default()
    }
}

/// The timers of one shard that are due.
#[derive(Default)]
struct Overdue {
    counts: DueWork,
    /// Those of them that belong to schedules.
    schedule_timers: Vec<TimerRow>,
}

/// Counts, by kind, the timers that are due in a group that this node leads, and collects those of schedules. `closed`
/// counts the ones for closed work, such as runs that are past their retention.
fn overdue_in<R: Runtime>(node: &Node<R>, group: u32) -> Result<Overdue, Error> {
    let shard = node.shard(group)?;
    let serving = node.state().serving(group);
    let now_ns = node.now().as_nanos();

    let mut overdue = Overdue::default();
    // The visitor returns whether the scan goes on.
    let visit = &mut |row: TimerRow| {
        if row.due_ns > now_ns {
            return false;
        }

        // Because of a split, a shard may still have rows of hash slots that it does not serve.
        if serving.serves(slot_of_timer(&row)) {
            match row.kind() {
                Kind::Retention | Kind::Batch | Kind::StandaloneRetention => {
                    overdue.counts.closed += 1
                }
                Kind::Schedule => {
                    overdue.counts.schedules += 1;
                    overdue.schedule_timers.push(row);
                }
                _ => overdue.counts.timers += 1,
            }
        }
        true
    };
    shard.timers_from(i64::MIN, visit).map_err(unreadable)?;
    Ok(overdue)
}

/// Sends the request to the leader of each shard in turn, and adds up what is due.
async fn count_due_everywhere<R: Runtime>(
    node: &Node<R>,
    request: peer::CountDue,
) -> Result<DueWork, Error> {
    let mut total = DueWork::default();
    for group in 1..node.group_count() {
        let DueWork {
            timers,
            schedules,
            closed,
        } = leader_calls::at_leader(node, CountDue { group, request }, Duration::ZERO).await?;
        total.timers += timers;
        total.schedules += schedules;
        total.closed += closed;
    }
    Ok(total)
}

/// Releases a restored cluster, which until then is held and does nothing to the outside world, or lifts the fence of a
/// fenced one. A dry run only reports what would happen. Idempotent.
pub(crate) async fn release<R: Runtime>(
    node: &Node<R>,
    request: &ReleaseClusterRequest,
) -> Result<ReleaseClusterResponse, Error> {
    // This fails until the node has learned from the metadata group whether the cluster was restored.
    node.state().restored.ensure_known()?;
    let restored = || {
        node.state()
            .restored
            .record()
            .map(|record| (*record).clone())
    };
    reads::catch_up(node, METADATA_GROUP).await?;

    // A fence stops the cluster so that a standby can take over. Its epoch rises with each change, so it is 0 only if
    // there never was one. Lifting a fence that is open already does nothing.
    let current_fence = node.fence();
    let is_fenced = current_fence.epoch != 0;
    if is_fenced {
        if !request.dry_run {
            fence::lift(node, current_fence, request).await?;
        }
        return Ok(ReleaseClusterResponse {
            restored: restored(),
            due: None,
        });
    }

    let Some(record) = restored() else {
        let message = "this cluster was not restored from a backup: there is nothing to release";
        return Err(Error::FailedPrecondition(message.into()));
    };
    if record.released_ns != 0 {
        return Ok(ReleaseClusterResponse {
            restored: Some(record),
            due: None,
        });
    }

    // This only counts the overdue work. With `pass_over`, below, schedules also skip their missed actions.
    let due = count_due_everywhere(node, peer::CountDue { pass_over: false }).await?;
    if request.dry_run {
        return Ok(ReleaseClusterResponse {
            restored: Some(record),
            due: Some(due),
        });
    }

    match request.missed() {
        MissedActions::Unspecified if due.schedules > 0 => {
            return Err(Error::FailedPrecondition(format!(
                "{} schedules have missed actions; say whether to run them late (--missed run) or to skip them (--missed skip), since the \
                 old cluster may have acted",
                due.schedules
            )));
        }
        MissedActions::Skip => {
            count_due_everywhere(node, peer::CountDue { pass_over: true }).await?;
        }
        MissedActions::Run | MissedActions::Unspecified => {}
    }

    let command = Command {
        op: Some(Op::ReleaseCluster(Empty {})),
        ..Command::default()
    };
    metadata::commit(node, command).await?;

    // The answer should show the record as released.
    let _applied = node
        .within(R::Instant::now() + APPLY_TIMEOUT.get(), node.released())
        .await;
    Ok(ReleaseClusterResponse {
        restored: restored(),
        due: Some(due),
    })
}
