//! A node's way into its cluster: its listener for other nodes, its identity, the forming of a new cluster, the node
//! itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::peer::Founding;
use mainstay_api::record::MemberRecord;
use mainstay_consensus::Peers;
use mainstay_consensus::peer::wrong_holder;
use mainstay_node::{Clustering, Config, Forming, Node, REPLICAS, Service, Stores};
use mainstay_runtime::{AsyncRuntime, Instant, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_tls::Port;

use super::not_started;
use super::settings::ClusterSettings;
use crate::Failure;
use crate::data_dir::{DataDirectory, Founder, Identity};

pub type Form = Arc<Forming<TokioRuntime>>;

/// A node that restarts may find that its former process still counts as running. It tries again for so long.
const RESTART_RETRY: Duration = Duration::from_secs(5);
/// How often the node checks the cluster, to log what is wrong with it.
const CHECK_EVERY: Duration = Duration::from_secs(15);
const GREET_EVERY: Duration = Duration::from_millis(500);
/// If a member is not heard of for so long, this node looks for it at the addresses of `--join`.
const SILENT_AFTER: Duration = Duration::from_secs(2);

/// Starts the node as part of its cluster; founds the cluster with the others if there is none yet.
pub async fn start(
    settings: &ClusterSettings,
    address: String,
    data: &DataDirectory,
    stores: Stores,
    (config, port): (Config, Port),
) -> Result<(Node<TokioRuntime>, Form), Failure> {
    let listener = TokioRuntime::bind(settings.peer_listen).await;
    let listener =
        listener.map_err(|error| format!("cannot listen on {} for other nodes: {error}", settings.peer_listen))?;
    let bound = TokioRuntime::local_address(&listener).map_err(|error| error.to_string())?;
    let peer_address = match &settings.advertise {
        Some((host, port)) => format!("{host}:{}", port.unwrap_or(bound.port())),
        None => bound.to_string(),
    };
    check_certificate(&port, &settings.name, &peer_address)?;
    let identity = data.identity().clone();
    let member = MemberRecord {
        node_id: identity.node_id,
        name: settings.name.clone(),
        peer_address,
        address,
        incarnation: (TokioRuntime::random() as u64).max(1),
        alive: true,
        version: config.level.binary(),
        ..MemberRecord::default()
    };
    let peers = Peers::<TokioRuntime>::new(identity.node_id, identity.cluster_id.clone());
    let keep = data.identity_writer();
    let known = identity.clone();
    let keep = Box::new(move |founding: &Founding| keep(&founded(&known, founding)));
    let agreed = (!identity.cluster_id.is_empty()).then(|| founding_of(&identity, &member));
    let level = Arc::clone(&config.level);
    let new = Founding { shards: identity.shards, replicas: identity.replicas, ..Founding::default() };
    let forming = Forming::open(peers.clone(), member.clone(), (settings.expect, new), agreed.clone(), (level, keep));
    peers.serve(listener.expecting(port));
    let founding = match agreed {
        Some(founding) => {
            greet_patiently(&forming, &settings.join).await?;
            founding
        }
        None => {
            tracing::info!(
                name = settings.name,
                expect = settings.expect,
                "waits for the other nodes of a new cluster"
            );
            forming.form(&settings.join).await?
        }
    };
    for founder in &founding.members {
        peers.set_name(founder.node_id, &founder.name, &founder.peer_address);
    }
    for founder in founding.members.iter().filter(|founder| peers.address(founder.node_id).is_none()) {
        peers.set_address(founder.node_id, founder.peer_address.clone());
    }
    let replicas = replicas_of(&founding);
    let config = Config { cluster_id: founding.cluster_id.clone(), shards: founding.shards, replicas, ..config };
    let ids = founding.members.iter().map(|founder| founder.node_id).collect();
    tokio::spawn(keep_greeting(peers.clone(), forming.clone(), settings.join.clone(), ids));
    let clustering = Clustering { peers, member, founders: founding.members };
    let node = mainstay_node_tokio::start_in(config, stores, clustering).await;
    let node = node.map_err(|error| not_started(data.path(), &error))?;
    tokio::spawn(tell_problems(node.clone()));
    Ok((node, forming))
}

/// A node with the certificate of another would be refused by all others.
fn check_certificate(port: &Port, name: &str, address: &str) -> Result<(), Failure> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    match port.server().map(|server| (server.certificate().subject, server.files())) {
        Some((holder, files)) if !holder.is_of_node(name, host) => {
            Err(format!("{} cannot be used: {}", files.pair.certificate.display(), wrong_holder(&holder, name, host)))
        }
        _ => Ok(()),
    }
}

/// Introduces this node to the others before it sends them anything else: they may refuse it, or have other addresses
/// by now.
async fn greet_patiently(forming: &Form, join: &[String]) -> Result<(), Failure> {
    let begun = <TokioRuntime as AsyncRuntime>::Instant::now();
    loop {
        match forming.greet_all(join).await {
            Ok(_) => return Ok(()),
            Err(reason) if begun.elapsed() > RESTART_RETRY => return Err(reason),
            Err(_) => TokioRuntime::sleep(GREET_EVERY).await,
        }
    }
}

/// As long as the process runs, looks for members that are not heard of or cannot be reached: they, or this node, may
/// have another address now. A member that has moved is still heard of, on the connection that it makes itself.
async fn keep_greeting(peers: Peers<TokioRuntime>, forming: Form, join: Vec<String>, members: Vec<u64>) {
    loop {
        TokioRuntime::sleep(SILENT_AFTER).await;
        let silent = |node: &u64| {
            let heard = peers.last_heard(*node);
            *node != peers.me() && heard.is_none_or(|heard| heard.elapsed() > SILENT_AFTER)
        };
        if members.iter().any(silent) || peers.is_any_unreachable() {
            // Who refuses it logs the reason.
            let _met = forming.greet_all(&join).await;
        }
    }
}

/// Logs each problem of the cluster once when it appears, and once when it is gone.
async fn tell_problems(node: Node<TokioRuntime>) {
    let mut known = BTreeSet::new();
    loop {
        TokioRuntime::sleep(CHECK_EVERY).await;
        let found: BTreeSet<String> = node.check_cluster().await.into_iter().collect();
        found.difference(&known).for_each(|problem| tracing::warn!("{problem}"));
        known.difference(&found).for_each(|problem| tracing::info!("no longer: {problem}"));
        known = found;
    }
}

/// Replicas of each shard. Clusters that were founded by the first release do not say it; they have the default.
fn replicas_of(founding: &Founding) -> u32 {
    if founding.replicas == 0 { REPLICAS } else { founding.replicas }
}

fn founded(known: &Identity, founding: &Founding) -> Identity {
    let founder = |member: &MemberRecord| Founder {
        node_id: member.node_id,
        name: member.name.clone(),
        peer_address: member.peer_address.clone(),
    };
    Identity {
        level: founding.level,
        cluster_id: founding.cluster_id.clone(),
        shards: founding.shards,
        replicas: replicas_of(founding),
        founders: founding.members.iter().map(founder).collect(),
        ..known.clone()
    }
}

/// This node is where it listens now, whatever was noted when the cluster was founded.
fn founding_of(identity: &Identity, me: &MemberRecord) -> Founding {
    let member = |founder: &Founder| MemberRecord {
        node_id: founder.node_id,
        name: founder.name.clone(),
        peer_address: if founder.node_id == me.node_id { &me.peer_address } else { &founder.peer_address }.clone(),
        ..MemberRecord::default()
    };
    Founding {
        cluster_id: identity.cluster_id.clone(),
        shards: identity.shards,
        replicas: identity.replicas,
        members: identity.founders.iter().map(member).collect(),
        level: identity.level,
    }
}
