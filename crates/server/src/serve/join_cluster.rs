//! Starts a node of a cluster: binds its peer port, checks its certificate, and gives [`JoinConfig`] its identity file.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_api::peer::Founding;
use mainstay_api::record::MemberRecord;
use mainstay_base::Reason;
use mainstay_consensus::peer::wrong_holder;
use mainstay_node::{Config, JoinConfig, Node, Service, Stores};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_tls::Port;

use super::not_started;
use super::settings::ClusterSettings;
use crate::data_dir::{DataDirectory, Founder, Identity};
use crate::output::tell;
use crate::{FAILED, Failure};

/// How often the node checks the cluster, to log what is wrong with it.
const CHECK_EVERY: Duration = Duration::from_secs(15);

/// Starts the node as part of its cluster; founds the cluster with the others if there is none yet.
pub async fn start(
    settings: &ClusterSettings,
    address: String,
    data: &DataDirectory,
    stores: Stores,
    config: Config,
    port: Port,
) -> Result<Node<TokioRuntime>, Failure> {
    let listener = TokioRuntime::bind(settings.peer_listen).await;
    let listener = listener.map_err(|error| {
        format!(
            "cannot listen on {} for other nodes: {error}",
            settings.peer_listen
        )
    })?;
    let bound = TokioRuntime::local_address(&listener).map_err(|error| error.to_string())?;
    let peer_address = match &settings.advertise {
        Some((host, port)) => format!("{host}:{}", port.unwrap_or(bound.port())),
        None => bound.to_string(),
    };
    check_certificate(&port, &settings.name, &peer_address)?;
    let identity = data.identity().clone();
    let config = Config {
        replicas: identity.replicas,
        on_removal: Some(exit_removed),
        ..config
    };
    let write = data.identity_writer();
    let joining = JoinConfig {
        node_id: identity.node_id,
        name: settings.name.clone(),
        peer_address,
        address,
        join: settings.join.clone(),
        expect: settings.expect,
        agreed: (!identity.cluster_id.is_empty()).then(|| founding_of(&identity)),
        keep: Box::new(move |founding| {
            write(&founded(&identity, founding)).map_err(|error| error.to_string())
        }),
    };
    let joined = mainstay_node_tokio::join(joining, listener.expecting(port), config).await;
    let (config, clustering) = joined.map_err(|error| error.to_string())?;
    let node = mainstay_node_tokio::start_in(config, stores, clustering).await;
    let node = node.map_err(|error| not_started(data.path(), &error))?;
    TokioRuntime::spawn_supervised("cluster problems", tell_problems(node.clone()));
    Ok(node)
}

/// Nothing is left to hand over or to write: the other nodes refuse this one already.
fn exit_removed() -> ! {
    // Two tasks may find it out at once.
    static EXITING: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _first = EXITING.lock();
    tell(format_args!(
        "mainstay: {}. This directory has only stale copies of what the cluster holds. With TLS it also needs a new certificate: mainstay certs create-node NAME --renew --host HOST",
        Reason::NodeRemoved.text()
    ));
    std::process::exit(i32::from(FAILED))
}

/// A node with the certificate of another would be refused by all others.
fn check_certificate(port: &Port, name: &str, address: &str) -> Result<(), Failure> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    match port
        .server()
        .map(|server| (server.certificate().subject, server.files()))
    {
        Some((holder, files)) if !holder.is_of_node(name, host) => Err(format!(
            "{} cannot be used: {}",
            files.pair.certificate.display(),
            wrong_holder(&holder, name, host)
        )),
        _ => Ok(()),
    }
}

/// Logs each problem of the cluster once when it appears, and once when it is gone.
async fn tell_problems(node: Node<TokioRuntime>) {
    let mut known = BTreeSet::new();
    loop {
        TokioRuntime::sleep(CHECK_EVERY).await;
        let found: BTreeSet<String> = node.check_cluster().await.into_iter().collect();
        found
            .difference(&known)
            .for_each(|problem| tracing::warn!("{problem}"));
        known
            .difference(&found)
            .for_each(|problem| tracing::info!("no longer: {problem}"));
        known = found;
    }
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
        replicas: founding.replicas,
        founders: founding.members.iter().map(founder).collect(),
        ..known.clone()
    }
}

fn founding_of(identity: &Identity) -> Founding {
    let member = |founder: &Founder| MemberRecord {
        node_id: founder.node_id,
        name: founder.name.clone(),
        peer_address: founder.peer_address.clone(),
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
