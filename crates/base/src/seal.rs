//! The envelope of what clients hold for the server: a version, a checksum keyed by the cluster, and a body.
//!
//! The checksum tells a damaged token, or one of another cluster, from a stale one; it is no secret. Workers keep tokens for days and over
//! restarts, so this format only ever gains versions.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const VERSION: u8 = 1;

/// The key of a cluster's checksums.
#[derive(Clone, Copy, Debug)]
pub struct SealKey(u64);

impl SealKey {
    /// The key of a cluster.
    #[must_use]
    pub fn new(cluster_id: &str) -> Self {
        Self(xxh3_64(cluster_id.as_bytes()))
    }

    /// Seals a body: returns the version, the checksum and the body.
    #[must_use]
    pub fn close(self, body: &[u8]) -> Vec<u8> {
        [
            &[VERSION][..],
            &xxh3_64_with_seed(body, self.0).to_be_bytes(),
            body,
        ]
        .concat()
    }

    /// The body of a sealed token, without verifying its checksum, so it may be damaged or of another cluster.
    #[must_use]
    pub fn peek(sealed: &[u8]) -> Option<&[u8]> {
        sealed.strip_prefix(&[VERSION])?.get(size_of::<u64>()..)
    }

    /// The body of a sealed token, if its version is known and its checksum is this cluster's.
    #[must_use]
    pub fn open(self, sealed: &[u8]) -> Option<&[u8]> {
        let (sum, body) = sealed.strip_prefix(&[VERSION])?.split_first_chunk()?;
        let is_intact = u64::from_be_bytes(*sum) == xxh3_64_with_seed(body, self.0);
        if is_intact { Some(body) } else { None }
    }
}
