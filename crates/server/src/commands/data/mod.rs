//! `mainstay data …`: offline inspection and repair of a stopped node's data directory.
//!
//! Only `repair` changes anything. The other commands open the stores for reading, and apply in memory the log entries
//! that the state does not have yet.

mod check;
mod copy;
mod error;
mod findings;
mod history;
mod lost_messages;
mod repair;
pub(super) mod repair_file;
mod show;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};

use crate::FAILED;
use crate::client::FlagValue;
use crate::global_flags::Global;
use crate::output::tell;
use error::DataError;

#[cfg(test)]
pub use check::{exit_codes, json_example as check_example};
#[cfg(test)]
pub use show::json_example as show_example;

#[derive(Debug, Subcommand)]
pub enum DataCommand {
    /// Checks all data for corruption, as when a node does not start, and says what to do. Exits with 0 if all is well,
    /// 1 for remarks, 2 for damage.
    Check(CheckFlags),
    /// Shows the node's identity, shards, namespaces and largest histories.
    Show(Directory),
    /// Prints the history of a workflow as JSON, which SDKs can replay.
    History(HistoryFlags),
    /// Runs one repair. Asks for confirmation, and keeps a copy of the data.
    Repair(RepairFlags),
}

/// Whose data.
#[derive(Debug, Args)]
pub struct Directory {
    /// The data directory of a stopped node.
    #[arg(value_name = "DIRECTORY")]
    pub directory: PathBuf,
}

/// Flags of `data check`.
#[derive(Debug, Args)]
pub struct CheckFlags {
    #[command(flatten)]
    pub data: Directory,
    /// Writes all lost messages between workflows to this file, for `mainstay workflow repair`.
    #[arg(long, value_name = "FILE")]
    pub lost_messages: Option<PathBuf>,
}

/// Flags of `data history`.
#[derive(Debug, Args)]
pub struct HistoryFlags {
    #[command(flatten)]
    pub data: Directory,
    /// The workflow id.
    #[arg(value_name = "WORKFLOW_ID")]
    pub workflow_id: String,
    /// The run id. Default: the latest run.
    #[arg(long, short = 'r', value_name = "ID")]
    pub run_id: Option<String>,
    /// The namespace. Also TEMPORAL_NAMESPACE.
    #[arg(long, short = 'n', value_name = "NAMESPACE", default_value = "default")]
    pub namespace: FlagValue,
}

/// Flags of `data repair`.
#[derive(Debug, Args)]
pub struct RepairFlags {
    #[command(flatten)]
    pub data: Directory,
    #[command(flatten)]
    pub what: Repairs,
    /// The namespace of --drop-workflow.
    #[arg(long, short = 'n', value_name = "NAMESPACE", default_value = "default")]
    pub namespace: String,
    /// Shows what would be done and lost, and changes nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Skips the confirmation.
    #[arg(long, short = 'y')]
    pub yes: bool,
}

/// What can be repaired, one at a time.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct Repairs {
    /// Lets a single node start although the end of its log is lost. The changes in it are lost.
    #[arg(long)]
    pub accept_loss: bool,
    /// Rebuilds the visibility index (lists, counts and filters) of a single node from its workflows. Loses nothing.
    #[arg(long)]
    pub rebuild_lists: bool,
    /// Makes a cluster node fetch this shard from the other nodes at its next start. Loses nothing.
    #[arg(long, value_name = "SHARD")]
    pub rebuild_shard: Option<u32>,
    /// Removes a damaged workflow from a single node, with all its runs. Repeatable.
    #[arg(long, value_name = "WORKFLOW_ID")]
    pub drop_workflow: Vec<String>,
}

/// Runs a `data` command, prints its error if it has one, and returns the exit code.
pub fn run(global: &Global, command: &DataCommand) -> ExitCode {
    dispatch(global, command).unwrap_or_else(|error| {
        tell(format_args!("mainstay: {error}"));
        ExitCode::from(FAILED)
    })
}

fn dispatch(global: &Global, command: &DataCommand) -> Result<ExitCode, DataError> {
    match command {
        DataCommand::Check(flags) => return check::run(global, flags),
        DataCommand::Show(flags) => show::run(global, &flags.directory)?,
        DataCommand::History(flags) => history::run(flags)?,
        DataCommand::Repair(flags) => repair::run(flags)?,
    }
    Ok(ExitCode::SUCCESS)
}
