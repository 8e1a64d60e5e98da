//! Applies recorded logs, and prints a digest of all rows after every ten entries.
//!
//! `cargo xtask sim old-releases` also compiles this in the sources of the latest release, so it uses only what that has.

#[allow(dead_code, reason = "it only reads")]
#[path = "../tests/levels/recorded.rs"]
mod recorded;

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use mainstay_shard::Shard;
use mainstay_storage::MemoryState;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for path in std::env::args_os().skip(1).map(PathBuf::from) {
        let shard = Shard::new(recorded::shard_of(&path), Arc::new(MemoryState::default()));
        for batch in recorded::read(&path).chunks(10) {
            shard.apply(batch, Bytes::from_static(b"position"))?;
            println!(
                "{}, ten entries from {}: {:016x}",
                path.display(),
                batch[0].0,
                shard.digest()?
            );
        }
    }
    Ok(())
}
