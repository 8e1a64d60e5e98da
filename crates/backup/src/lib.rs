//! A backup in a directory: a consistent snapshot of a cluster at one restore point, in files that any later release
//! reads.
//!
//! ```text
//! group-0 …       the rows of each group, in order of their keys, compressed, and encrypted if there is a key
//! manifest.toml   what the files are, with the size and checksum of each; written last, so without it the backup is not complete
//! ```
//!
//! It is written part by part as a server sends it ([`Writer`]), checked without a server ([`verify`]), and becomes the
//! stores of a new cluster ([`restore()`]). Many of them can be kept in a folder ([`series`]). [`archive`] is the
//! continuous backup for point-in-time recovery, and [`archiver`] the task that writes it. [`standby`] follows an
//! archive. [`archival`] keeps histories beyond their retention. How a restore point is taken is not known here.

pub mod archival;
pub mod archive;
pub mod archiver;
mod encryption;
mod key_spellings;
mod manifest;
mod problem;
mod read;
mod restore;
pub mod series;
pub mod standby;
mod system_entries;
mod write;

pub use encryption::{Key, KeyInfo};
pub use manifest::{GroupFile, MANIFEST, Manifest};
pub use problem::Problem;
pub use read::verify;
pub use restore::restore;
pub use system_entries::is_system_entry;
pub use write::Writer;
