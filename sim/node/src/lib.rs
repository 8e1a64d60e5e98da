//! A Mainstay node as the simulated world runs it: the production crates on the simulated runtime, started on a
//! simulated disk.
//!
//! It is a crate of its own because all of the server's generic code is compiled here, once, and not again with every
//! change of a scenario or an oracle.

mod archiver;
pub mod bare_replica;
mod cluster;
mod directory;
mod evidence;
mod http;
mod node;
mod outbox_mistakes;
mod process;
mod release;
mod store_link;

pub use archiver::{Archivers, ArchivistBug};
pub use cluster::{Around, Cluster, Preparation};
pub use directory::SavedDirectory;
pub use evidence::EvidenceFiles;
pub use http::{Client as NexusClient, NOTICE_HOST, NOTICE_RECEIVER, RECEIVER, http_origin};
/// How a node is set up.
pub use mainstay_node::Config;
/// What a node finds when it compares its memory with its rows.
pub use mainstay_node::MemoryAudit;
pub use node::{SimNode, USUAL_DISK};
pub use outbox_mistakes::OutboxMistake;
pub use process::RESERVE_BYTES;
