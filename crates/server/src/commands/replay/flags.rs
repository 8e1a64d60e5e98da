//! The flags of `mainstay replay`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::client::ClientFlags;
use crate::durations;

/// What becomes of recently closed runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Closed {
    /// Their failures are warnings.
    Warn,
    /// Their failures fail the check.
    Fail,
    /// They are not checked.
    Skip,
}

/// Flags of `replay`.
#[derive(Debug, Args)]
pub struct ReplayFlags {
    /// The namespace to read from. Also TEMPORAL_NAMESPACE.
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// A list filter that chooses the workflows. Default: those that are running, and those of --closed.
    #[arg(long, short = 'q', value_name = "FILTER", conflicts_with_all = ["workflow_id", "files"])]
    pub query: Option<String>,
    /// The last 1,000 runs that closed within 7 days. They have taken ways that running ones have yet to take.
    #[arg(long, value_name = "MODE", default_value = "warn", conflicts_with_all = ["query", "workflow_id", "files"])]
    pub closed: Closed,
    /// Checks only this workflow.
    #[arg(long, short = 'w', value_name = "ID", conflicts_with = "files")]
    pub workflow_id: Option<String>,
    /// Its run. Default: the current one.
    #[arg(long, short = 'r', value_name = "ID", requires = "workflow_id")]
    pub run_id: Option<String>,
    /// Reads histories from JSON files, or from directories of them, instead of a server.
    #[arg(long, value_name = "PATH", num_args = 1..)]
    pub files: Vec<PathBuf>,
    /// Checks at most so many runs: first one of each type and sequence of commands.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: Option<u32>,
    /// Sends only queries. Otherwise a local activity does run that the new code adds at the very end of a history. Queries
    /// miss commands that are added there, and with Go's SDK also changed activity types.
    #[arg(long)]
    pub queries_only: bool,
    /// Also asks workers of other SDKs than Python and TypeScript which activities they have. A dynamic activity of
    /// theirs is then called once, with the type MainstayReplayProbe.
    #[arg(long, conflicts_with = "queries_only")]
    pub probe_activities: bool,
    /// Fails a run whose answer to this query differs from that of the source's workers.
    #[arg(
        long,
        value_name = "QUERY",
        group = "question",
        conflicts_with = "files"
    )]
    pub compare: Option<String>,
    /// Prints the answer to this query of one workflow, instead of checking it.
    #[arg(long, value_name = "QUERY", group = "question", conflicts_with_all = ["query", "limit", "junit", "queries_only"])]
    pub ask: Option<String>,
    /// An argument of the query of --ask or --compare, as JSON. Repeatable.
    #[arg(long, value_name = "JSON", requires = "question")]
    pub input: Vec<String>,
    /// Asks the workflow as it was at this event. Default: at its last.
    #[arg(long, value_name = "EVENT", requires = "ask", value_parser = clap::value_parser!(u32).range(1..))]
    pub at: Option<u32>,
    /// How long the worker may take for its first poll, and for each answer.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = durations::some_seconds)]
    pub timeout: u64,
    /// The port of the server that the worker talks to, for workers that do not read TEMPORAL_ADDRESS. Default: a free one.
    #[arg(long)]
    pub port: Option<u16>,
    /// Writes the results as JUnit XML.
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
    /// The command that starts your worker. It gets the address of an empty server in TEMPORAL_ADDRESS, and runs no activity.
    #[arg(last = true, required = true, value_name = "WORKER")]
    pub command: Vec<OsString>,
    #[command(flatten)]
    pub client: ClientFlags,
}
