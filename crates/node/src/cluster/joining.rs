//! Cluster bootstrap and rejoin: what a process does between binding its peer port and starting its node.
//!
//! A node without a cluster forms or joins one ([`Bootstrap`]). A member greets the others first, since they may refuse
//! it. Both go on greeting while a member is silent, which is how nodes find each other at new addresses.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::peer::Founding;
use mainstay_api::record::MemberRecord;
use mainstay_base::{Knob, sometimes};
use mainstay_consensus::Peers;
use mainstay_runtime::{Instant, Runtime};

use crate::cluster::forming::{Bootstrap, Keep, with_address_of};
use crate::cluster::watchdog;
use crate::config::{ClusterContext, Config, REPLICAS};

/// How long a restarted node retries although it is refused. Its former process may still count as running.
const REFUSAL_TIMEOUT: Knob<Duration> =
    Knob::near("cluster joining: restart retry", Duration::from_secs(5));
const GREET_EVERY: Knob<Duration> =
    Knob::near("cluster joining: greet every", Duration::from_millis(500));
/// If a member is not heard of for so long, this node looks for it at the addresses of `--join`.
const SILENT_AFTER: Knob<Duration> =
    Knob::near("cluster joining: silent after", Duration::from_secs(2));

/// What a process knows before it has met other nodes: its flags, and the identity in its data directory.
pub struct JoinConfig {
    /// The id in its data directory.
    pub node_id: u64,
    /// Its name.
    pub name: String,
    /// Where other nodes reach it.
    pub peer_address: String,
    /// Where clients reach it.
    pub address: String,
    /// Where it looks for other nodes: `--join`.
    pub join: Vec<String>,
    /// How many nodes found a new cluster: `--bootstrap-expect`. Without it the node founds one only if `join` names no
    /// other node.
    pub expect: Option<u32>,
    /// The cluster that the data directory names, if any.
    pub agreed: Option<Founding>,
    /// Persists the cluster that it agrees to.
    pub keep: Keep,
}

/// Why a node is not part of its cluster: the others refuse it, or it cannot store what it agreed to.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct JoinError(String);

impl JoinConfig {
    /// Answers other nodes at the listener, and waits until this node is part of a cluster. A cluster that it founds
    /// gets the shards and replicas of `config`. Returns the arguments of [`Node::start_in`](crate::Node::start_in).
    ///
    /// # Errors
    /// If it is refused for several seconds. The listener is closed then.
    pub async fn join<R: Runtime>(
        self,
        listener: R::Listener,
        config: Config,
    ) -> Result<(Config, ClusterContext<R>), JoinError> {
        let Self {
            node_id,
            name,
            peer_address,
            address,
            join,
            expect,
            agreed,
            keep,
        } = self;
        let member = MemberRecord {
            node_id,
            name,
            peer_address,
            address,
            incarnation: (R::random() as u64).max(1),
            alive: true,
            version: config.level.binary(),
            ..MemberRecord::default()
        };

        // A sole founder may take a new address. Several founders must keep the addresses that they agreed on, since
        // each of them writes the first entry of a group by itself, and those entries must be equal.
        let agreed = agreed.map(|founding| {
            if founding.members.len() == 1 {
                with_address_of(&member, founding)
            } else {
                founding
            }
        });
        let cluster_id = agreed.as_ref().map(|founding| founding.cluster_id.clone());
        let peers = Peers::<R>::new(node_id, cluster_id.unwrap_or_default());

        let template = Founding {
            shards: config.shards,
            replicas: config.replicas,
            ..Founding::default()
        };
        let persist: Keep = Box::new(move |agreed| {
            keep(&Founding {
                replicas: replicas_of(agreed),
                ..agreed.clone()
            })
        });
        let forming = Bootstrap::open(
            peers.clone(),
            member.clone(),
            expect,
            template,
            agreed.clone(),
            Arc::clone(&config.level),
            persist,
        );

        // Until its groups are open, the node tells the others' watchdogs that it is withdrawn: it can lead nothing.
        // This handler and that of greetings are registered before the first call can arrive.
        watchdog::report_starting(&peers);
        peers.serve(listener);

        let joined = match agreed {
            Some(founding) => greet_patiently(&forming, &join).await.map(|()| founding),
            None => {
                tracing::info!(
                    name = member.name,
                    expect,
                    "waits for the other nodes of its cluster"
                );
                forming.form(&join).await
            }
        };
        let founding = match joined {
            Ok(founding) => founding,
            Err(reason) => {
                peers.stop();
                return Err(JoinError(reason));
            }
        };

        // Give the peer connections the founders' names and addresses, and the addresses that greetings have listed.
        introduce(&peers, &with_address_of(&member, founding.clone()).members);
        forming.introduce_others();

        let founder_ids: Vec<u64> = founding
            .members
            .iter()
            .map(|founder| founder.node_id)
            .collect();
        sometimes!(
            !founder_ids.contains(&node_id),
            "joining: a node that is no founder started"
        );
        R::spawn_supervised(
            "join greeting",
            keep_greeting(peers.clone(), forming, join, founder_ids),
        );

        // The cluster's shards and replicas count, whatever this node was configured with.
        let config = Config {
            replicas: replicas_of(&founding),
            cluster_id: founding.cluster_id,
            shards: founding.shards,
            ..config
        };
        let context = ClusterContext {
            peers,
            member,
            founders: founding.members,
        };
        Ok((config, context))
    }
}

/// Replicas of each shard. Clusters that were founded by the first release do not say it; they have the default.
fn replicas_of(founding: &Founding) -> u32 {
    if founding.replicas == 0 {
        REPLICAS
    } else {
        founding.replicas
    }
}

/// Tells the peer connections the founders' names, and their recorded addresses unless a greeting has brought a newer one.
fn introduce<R: Runtime>(peers: &Peers<R>, founders: &[MemberRecord]) {
    for founder in founders {
        peers.set_name(founder.node_id, &founder.name, &founder.peer_address);
    }

    for founder in founders {
        if peers.address(founder.node_id).is_none() {
            peers.set_address(founder.node_id, founder.peer_address.clone());
        }
    }
}

/// Introduces this node to the others before it sends them anything else: they may refuse it, or have other addresses
/// by now. A refusal is retried for [`REFUSAL_TIMEOUT`]. Silence is no error.
async fn greet_patiently<R: Runtime>(
    forming: &Bootstrap<R>,
    join: &[String],
) -> Result<(), String> {
    let begun = R::Instant::now();
    loop {
        match forming.greet_all(join).await {
            Ok(met) => {
                sometimes!(met <= 1, "joining: a member restarted and met no other");
                return Ok(());
            }
            Err(reason) if begun.elapsed() > REFUSAL_TIMEOUT.get() => return Err(reason),
            Err(_) => {
                sometimes!("joining: a restarted member was refused and greeted again");
                R::sleep(GREET_EVERY.get()).await;
            }
        }
    }
}

/// As long as the process runs, looks for members that are not heard of or cannot be reached: they, or this node, may
/// have another address now. A member that has moved is still heard of, on the connection that it makes itself.
///
/// This task also keeps `forming` alive, which answers the greetings of others.
async fn keep_greeting<R: Runtime>(
    peers: Peers<R>,
    forming: Arc<Bootstrap<R>>,
    join: Vec<String>,
    founder_ids: Vec<u64>,
) {
    loop {
        R::sleep(SILENT_AFTER.get()).await;

        let is_silent = |node: &u64| {
            let heard = peers.last_heard(*node);
            // A founder that was removed has no address.
            peers.address(*node).is_some()
                && heard.is_none_or(|heard| heard.elapsed() > SILENT_AFTER.get())
        };
        if founder_ids.iter().any(is_silent) || peers.is_any_unreachable() {
            // A node that refuses the greeting logs the reason itself.
            let _met = forming.greet_all(&join).await;
        }
    }
}
