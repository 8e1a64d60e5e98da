//! `mainstay namespace import`: continues a namespace's open workflows and schedules from a backup, where a running
//! cluster lacks them.
//!
//! What is imported, and how, is decided by [`mainstay_migration::restore`].
//!
//! ```text
//! source  reads the namespace from a restored directory
//! import  the flags, and what is printed
//! ```

mod error;
mod import;
mod source;

use clap::Subcommand;

pub use error::NamespaceError;

#[derive(Debug, Subcommand)]
pub enum NamespaceCommand {
    /// Imports a namespace's settings, open workflows and schedules from a directory that `backup restore` created.
    /// What the cluster already has is not changed.
    Import(import::ImportFlags),
}

/// Runs a `namespace` command.
pub fn run(command: &NamespaceCommand) -> Result<(), NamespaceError> {
    match command {
        NamespaceCommand::Import(flags) => import::run(flags),
    }
}
