//! `mainstay standby …`: keeps a data directory current from an archive, and promotes it to a new cluster.

mod directory;
mod error;
mod follow;
mod promote;
pub mod status;

use std::path::PathBuf;

use clap::Subcommand;

pub use self::error::StandbyCommandError;
use crate::global_flags::Global;

#[derive(Debug, Subcommand)]
pub enum StandbyCommand {
    /// Applies an archive to a data directory as it grows, until it is stopped. Run it as a service.
    Follow(follow::Follow),
    /// Shows how far a standby is. Exits with 1 if it has a problem, or nothing follows the archive.
    Status {
        /// The standby's directory.
        #[arg(long, value_name = "DIRECTORY")]
        data_dir: PathBuf,
    },
    /// Makes a stopped standby the first node of a new cluster, and fences the primary through the archive.
    Promote(promote::Promote),
}

/// Runs a `standby` command.
pub fn run(global: &Global, command: &StandbyCommand) -> Result<(), StandbyCommandError> {
    match command {
        StandbyCommand::Follow(flags) => follow::run(global, flags),
        StandbyCommand::Status { data_dir } => status::run(global, data_dir),
        StandbyCommand::Promote(flags) => promote::run(flags),
    }
}
