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
/// The metadata group's leader knows of the release before this node may.
const HEARD_WITHIN: Knob<Duration> =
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

    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<DueWork, Error> {
        // Frozen slots are in no shard's count, and their schedules could not skip.
        let (placement, serving) = (
            node.state().slots.placement(),
            node.state().serving(attempt.group),
        );
        if placement
            .under_way()
            .is_some_and(|split| !split.is_published() && serving.has_left_to(split.target))
        {
            return Err(Error::Unavailable(format!(
                "shard {} is handing slots over in a split; try again",
                attempt.group
            )));
        }
        let (due, schedules) = due_now(node, attempt.group)?;
        if self.request.pass_over {
            for rows in schedules.chunks(SKIP_BATCH) {
                let skip = |row: &TimerRow| {
                    let fire = FireTimers {
                        rows: vec![row.clone()],
                        missed_until_ns: node.now().as_nanos(),
                    };
                    let command = Command {
                        op: Some(Op::FireTimers(fire)),
                        ..Command::default()
                    };
                    propose::propose_here(node, attempt.group, command, Proposal::default())
                };
                try_join_all(rows.iter().map(skip)).await?;
            }
        }
        Ok(due)
    }
}

/// What is due in a group that this node leads, and the timers of schedules among it.
fn due_now<R: Runtime>(node: &Node<R>, group: u32) -> Result<(DueWork, Vec<TimerRow>), Error> {
    let (mut due, mut schedules) = (DueWork::default(), Vec::new());
    let (shard, serving, now_ns) = (
        node.shard(group)?,
        node.state().serving(group),
        node.now().as_nanos(),
    );
    let visit = &mut |row: TimerRow| {
        if row.due_ns > now_ns {
            return false;
        }
        if serving.serves(slot_of_timer(&row)) {
            match row.kind() {
                Kind::Retention | Kind::Batch | Kind::StandaloneRetention => due.closed += 1,
                Kind::Schedule => {
                    due.schedules += 1;
                    schedules.push(row);
                }
                _ => due.timers += 1,
            }
        }
        true
    };
    shard.timers_from(i64::MIN, visit).map_err(unreadable)?;
    Ok((due, schedules))
}

async fn due_everywhere<R: Runtime>(node: &Node<R>, pass_over: bool) -> Result<DueWork, Error> {
    let mut all = DueWork::default();
    for group in 1..node.group_count() {
        let request = peer::CountDue { pass_over };
        let DueWork {
            timers,
            schedules,
            closed,
        } = leader_calls::at_leader(node, CountDue { group, request }, Duration::ZERO).await?;
        all.timers += timers;
        all.schedules += schedules;
        all.closed += closed;
    }
    Ok(all)
}

/// Releases the cluster, or reports what would happen. Idempotent.
pub(crate) async fn release<R: Runtime>(
    node: &Node<R>,
    request: &ReleaseClusterRequest,
) -> Result<ReleaseClusterResponse, Error> {
    node.state().restored.ensure_known()?;
    let restored = || {
        node.state()
            .restored
            .record()
            .map(|record| (*record).clone())
    };
    reads::catch_up(node, METADATA_GROUP).await?;
    let known = node.fence();
    if known.epoch != 0 {
        if !request.dry_run {
            fence::lift(node, known, request).await?;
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
    let due = due_everywhere(node, false).await?;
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
            due_everywhere(node, true).await?;
        }
        MissedActions::Run | MissedActions::Unspecified => {}
    }
    let command = Command {
        op: Some(Op::ReleaseCluster(Empty {})),
        ..Command::default()
    };
    metadata::commit(node, command).await?;
    let _heard = node
        .within(R::Instant::now() + HEARD_WITHIN.get(), node.released())
        .await;
    Ok(ReleaseClusterResponse {
        restored: restored(),
        due: Some(due),
    })
}
