//! Carries out the lines of a script that need the machines.

use std::cell::RefCell;

use futures_util::StreamExt;
use futures_util::stream::poll_fn;
use mainstay_shard::Shard;
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::metrics::Scrape;
use mainstay_sim_runtime::trace;
use mainstay_storage::StateBatch;
use serde_json::{Value, json};

use crate::fault::{Fault, Kind};
use crate::oracle::repairs;
use crate::scripts::machines::{self, Order, RowChange};
use crate::world::World;

thread_local! {
    static FAULTS: RefCell<Vec<Kind>> = const { RefCell::new(Vec::new()) };
}

/// The faults that a script has asked for.
pub fn faults() -> Vec<Kind> {
    FAULTS.with_borrow(Clone::clone)
}

/// Never ends.
pub async fn serve(world: &World) {
    let mut orders = machines::orders();
    let all = poll_fn(|context| orders.poll_recv(context));
    all.for_each_concurrent(None, |(order, result)| async {
        drop(result.send(carry_out(world, order).await))
    })
    .await;
    std::future::pending().await
}

async fn carry_out(world: &World, order: Order) -> Result<Value, String> {
    let machine = |node: usize| {
        world
            .nodes
            .get(node)
            .ok_or_else(|| format!("there is no node {}", node + 1))
    };
    match order {
        Order::Fault { node, lasts, kind } => {
            machine(node)?;
            FAULTS.with_borrow_mut(|faults| faults.push(kind));
            Fault {
                at: trace::now(),
                lasts,
                node,
                kind,
            }
            .strike(world)
            .await;
            Ok(json!({"value": 0}))
        }
        Order::Metric { node, selector } => {
            let machines = node.map_or_else(
                || Ok(world.nodes.iter().collect()),
                |it| machine(it).map(|it| vec![it]),
            )?;
            // That sets the gauges.
            for node in machines.iter().filter(|node| node.is_up()) {
                node.audit_memory().await;
            }
            let ids = Vec::from_iter(machines.iter().map(|node| node.handle.id()));
            Ok(json!({"value": Scrape::of(&ids).sum(&selector).ceil() as u64}))
        }
        Order::Audit { node, group } => {
            let shard = Shard::new(group, machine(node)?.disk.state());
            let unnoticed = repairs::check_each_kind_of_row(group, &shard);
            Ok(json!(unnoticed.map_err(|error| error.to_string())?))
        }
        Order::Rows {
            node,
            group,
            space,
            change,
        } => Ok(json!({"value": rows(machine(node)?, group, space, change)?})),
    }
}

fn rows(node: &SimNode, group: u32, space: u8, change: Option<RowChange>) -> Result<u64, String> {
    let ([from, to], mut keys) = (
        [space, space.saturating_add(1)].map(|it| [&group.to_be_bytes()[..], &[it]].concat()),
        Vec::new(),
    );
    let scanned = node.disk.state().scan(&from, &to, &mut |key, _| {
        keys.push(key.to_vec());
        true
    });
    let Some(change) = change else {
        return scanned
            .map(|()| keys.len() as u64)
            .map_err(|error| error.to_string());
    };
    let (RowChange::Damage(index) | RowChange::Lose(index) | RowChange::Garble(index)) = change;
    let (key, mut batch) = (
        keys.get(index)
            .ok_or_else(|| format!("there are {} rows", keys.len()))?,
        StateBatch::new(),
    );
    match change {
        RowChange::Damage(_) => {
            FAULTS.with_borrow_mut(|faults| faults.push(Kind::FailingDisk(1)));
            node.disk.damage_row(key.clone());
        }
        RowChange::Lose(_) => batch.delete(key.clone()),
        RowChange::Garble(_) => batch.put(key.clone(), vec![u8::MAX; 3]),
    }
    let stored = node.disk.stored_state();
    stored
        .write(batch)
        .and_then(|()| stored.flush())
        .map_err(|error| error.to_string())?;
    Ok(keys.len() as u64)
}
