//! A quarantine as clients of whole nodes see it: the node answers from another replica, or stops if there is none.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::mark::Fact;
use mainstay_consensus::{StateRange, offline};
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::Shard;
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::{Crash, SimRuntime, draw, fatals};

use crate::client::{CALL_TIMEOUT, Client, NAMESPACE, WORKFLOW_TYPE, insist, task_queue};
use crate::fault::recent;
use crate::fault::timeline::Scope;
use crate::oracle::contracts;
use crate::play::divergence::{has_wrong_row, holders, plant_wrong_row, wrong_key};
use crate::play::{self, Booted};
use crate::shape::Shape;
use crate::violation::{Invariant, ensure, violated};
use crate::workload::probe::Probe;
use crate::world::bare_group::{holds_within, one_in, pick, sleep_millis};
use crate::world::{World, membership};

/// The only shard of the scenario.
const SHARD: u32 = 1;
const SERVED_WITHIN: Duration = Duration::from_secs(60);

pub async fn play(shape: &Shape) {
    let mut shape = shape.clone();
    if one_in(3) {
        shape.clocks.truncate(1);
    }

    let Booted { world, .. } = play::boot(&shape);
    world.kill_workers();
    world.await_founding().await;
    membership::await_full_voters(&world, 0).await;

    if world.nodes.len() > 1 && one_in(3) {
        restart_in_quarantine(&world, draw(0..2) as u32).await;
    } else if one_in(3) {
        meet_damage_in_write(&world).await;
    } else {
        read_damaged_rows(&world).await;
    }
}

fn keys(node: &SimNode) -> BTreeSet<Vec<u8>> {
    let (rows, from, to, _) = Shard::new(SHARD, node.disk.state()).range();
    let mut keys = BTreeSet::new();
    let scanned = rows.scan(&from, &to, &mut |key, _| keys.insert(key.to_vec()));
    scanned.expect("the rows are readable");

    keys
}

/// Has a client of one node do something.
async fn as_client_of<T, F>(world: &World, node: &SimNode, work: impl FnOnce(Client) -> F) -> T
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let working = world
        .clients
        .spawn(work(Client::new(&[node.address], 0, "reader")));

    match SimRuntime::timeout(SERVED_WITHIN, working).await {
        Ok(done) => done.expect("the client lives"),
        Err(_) => violated(
            Invariant::QuarantineHolds,
            format!("a client of {} gets no answer", node.name),
        ),
    }
}

async fn start_workflow(client: Client) -> WorkflowExecution {
    let request = api::StartWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_id: "damaged".into(),
        request_id: "damaged".into(),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: task_queue(),
        ..Default::default()
    };
    let started = insist!(
        client.stub,
        CALL_TIMEOUT,
        start_workflow_execution,
        request.clone()
    );

    WorkflowExecution {
        workflow_id: request.workflow_id,
        run_id: started.expect("the start is valid").run_id,
    }
}

/// The rows of a workflow are damaged on one node, and a client of that node reads them.
async fn read_damaged_rows(world: &World) {
    let victim = pick(&Vec::from_iter(&world.nodes));
    let keys_before = keys(victim);
    let execution = as_client_of(world, victim, start_workflow).await;
    let read = |client: Client| {
        let execution = execution.clone();
        async move {
            let listed = client.list("").await.ok()?;
            let history = client.history(&execution).await.ok()?;
            Some((listed, history))
        }
    };
    let before = as_client_of(world, victim, read).await;

    // A restart empties the caches, which would hide the damage.
    let _damage = recent::begin("damage");
    victim.stop().await;
    victim.restart().await;
    while victim.is_starting() {
        sleep_millis(50..100).await;
    }
    sleep_millis(100..3_000).await;
    for key in keys(victim).difference(&keys_before) {
        victim.disk.damage_row(key.clone());
    }

    if world.nodes.len() == 1 {
        let reader = Client::new(&[victim.address], 0, "reader");
        let _reading = world.clients.spawn(read(reader));
        let has_stopped = holds_within(SERVED_WITHIN, || !fatals().is_empty()).await;

        return ensure(has_stopped, Invariant::QuarantineHolds, || {
            "a single node goes on with rows that it cannot read".into()
        });
    }

    let after = as_client_of(world, victim, read).await;
    ensure(after == before, Invariant::QuarantineHolds, || {
        format!("{} has answered {before:?}, and now {after:?}", victim.name)
    });
    ensure(fatals().is_empty(), Invariant::QuarantineHolds, || {
        format!("a node has stopped though it has peers: {:?}", fatals())
    });
}

/// The store of a node answers every write with damage, while a client works through that node. No replica can be rebuilt
/// in such a store, so the node must stop. Its next process has a store that works, and the client's work ends.
pub async fn meet_damage_in_write(world: &World) {
    let victim = pick(&holders(world, SHARD));
    let number = world.nodes.iter().position(|node| node.name == victim.name);
    let number = number.expect("it is a node of the world");

    let _damage = recent::begin("damage");
    let _crash = recent::begin("crash");
    let _impairment = world.timeline.begin(Scope::Node(number));
    let stops = fatals().len();
    victim.disk.damage_writes();

    // A single workflow may be of a shard of which the node has no replica.
    let probe = Probe::new(number, victim.address, &world.timeline);
    let working = world
        .clients
        .spawn(probe.run(move |_| fatals().len() == stops));

    let has_stopped = holds_within(SERVED_WITHIN, || fatals().len() > stops).await;
    ensure(has_stopped, Invariant::QuarantineHolds, || {
        format!("{} goes on with a store that it cannot write", victim.name)
    });

    let has_ended = SimRuntime::timeout(SERVED_WITHIN, working).await.is_ok();
    ensure(has_ended, Invariant::QuarantineHolds, || {
        format!(
            "a client of {} gets no answer after its restart",
            victim.name
        )
    });
}

/// A node starts with a replica that was quarantined for a wrong row, and a client works through it at once.
pub async fn restart_in_quarantine(world: &World, group: u32) {
    let holders = holders(world, group);
    if holders.len() < 3 {
        return;
    }
    let victim = pick(&holders);
    let number = world.nodes.iter().position(|node| node.name == victim.name);
    let number = number.expect("it is a node of the world");

    let _damage = recent::begin("damage");
    let _impairment = world.timeline.begin(Scope::Node(number));
    victim.crash(Crash::Process);
    plant_wrong_row(victim, group, "wrong");
    let (store, from, to, mark) = Shard::new(group, victim.disk.stored_state()).range();
    let range = StateRange {
        store,
        from,
        to,
        mark,
    };
    offline::request_rebuild(group, &range, "an operator asks for it").expect("the disk is sound");

    let is_used = watch_use_of_wrong_rows(victim, number, group);
    victim.restart().await;
    let probe = Probe::new(number, victim.address, &world.timeline);
    as_client_of(world, victim, |_| probe.run(|count| count < 1)).await;

    let is_rebuilt = || !holders.iter().any(|node| has_wrong_row(node, group));
    let is_rebuilt = holds_within(SERVED_WITHIN, is_rebuilt).await;
    ensure(is_rebuilt, Invariant::QuarantineHolds, || {
        format!("the wrong row of {} in group {group} stays", victim.name)
    });
    ensure(!is_used.get(), Invariant::QuarantineHolds, || {
        format!("{} has used its quarantined group {group}", victim.name)
    });
}

/// The cell is set if a node reads its replica or applies to it while that has the wrong row.
fn watch_use_of_wrong_rows(victim: &SimNode, number: usize, group: u32) -> Rc<Cell<bool>> {
    let is_used = Rc::new(Cell::new(false));
    let own_is_used = Rc::clone(&is_used);
    let disk = Arc::clone(&victim.disk);

    contracts::listen(move |node, fact| {
        let (Fact::Read { group: used, .. } | Fact::Applied { group: used, .. }) = fact else {
            return;
        };
        if node == number && used == group && disk.stored_state().get(&wrong_key(group)) != Ok(None)
        {
            own_is_used.set(true);
        }
    });

    is_used
}
