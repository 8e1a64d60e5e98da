//! Digests of a replica's rows, by which replicas are compared.
//!
//! An entry without data is a *checkpoint*: each replica hashes its rows as they are when it has applied that entry.
//! The leader then asks all replicas for their digests (`group/compare.rs`).

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::{BufMut, Bytes};
use mainstay_base::sync::lock;
use mainstay_storage::StorageError;

use crate::wire::codec::Input;
use crate::wire::rpc::{self, Method};

/// How many of the latest digests a replica remembers.
const DIGESTS_KEPT: usize = 4;

/// Whether an entry with these data is a checkpoint.
pub(crate) fn is_checkpoint(data: &[u8]) -> bool {
    data.is_empty()
}

/// A replica's digests at the last checkpoints, by their index.
#[derive(Debug, Default)]
pub(crate) struct Digests(Mutex<BTreeMap<u64, u64>>);

impl Digests {
    /// Records the digest at the checkpoint `index`, and evicts the oldest ones.
    pub fn add(&self, index: u64, digest: u64) {
        let mut digests = lock(&self.0);
        let previous = digests.insert(index, digest);
        debug_assert!(
            previous.is_none(),
            "the leader may have compared the rows as they were at another time"
        );

        while digests.len() > DIGESTS_KEPT {
            digests.pop_first();
        }
    }

    /// The digest at this checkpoint. None while it is being computed, and after it was evicted.
    pub fn at(&self, index: u64) -> Option<u64> {
        lock(&self.0).get(&index).copied()
    }
}

/// The leader's question for the digest at a checkpoint.
pub(crate) fn question(group: u32, index: u64) -> Bytes {
    let mut out = rpc::head(group, Method::Digest, 8);
    out.put_u64(index);
    out.freeze()
}

/// Decodes a [`question`] into the checkpoint's index.
pub(crate) fn read_question(body: Bytes) -> Result<u64, StorageError> {
    let mut input = Input::raw(body, "question for a digest");
    let index = input.u64()?;
    input.end()?;
    Ok(index)
}

/// Encodes the leader's notice to a replica that differs. `digest` is the majority's.
pub(crate) fn mismatch(group: u32, index: u64, digest: u64) -> Bytes {
    let mut out = rpc::head(group, Method::DigestMismatch, 16);
    out.put_u64(index);
    out.put_u64(digest);
    out.freeze()
}

/// Decodes a [`mismatch`] into the checkpoint's index and the majority's digest.
pub(crate) fn read_mismatch(body: Bytes) -> Result<(u64, u64), StorageError> {
    let mut input = Input::raw(body, "digest mismatch");
    let mismatch = (input.u64()?, input.u64()?);
    input.end()?;
    Ok(mismatch)
}

/// The quarantine reason of a replica that differs at this checkpoint.
pub(crate) fn differs(index: u64) -> String {
    let condition = mainstay_base::Reason::ReplicaDiverged.text();
    format!("{condition}{index} are not those of the other replicas")
}

/// The answer to a question: empty if the replica has no digest there, or not yet.
pub(crate) fn answer(digest: Option<u64>) -> Bytes {
    digest.map_or_else(Bytes::new, |digest| {
        Bytes::copy_from_slice(&digest.to_be_bytes())
    })
}

/// Decodes an [`answer`].
pub(crate) fn read_answer(answer: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(answer.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_told_is_read() {
        let (group, method, body) = rpc::read_head(mismatch(3, 7, 9)).expect("reads");
        assert_eq!((group, method), (3, Method::DigestMismatch));
        assert_eq!(read_mismatch(body), Ok((7, 9)));
        assert_eq!(read_answer(&answer(Some(4))), Some(4));
        assert_eq!(read_answer(&answer(None)), None);
    }
}
