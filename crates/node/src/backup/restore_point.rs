//! Finds a moment at which the states of all groups fit each other, and reads them as of then, for a backup.
//!
//! 1. The leader of each group has it stand still: nothing is proposed, and all that was proposed before is applied.
//! 2. This node waits until its own replicas are as far, and takes a view of its store. If it has no whole replica of some groups, their
//!    leaders lend views of theirs.
//! 3. Each leader confirms that it still leads and proposed nothing, and its group goes on. If one cannot, another moment is looked for.
//!
//! So the view is what the cluster would have if all nodes lost their power at that moment: everything that anybody was told is in it, and
//! nothing that followed later. What was on its way between two groups is in an outbox and goes on after a restore, as after a power loss.
//!
//! The rows are read after that, while the cluster works: [`super::backup_rows`].

use std::time::Duration;

use mainstay_api::admin::{BackupGroup, BackupPoint};
use mainstay_api::log::{Command, command::Op};
use mainstay_api::peer::{self, StandsStill, call};
use mainstay_api::record::BackupRecord;
use mainstay_base::features;
use mainstay_consensus::{Error as GroupError, Still};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::{METADATA_GROUP, Placement};

use crate::backup::backup_rows::{self, Lender, View};
use crate::backup::lent_views::{self, LendView};
use crate::groups;
use crate::node::Node;
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::routing::propose;
use crate::service::BackupParts;
use crate::state::slots::Place;
use crate::unreadable;

/// A group goes on by itself after this, whatever became of who asked it to stand still.
const STILL_FOR: Duration = Duration::from_secs(3);
/// How long the leaders wait for the replicas of the node that makes the backup. What is behind then is read from them.
const CATCH_UP_WITHIN: Duration = Duration::from_millis(500);
/// How often a moment is looked for. A change of leaders spoils one.
const TRIES: u64 = 5;
const RETRY_AFTER: Duration = Duration::from_millis(300);
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// How far the clocks of two nodes may be apart.
const CLOCKS_DIFFER_NS: i64 = 300_000_000_000;

/// Has a group stand still, or asks whether it did.
#[derive(Clone)]
pub(crate) struct StandStill {
    pub(crate) group: u32,
    pub(crate) asked: peer::StandStill,
}

impl LeaderCall for StandStill {
    const NAME: &'static str = "StandStill";
    const READS: bool = false;
    type Answer = StandsStill;

    fn place(&self) -> Place {
        Place::Group(self.group)
    }

    fn message(&self) -> call::Call {
        call::Call::StandStill(self.asked)
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<StandsStill, Error> {
        let (group, token) = (node.group(self.group)?, self.asked.token);
        if token != 0 {
            return match group.stood_still(token).await {
                Ok(true) => Ok(StandsStill { token, applied: 0 }),
                Ok(false) | Err(_) => Err(Error::Aborted(format!("shard {} had another leader meanwhile", self.group))),
            };
        }
        match group.stand_still(Duration::from_millis(self.asked.for_ms)).await {
            Ok(Still { token, applied }) => Ok(StandsStill { token, applied }),
            Err(GroupError::NotLeader { .. }) => Err(Error::Moved),
            Err(GroupError::Busy { .. }) => Err(Error::Aborted("another backup is being made".into())),
            Err(error) => Err(Error::Aborted(format!("shard {}: {error}", self.group))),
        }
    }
}

/// The cluster's last backup, as far as this node has heard.
pub(crate) fn last_backup<R: Runtime>(node: &Node<R>) -> Option<BackupRecord> {
    node.shard(METADATA_GROUP).ok()?.last_backup().ok()?
}

/// Notes that a backup is whole where it was written.
pub(crate) async fn report<R: Runtime>(node: &Node<R>, backup: BackupRecord) -> Result<(), Error> {
    if backup.taken_ns <= 0 || backup.taken_ns > node.now().as_nanos().saturating_add(CLOCKS_DIFFER_NS) {
        return Err(Error::invalid("a backup was reported whose moment is none of this cluster"));
    }
    let command = Command { op: Some(Op::ReportBackup(backup)), ..Command::default() };
    propose::propose(node, METADATA_GROUP, command).await.map(|_| ())
}

/// Everything that the cluster holds, as of one moment.
pub(crate) async fn back_up<R: Runtime>(node: &Node<R>) -> Result<BackupParts, Error> {
    check(node)?;
    lent_views::prepare(node).await?;
    for group in (0..node.group_count()).filter(|group| !is_here(node, *group)) {
        borrow(node, group, peer::LendView { backup: 0, prepare: true }).await?;
    }
    let mut reason = String::new();
    for attempt in 1..=TRIES {
        match one_moment(node).await {
            Ok((view, point)) => return Ok(backup_rows::parts(node.clone(), view, point)),
            Err(error) => reason = error.to_string(),
        }
        // Two who look for a moment at one time would disturb each other again.
        let pause = RETRY_AFTER.mul_f64(1.0 + (R::random() % 100) as f64 / 50.0);
        node.rest_until(R::Instant::now() + pause * u32::try_from(attempt).unwrap_or(1)).await;
    }
    Err(Error::Unavailable(format!("the cluster did not stand still for a backup: {reason}; try again")))
}

/// Whether this node has a replica of a group whose rows can be read.
fn is_here<R: Runtime>(node: &Node<R>, group: u32) -> bool {
    node.has_replica(group) && !groups::is_quarantined(node, group)
}

/// Waits until the replica here is as far as the group's leader. False if that takes longer, as for one that has just been added.
async fn catches_up<R: Runtime>(node: &Node<R>, group: u32, applied: u64, until: R::Instant) -> Result<bool, Error> {
    while lent_views::position(node.shard(group)?.applied())? < applied {
        if R::Instant::now() >= until || node.is_stopped() {
            return Ok(false);
        }
        R::sleep(LOOK_EVERY).await;
    }
    Ok(true)
}

async fn borrow<R: Runtime>(node: &Node<R>, group: u32, asked: peer::LendView) -> Result<peer::ViewLent, Error> {
    leader_calls::at_leader(node, LendView { group, asked }, Duration::ZERO).await
}

/// Whether the cluster's feature level has backups.
pub(crate) fn check_level<R: Runtime>(node: &Node<R>) -> Result<(), Error> {
    let level = node.level().now();
    if level >= features::BACKUPS {
        return Ok(());
    }
    Err(Error::FailedPrecondition(format!(
        "backups need feature level {}, and this cluster is at level {level}; `mainstay cluster upgrade` tells what keeps it from rising",
        features::BACKUPS
    )))
}

/// Whether the cluster can be backed up now.
fn check<R: Runtime>(node: &Node<R>) -> Result<(), Error> {
    let refuse = |sentence: String| Err(Error::FailedPrecondition(sentence));
    check_level(node)?;
    if let Some(split) = node.state().slots.placement().under_way() {
        return refuse(format!("shard {} is being split; make the backup when that is done", split.source));
    }
    Ok(())
}

async fn one_moment<R: Runtime>(node: &Node<R>) -> Result<(View<R>, BackupPoint), Error> {
    let begun = R::Instant::now();
    let (standing, refused) = stand_still(node).await;
    let seen = match refused {
        None => view(node, &standing, begun + CATCH_UP_WITHIN).await,
        Some(error) => Err(error),
    };
    let stood = go_on(node, &standing).await;
    let stood_still = R::Instant::now() - begun;
    let (view, point) = seen?;
    stood?;
    check(node)?;
    let stood_still_ms = u64::try_from(stood_still.as_millis()).unwrap_or(u64::MAX);
    Ok((view, BackupPoint { stood_still_ms, ..point }))
}

/// A moment without its rows: how far the log of each group was then.
pub(crate) async fn moment<R: Runtime>(node: &Node<R>) -> Result<BackupPoint, Error> {
    check(node)?;
    let begun = R::Instant::now();
    let (standing, refused) = stand_still(node).await;
    let taken_ns = node.now().as_nanos();
    let stood = go_on(node, &standing).await;
    let stood_still = R::Instant::now() - begun;
    refused.map_or(Ok(()), Err)?;
    stood?;
    check(node)?;
    let placement = node.state().slots.placement();
    if placement.shards() as usize + 1 != standing.len() {
        return Err(Error::Aborted("a shard was being split".into()));
    }
    let group = |(group, still): &(u32, StandsStill)| BackupGroup { group: *group, applied: still.applied };
    let groups = standing.iter().map(group).collect();
    let stood_still_ms = u64::try_from(stood_still.as_millis()).unwrap_or(u64::MAX);
    Ok(BackupPoint { stood_still_ms, ..point(node, taken_ns, groups) })
}

/// Asks all groups to stand still. Answers those that do, and why another one does not.
async fn stand_still<R: Runtime>(node: &Node<R>) -> (Vec<(u32, StandsStill)>, Option<Error>) {
    let for_ms = u64::try_from(STILL_FOR.as_millis()).unwrap_or_default();
    let first = |group| (group, peer::StandStill { token: 0, for_ms });
    let asked = ask_all(node, (0..node.group_count()).map(first).collect()).await;
    let standing = asked.iter().filter_map(|(group, answer)| Some((*group, *answer.as_ref().ok()?))).collect();
    (standing, asked.into_iter().find_map(|(_, answer)| answer.err()))
}

/// Lets all groups go on that stand still, whatever became of the others. Fails if one of them did not stand still until now.
async fn go_on<R: Runtime>(node: &Node<R>, standing: &[(u32, StandsStill)]) -> Result<(), Error> {
    let again = |(group, still): &(u32, StandsStill)| (*group, peer::StandStill { token: still.token, for_ms: 0 });
    let stood = ask_all(node, standing.iter().map(again).collect()).await;
    stood.into_iter().try_for_each(|(_, answer)| answer.map(drop))
}

/// Asks the leaders of groups, all at once.
async fn ask_all<R: Runtime>(
    node: &Node<R>,
    calls: Vec<(u32, peer::StandStill)>,
) -> Vec<(u32, Result<StandsStill, Error>)> {
    let ask = |(group, asked): (u32, peer::StandStill)| {
        let node = node.clone();
        (
            group,
            R::spawn(async move { leader_calls::at_leader(&node, StandStill { group, asked }, Duration::ZERO).await }),
        )
    };
    let asking: Vec<_> = calls.into_iter().map(ask).collect();
    let mut answers = Vec::with_capacity(asking.len());
    for (group, answer) in asking {
        let stopping = |_| Err(Error::Unavailable("the server is shutting down".into()));
        answers.push((group, answer.await.unwrap_or_else(stopping)));
    }
    answers
}

/// A view of the whole cluster: of the replicas here that are as far as the leaders which stand still by `until`, and of other leaders.
async fn view<R: Runtime>(
    node: &Node<R>,
    standing: &[(u32, StandsStill)],
    until: R::Instant,
) -> Result<(View<R>, BackupPoint), Error> {
    let (mut here, mut elsewhere) = (Vec::new(), Vec::new());
    for (group, still) in standing {
        let is_whole = is_here(node, *group) && catches_up(node, *group, still.applied, until).await?;
        if is_whole {
            here.push(*group);
        } else if *group == METADATA_GROUP {
            return Err(Error::Aborted("this node is behind".into()));
        } else {
            elsewhere.push((*group, still.applied));
        }
    }
    let mut view = View::new(lent_views::take(node).await?);
    let (mut groups, mut taken_ns) = (Vec::new(), node.now().as_nanos());
    for group in &here {
        let (applied, now_ns) = lent_views::stand_of(node, &*view.own, *group)?;
        groups.push(BackupGroup { group: *group, applied });
        taken_ns = taken_ns.max(now_ns);
    }
    for (group, applied) in &elsewhere {
        let lent = borrow(node, *group, peer::LendView { backup: view.backup, prepare: false }).await?;
        if lent.applied < *applied {
            return Err(Error::Aborted(format!("shard {group} had another leader meanwhile")));
        }
        view.lenders.push(Lender { group: *group, node: lent.node });
        groups.push(BackupGroup { group: *group, applied: lent.applied });
        taken_ns = taken_ns.max(lent.now_ns);
    }
    groups.sort_by_key(|group| group.group);
    // The metadata group stands still as well, so this is what the view says.
    let splits = node.shard(METADATA_GROUP)?.splits().map_err(unreadable)?;
    let placement = Placement::of(node.config().shards, &splits);
    if placement.under_way().is_some() || placement.shards() as usize + 1 != standing.len() {
        return Err(Error::Aborted("a shard is being split".into()));
    }
    Ok((view, point(node, taken_ns, groups)))
}

fn point<R: Runtime>(node: &Node<R>, taken_ns: i64, groups: Vec<BackupGroup>) -> BackupPoint {
    let config = node.config();
    BackupPoint {
        cluster_id: config.cluster_id.clone(),
        level: node.level().now(),
        taken_ns,
        stood_still_ms: 0,
        shards: config.shards,
        replicas: config.replicas,
        groups,
    }
}
