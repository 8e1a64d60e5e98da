//! Scenario `conformance`: a simulated cluster must give the responses that `tests/conformance` has recorded from Temporal.
//!
//! Each call goes to any node. Between calls a single node loses power, and three nodes split shards. It needs Python and a checkout, so
//! it is no part of `swarm`.

mod lockstep;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::admin::SplitShardRequest;
use mainstay_api::grpc::Frame;
use mainstay_api::temporal::workflowservice::v1::{
    CountWorkflowExecutionsRequest, RegisterNamespaceRequest,
};
use mainstay_base::{Prng, features};
use mainstay_deployments::Settings;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{Crash, SimRuntime, draw, trace};
use prost::Message;
use tokio::sync::mpsc;
use tonic::metadata::MetadataKey;
use tonic::{Request, Status};

use self::lockstep::{Call, Command, Driver};
use crate::client::{Client, NAMESPACE};
use crate::fault::recent;
use crate::ledger::Ledger;
use crate::models::configuration;
use crate::oracle::{balance, log_replay, memory, metrics, replicas_agree, slots};
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::world::{World, engine_bug, membership};

/// So many consecutive seeds play each recorded scenario once.
const PARTS: u64 = 100;
/// Has no factor in common with [`PARTS`]. Consecutive seeds get different areas.
const STRIDE: u64 = 37;
const CALLS_PER_FAULT: u64 = 12;
/// Each group costs CPU time while it is idle, too.
const GROUPS_MAX: u32 = 8;
const SPLIT_WITHIN: Duration = Duration::from_secs(60);
/// By then a new cluster has balanced its replicas and leaders. A leader that moves loses its speculative tasks.
const SETTLED_AFTER: Duration = Duration::from_secs(30);

pub(super) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    Shape {
        seed,
        shards: 1 + prng.below(4) as u32,
        // The recorded server had one clock.
        clocks: vec![(0, 0); [1, 1, 3, 3, 5][prng.below(5) as usize]],
        latency: Duration::from_micros(400),
        conformance_part: Some(seed % PARTS * STRIDE % PARTS),
        ..Shape::default()
    }
}

/// Plays a part of the recorded scenarios, and checks what they leave in memory and on disk.
pub(crate) async fn play(world: &World, ledger: &Ledger, shape: &Shape, part: u64) {
    // The recordings say which errors are right.
    let _not_calm = recent::begin("conformance");
    world.kill_workers();
    // As in tests/conformance/run.py.
    let (drainage_grace, drainage_interval) = (Duration::from_secs(15), Duration::from_secs(1));
    world.config.deployments.set(Settings {
        drainage_grace,
        drainage_interval,
        ..Settings::default()
    });
    SimRuntime::sleep(SETTLED_AFTER).await;
    balance::check(&world.nodes, world.groups()).await;
    let differences = serve(world, shape.seed, part).await;
    let differences = differences
        .unwrap_or_else(|error| panic!("the conformance scenarios cannot be played: {error}"));
    // A released level keeps its mistakes. Such a run is played for its logs.
    if shape.level < features::NEWEST {
        return;
    }
    ensure(
        differences.is_empty(),
        Invariant::ResponsesAsRecorded,
        || differences.join("\n"),
    );
    await_split(world).await;
    engine_bug::check_no_other(world);
    memory::check_follows_rows(&world.nodes, false).await;
    world.nodes.iter().for_each(|node| world.check_rows(node));
    replicas_agree::check(&Vec::from_iter(&world.nodes), world.groups()).await;
    log_replay::check(&Vec::from_iter(&world.nodes), world.groups()).await;
    world
        .nodes
        .iter()
        .for_each(|node| slots::check(ledger, node, world.shards));
    memory::check_is_released(&world.nodes, false).await;
    metrics::check(&world.nodes, world.groups(), false).await;
    membership::check_drain(world).await;
}

async fn serve(world: &World, seed: u64, part: u64) -> io::Result<Vec<String>> {
    let (mut driver, mut clients) = (Driver::start([seed, part, PARTS])?, connect(world).await);
    let (mut calls, mut allows_faults) = (BTreeMap::new(), false);
    let (mut namespaces, mut are_switches_on) = (vec![NAMESPACE.to_owned()], false);
    let (tell, mut told) = mpsc::unbounded_channel();
    loop {
        match driver.read()? {
            (
                Command::Begin {
                    name,
                    has_switches,
                    is_durable,
                },
                _,
            ) => {
                trace::event(format!("conformance: {name}"));
                (allows_faults, are_switches_on) = (is_durable, has_switches);
                if !is_durable {
                    await_split(world).await;
                }
            }
            (Command::Call(call), request) => {
                if call.path.ends_with("/RegisterNamespace") {
                    namespaces.extend(
                        RegisterNamespaceRequest::decode(&request[..]).map(|it| it.namespace),
                    );
                }
                configuration::switch_optional_features(&namespaces, are_switches_on);
                if allows_faults && calls.is_empty() && draw(0..CALLS_PER_FAULT) == 0 {
                    // In a cluster, an election takes longer than many scenarios can wait.
                    if let [node] = &world.nodes[..] {
                        world.kill(node, Crash::Power);
                        world.restart(0).await;
                        clients = connect(world).await;
                    } else if allows_split(world) {
                        begin_split(world, &clients[0]).await;
                    }
                }
                let node = draw(0..clients.len() as u64) as usize;
                trace::event(format!(
                    "call {} to node{}: {}",
                    call.id,
                    node + 1,
                    call.path
                ));
                let (id, client, tell) = (call.id, clients[node].clone(), tell.clone());
                calls.insert(
                    id,
                    world.clients.spawn(async move {
                        _ = tell.send((id, send(&client, call, &request).await))
                    }),
                );
            }
            (Command::Cancel { id }, _) => calls.remove(&id).iter().for_each(|call| call.abort()),
            (Command::Wait { ns }, _) => {
                let ended = SimRuntime::timeout(Duration::from_nanos(ns), told.recv())
                    .await
                    .ok()
                    .flatten();
                driver.wake(ended.filter(|(id, _)| calls.remove(id).is_some()).as_ref())?;
            }
            (Command::End { differences }, _) => return Ok(differences),
        }
    }
}

/// Beyond three nodes, replicas and leaders would go on moving in the next scenarios.
fn allows_split(world: &World) -> bool {
    world.nodes.len() == 3 && world.groups() < GROUPS_MAX && !world.is_split_under_way()
}

/// The rows move while the scenario goes on.
async fn begin_split(world: &World, client: &Client) {
    let (mut admin, shard) = (client.admin.clone(), draw(1..world.groups().into()) as u32);
    trace::event(format!("shard {shard} is to be split"));
    let asking = world
        .clients
        .spawn(async move { admin.split_shard(SplitShardRequest { shard }).await });
    asking
        .await
        .expect("the operator lives")
        .expect("a calm cluster splits a shard");
}

async fn await_split(world: &World) {
    let until = trace::now() + SPLIT_WITHIN;
    while world.is_split_under_way() {
        ensure(trace::now() < until, Invariant::SlotsHaveOneShard, || {
            "a split does not end".into()
        });
        SimRuntime::sleep(Duration::from_millis(100)).await;
    }
}

/// A client of each node, once that serves all shards.
async fn connect(world: &World) -> Vec<Client> {
    let clients: Vec<Client> = world
        .nodes
        .iter()
        .map(|node| Client::new(&[node.address], 0, "conformance"))
        .collect();
    let connecting = world.clients.spawn(async move {
        let request = CountWorkflowExecutionsRequest {
            namespace: NAMESPACE.into(),
            query: String::new(),
        };
        for client in &clients {
            while client
                .stub
                .clone()
                .count_workflow_executions(request.clone())
                .await
                .is_err()
            {
                SimRuntime::sleep(Duration::from_millis(5)).await;
            }
        }
        clients
    });
    let connected = SimRuntime::timeout(SETTLED_AFTER, connecting).await;
    connected
        .expect("every node serves")
        .expect("the client lives")
}

async fn send(client: &Client, call: Call, message: &[u8]) -> Result<Bytes, Status> {
    let (mut request, timeout) = (
        Request::new(Frame::of_encoded(message)),
        Duration::from_nanos(call.timeout_ns),
    );
    request.set_timeout(timeout);
    for (name, value) in call.metadata {
        let name = MetadataKey::from_bytes(name.as_bytes()).expect("a valid name");
        request
            .metadata_mut()
            .append(name, value.parse().expect("a valid value"));
    }
    let answer = SimRuntime::timeout(timeout, client.send(&call.path, request)).await;
    answer
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("")))
        .map(tonic::Response::into_inner)
}
