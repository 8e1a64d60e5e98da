//! An operator who changes the members of the cluster, and who waits for it to be whole again.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join;
use mainstay_api::admin::{
    ChangeMemberRequest, GetClusterStatusRequest, GetClusterStatusResponse, MemberChange,
    MoveShardRequest,
};
use mainstay_base::features;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::{METADATA_GROUP, Shard};
use mainstay_sim_runtime::{Crash, SimRuntime, draw, trace};
use tonic::Code;

use super::World;
use crate::client::{CALL_TIMEOUT, Client, call, insist};
use crate::oracle::availability;
use crate::oracle::voters::{self, Drains};
use crate::violation::{Invariant, ensure, violated};

/// Without faults, every group has all its voters again within this time.
const WHOLE_WITHIN: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_secs(1);

pub(super) fn operator(world: &World) -> Client {
    Client::new(
        &world.addresses(),
        draw(0..world.nodes.len() as u64) as usize,
        "operator",
    )
}

/// The status, as any member tells it.
pub(crate) async fn status(world: &World) -> Option<GetClusterStatusResponse> {
    // A machine that was removed never answers.
    let members = world.members();
    let asked = members[draw(0..members.len() as u64) as usize];
    status_through(world, Client::new(&world.addresses(), asked, "operator")).await
}

async fn status_through(
    world: &World,
    Client { mut admin, .. }: Client,
) -> Option<GetClusterStatusResponse> {
    let asking = call(CALL_TIMEOUT, GetClusterStatusRequest {}, |it| async move {
        admin.get_cluster_status(it).await
    });
    world.clients.spawn(asking).await.ok()?.ok()
}

/// Waits until every group has a leader and all its voters, on the nodes that there are now. `own`: how many of the
/// active faults are the caller's.
pub async fn await_full_voters(world: &World, own: usize) {
    let began = trace::now();
    while world.nodes.len() > 1 {
        let members = world.members();
        let ids: BTreeSet<u64> = members.iter().map(|node| world.nodes[*node].id()).collect();
        let status = status(world)
            .await
            .ok_or_else(|| "no node tells its status".to_owned());
        let Err(lack) =
            status.and_then(|status| voters::check(&status, &ids, world.config.replicas))
        else {
            return;
        };
        let calm = trace::now() - world.timeline.now().since.max(began);
        ensure(
            world.timeline.transient() > own || calm < WHOLE_WITHIN,
            Invariant::GroupsHaveAllVoters,
            || format!("{WHOLE_WITHIN:?} after the last fault: {lack}"),
        );
        SimRuntime::sleep(LOOK_EVERY).await;
    }
}

/// Waits until every group has a leader, as this node tells. No command wakes an idle group meanwhile.
pub async fn await_leaders(world: &World, asked: usize) {
    let began = trace::now();
    loop {
        let status = status_through(
            world,
            Client::new(&[world.nodes[asked].address], 0, "operator"),
        )
        .await;
        let status = status.ok_or_else(|| "the node does not tell its status".to_owned());
        let Err(lack) = status.and_then(|status| voters::leaders(&status).map(drop)) else {
            return;
        };
        ensure(
            trace::now() - began < availability::BOUND,
            Invariant::GroupsHaveAllVoters,
            || {
                format!(
                    "{:?} after a node of an idle cluster died: {lack}",
                    availability::BOUND
                )
            },
        );
        SimRuntime::sleep(LOOK_EVERY).await;
    }
}

/// Waits until no fault is active and the cluster is whole.
pub(super) async fn await_quiet(world: &World) {
    loop {
        await_full_voters(world, 0).await;
        if world.timeline.transient() == 0 {
            return;
        }
        SimRuntime::sleep(LOOK_EVERY).await;
    }
}

/// Whether the change was accepted. It is refused if too few nodes would serve after it.
async fn change(world: &World, node: usize, change: MemberChange) -> bool {
    if change != MemberChange::Drain {
        world.undrained.borrow_mut().insert(node);
    }
    let (operator, node) = (operator(world), world.nodes[node].name.clone());
    let request = ChangeMemberRequest {
        change: change as i32,
        node,
        ..ChangeMemberRequest::default()
    };
    let asking = async move { insist!(operator.admin, CALL_TIMEOUT, change_member, request) };
    let answer = world
        .clients
        .spawn(asking)
        .await
        .expect("the operator lives");
    trace::event(format!("{change:?}: {answer:?}"));
    answer
        .inspect_err(|status| {
            assert_eq!(
                status.code(),
                Code::FailedPrecondition,
                "{change:?}: {status:?}"
            )
        })
        .is_ok()
}

pub(super) async fn drain(world: &World, node: usize, lasts: Duration) {
    change(world, node, MemberChange::Drain).await;
    // Also after a refusal: an earlier try may take effect until the server gives it up.
    let (over, mut drains) = (trace::now() + lasts.max(CALL_TIMEOUT), Drains::default());
    while trace::now() < over {
        if !world.undrained.borrow().contains(&node) {
            // A state that is being installed or is damaged may not tell.
            let records = world
                .nodes
                .iter()
                .filter_map(|it| Shard::new(METADATA_GROUP, it.disk.state()).members().ok());
            for record in records {
                if let Err(offence) = drains.observe(&record, &world.nodes[node].name) {
                    violated(Invariant::DrainsLast, offence);
                }
            }
        }
        SimRuntime::sleep(LOOK_EVERY.min(over - trace::now())).await;
    }
    change(world, node, MemberChange::Resume).await;
}

/// In a calm cluster a drained node soon leads nothing. A single node refuses.
pub async fn check_drain(world: &World) {
    let (node, until) = (
        draw(0..world.nodes.len() as u64) as usize,
        trace::now() + WHOLE_WITHIN,
    );
    let is_accepted = change(world, node, MemberChange::Drain).await;
    ensure(
        is_accepted == (world.nodes.len() > 1),
        Invariant::DrainsLast,
        || format!("a drain is accepted: {is_accepted}"),
    );
    let is_led_by_others = |status: GetClusterStatusResponse| {
        voters::leaders(&status).is_ok_and(|groups| {
            groups
                .iter()
                .all(|group| group.leader != world.nodes[node].id())
        })
    };
    while is_accepted && !status(world).await.is_some_and(is_led_by_others) {
        ensure(trace::now() < until, Invariant::DrainsLast, || {
            format!("node {node} is drained and still leads")
        });
        SimRuntime::sleep(LOOK_EVERY).await;
    }
}

pub(super) async fn move_away(world: &World, node: usize, shard: u32) {
    for to in (1..world.nodes.len()).filter_map(|further| world.another(node, further)) {
        let (from, to) = (world.nodes[node].name.clone(), world.nodes[to].name.clone());
        let (operator, request) = (operator(world), MoveShardRequest { shard, from, to });
        let asking = async move { insist!(operator.admin, CALL_TIMEOUT, move_shard, request) };
        let answer = world
            .clients
            .spawn(asking)
            .await
            .expect("the operator lives");
        trace::event(format!("move of shard {shard}: {answer:?}"));
        let Err(status) = answer else { return };
        assert_eq!(
            status.code(),
            Code::FailedPrecondition,
            "a move was refused: {status:?}"
        );
    }
}

/// Asks until the removal is accepted, waits until it is done, and switches the machine off.
pub(super) async fn remove(world: &World, node: usize) {
    let id = world.nodes[node].id();
    let (began, mut is_accepted) = (trace::now(), false);
    loop {
        let is_member = |status: &GetClusterStatusResponse| {
            let mut members = status.nodes.iter().filter_map(|node| node.member.as_ref());
            members.any(|member| member.node_id == id && !member.removed)
        };
        is_accepted = is_accepted || ask_to_remove(world, node).await;
        let status = status(world).await;
        if is_accepted && !status.as_ref().is_none_or(is_member) {
            break;
        }
        let calm = trace::now() - world.timeline.now().since.max(began);
        ensure(
            world.timeline.transient() > 1 || calm < WHOLE_WITHIN,
            Invariant::GroupsHaveAllVoters,
            || {
                format!(
                    "{WHOLE_WITHIN:?} after the last fault, node {id} is not removed: {status:?}"
                )
            },
        );
        SimRuntime::sleep(LOOK_EVERY).await;
    }
    world.removed.borrow_mut().insert(node);
    world.kill(&world.nodes[node], Crash::Process);
    await_full_voters(world, 1).await;
}

/// Now and then another operator resumes the node at the same moment, which must not undo the removal.
async fn ask_to_remove(world: &World, node: usize) -> bool {
    let is_conditional =
        |status: GetClusterStatusResponse| status.level >= features::CONDITIONAL_MEMBER_CHANGES;
    let removing = change(world, node, MemberChange::Remove);
    if draw(0..2) == 0 && status(world).await.is_some_and(is_conditional) {
        return join(removing, change(world, node, MemberChange::Resume))
            .await
            .0;
    }
    removing.await
}
