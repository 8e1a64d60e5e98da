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

use super::ServeError;
use super::settings::ClusterSettings;
use crate::FAILED;
use crate::data_dir::{DataDirectory, Founder, Identity};
use crate::output::tell;

/// How often the node checks the cluster, to log what is wrong with it.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// Starts the node as part of its cluster; founds the cluster with the others if there is none yet.
///
/// `address` is where clients reach this node, and `port` is the TLS mode of the peer port. The cluster that the node
/// founds or joins is stored in the identity file.
pub async fn start(
    settings: &ClusterSettings,
    address: String,
    data: &DataDirectory,
    stores: Stores,
    config: Config,
    port: Port,
) -> Result<Node<TokioRuntime>, ServeError> {
    let listener = TokioRuntime::bind(settings.peer_listen).await;
    let listener = listener.map_err(|source| ServeError::BindPeers {
        address: settings.peer_listen,
        source,
    })?;
    let bound = TokioRuntime::local_address(&listener).map_err(ServeError::LocalAddress)?;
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
    let persist_identity = data.identity_writer();
    // `expect` is `--bootstrap-expect`. `agreed` is the cluster that the data directory belongs to already, or `None`
    // if the node has yet to found or join one. `keep` persists that cluster once it is agreed.
    let joining = JoinConfig {
        node_id: identity.node_id,
        name: settings.name.clone(),
        peer_address,
        address,
        join: settings.join.clone(),
        expect: settings.expect,
        agreed: (!identity.cluster_id.is_empty()).then(|| founding_of(&identity)),
        keep: Box::new(move |founding| {
            persist_identity(&with_founding(&identity, founding)).map_err(|error| error.to_string())
        }),
    };

    let joined = mainstay_node_tokio::join(joining, listener.expecting(port), config).await;
    let (config, clustering) = joined?;
    let node = mainstay_node_tokio::start_in(config, stores, clustering).await;
    let node = node.map_err(|source| ServeError::NodeNotStarted {
        data: data.path().to_owned(),
        source: Box::new(source),
    })?;

    TokioRuntime::spawn_supervised("cluster problems", log_problems(node.clone()));
    Ok(node)
}

/// Ends the process of a node that was removed from its cluster. Nothing is left to hand over or to persist, since the
/// other nodes refuse this one already.
fn exit_removed() -> ! {
    // Two tasks may notice the removal at once, and only one should print the message.
    static EXITING: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _first = EXITING.lock();

    tell(format_args!(
        "mainstay: {}. This directory has only stale copies of what the cluster holds. With TLS it also needs a new certificate: mainstay certs create-node NAME --renew --host HOST",
        Reason::NodeRemoved.text()
    ));
    std::process::exit(i32::from(FAILED))
}

/// Checks that the peer certificate was issued for this node. The other nodes would refuse any other.
fn check_certificate(port: &Port, name: &str, address: &str) -> Result<(), ServeError> {
    let Some(server) = port.server() else {
        return Ok(());
    };

    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let holder = server.certificate().subject;
    if holder.is_of_node(name, host) {
        return Ok(());
    }

    Err(ServeError::WrongPeerCertificate {
        path: server.files().pair.certificate.clone(),
        reason: wrong_holder(&holder, name, host),
    })
}

/// Logs each problem of the cluster once when it appears, and once when it is gone.
async fn log_problems(node: Node<TokioRuntime>) {
    let mut previous = BTreeSet::new();

    loop {
        TokioRuntime::sleep(CHECK_INTERVAL).await;
        let current: BTreeSet<String> = node.check_cluster().await.into_iter().collect();

        for problem in current.difference(&previous) {
            tracing::warn!("{problem}");
        }
        for problem in previous.difference(&current) {
            tracing::info!("no longer: {problem}");
        }
        previous = current;
    }
}

/// The node's identity, completed by what the founders of its cluster agreed on.
fn with_founding(identity: &Identity, founding: &Founding) -> Identity {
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
        ..identity.clone()
    }
}

/// The founders' agreement as the identity file records it; the inverse of [`with_founding`].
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
