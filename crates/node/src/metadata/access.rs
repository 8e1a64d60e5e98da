//! API keys and other access settings: propagation of changes, and a lease that bounds how long a revoked key is
//! accepted.
//!
//! The metadata group's leader stores a change, and waits until the other nodes have applied it. A partitioned node
//! does not hear of a revocation, so each node renews a lease every few seconds by a read index: the leader, confirmed
//! by a majority, reports its commit index, and the local replica has to catch up with it. A heartbeat of the leader
//! would show less: it may have been deposed, or the local replica may lag. When the lease has expired ([`LEASE`]),
//! this node neither accepts nor rejects keys, except for reads of the cluster's health.

use std::time::Duration;

use bytes::Bytes;
use mainstay_api::log::{Command, PutAccess, command::Op, put_access::Row};
use mainstay_api::peer::{self, Empty, call};
use mainstay_api::record::{AccessRecord, KeyRecord};
use mainstay_base::Knob;
use mainstay_base::time::NANOS_PER_DAY;
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::METADATA_GROUP;

use crate::lock;
use crate::node::Node;
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::routing::propose::{self, Proposal};
use crate::routing::{metadata, reads};
use crate::state::access::contains;
use crate::state::slots::Place;

/// For so long after a renewal, a node trusts its copy of the keys.
const LEASE: Duration = Duration::from_secs(10);
/// How often a node renews its lease.
const RENEW_EVERY: Knob<Duration> =
    Knob::near("metadata access: renew every", Duration::from_secs(2));
const RENEW_TIMEOUT: Knob<Duration> =
    Knob::near("metadata access: renew within", Duration::from_secs(3));
const RENEW_AGAIN_AFTER: Knob<Duration> = Knob::near(
    "metadata access: renew again after",
    Duration::from_millis(250),
);

/// The pause between two writes of a key's last use, and after one that failed.
const USE_PAUSE: Knob<Duration> =
    Knob::near("metadata access: use pause", Duration::from_millis(100));
const USE_PAUSE_FAILED: Knob<Duration> =
    Knob::near("metadata access: use pause failed", Duration::from_secs(5));

/// How often a change of the settings is tried, if others change them at the same time.
const CHANGE_TRIES: usize = 8;

/// Whether the lease is valid: this node knows of every revocation that is more than a few seconds old.
pub(crate) fn is_current<R: Runtime>(node: &Node<R>) -> bool {
    let renewed_at = *lock(&node.0.access_lease.renewed_at);
    node.is_single_node()
        || renewed_at.is_some_and(|renewed_at| R::Instant::now() - renewed_at <= LEASE)
}

/// Whether at least one renewal has timed out since the last that succeeded.
pub(crate) fn is_renewal_overdue<R: Runtime>(node: &Node<R>) -> bool {
    let renewed_at = *lock(&node.0.access_lease.renewed_at);
    !node.is_single_node()
        && renewed_at.is_none_or(|renewed_at| {
            renewed_at.elapsed() > RENEW_EVERY.get() + 2 * RENEW_TIMEOUT.get()
        })
}

/// Returns when this node knows every change that was acknowledged before this call.
/// That renews the lease which bounds how long this node can accept a revoked key.
pub(crate) async fn renew_lease<R: Runtime>(node: &Node<R>) -> Result<(), Error> {
    if node.is_single_node() {
        return Ok(());
    }

    let lease = &node.0.access_lease;
    let called_at = R::Instant::now();
    let unknown =
        || Error::Unavailable("this node does not know the latest API keys yet; try again".into());
    let renewing = async {
        let _one_at_a_time = lease.renewing.lock().await;
        // A renewal that began after this call serves it too.
        if lock(&lease.renewed_at).is_some_and(|renewed_at| renewed_at >= called_at) {
            return Ok(());
        }

        let begun = R::Instant::now();
        reads::catch_up(node, METADATA_GROUP).await?;
        *lock(&lease.renewed_at) = Some(begun);
        Ok(())
    };
    R::timeout(RENEW_TIMEOUT.get(), renewing)
        .await
        .unwrap_or_else(|_| Err(unknown()))
}

/// Renews the lease until the node stops.
pub(crate) async fn keep_current<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        let pause = if renew_lease(&node).await.is_ok() {
            RENEW_EVERY.get()
        } else {
            RENEW_AGAIN_AFTER.get()
        };
        node.sleep(pause).await;
    }
}

/// Stores a row. Returns when this node has applied it, and the others that can be reached.
pub(crate) async fn change_access<R: Runtime>(node: &Node<R>, put: PutAccess) -> Result<(), Error> {
    let command_id = propose::first_proposal(node, None).command_id;
    let call = StoreAccess {
        put: put.clone(),
        command_id,
    };
    leader_calls::at_leader(node, call, Duration::ZERO).await?;
    await_access(node, &put, LEASE).await
}

/// Stores a row of access control at the leader of the metadata group.
#[derive(Clone)]
pub(crate) struct StoreAccess {
    put: PutAccess,
    command_id: Bytes,
}

impl From<peer::PutAccess> for StoreAccess {
    fn from(request: peer::PutAccess) -> Self {
        Self {
            put: request.put.unwrap_or_default(),
            command_id: request.command_id,
        }
    }
}

impl LeaderCall for StoreAccess {
    const NAME: &'static str = "UpdateAccess";
    const READS: bool = false;
    type Response = Empty;

    fn place(&self) -> Place {
        Place::Group(METADATA_GROUP)
    }

    fn message(&self) -> call::Call {
        call::Call::PutAccess(peer::PutAccess {
            put: Some(self.put.clone()),
            command_id: self.command_id.clone(),
        })
    }

    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<Empty, Error> {
        let proposal = Proposal {
            command_id: self.command_id,
            may_repeat: attempt.may_repeat,
            term: None,
        };
        propose::propose_here(node, METADATA_GROUP, command(self.put.clone()), proposal).await?;
        metadata::await_live_nodes(node).await;
        Ok(Empty {})
    }
}

fn command(put: PutAccess) -> Command {
    Command {
        op: Some(Op::PutAccess(put)),
        ..Command::default()
    }
}

/// Returns when this node knows a change that was stored, or a later one of the same row.
pub(crate) async fn await_access<R: Runtime>(
    node: &Node<R>,
    put: &PutAccess,
    timeout: Duration,
) -> Result<(), Error> {
    let known = node.state().access.until(|access| contains(access, put));
    let in_time = node.within(R::Instant::now() + timeout, known).await;
    in_time.ok_or_else(|| {
        Error::Unavailable("the change is stored, and this node does not know it yet".into())
    })
}

/// Revokes a node's public key, whatever name it is used with. `fingerprint`: the key's SHA-256.
pub(crate) async fn refuse_node<R: Runtime>(
    node: &Node<R>,
    fingerprint: [u8; 32],
) -> Result<(), Error> {
    let refuse = |settings: &mut AccessRecord| {
        let refused_nodes = &mut settings.refused_nodes;
        if !refused_nodes.iter().any(|refused| **refused == fingerprint) {
            refused_nodes.push(Bytes::copy_from_slice(&fingerprint));
        }
    };
    change_settings(node, refuse).await
}

/// Read-modify-write of the cluster's access settings, with retries after a conflict.
pub(crate) async fn change_settings<R: Runtime>(
    node: &Node<R>,
    change: impl Fn(&mut AccessRecord),
) -> Result<(), Error> {
    let mut tries_left = CHANGE_TRIES;
    loop {
        let before = node.state().access.now();
        let mut settings = before.settings.clone();
        change(&mut settings);
        if settings == before.settings {
            return Ok(());
        }

        tries_left -= 1;
        let put = PutAccess {
            row: Some(Row::Access(settings)),
        };
        match change_access(node, put).await {
            // The settings were changed meanwhile, or this node's copy is behind.
            Err(Error::Aborted(_)) if tries_left > 0 => renew_lease(node).await?,
            outcome => return outcome,
        }
    }
}

/// Records the day of each key's last use, until the node stops.
pub(crate) async fn note_use<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        let more = node.state().access.used_more.notified();
        let Some(id) = node.state().access.next_used() else {
            let idle_for = Knob::near(
                "metadata access: wait in note use",
                Duration::from_secs(3_600),
            );
            node.sleep_or_wake(idle_for.get(), more).await;
            continue;
        };

        let day = today(&node);
        let access = node.state().access.now();
        // Another node may have been faster.
        let Some(key) = access
            .keys
            .get(&id)
            .filter(|key| key.last_used_day < day && key.revoked_ns == 0)
        else {
            continue;
        };

        let used = KeyRecord {
            last_used_day: day,
            ..KeyRecord::clone(key)
        };
        let put = command(PutAccess {
            row: Some(Row::Key(used)),
        });
        // If it fails, the next use of the key tries again.
        let is_noted = propose::propose(&node, METADATA_GROUP, put).await.is_ok();
        let pause = if is_noted {
            USE_PAUSE.get()
        } else {
            USE_PAUSE_FAILED.get()
        };
        node.sleep(pause).await;
    }
}

/// Days since 1970.
pub(crate) fn today<R: Runtime>(node: &Node<R>) -> u32 {
    u32::try_from(node.now().as_nanos() / NANOS_PER_DAY).unwrap_or_default()
}
