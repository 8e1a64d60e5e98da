//! How a replica sends its whole state to another node: the rows in key order, in parts.
//!
//! An openraft snapshot holds only the applied position. The rows are read while they are sent, from a read-only view
//! of the store; so they are as of the moment when the view was made, which may be later than the snapshot. The
//! receiver stores the parts beside its own state ([`crate::state::install`]) and replaces that state when it has them
//! all. A transfer that breaks is begun again.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use mainstay_base::Knob;
use mainstay_base::sync::lock;
use mainstay_runtime::{Instant, Quota, Runtime};
use mainstay_storage::{StateView, StorageError};
use xxhash_rust::xxh3::Xxh3;

use crate::Machine;
use crate::peer::{BODY_BYTES_MAX, PeerError, Peers, RAFT_SERVICE};
use crate::state::machine::{StateRange, read_position};
use crate::state::quarantine::Quarantine;
use crate::wire::codec::{self, AppliedPosition, Input};
use crate::wire::rpc::{self, Method};
use crate::wire::types::Vote;

/// The target size of a part. The row that reaches it ends the part, so a part may be larger.
pub(crate) const PART_BYTES: Knob<usize> = Knob::new(
    "snapshot: bytes of a part",
    PART_BYTES_MAX,
    &[1_024, 16_384],
);
const PART_BYTES_MAX: usize = 1 << 20;

const _: () = assert!(
    PART_BYTES_MAX < BODY_BYTES_MAX / 2,
    "a call could not hold a part that ends with a large row"
);
/// The memory that a transfer reserves: for a view with its cache, and for copies of a part.
const TRANSFER_BYTES: usize = 16 << 20;
/// A receiver that takes no entry for so many compactions is treated as any follower that is down.
const STALLS_MAX: u32 = 4;
/// The timeout of a part. If it passes, the whole transfer has failed.
const PART_TIMEOUT: Knob<Duration> = Knob::near(
    "consensus state snapshot: part within",
    Duration::from_secs(20),
);
/// The timeout of the last call, which the receiver answers only when it has installed all parts.
pub(crate) const INSTALL_TIMEOUT: Knob<Duration> = Knob::new(
    "consensus state snapshot: install within",
    Duration::from_secs(600),
    &[Duration::from_secs(40)],
);

/// The first message of a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Begin {
    pub vote: Vote,
    /// The transfer's random id.
    pub transfer: u64,
    /// The applied position of the state, as the machine stores it.
    pub position: Bytes,
}

/// A message with the next rows of a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub transfer: u64,
    /// The part's number, counted from 0 without a gap.
    pub number: u64,
    /// As [`put_row`] writes them.
    pub rows: Bytes,
}

/// The last message of a transfer, which says what must have arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct End {
    pub vote: Vote,
    pub transfer: u64,
    pub parts: u64,
    /// A hash of all rows in order.
    pub digest: u64,
}

impl Begin {
    pub fn encode(&self, group: u32) -> Bytes {
        let mut out = rpc::head(group, Method::SnapshotBegin, 32 + self.position.len());
        codec::put_vote(&mut out, &self.vote);
        out.put_u64(self.transfer);
        out.put_slice(&self.position);
        out.freeze()
    }

    pub fn decode(body: Bytes) -> Result<Self, StorageError> {
        let mut input = Input::raw(body, "beginning of a snapshot");
        Ok(Self {
            vote: input.vote()?,
            transfer: input.u64()?,
            position: input.rest(),
        })
    }
}

impl Part {
    pub fn encode(&self, group: u32) -> Bytes {
        let mut out = rpc::head(group, Method::SnapshotPart, 16 + self.rows.len());
        out.put_u64(self.transfer);
        out.put_u64(self.number);
        out.put_slice(&self.rows);
        out.freeze()
    }

    pub fn decode(body: Bytes) -> Result<Self, StorageError> {
        let mut input = Input::raw(body, "part of a snapshot");
        Ok(Self {
            transfer: input.u64()?,
            number: input.u64()?,
            rows: input.rest(),
        })
    }
}

impl End {
    pub fn encode(&self, group: u32) -> Bytes {
        let mut out = rpc::head(group, Method::SnapshotEnd, 48);
        codec::put_vote(&mut out, &self.vote);
        out.put_u64(self.transfer);
        out.put_u64(self.parts);
        out.put_u64(self.digest);
        out.freeze()
    }

    pub fn decode(body: Bytes) -> Result<Self, StorageError> {
        let mut input = Input::raw(body, "end of a snapshot");
        let end = Self {
            vote: input.vote()?,
            transfer: input.u64()?,
            parts: input.u64()?,
            digest: input.u64()?,
        };
        input.end()?;
        Ok(end)
    }
}

/// The answer to each of the calls: the vote that the receiver holds.
pub(crate) fn answer(vote: &Vote) -> Bytes {
    codec::vote(vote)
}

/// Adds a row to a part: its key and its value, each with its length before it.
pub fn put_row(out: &mut BytesMut, key: &[u8], value: &[u8]) {
    out.put_u32(codec::length(key.len()));
    out.put_slice(key);
    out.put_u32(codec::length(value.len()));
    out.put_slice(value);
}

/// The rows of a part, as [`read_part`] wrote them.
///
/// # Errors
/// If it is damaged.
pub fn rows(part: Bytes) -> Result<Vec<(Vec<u8>, Bytes)>, StorageError> {
    let mut input = Input::raw(part, "rows of a snapshot");
    let mut rows = Vec::new();
    while !input.is_empty() {
        let key = input.sized()?;
        rows.push((key.to_vec(), input.sized()?));
    }
    Ok(rows)
}

/// Reads the first rows of `from..to` as one part. Also returns the key at which the next part begins. None if the range
/// has no rows.
///
/// # Errors
/// If they cannot be read.
pub fn read_part(
    view: &dyn StateView,
    from: &[u8],
    to: &[u8],
) -> Result<Option<(Bytes, Vec<u8>)>, StorageError> {
    let mut out = BytesMut::new();
    let mut last = Vec::new();
    view.scan(from, to, &mut |key, value| {
        put_row(&mut out, key, value);
        last = key.to_vec();
        out.len() < PART_BYTES.get()
    })?;
    debug_assert!(
        out.is_empty() || last.as_slice() >= from,
        "a part begins where the one before ended"
    );

    // With a zero byte appended, the last key becomes the smallest key after it.
    last.push(0);
    Ok((!out.is_empty()).then(|| (out.freeze(), last)))
}

/// A group's outgoing snapshot transfers. They keep the log from being purged where their receivers will need it.
#[derive(Debug)]
pub(crate) struct Transfers {
    /// The index after which the receiver will need the log, by receiver and transfer id.
    under_way: Mutex<BTreeMap<(u64, u64), u64>>,
    /// Receivers that have installed a state and may not have caught up since.
    recovering: Mutex<BTreeMap<u64, Progress>>,
    memory: Quota,
}

/// How far a receiver has caught up since its install.
#[derive(Debug)]
struct Progress {
    index: u64,
    /// Compactions since the index has risen.
    stalls: u32,
}

impl Transfers {
    pub fn new(memory: Quota) -> Self {
        Self {
            under_way: Mutex::default(),
            recovering: Mutex::default(),
            memory,
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(u64, u64), u64>> {
        lock(&self.under_way)
    }

    /// Lists a transfer until the returned guard is dropped. A node may get two at a time: one that openraft sends, and one
    /// that it has requested.
    fn register(self: &Arc<Self>, node: u64, transfer: u64, index: u64) -> TransferGuard {
        self.lock().insert((node, transfer), index);
        TransferGuard(self.clone(), (node, transfer))
    }

    /// Whether a state is being sent to a node.
    pub fn has(&self, node: u64) -> bool {
        self.lock().keys().any(|(receiver, _)| *receiver == node)
    }

    /// The lowest index after which the receiver of a snapshot will need the log. To be called once for each
    /// compaction, with the matched index of each follower. After its transfer, a receiver counts until it has reached
    /// `caught_up`, or has made no progress in more than `STALLS_MAX` calls.
    pub fn low_water_mark(&self, matched: &BTreeMap<u64, u64>, caught_up: u64) -> Option<u64> {
        let under_way = self.lock().values().min().copied();

        let mut recovering = lock(&self.recovering);
        recovering.retain(|node, progress| {
            let Some(index) = matched.get(node).copied() else {
                return false;
            };
            progress.stalls = if index > progress.index {
                0
            } else {
                progress.stalls + 1
            };
            progress.index = progress.index.max(index);
            progress.index < caught_up && progress.stalls <= STALLS_MAX
        });

        recovering
            .values()
            .map(|progress| progress.index)
            .chain(under_way)
            .min()
    }
}

/// Keeps a transfer in the list until it is dropped.
struct TransferGuard(Arc<Transfers>, (u64, u64));

impl Drop for TransferGuard {
    fn drop(&mut self) {
        let registered = self.0.lock().remove(&self.1);
        debug_assert!(
            registered.is_some(),
            "the log was purged though a receiver needs it"
        );
    }
}

/// The sender's side of one transfer.
pub(crate) struct OutgoingSnapshot<R: Runtime, M> {
    pub group: u32,
    /// The receiver.
    pub node: u64,
    pub peers: Peers<R>,
    pub machine: Arc<M>,
    pub transfers: Arc<Transfers>,
    pub quarantine: Arc<Quarantine>,
    pub bytes_per_second: u64,
    /// The transfer's random id.
    pub transfer: u64,
}

/// Why a transfer failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("there is no state to send, or it is ahead of the leader that sends it")]
    Unfit,
    #[error("the replica here is or was in quarantine, and the state may be wrong")]
    Quarantined,
}

impl<R: Runtime, M: Machine> OutgoingSnapshot<R, M> {
    /// Sends the state as it is now. Returns the vote that the receiver holds in the end.
    ///
    /// `resumes_after` is the index of openraft's snapshot, and None for a rebuild. openraft goes on from there though the
    /// rows are newer, and would send the state again if those entries were purged.
    pub async fn send(self, vote: Vote, resumes_after: Option<u64>) -> Result<Vote, TransferError> {
        let transfer = self.transfer;
        let index = resumes_after.unwrap_or(u64::MAX);
        // While the transfer is registered, compactions keep the entries after `index`.
        let _registered = self.transfers.register(self.node, transfer, index);
        // The quota limits how many transfers run at once. Few at a time also need less of the receiver's disk, and each ends
        // before the log has passed it.
        let _memory = self
            .transfers
            .memory
            .reserve(&self.node.to_string(), TRANSFER_BYTES)
            .await;

        let range = self.machine.range();
        // This fails if the replica is in quarantine. The result changes with each quarantine, and is compared below.
        let sound_period = self.ensure_sound()?;
        let (view, position) = export::<R>(range.clone()).await?;
        let decoded: AppliedPosition = read_position(Ok(position.clone()))?;

        // The last entry may be of a later leader. The receiver would not accept it from the leader of this vote.
        let applied = decoded
            .applied
            .filter(|applied| applied.leader_id <= vote.leader_id);
        let (Some(_), Some(position)) = (applied, position) else {
            return Err(TransferError::Unfit);
        };

        let begin = Begin {
            vote,
            transfer,
            position,
        };
        let receiver_vote = self
            .call(begin.encode(self.group), PART_TIMEOUT.get())
            .await?;
        if receiver_vote > vote {
            return Ok(receiver_vote);
        }

        let (parts, digest) = self.send_rows(transfer, view, range).await?;
        debug_assert!(
            parts > 0,
            "the applied position is a row of the state, so there is one"
        );

        // The view keeps the old rows. If this replica was quarantined and rebuilt meanwhile, those were the wrong ones.
        if self.ensure_sound()? != sound_period {
            return Err(TransferError::Quarantined);
        }

        let end = End {
            vote,
            transfer,
            parts,
            digest,
        };
        let receiver_vote = self
            .call(end.encode(self.group), INSTALL_TIMEOUT.get())
            .await?;

        // The log is kept for the receiver while it catches up.
        lock(&self.transfers.recovering)
            .extend(resumes_after.map(|index| (self.node, Progress { index, stalls: 0 })));
        Ok(receiver_vote)
    }

    /// Fails if this replica is in quarantine, and otherwise returns its [sound period](Quarantine::sound_period).
    ///
    /// A leader in quarantine only passes its log on. With its state, two replicas would be wrong and outvote the sound one.
    fn ensure_sound(&self) -> Result<u64, TransferError> {
        self.quarantine
            .sound_period()
            .ok_or(TransferError::Quarantined)
    }

    /// Sends one message of the transfer, and returns the vote that the receiver holds.
    async fn call(&self, message: Bytes, timeout: Duration) -> Result<Vote, TransferError> {
        let answer = self
            .peers
            .call(self.node, RAFT_SERVICE, message, timeout)
            .await?;
        Ok(codec::read_vote(answer)?)
    }

    /// Sends all rows, at the configured rate. Returns the number of parts and their hash.
    async fn send_rows(
        &self,
        transfer: u64,
        mut view: Box<dyn StateView>,
        range: StateRange,
    ) -> Result<(u64, u64), TransferError> {
        let start_time = R::Instant::now();
        let mut digest = Xxh3::new();
        let mut bytes_sent = 0_u64;
        let mut from = range.from;

        for number in 0.. {
            let to = range.to.clone();
            let (returned_view, part) = R::disk(move || {
                let part = read_part(&*view, &from, &to);
                (view, part)
            })
            .await;
            view = returned_view;
            let Some((rows, next)) = part? else {
                // The view may hold files, so it is dropped on a disk thread.
                R::disk(move || drop(view)).await;
                return Ok((number, digest.digest()));
            };

            from = next;
            digest.update(&rows);
            bytes_sent += rows.len() as u64;
            let part = Part {
                transfer,
                number,
                rows,
            };
            self.call(part.encode(self.group), PART_TIMEOUT.get())
                .await?;

            // Sleep for as long as the transfer is ahead of its rate limit.
            let due =
                Duration::from_secs_f64(bytes_sent as f64 / self.bytes_per_second.max(1) as f64);
            let elapsed = R::Instant::now() - start_time;
            if due > elapsed {
                R::sleep(due - elapsed).await;
            }
        }
        // This is reached only if the part numbers run out.
        Err(TransferError::Unfit)
    }
}

/// Opens a read-only view of the state, and reads the applied position in it.
async fn export<R: Runtime>(
    range: StateRange,
) -> Result<(Box<dyn StateView>, Option<Bytes>), StorageError> {
    R::disk(move || {
        let view = range.store.export()?;
        let position = view.get(&range.mark)?;
        Ok((view, position))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_transfers_to_a_node_the_end_of_one_leaves_the_other() {
        let transfers = Arc::new(Transfers::new(Quota::new(1, 1)));
        let bytes_sent = transfers.register(2, 10, 100);
        let asked = transfers.register(2, 11, 90);
        drop(asked);
        assert_eq!(
            (
                transfers.has(2),
                transfers.low_water_mark(&BTreeMap::new(), 0)
            ),
            (true, Some(100))
        );
        drop(bytes_sent);
        assert_eq!(
            (
                transfers.has(2),
                transfers.low_water_mark(&BTreeMap::new(), 0)
            ),
            (false, None)
        );
    }
}
