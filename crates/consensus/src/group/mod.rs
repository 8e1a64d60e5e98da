//! One Raft group on this node: start, propose, stop. The other methods of [`Group`] are in this module's children.

pub(crate) mod archive;
mod commit_floor;
mod commit_notices;
pub(crate) mod compare;
mod confirmations;
mod divergence;
mod dormant;
mod forgotten_terms;
mod lazy_apply;
mod lazy_followers;
mod leader_transfer;
mod lost_quorum;
pub(crate) mod members;
mod network;
mod peer_calls;
mod proposal_batches;
pub(crate) mod purge;
mod reads;
mod rebuild;
pub(crate) mod write_barrier;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::{Instant, Runtime, Select2, select2};
use mainstay_storage::StorageError;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, InitializeError, RaftError};
use openraft::impls::ProgressResponder;
use openraft::metrics::RaftServerMetrics;
use openraft::{Membership, Raft, RaftMetrics};
use tokio::sync::{Mutex, Semaphore};

use crate::leadership::Changes;
use crate::log::group_log::{Adapter, GroupLog};
use crate::log::health::Health;
use crate::metrics::{ApplyMeter, GroupMeter};
use crate::peer::{BODY_BYTES_MAX, Peers};
use crate::state::applier::{Alive, Applier};
use crate::state::digests::Digests;
use crate::state::install;
use crate::state::machine::read_position;
use crate::state::quarantine::Quarantine;
use crate::state::snapshot::Transfers;
use crate::timing::quiescence::Quiescence;
use crate::timing::router::Router;
use crate::wire::codec::AppliedPosition;
use crate::wire::trace::Trace;
use crate::wire::types::{Address, Command, LeaderId, Types};
use crate::{Config, Error, Log, Machine, timing};
use commit_floor::CommitFloor;
use confirmations::Confirmations;
use forgotten_terms::ForgottenTerms;
use lost_quorum::LastRefusal;
use members::is_only_member;
use network::{LastSendTimes, Network, PendingPurge};
use peer_calls::PeerCalls;
use reads::Readers;
use write_barrier::BarrierState;

/// openraft's handle of a group.
type Handle<R, M> = Raft<Types<R, <M as Machine>::Reply>, Applier<R, M>>;

/// How long a replica that lacks commits and knows no other member waits for a leader.
const ALONE_AFTER: Knob<Duration> =
    Knob::near("consensus group: alone after", Duration::from_secs(30));

/// The size limit of one proposal. It leaves room for others in the same append message.
const PROPOSAL_BYTES_MAX: usize = 60 << 20;

const _: () = assert!(
    mainstay_base::limits::ROW_SIZE_MAX < PROPOSAL_BYTES_MAX,
    "a split could not copy each row"
);

const _: () = assert!(
    PROPOSAL_BYTES_MAX < BODY_BYTES_MAX,
    "an entry that no call can hold is never replicated"
);

/// A group of which this node has a replica. Clones are handles of the same one.
pub struct Group<R: Runtime, M: Machine>(pub(crate) Arc<Inner<R, M>>);

impl<R: Runtime, M: Machine> Clone for Group<R, M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// The state that all handles of a group share. Background tasks hold it weakly, so that they end with the group.
pub(crate) struct Inner<R: Runtime, M: Machine> {
    /// This node's id.
    pub node: u64,
    pub raft: Handle<R, M>,
    pub machine: Arc<M>,
    /// The log store that all groups of the node share.
    pub node_log: Log<R>,
    /// This group's part of that log.
    pub log: Arc<GroupLog>,
    pub config: Config,
    /// None if the node runs without a cluster.
    pub peers: Option<Peers<R>>,
    /// The outgoing snapshot transfers.
    pub transfers: Arc<Transfers>,
    pending_purge: Arc<PendingPurge>,
    floor: Arc<CommitFloor>,
    forgotten_terms: Arc<ForgottenTerms>,
    pub sent: Arc<LastSendTimes<R>>,
    pub quarantine: Arc<Quarantine>,
    pub digests: Arc<Digests>,
    pub changes: Arc<Changes>,
    pub readers: Readers,
    confirmations: Arc<Confirmations>,
    last_refusal: LastRefusal<R>,
    pub quiescence: Arc<Quiescence<R>>,
    pub barrier: BarrierState<R>,
    /// By [`purge::LogPin`], the entry after which the log is kept.
    pins: [AtomicU64; 2],
    meter: GroupMeter,
    /// The number and the bytes of the proposals in flight, see [`ProposalGuard`].
    pending: AtomicUsize,
    pending_bytes: AtomicUsize,
    next_batch: proposal_batches::NextBatch<R, M>,
    /// Held while a snapshot is made.
    compacting: Mutex<()>,
    /// Closed when nothing is applied any more.
    applier: Arc<Semaphore>,
}

/// A point-in-time view of a group's Raft state on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// The current term.
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<u64>,
    /// Whether it is this node.
    pub is_leader: bool,
    /// The last index of the log.
    pub last: Option<u64>,
    /// The last index known to be committed.
    pub committed: Option<u64>,
    /// The last index applied.
    pub applied: Option<u64>,
    /// The applied index of the last snapshot.
    pub snapshot: Option<u64>,
    /// The last index purged.
    pub purged: Option<u64>,
    /// Proposals under way.
    pub pending: usize,
}

impl<R: Runtime, M: Machine> Group<R, M> {
    /// Starts group `id` on this node where it left off.
    ///
    /// Without peers, this node is the only voter from the first start on. With peers, a new group has the configured
    /// founders as its members; if there are none, it waits until a leader on another node adds this one.
    ///
    /// If this node is the only member, this returns when the node leads and has applied everything that was committed
    /// before. Otherwise, or if another node knows of commits that this one lacks, it returns without a leader.
    ///
    /// # Errors
    /// If what is stored does not allow it: it is corrupt, log and state do not belong together, or the group is another node's.
    // Not an `async fn`: that a caller may spawn it is decided here, where the compiler can still see it.
    pub fn start(
        id: u32,
        node_id: u64,
        log: Log<R>,
        machine: Arc<M>,
        config: Config,
        peers: Option<Peers<R>>,
    ) -> impl Future<Output = Result<Self, Error>> + Send {
        Self::begin(id, node_id, log, machine, config, peers)
    }

    /// The body of [`Self::start`]: recovers log and state, starts openraft, and joins the group.
    async fn begin(
        id: u32,
        node_id: u64,
        log: Log<R>,
        machine: Arc<M>,
        config: Config,
        peers: Option<Peers<R>>,
    ) -> Result<Self, Error> {
        let health = Arc::new(Health::new::<R>(id));
        if peers.is_some() {
            log.note_peers();
        }

        let group_log = log.open(id, health.clone()).await?;
        group_log.tail().limit_bytes(config.cache_bytes);
        let position = recover(&group_log, &log, &machine).await?;
        check_log_matches_state(&group_log, &position)?;

        // A new group gets a first entry that names its founding members.
        if peers.is_some() && group_log.is_new() && position.applied.is_none() {
            group_log.clone().found(&config.founders).await?;
        }

        let applier_alive = Arc::new(Semaphore::new(0));
        let changes = Arc::<Changes>::default();
        changes.applied(position.applied.map_or(0, |applied| applied.leader_id.term));
        // A replica whose rows were in doubt before a restart must not serve them now.
        let quarantine = stored_quarantine(id, &machine)?;
        let digests = Arc::<Digests>::default();
        let mut applier = Applier {
            machine: machine.clone(),
            log: group_log.clone(),
            node_log: log.clone(),
            position,
            changes: changes.clone(),
            meter: ApplyMeter::new(),
            quarantine: quarantine.clone(),
            digests: digests.clone(),
            skipped: None,
            _alive: Alive(applier_alive.clone()),
        };
        applier.replay_committed().await.map_err(|error| {
            health
                .first()
                .unwrap_or_else(|| StorageError::Corrupt(error.to_string()))
        })?;

        let confirmations = Arc::<Confirmations>::default();
        let transfers = Arc::new(Transfers::new(config.snapshots.clone()));
        let pending_purge = Arc::<PendingPurge>::default();
        let sent = Arc::<LastSendTimes<R>>::default();
        let lazy = Arc::new(lazy_followers::LazyFollowers::new(log.clone()));
        let forgotten_terms = Arc::new(ForgottenTerms::new(config.skips_forgotten_terms));
        let network = Network {
            lazy: lazy.clone(),
            group: id,
            log: group_log.clone(),
            peers: peers.clone(),
            machine: machine.clone(),
            transfers: transfers.clone(),
            quarantine: quarantine.clone(),
            snapshot_bytes_per_second: config.snapshot_bytes_per_second,
            commit_notice_delay_max: config.commit_notice_delay_max,
            pending_purge: pending_purge.clone(),
            sent: sent.clone(),
            confirmations: confirmations.clone(),
            forgotten_terms: forgotten_terms.clone(),
            acknowledged: BTreeMap::new(),
            appends: config.appends.clone(),
        };

        let settings = Arc::new(config.for_openraft(id)?);
        let raft = Raft::new(
            node_id,
            settings,
            network,
            Adapter::after_replay(group_log.clone()),
            applier,
        )
        .await;
        let raft = raft.map_err(|error| match error {
            RaftError::Fatal(fatal) => start_failure(&health, &fatal),
            RaftError::APIError(settings) => Error::Settings(settings.to_string()),
        })?;
        lazy.observe(raft.metrics());

        let inner = Inner {
            node: node_id,
            raft,
            machine,
            node_log: log,
            log: group_log,
            config,
            peers,
            transfers,
            pending_purge,
            floor: Arc::new(CommitFloor::new(forgotten_terms.clone())),
            forgotten_terms,
            sent,
            confirmations,
            quarantine,
            digests,
            changes,
            readers: Readers::default(),
            quiescence: Arc::new(Quiescence::new()),
            barrier: BarrierState::new(),
            pins: [const { AtomicU64::new(u64::MAX) }; 2],
            meter: GroupMeter::new(),
            last_refusal: LastRefusal::new(),
            pending: AtomicUsize::new(0),
            pending_bytes: AtomicUsize::new(0),
            next_batch: proposal_batches::NextBatch::new(),
            compacting: Mutex::new(()),
            applier: applier_alive,
        };

        let group = Self(Arc::new(inner));
        match group.join().await {
            Ok(()) => {
                // From now on a storage error stops the node, instead of failing the start.
                health.serves();
                Ok(group)
            }
            Err(error) => {
                group.stop().await;
                Err(error)
            }
        }
    }

    /// Begins to take part in the group. Without peers, or as the only member, this node leads at once.
    ///
    /// The data directory may be an old copy, so the replica first asks the other nodes for the latest commit, its
    /// *floor*. An only member whose log ends before that leads only later, if no leader has called it by then.
    async fn join(&self) -> Result<(), Error> {
        let inner = &*self.0;
        let Some(peers) = &inner.peers else {
            return self.lead(inner.node).await;
        };

        let node = inner.node;
        // Ask openraft's core itself, since it may not have published its metrics yet.
        let members = inner
            .raft
            .with_raft_state(|state| state.membership_state.effective().membership().clone());
        let members = members
            .await
            .map_err(|fatal| start_failure(inner.log.health(), &fatal))?;

        if inner.config.asks_for_commits {
            // A new replica asks too: the directory may be a copy from before the group was made.
            learn_addresses(peers, &members);
            // This begins to ask the other nodes in the background.
            inner.floor.ask(peers, inner.log.id());
        }

        if is_only_member(node, &members) {
            // The directory may be a copy from before the group had other members, so the answers come first.
            inner.floor.until_known().await;
            let last = inner.log.tail().last();
            if inner.floor.is_reached_by(last) {
                inner.floor.stop_asking();
                self.lead(node).await?;
            } else {
                R::spawn_supervised(
                    "sole voter election",
                    lead_if_left_alone(Arc::downgrade(&self.0)),
                );
            }
        }

        // From here on the replica gets the calls of other members, and the ticks of the node's timer.
        Router::of(peers).open(inner.log.id(), Arc::new(PeerCalls::of(inner)));
        timing::start(peers);
        R::spawn_supervised("group watcher", watch(Arc::downgrade(&self.0)));
        Ok(())
    }

    /// Makes this node the leader and waits until an entry of its own term is applied, and with it all before.
    async fn lead(&self, node_id: u64) -> Result<(), Error> {
        let inner = &*self.0;
        let raft = &inner.raft;
        let config = &inner.config;

        let members = BTreeMap::from([(node_id, Address(config.address.clone()))]);
        match raft.initialize(members).await {
            // The group is new, and openraft elects its only member at once.
            Ok(()) => inner.meter.elections.increment(1),
            // The group was initialised by an earlier process.
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                let members = raft.metrics().borrow_watched().membership_config.clone();
                if !members.voter_ids().any(|id| id == node_id) {
                    let voters: Vec<_> = members.voter_ids().collect();
                    let reason = format!(
                        "group {} belongs to nodes {voters:?}, and this is node {node_id}",
                        inner.log.id()
                    );
                    return Err(StorageError::Corrupt(reason).into());
                }

                // Nothing else would begin an election: the node's timer passes over a group with one member.
                inner.meter.elections.increment(1);
                self.elect_only_member()
                    .await
                    .map_err(|fatal| start_failure(inner.log.health(), &fatal))?;
            }
            Err(RaftError::Fatal(fatal)) => return Err(start_failure(inner.log.health(), &fatal)),
            Err(RaftError::APIError(error)) => return Err(Error::Settings(error.to_string())),
        }

        let leads = |metrics: &RaftMetrics<Types<R, M::Reply>>| {
            let applied = metrics.last_applied.map(|applied| applied.leader_id.term);
            metrics.running_state.is_err()
                || (metrics.state.is_leader() && applied == Some(metrics.current_term))
        };
        let metrics = raft
            .wait(None)
            .metrics(leads, "to lead")
            .await
            .map_err(|_| self.stop_reason())?;
        metrics
            .running_state
            .map_err(|fatal| start_failure(inner.log.health(), &fatal))
    }

    /// Has the only member elect itself, in a term that it has never led.
    async fn elect_only_member(&self) -> Result<(), Fatal<Types<R, M::Reply>>> {
        let Inner {
            raft,
            log,
            forgotten_terms,
            ..
        } = &*self.0;

        forgotten_terms.skip_if_only_voter::<R, M>(raft, log).await;
        raft.trigger().elect(false).await
    }

    /// The error to report when openraft has ended by itself: the first storage failure, if there was one.
    fn stop_reason(&self) -> Error {
        self.0
            .log
            .health()
            .first()
            .map_or(Error::Stopped, Error::Storage)
    }

    /// Replicates an entry, applies it, and returns the machine's reply. If the caller drops the future, the entry may be
    /// applied all the same.
    ///
    /// # Errors
    /// [`Error::NotLeader`] and [`Error::Busy`]: it was not proposed. [`Error::Unknown`], [`Error::Stopped`]: it may or may not
    /// happen.
    pub fn propose(&self, data: Bytes) -> impl Future<Output = Result<M::Reply, Error>> + Send {
        self.propose_in(None, data)
    }

    /// Like [`Self::propose`], but with a `term` the entry is appended only while this node leads in that term. So no other
    /// leader's entry comes between it and what the caller has read as the leader.
    ///
    /// # Errors
    /// As [`Self::propose`].
    pub async fn propose_in(&self, term: Option<u64>, data: Bytes) -> Result<M::Reply, Error> {
        let bytes = data.len();
        let start_time = R::Instant::now();

        let outcome = self.replicate(term, data).await;
        self.0
            .meter
            .proposed(bytes, R::Instant::now() - start_time, &outcome);
        outcome
    }

    /// Admits a proposal, hands it to openraft, and waits for its outcome. With a `term`, it is accepted only while
    /// this node leads in that term.
    async fn replicate(&self, term: Option<u64>, data: Bytes) -> Result<M::Reply, Error> {
        let inner = &*self.0;
        if data.len() > PROPOSAL_BYTES_MAX {
            return Err(Error::TooLarge {
                bytes: data.len(),
                limit: PROPOSAL_BYTES_MAX,
            });
        }

        let _pending = ProposalGuard::admit(inner, data.len())?;
        let (trace, _traced) = Trace::current();

        // While the CPUs are contended, proposals go to openraft in batches, which costs less.
        // A batch cannot be tied to a term.
        let written = if term.is_none() && self.should_batch() {
            self.write_in_batch(Command(data, trace))
                .await
                .ok_or(Error::Unknown)?
                .map_err(RaftError::APIError)
        } else {
            // Wait while a write barrier pauses proposals for a backup's restore point.
            let _in_flight = inner.barrier.begin_proposal().await;
            // A quiesced group, which is idle and sends no heartbeats, must first confirm its leader.
            self.wake().await?;
            if let Some(term) = term {
                let (responder, outcome) = ProgressResponder::complete_only();
                let write = inner.raft.write(Command(data, trace)).responder(responder);
                // If the group has stopped, the responder is dropped.
                let _sent = write
                    .with_leader(LeaderId {
                        term,
                        node_id: inner.node,
                    })
                    .await;
                outcome
                    .await
                    .map_err(|_| Error::Unknown)?
                    .map_err(RaftError::APIError)
            } else {
                inner.raft.client_write(Command(data, trace)).await
            }
        };

        match written {
            Ok(response) => match response.data {
                Some(reply) => Ok(reply),
                // It was committed and will be applied, but the replica here is in quarantine.
                None => Err(Error::Unknown),
            },
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                sometimes!("proposal: refused by a former leader");
                // A leader that refuses without naming a successor has had no majority to renew its lease.
                if to.leader_id.is_none() && self.is_leader() {
                    inner.last_refusal.note();
                }
                Err(Error::NotLeader {
                    leader: to.leader_id,
                })
            }
            Err(RaftError::APIError(_)) => {
                sometimes!("proposal: outcome unknown after a change of leader");
                Err(Error::Unknown)
            }
            Err(RaftError::Fatal(Fatal::Stopped)) => Err(Error::Stopped),
            Err(RaftError::Fatal(fatal)) => inner.log.health().fatal(&fatal.to_string()),
        }
    }

    /// To be called before something happens in the group. If the group is quiesced and this node leads it, the group
    /// wakes, but only after a majority has confirmed that the node still leads.
    pub(crate) async fn wake(&self) -> Result<(), Error> {
        let quiescence = &self.0.quiescence;
        if quiescence.is_quiesced() && self.is_leader() {
            sometimes!("quiescence: leader woken by a request");
            self.read_index().await?;
            quiescence.wake();
        } else {
            quiescence.touch();
        }
        Ok(())
    }

    /// Stops the group. When this returns nothing is applied any more, and what was queued for the log is written.
    pub async fn stop(&self) {
        if let Some(peers) = &self.0.peers {
            Router::of(peers).close(self.0.log.id());
        }
        // The shutdown fails only if the core has ended in another way, which is as good.
        let _ = self.0.raft.shutdown().await;
        // The semaphore has no permits, so this returns when the applier closes it.
        let _ = self.0.applier.acquire().await;
        let _ = self.0.node_log.barrier().await;
    }

    /// Whether this node leads, as far as it knows.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.0.raft.is_leader()
    }

    /// A counter that changes whenever the state is replaced by another replica's. It is None during an install and in
    /// quarantine. A read of the rows is valid if this has the same value before and after it.
    #[must_use]
    pub fn installs(&self) -> Option<u64> {
        // An install raises the counter when it begins and when it ends, so it is odd meanwhile.
        let count = self.0.changes.installs.load(Ordering::Acquire);
        (count.is_multiple_of(2) && !self.0.quarantine.is_active()).then_some(count)
    }

    /// The machine that entries are applied to.
    #[must_use]
    pub fn machine(&self) -> &Arc<M> {
        &self.0.machine
    }

    /// The applied index that the machine has persisted, and so would have after a crash now.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn durable(&self) -> Result<Option<u64>, Error> {
        Ok(read_position(self.0.machine.durable())?
            .applied
            .map(|applied| applied.index))
    }

    /// Whether the log on this node has the entry at this index durably. Only then may it be applied.
    #[must_use]
    pub fn is_in_durable_log(&self, index: u64) -> bool {
        self.0.log.tail().is_durable(index)
    }

    /// The group's current Raft state on this node.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        let receiver = self.0.raft.metrics();
        let metrics = receiver.borrow_watched();
        Metrics {
            term: metrics.current_term,
            leader: metrics.current_leader,
            is_leader: metrics.state.is_leader(),
            last: metrics.last_log_index,
            committed: metrics.local_committed.map(|id| id.index),
            applied: metrics.last_applied.map(|id| id.index),
            snapshot: metrics.snapshot.map(|id| id.index),
            purged: metrics.purged.map(|id| id.index),
            pending: self.0.pending.load(Ordering::Relaxed),
        }
    }
}

/// Lets the only member lead without the commits that it lacks, if no leader calls. Other nodes also remember the commits
/// of a group with one replica, and cannot send them.
async fn lead_if_left_alone<R: Runtime, M: Machine>(group: Weak<Inner<R, M>>) {
    let Some(vote) = group.upgrade().map(|group| group.log.tail().vote()) else {
        return;
    };

    R::sleep(ALONE_AFTER.get()).await;
    let Some(group) = group.upgrade().map(Group) else {
        return;
    };

    // A leader that had called would have changed the vote.
    if group.is_single_node() && group.0.log.tail().vote() == vote {
        group.0.floor.stop_asking();
        group.0.floor.forget();
        // It fails only if the group has stopped.
        let _stopped = group.elect_only_member().await;
    }
}

/// Restores what an earlier process of this replica has persisted: a quarantine, in which its rows are in doubt until
/// they are rebuilt, or dormancy, in which it has no rows because its node is no member.
fn stored_quarantine<M: Machine>(
    group: u32,
    machine: &Arc<M>,
) -> Result<Arc<Quarantine>, StorageError> {
    let quarantine = Arc::<Quarantine>::default();
    let range = machine.range();
    assert!(
        range.from <= range.mark && range.mark < range.to,
        "the applied position is a row of the state"
    );

    if install::is_dormant(group, &range)? {
        sometimes!("replica: dormant after a restart");
        quarantine.make_dormant();
    } else if let Some(reason) = install::stored_quarantine(group, &range)? {
        sometimes!("quarantine: still in force after a restart");
        quarantine.begin(&reason);
    }

    Ok(quarantine)
}

/// Returns how far the machine has applied the log. Before that, it repeats an install that a crash interrupted, or deletes
/// the parts of one that had not begun.
async fn recover<R: Runtime, M: Machine>(
    group: &Arc<GroupLog>,
    log: &Log<R>,
    machine: &Arc<M>,
) -> Result<AppliedPosition, StorageError> {
    let range = machine.range();
    match install::interrupted(group.id(), &range)? {
        Some(staged) => {
            sometimes!("snapshot: interrupted install resumed at the start");
            let position = install::run::<R>(group, log, range, staged).await?;
            machine.replaced()?;
            Ok(position)
        }
        None => {
            install::forget(group.id(), &range)?;
            read_position(machine.applied())
        }
    }
}

/// Reacts to every change that openraft reports, until the group ends: it ends the group's quiescence, passes new
/// addresses to the peers, and wakes the tasks that wait for a change of leadership.
///
/// It also spawns the rebuild of a quarantined replica. And if the replica's requests for votes were withheld, since
/// it may have led in that term and forgotten it, it spawns a new candidacy in a later term.
async fn watch<R: Runtime, M: Machine>(group: Weak<Inner<R, M>>) {
    let Some(mut receiver) = group.upgrade().map(|group| group.raft.server_metrics()) else {
        return;
    };

    let mut last_leader = None;
    loop {
        let handled;
        // The group is held only within this block, so that the wait below does not keep it alive.
        {
            let Some(group) = group.upgrade() else { return };
            handled = without_contact(&receiver.borrow_watched());
            let current_leader = handled.current_leader;
            if current_leader.is_some() && current_leader != last_leader {
                sometimes!(
                    current_leader == Some(group.node),
                    "election: became leader"
                );
                group.meter.elections.increment(1);
                last_leader = current_leader;
            }

            group.quiescence.wake();
            if let Some(peers) = &group.peers {
                learn_addresses(peers, handled.membership_config.membership());
            }
            group.changes.notify();
        }

        let Some((quarantine, forgotten_terms)) = group
            .upgrade()
            .map(|group| (group.quarantine.clone(), group.forgotten_terms.clone()))
        else {
            return;
        };
        let work = select2(quarantine.begun(), forgotten_terms.next_withheld());
        let changed = receiver.wait_until(move |metrics| without_contact(metrics) != handled);
        match select2(changed, work).await {
            Select2::First(Ok(_)) => {}
            Select2::First(Err(_)) => return,
            Select2::Second(Select2::First(())) => {
                R::spawn_supervised("replica rebuild", rebuild::run(group.clone()))
            }
            Select2::Second(Select2::Second(())) => {
                let standing = forgotten_terms::stand_in_new_term(group.clone());
                R::spawn_supervised("term skip", standing);
            }
        }
    }
}

/// openraft's report without the time at which the leader was last heard. That changes with each append, which is no news.
fn without_contact<C: openraft::RaftTypeConfig>(
    metrics: &RaftServerMetrics<C>,
) -> RaftServerMetrics<C> {
    RaftServerMetrics {
        last_leader_contact: None,
        ..metrics.clone()
    }
}

/// Registers the address of each member for which the peers have none yet.
fn learn_addresses<R: Runtime>(peers: &Peers<R>, members: &Membership<u64, Address>) {
    for (id, Address(address)) in members.nodes().filter(|(_, address)| !address.0.is_empty()) {
        if peers.address(*id).is_none() {
            peers.set_address(*id, address.clone());
        }
    }
}

/// Checks that log and state belong together. If an operator has put back an old copy of one of them, acknowledged writes
/// would be lost.
fn check_log_matches_state(log: &GroupLog, position: &AppliedPosition) -> Result<(), Error> {
    let purged = log.tail().purged();
    let last = log.tail().last();
    let id = log.id();

    let reason = if position.applied < purged {
        format!(
            "group {id}: the state ends at {:?}, but the log begins after {purged:?}; is it an old copy?",
            position.applied
        )
    } else if position.applied > last {
        format!(
            "group {id}: the log ends at {last:?}, but the state is at {:?}; is the log lost or an old copy?",
            position.applied
        )
    } else {
        return Ok(());
    };

    Err(StorageError::Corrupt(reason).into())
}

/// The error of a failed start. A storage failure takes precedence, since openraft's error only follows from it.
fn start_failure<C: openraft::RaftTypeConfig>(health: &Health, fatal: &Fatal<C>) -> Error {
    match (health.first(), fatal) {
        (Some(error), _) => Error::Storage(error),
        (None, Fatal::Stopped) => Error::Stopped,
        (None, other) => Error::Storage(StorageError::Corrupt(other.to_string())),
    }
}

/// Counts a proposal and its bytes as in flight, until it is dropped.
struct ProposalGuard<'a, R: Runtime, M: Machine>(&'a Inner<R, M>, usize);

impl<'a, R: Runtime, M: Machine> ProposalGuard<'a, R, M> {
    /// Admits a proposal of this size, or fails with [`Error::Busy`] if too many or too large ones are in flight.
    fn admit(inner: &'a Inner<R, M>, bytes: usize) -> Result<Self, Error> {
        let pending = inner.pending.fetch_add(1, Ordering::Relaxed);
        let pending_bytes = inner.pending_bytes.fetch_add(bytes, Ordering::Relaxed);
        // The guard is made before the checks, so that its drop also takes back the counts of a refused proposal.
        let admitted = Self(inner, bytes);

        if pending >= inner.config.max_pending {
            return Err(Error::Busy {
                pending,
                limit: inner.config.max_pending,
            });
        }
        // A proposal that is larger than the limit is admitted if it is the only one.
        if pending_bytes > 0 && pending_bytes.saturating_add(bytes) > inner.config.max_pending_bytes
        {
            return Err(Error::Busy {
                pending: pending_bytes,
                limit: inner.config.max_pending_bytes,
            });
        }

        Ok(admitted)
    }
}

impl<R: Runtime, M: Machine> Drop for ProposalGuard<'_, R, M> {
    fn drop(&mut self) {
        let pending = self.0.pending.fetch_sub(1, Ordering::Relaxed);
        let bytes = self.0.pending_bytes.fetch_sub(self.1, Ordering::Relaxed);
        debug_assert!(
            pending > 0 && bytes >= self.1,
            "a proposal ended that was not counted"
        );
    }
}
