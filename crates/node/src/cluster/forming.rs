//! How nodes form a cluster: they greet each other, and when enough of them have met, the one with the lowest name
//! founds the cluster.
//!
//! Founding takes two steps. The founder proposes the cluster (a new id and the founding members) to each member, and
//! each stores the proposal before it agrees. When all have agreed, the founder stores it too. A node that restarts
//! meanwhile learns the result from the others' greetings. A node agrees to one cluster only, so no node can end up in
//! two.
//!
//! Silence is no reason to found a cluster: the other nodes may have one, and be down. So a node whose `--join` names
//! other nodes founds one only if it was given `--bootstrap-expect`.
//!
//! Nodes greet each other after that, too: so they find each other at new addresses, and a node that does not belong to
//! the cluster is told why. Members of different clusters ignore each other, since neither can know which is in the
//! wrong place.
//!
//! A node's name is not known before its greeting. So if a node shows a certificate, it must fit the name in that greeting.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::peer::{Founding, Greeting};
use mainstay_api::record::MemberRecord;
use mainstay_base::{Certificate, Knob, Reason, RunId, features, sometimes};
use mainstay_consensus::peer::{GREETING_SERVICE, PeerResponse, ResponseFuture, wrong_holder};
use mainstay_consensus::{Handler, PeerError, Peers};
use mainstay_runtime::{Instant, Runtime, join_all};
use prost::Message;

use crate::feature_level::FeatureLevel;
use crate::lock;

const GREET_EVERY: Knob<Duration> =
    Knob::near("cluster forming: greet every", Duration::from_millis(150));
const GREET_TIMEOUT: Knob<Duration> =
    Knob::near("cluster forming: greet within", Duration::from_secs(2));

/// How long a node keeps trying although it is refused. Another process with its id may just be ending.
const REFUSAL_TIMEOUT: Knob<Duration> =
    Knob::near("cluster forming: twin patience", Duration::from_secs(5));

/// How long a node with `--bootstrap-expect 1` waits for silent addresses before it founds a cluster alone. They may have a
/// cluster, and be starting. A node without the flag says after this time why it still waits.
const ALONE_AFTER: Knob<Duration> =
    Knob::near("cluster forming: alone after", Duration::from_secs(10));

/// Releases 0.1.0 to 0.1.2 refuse a greeting whose version does not begin with `0.1.`, so later versions have this before
/// them there. Feature levels alone decide which releases work together.
const VERSION_PREFIX: &str = "0.1.compatible-";

const OTHER_CLUSTER_ADVICE: &str = "check --join. To move a node to another cluster, give it a new data directory and keep the \
                                    old one, since its workflows do not move with it";

/// Persists the cluster that a node has agreed to. It blocks until that is durable.
pub type Keep = Box<dyn Fn(&Founding) -> Result<(), String> + Send + Sync>;

/// The outcome of greeting one address: the answer, `None` for silence or a node of another cluster, or the reason why
/// one side refuses the other.
type Answer = Result<Option<Greeting>, String>;

/// A node's side of the greeting protocol. It founds or joins a cluster, and answers greetings for as long as it exists.
pub struct Bootstrap<R: Runtime> {
    peers: Peers<R>,
    me: MemberRecord,
    /// `--bootstrap-expect`, if it was given.
    expect: Option<u32>,
    /// Whether this node has found that it must not found a cluster.
    joins_only: AtomicBool,
    /// What a new cluster begins with, if this node founds it.
    template: Founding,
    persist: Keep,
    level: Arc<FeatureLevel>,
    /// The cluster that this node belongs to. It is persisted before it is set.
    agreed: Mutex<Option<Founding>>,
    /// The incarnation and name of each node that greeted, by node id.
    met: Mutex<BTreeMap<u64, (u64, String)>>,
    /// The peer addresses that answers to greetings have listed, by node id.
    learned_addresses: Mutex<BTreeMap<u64, String>>,
}

/// Another node that has no cluster yet, and could found one with this node.
struct Candidate {
    member: MemberRecord,
    /// The address at which it answered.
    address: String,
}

impl<R: Runtime> Bootstrap<R> {
    /// Answers the greetings of other nodes from now on. `expect` is the value of `--bootstrap-expect`. `template` is
    /// what a new cluster begins with, if this node founds it. `agreed` is the cluster that the data directory already
    /// names, and `persist` stores a cluster there.
    pub fn open(
        peers: Peers<R>,
        me: MemberRecord,
        expect: Option<u32>,
        template: Founding,
        agreed: Option<Founding>,
        level: Arc<FeatureLevel>,
        persist: Keep,
    ) -> Arc<Self> {
        let forming = Arc::new(Self {
            peers,
            me,
            expect,
            joins_only: AtomicBool::new(false),
            template,
            persist,
            level,
            agreed: Mutex::new(agreed),
            met: Mutex::default(),
            learned_addresses: Mutex::default(),
        });

        forming.peers.register(
            GREETING_SERVICE,
            Arc::new(Reception(Arc::downgrade(&forming))),
        );
        forming
    }

    /// Greets the nodes at these addresses until this node is part of a cluster. Returns the cluster.
    ///
    /// # Errors
    /// If the others refuse this node: a sentence that says why.
    pub async fn form(&self, join: &[String]) -> Result<Founding, String> {
        let begun = R::Instant::now();
        let mut has_explained = false;

        loop {
            if let Err(reason) = self.round(join, begun).await
                && R::Instant::now() - begun > REFUSAL_TIMEOUT.get()
            {
                return Err(reason);
            }
            if let Some(agreed) = self.agreed() {
                return Ok(agreed);
            }

            let waits_long = begun.elapsed() > ALONE_AFTER.get();
            if waits_long && !has_explained && self.joins_only.load(Ordering::Relaxed) {
                has_explained = true;
                tracing::warn!(
                    component = "members",
                    "no node at {} belongs to a cluster or answers, so this node keeps waiting. If the cluster exists, start its \
                     nodes. To found a new one, start its first nodes with --bootstrap-expect",
                    join.join(", ")
                );
            }
            R::sleep(GREET_EVERY.get()).await;
        }
    }

    /// Greets the nodes at these addresses once, so that all of them know each other's addresses. Returns how many
    /// have answered, which may include this node itself.
    ///
    /// # Errors
    /// If the others refuse this node: a sentence that says why.
    pub async fn greet_all(&self, addresses: &[String]) -> Result<usize, String> {
        let mut answered = 0;
        for answer in self.greet_each(addresses).await {
            if answer?.is_some() {
                answered += 1;
            }
        }
        Ok(answered)
    }

    /// Greets all addresses concurrently, since each machine that is switched off costs the whole timeout. The answers
    /// are in the order of the addresses.
    async fn greet_each(&self, addresses: &[String]) -> Vec<Answer> {
        let greetings: Vec<_> = addresses
            .iter()
            .map(|address| self.greet(address, None))
            .collect();
        join_all(greetings).await
    }

    /// Greets the addresses of `--join`, and returns each with its answer.
    ///
    /// A DNS name may stand for several nodes, and a greeting reaches only the first that accepts. If that is this node, the
    /// name's other addresses are greeted too.
    async fn greet_seeds(&self, join: &[String]) -> Vec<(String, Answer)> {
        let mut answers = Vec::new();
        let mut hidden = Vec::new();

        for (address, answer) in join.iter().zip(self.greet_each(join).await) {
            let member = match &answer {
                Ok(Some(greeting)) => greeting.member.as_ref(),
                Ok(None) | Err(_) => None,
            };
            if member.is_some_and(|member| member.node_id == self.me.node_id) {
                match self.other_addresses_of(address).await {
                    Ok(others) => hidden.extend(others),
                    // The name could not be resolved. It may stand for other nodes, so it counts as silent.
                    Err(_) => answers.push((address.clone(), Ok(None))),
                }
            }
            answers.push((address.clone(), answer));
        }

        let hidden_answers = self.greet_each(&hidden).await;
        answers.extend(hidden.into_iter().zip(hidden_answers));
        answers
    }

    /// The addresses at which other nodes may be, of a name at which this node has answered.
    async fn other_addresses_of(&self, name: &str) -> io::Result<Vec<String>> {
        let mut addresses = R::resolve(name).await?;

        // `localhost` is one machine, although a node mostly listens at only one of its two addresses.
        let is_localhost = |address: &SocketAddr| {
            address.ip() == Ipv4Addr::LOCALHOST || address.ip() == Ipv6Addr::LOCALHOST
        };
        if addresses.len() == 1 || addresses.iter().all(is_localhost) {
            return Ok(Vec::new());
        }

        let advertised = R::resolve(&self.me.peer_address).await.unwrap_or_default();
        addresses.retain(|address| !advertised.contains(address));
        Ok(addresses.iter().map(SocketAddr::to_string).collect())
    }

    /// Passes the addresses that answers to greetings have listed to the peer connections, where those know none. A new
    /// node must reach the metadata group's leader, which may be neither a founder nor named in `--join`.
    pub(super) fn introduce_others(&self) {
        for (node, address) in std::mem::take(&mut *lock(&self.learned_addresses)) {
            if self.peers.address(node).is_none() {
                self.peers.set_address(node, address);
            }
        }
    }

    fn agreed(&self) -> Option<Founding> {
        lock(&self.agreed).clone()
    }

    /// How many nodes a cluster is founded with.
    fn founders(&self) -> u32 {
        self.expect.unwrap_or(1)
    }

    /// Greets all addresses once. Joins the first cluster that a node names, or founds one if that is this node's task.
    /// `Ok` does not mean that this node has a cluster now. An error is the reason why one side refuses the other.
    async fn round(&self, join: &[String], begun: R::Instant) -> Result<(), String> {
        let mut candidates: BTreeMap<String, Candidate> = BTreeMap::new();
        let mut silent = Vec::new();
        // Whether `--join` names any node but this one.
        let mut names_others = false;

        for (address, answer) in self.greet_seeds(join).await {
            // An answer without a greeting means silence, or a node of another cluster.
            let Some(greeting) = answer? else {
                names_others |= address != self.me.peer_address;
                silent.push(address);
                continue;
            };
            if let Some(cluster) = greeting.cluster {
                sometimes!(
                    self.agreed().is_none()
                        && cluster
                            .members
                            .iter()
                            .any(|founder| founder.node_id == self.me.node_id),
                    "forming: a founder learned of its cluster from a greeting"
                );
                return self.agree(&cluster);
            }

            let member = greeting.member.unwrap_or_default();
            if greeting.expect != self.founders() {
                return Err(format!(
                    "node {} expects {} nodes to begin with, and this one {}; give both the same --bootstrap-expect",
                    member.name,
                    greeting.expect,
                    self.founders()
                ));
            }
            if member.node_id == self.me.node_id {
                continue;
            }
            names_others = true;

            // A node that only joins is no candidate. If it had the lowest name, all would wait for it to found the cluster.
            if !greeting.joins_only {
                candidates.insert(member.name.clone(), Candidate { member, address });
            }
        }

        // A node that has no `--bootstrap-expect` and is given other nodes never founds a cluster. It waits to join
        // one.
        let joins_only = self.expect.is_none() && names_others;
        self.joins_only.store(joins_only, Ordering::Relaxed);

        let are_enough = candidates.len() + 1 >= self.founders() as usize;
        let has_lowest_name = candidates
            .keys()
            .next()
            .is_none_or(|first| self.me.name < *first);
        if joins_only || !are_enough || !has_lowest_name || self.agreed().is_some() {
            return Ok(());
        }

        // A node that may found a cluster alone waits for silent addresses first, since they may have a cluster.
        if self.founders() == 1 && !silent.is_empty() {
            if begun.elapsed() < ALONE_AFTER.get() {
                return Ok(());
            }
            tracing::warn!(
                component = "members",
                "no response from {}, so this node founds a new cluster. A node that is to join theirs needs a new data \
                 directory and no --bootstrap-expect 1; workflows that are started here stay in this one",
                silent.join(", ")
            );
        }
        self.found(candidates).await
    }

    /// Proposes a new cluster to as many candidates as are needed, in the order of their names, and joins it once all
    /// of them have agreed. If one does not answer, this node stays without a cluster, and the result is still `Ok`.
    async fn found(&self, candidates: BTreeMap<String, Candidate>) -> Result<(), String> {
        let cofounders: Vec<Candidate> = candidates
            .into_values()
            .take(self.founders().saturating_sub(1) as usize)
            .collect();
        let mut members = vec![self.me.clone()];
        members.extend(cofounders.iter().map(|cofounder| cofounder.member.clone()));

        let newest_common_level = members
            .iter()
            .map(|member| features::newest_of(&member.version))
            .min()
            .unwrap_or_default();
        let proposal = Founding {
            cluster_id: RunId::from_random(R::random()).to_string(),
            members,
            level: written_level(newest_common_level),
            ..self.template.clone()
        };

        for cofounder in &cofounders {
            let answer = self
                .greet(&cofounder.address, Some(proposal.clone()))
                .await?;
            let agreed = answer.and_then(|greeting| greeting.cluster);
            if agreed.is_none_or(|agreed| agreed.cluster_id != proposal.cluster_id) {
                sometimes!("forming: a proposal was not answered");
                return Ok(());
            }
        }
        self.agree(&proposal)
    }

    /// Joins a cluster, and blocks until that is persisted. Fails if this node belongs to another one.
    fn agree(&self, cluster: &Founding) -> Result<(), String> {
        let mut agreed = lock(&self.agreed);
        match &*agreed {
            Some(current) if current.cluster_id == cluster.cluster_id => return Ok(()),
            Some(current) => {
                return Err(other_cluster_error(
                    &current.cluster_id,
                    &cluster.cluster_id,
                ));
            }
            None => {}
        }

        (self.persist)(cluster)?;
        // The level is set before the next greeting: another founder may hear of the cluster from this node, and begins
        // with the level that it is told.
        self.level.begin_with(cluster.level);
        *agreed = Some(cluster.clone());
        self.peers.set_cluster(cluster.cluster_id.clone());
        Ok(())
    }

    /// Greets the node at an address, perhaps with the proposal of a new cluster. A node of another cluster counts as
    /// silent, and operators get a notice of it.
    async fn greet(&self, address: &str, proposal: Option<Founding>) -> Answer {
        match self.exchange_greetings(address, proposal).await {
            Err(reason) if Reason::of(&reason) == Some(Reason::OtherCluster) => {
                // Not in the other node's words: release 0.2.0 advises there to empty the directory.
                self.peers.note(format!(
                    "the node at {address} belongs to another cluster, and is ignored; {OTHER_CLUSTER_ADVICE}"
                ));
                Ok(None)
            }
            answer => answer,
        }
    }

    /// Sends a greeting, checks the answer, and notes the addresses that it lists. With a `proposal`, the other node is
    /// asked to agree to that new cluster. The result is `Ok(None)` if the call fails without a refusal.
    async fn exchange_greetings(&self, address: &str, proposal: Option<Founding>) -> Answer {
        let request = Greeting {
            proposal,
            ..self.greeting()
        };
        let body = request.encode_to_vec().into();
        let response = self
            .peers
            .call_address(address, GREETING_SERVICE, body, GREET_TIMEOUT.get())
            .await;
        let PeerResponse {
            certificate, body, ..
        } = match response {
            Ok(response) => response,
            Err(PeerError::Refused(reason)) => return Err(reason),
            Err(_) => return Ok(None),
        };

        let answer = decode(body)
            .map_err(|error| format!("{address} sent an invalid handshake: {error}"))?;
        self.meet(&answer, certificate.as_deref())?;

        // The list leaves out the node that sends it.
        if !answer.others.is_empty() {
            let listed = answer.others.iter().chain(&answer.member);
            lock(&self.learned_addresses)
                .extend(listed.map(|other| (other.node_id, other.peer_address.clone())));
        }
        Ok(Some(answer))
    }

    /// What this node says of itself, in a greeting and in the answer to one.
    fn greeting(&self) -> Greeting {
        // A node that joins begins with the level that is in force now.
        let level = written_level(self.level.required());
        let cluster = self.agreed().map(|cluster| Founding { level, ..cluster });
        let member = Some(MemberRecord {
            version: with_prefix(&self.me.version),
            ..self.me.clone()
        });

        Greeting {
            member,
            cluster,
            proposal: None,
            expect: self.founders(),
            joins_only: self.joins_only.load(Ordering::Relaxed),
            others: Vec::new(),
        }
    }

    /// Checks whether the sender of a greeting or an answer may belong to the same cluster as this node, and learns its
    /// address. The error is a sentence for operators.
    fn meet(&self, greeting: &Greeting, certificate: Option<&Certificate>) -> Result<(), String> {
        let Some(member) = &greeting.member else {
            return Err("a greeting without a name".into());
        };
        if let Some(certificate) = certificate {
            self.check_certificate(member, certificate)?;
        }

        let agreed = self.agreed();
        if let (Some(ours), Some(theirs)) = (&agreed, &greeting.cluster)
            && ours.cluster_id != theirs.cluster_id
        {
            return Err(other_cluster_error(&ours.cluster_id, &theirs.cluster_id));
        }
        self.check_level(member, agreed.is_some(), greeting.cluster.as_ref())?;

        if member.node_id == self.me.node_id {
            // The node greeted itself, or another process with the same data. Each process has its own incarnation.
            return if member.incarnation == self.me.incarnation {
                Ok(())
            } else {
                Err(already_running_error(&self.me.peer_address))
            };
        }
        if member.name == self.me.name {
            return Err(name_taken_error(&member.name, &self.me.peer_address));
        }
        self.refuse_twin(member)?;

        let are_both_members = agreed.is_some() && greeting.cluster.is_some();
        if are_both_members {
            sometimes!(
                self.peers
                    .address(member.node_id)
                    .is_some_and(|known| known != member.peer_address),
                "forming: a greeting told a new address"
            );
            self.peers
                .set_greeted_address(member.node_id, member.peer_address.clone());
        }
        Ok(())
    }

    /// Checks that a certificate belongs to the node that `member` claims to be.
    fn check_certificate(
        &self,
        member: &MemberRecord,
        certificate: &Certificate,
    ) -> Result<(), String> {
        let host = member
            .peer_address
            .rsplit_once(':')
            .map_or("", |(host, _)| host);
        if !certificate.is_of_node(&member.name, host) {
            return Err(wrong_holder(certificate, &member.name, host));
        }

        // It may give the name of one node with the id of another.
        self.peers.check_certificate(member.node_id, certificate)
    }

    /// Checks that both sides of a greeting know the feature level that is in force. If this node already has a cluster
    /// (`is_founded`), the release of `member` must know its level. If `member` has a `cluster`, this node's release
    /// must know the level of that one.
    fn check_level(
        &self,
        member: &MemberRecord,
        is_founded: bool,
        cluster: Option<&Founding>,
    ) -> Result<(), String> {
        let required = self.level.required();
        if is_founded && features::newest_of(&member.version) < required {
            let release =
                features::first_release_with(required).unwrap_or("that of the other nodes");
            return Err(format!(
                "node {} runs release {}, and this cluster is at feature level {required}; start it with release {release} or a newer one",
                member.name,
                features::release_of(&member.version)
            ));
        }

        match cluster {
            Some(cluster) if cluster.level > self.level.newest() => Err(format!(
                "this cluster is at feature level {}, and node {} runs release {}, which knows no level above {}; start it with the release \
                 of the other nodes",
                cluster.level,
                self.me.name,
                features::release_of(&self.me.version),
                self.level.newest()
            )),
            _ => Ok(()),
        }
    }

    /// Refuses a node whose id or name belongs to a running process at another address. An equal id means a copied data
    /// directory. A node that is accepted is remembered for later checks.
    fn refuse_twin(&self, member: &MemberRecord) -> Result<(), String> {
        let mut met = lock(&self.met);

        for (node, (incarnation, name)) in met.iter() {
            let address = || self.peers.address(*node).unwrap_or_default();
            // There can be only one process at an address, so an earlier one at the same address has ended. And only
            // an answer at its address shows that it runs: other signs of life may come from the process that greets.
            let runs_elsewhere =
                || address() != member.peer_address && self.peers.answers_at_its_address(*node);

            let is_same_id = *node == member.node_id;
            if is_same_id && *incarnation != member.incarnation && runs_elsewhere() {
                return Err(already_running_error(&address()));
            }
            if !is_same_id && *name == member.name && runs_elsewhere() {
                return Err(name_taken_error(name, &address()));
            }
        }

        met.insert(member.node_id, (member.incarnation, member.name.clone()));
        Ok(())
    }

    /// Answers a greeting. It blocks if the greeting proposes a cluster, which is persisted first.
    fn receive(&self, certificate: Option<&Certificate>, body: Bytes) -> Result<Bytes, String> {
        let greeting = decode(body).map_err(|error| error.to_string())?;
        if let Err(reason) = self.meet(&greeting, certificate) {
            let member = greeting.member.unwrap_or_default();
            self.peers.note(format!(
                "node {} at {} was refused: {reason}",
                member.name, member.peer_address
            ));
            return Err(reason);
        }

        if let Some(proposal) = &greeting.proposal
            && is_founder(proposal, self.me.node_id)
        {
            self.agree(proposal)?;
        }

        // A founder may learn of its cluster here, and needs it exactly as it was agreed. Any other caller needs the
        // current addresses instead.
        let mut answer = self.greeting();
        let caller = greeting.member.unwrap_or_default().node_id;
        if let Some(cluster) = answer
            .cluster
            .take_if(|cluster| !is_founder(cluster, caller))
        {
            answer.cluster = Some(with_address_of(&self.me, cluster));
            if self.level.now() >= features::AUTO_SCALING {
                answer.others = self.reachable_peers();
            }
        }
        Ok(answer.encode_to_vec().into())
    }

    /// The ids and addresses of the nodes that answer this one.
    fn reachable_peers(&self) -> Vec<MemberRecord> {
        self.peers
            .nodes()
            .into_iter()
            .filter(|node_id| self.peers.answers_at_its_address(*node_id))
            .filter_map(|node_id| {
                Some(MemberRecord {
                    node_id,
                    peer_address: self.peers.address(node_id)?,
                    ..MemberRecord::default()
                })
            })
            .collect()
    }
}

fn is_founder(cluster: &Founding, node_id: u64) -> bool {
    cluster
        .members
        .iter()
        .any(|founder| founder.node_id == node_id)
}

/// A feature level as a [`Founding`] holds it. The first level is written as 0, as by releases that know no other.
fn written_level(level: u32) -> u32 {
    if level > features::FIRST { level } else { 0 }
}

/// A version as it is sent in a greeting. See [`VERSION_PREFIX`].
fn with_prefix(version: &str) -> String {
    if version.is_empty() || version.starts_with("0.1.") {
        version.into()
    } else {
        format!("{VERSION_PREFIX}{version}")
    }
}

/// Decodes a greeting, and takes [`VERSION_PREFIX`] off its version.
fn decode(body: Bytes) -> Result<Greeting, prost::DecodeError> {
    let mut greeting = Greeting::decode(body)?;
    if let Some(member) = &mut greeting.member
        && let Some(version) = member.version.strip_prefix(VERSION_PREFIX)
    {
        member.version = version.into();
    }
    Ok(greeting)
}

/// Replaces the address that was recorded for `me` at the founding, if it is a founder, with its current one.
pub(super) fn with_address_of(me: &MemberRecord, mut founding: Founding) -> Founding {
    if let Some(founder) = founding
        .members
        .iter_mut()
        .find(|founder| founder.node_id == me.node_id)
    {
        founder.peer_address.clone_from(&me.peer_address);
    }
    founding
}

fn other_cluster_error(our_id: &str, their_id: &str) -> String {
    let condition = Reason::OtherCluster.text();
    format!("{condition} ({our_id} and {their_id}); {OTHER_CLUSTER_ADVICE}")
}

fn name_taken_error(name: &str, address: &str) -> String {
    format!("the name {name} is that of the node at {address}; choose another")
}

fn already_running_error(address: &str) -> String {
    format!(
        "this node runs already, at {address}; is its data directory a copy? Keep that one, and give a new node a new directory"
    )
}

/// Answers greetings. The reference is weak because the [`Bootstrap`] owns the peers, which own this handler.
struct Reception<R: Runtime>(Weak<Bootstrap<R>>);

impl<R: Runtime> Handler for Reception<R> {
    fn handle(&self, from: u64, body: Bytes) -> ResponseFuture {
        self.handle_proven(from, None, body)
    }

    fn handle_proven(
        &self,
        _from: u64,
        certificate: Option<&Arc<Certificate>>,
        body: Bytes,
    ) -> ResponseFuture {
        let forming = self.0.upgrade();
        let certificate = certificate.cloned();

        Box::pin(async move {
            let forming = forming.ok_or("the node is stopping")?;
            R::disk(move || forming.receive(certificate.as_deref(), body)).await
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greeting_has_a_version_that_released_nodes_accept() {
        for version in ["0.1.2+3", "0.2.0+4", "1.0.0-rc.1+9"] {
            let sent = with_prefix(version);
            assert!(
                sent.starts_with("0.1."),
                "released nodes would refuse {sent} in a rolling upgrade"
            );
            assert_eq!(features::newest_of(&sent), features::newest_of(version));
            let member = Some(MemberRecord {
                version: sent,
                ..MemberRecord::default()
            });
            let received = decode(
                Greeting {
                    member,
                    ..Greeting::default()
                }
                .encode_to_vec()
                .into(),
            )
            .expect("decodes");
            assert_eq!(received.member.expect("is there").version, version);
        }
    }
}
