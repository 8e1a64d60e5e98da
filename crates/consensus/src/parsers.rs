//! All parsers of stored and received bytes, with their names, for tests that give them garbage.

use bytes::Bytes;
use mainstay_storage::StorageError;

use crate::state::{digests, snapshot};
use crate::wire::{codec, rpc};

/// Parses bytes, and returns only whether that failed.
pub type Parser = fn(Bytes) -> Result<(), StorageError>;

/// Returns every parser, with its name.
#[must_use]
pub fn all() -> [(&'static str, Parser); 11] {
    [
        ("entry", |bytes| codec::read_entry(bytes).map(drop)),
        ("vote", |bytes| codec::read_vote(bytes).map(drop)),
        ("log id", |bytes| codec::read_log_id(bytes).map(drop)),
        ("applied position", |bytes| {
            codec::read_position(bytes).map(drop)
        }),
        ("head of a call", |bytes| rpc::read_head(bytes).map(drop)),
        ("append", |bytes| rpc::Append::decode(bytes).map(drop)),
        ("part of a snapshot", |bytes| {
            snapshot::Part::decode(bytes).map(drop)
        }),
        ("end of a snapshot", |bytes| {
            snapshot::End::decode(bytes).map(drop)
        }),
        ("question for a digest", |bytes| {
            digests::read_question(bytes).map(drop)
        }),
        ("digest mismatch", |bytes| {
            digests::read_mismatch(bytes).map(drop)
        }),
        ("rows of a snapshot", |bytes| {
            snapshot::rows(bytes).map(drop)
        }),
    ]
}
