//! `mainstay workflow …`: operations on single workflows of a running server that `temporal workflow` does not have.

mod error;
mod fork;
pub(super) mod import;
mod keep;
mod last_task;
mod repair;
mod resume;

use clap::Subcommand;

pub use error::WorkflowError;

#[derive(Debug, Subcommand)]
pub enum WorkflowCommand {
    /// Copies a workflow as it was at an earlier event into another namespace or server, where it waits paused. The
    /// source is only read, and may be Temporal.
    Fork(Box<fork::ForkFlags>),
    /// Continues an open workflow from its history, as `mainstay data history` or `temporal workflow show -o json`
    /// prints it.
    Import(import::ImportFlags),
    /// Keeps one run beyond its retention, releases it again, or shows when it is deleted.
    Keep(keep::KeepFlags),
    /// Sends the lost messages between workflows again that `mainstay data check` has found, so that
    /// waiting parents, children and schedules go on.
    Repair(repair::RepairFlags),
    /// Resumes a workflow that was set aside because the server kept failing on it.
    Resume(resume::ResumeFlags),
}

/// Runs a `workflow` command.
pub fn run(command: &WorkflowCommand) -> Result<(), WorkflowError> {
    match command {
        WorkflowCommand::Fork(flags) => fork::run(flags)?,
        WorkflowCommand::Import(flags) => import::run(flags)?,
        WorkflowCommand::Keep(flags) => keep::run(flags).map_err(WorkflowError::Keep)?,
        WorkflowCommand::Repair(flags) => repair::run(flags)?,
        WorkflowCommand::Resume(flags) => resume::run(flags)?,
    }
    Ok(())
}
