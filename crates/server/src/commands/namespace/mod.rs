//! `mainstay namespace import`: what a namespace had open in a backup goes on in a running cluster, as far as it is missing there.
//!
//! ```text
//! past       what the namespace had, read from a restored directory
//! present    the calls that look for it in the cluster, and bring it in
//! import     the order of it all, and what people are told
//! ```

mod import;
mod past;
mod present;

use clap::Subcommand;

use crate::Failure;

#[derive(Debug, Subcommand)]
pub enum NamespaceCommand {
    /// Imports a namespace's settings, open workflows and schedules from a directory that `backup restore` created.
    /// What the cluster already has is not changed.
    Import(import::ImportFlags),
}

/// Does what one of the commands says.
pub fn run(command: &NamespaceCommand) -> Result<(), Failure> {
    match command {
        NamespaceCommand::Import(flags) => import::run(flags),
    }
}
