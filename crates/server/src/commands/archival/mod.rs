//! `mainstay archival …`: configures where histories are moved at the end of their retention, and reads them there
//! without a server.

mod error;
mod read;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use mainstay_api::admin::{NodeStatus, PutArchivalRequest};
use mainstay_api::record::ArchivalRecord;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

pub use self::error::ArchivalError;
use crate::client::{ClientError, ClientFlags, Target};
use crate::commands::backup::archive::{absolute, absolute_address};
use crate::commands::cluster::status;
use crate::durations;
use crate::global_flags::Global;
use crate::output::{printable, say, wants_json};

#[derive(Debug, Subcommand)]
pub enum ArchivalCommand {
    /// Sets the location of archived histories. Each namespace then enables archival for itself.
    Start(Start),
    /// Shows the location, and why expired workflows wait.
    Status(ClientFlags),
    /// Removes the location. What is archived stays there, and namespaces with archival delete nothing until there is a new one.
    Stop(ClientFlags),
    /// Lists archived workflows that match a filter, the last closed first. Needs no server.
    List(read::List),
    /// Prints an archived history as `temporal workflow show -o json` does. Needs no server.
    Show(read::Show),
}

/// Flags of `archival start`.
#[derive(Debug, Args)]
pub struct Start {
    /// A directory that all nodes share, or s3://bucket/prefix, gs://bucket/prefix or az://container/prefix. Each node
    /// takes the credentials from its own environment.
    #[arg(value_name = "DIRECTORY|URL")]
    pub place: String,
    /// Encrypts the histories with the key in this file: 32 or more random characters. Every node needs it at the same path.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// How often expired workflows are moved, from 1s to 1d. A shorter interval makes more and smaller objects.
    #[arg(long, value_name = "SPAN", default_value = "10m", value_parser = durations::some_seconds)]
    pub every: u64,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Runs an `archival` command.
pub fn run(global: &Global, command: &ArchivalCommand) -> Result<(), ArchivalError> {
    TokioRuntime::new(1).block_on(async {
        match command {
            ArchivalCommand::Start(flags) => start(flags).await,
            ArchivalCommand::Status(client) => show_status(client, wants_json(global)?).await,
            ArchivalCommand::Stop(client) => stop(client).await,
            ArchivalCommand::List(flags) => read::list(flags, wants_json(global)?).await,
            ArchivalCommand::Show(flags) => read::show(flags).await,
        }
    })
}

/// Replaces the cluster's archival settings. An empty record turns archival off.
async fn put(client: &ClientFlags, record: ArchivalRecord) -> Result<(), ClientError> {
    let target = Target::new(&client.connect, None)?;
    let request = PutArchivalRequest {
        archival: Some(record),
    };

    let response = target.admin().await?.put_archival(request).await;
    response
        .map(drop)
        .map_err(|status| target.call_error(&status))
}

async fn stop(client: &ClientFlags) -> Result<(), ArchivalError> {
    put(client, ArchivalRecord::default()).await?;
    say(
        "archival has stopped; namespaces that have it enabled keep their expired workflows until it starts again",
    );
    Ok(())
}

/// `archival start`: tells the cluster where to move expired histories, and prints how to enable that for a namespace.
async fn start(flags: &Start) -> Result<(), ArchivalError> {
    let address = absolute_address(&flags.place)?;
    let key_file = flags
        .key_file
        .as_deref()
        .map(absolute)
        .transpose()?
        .unwrap_or_default();
    let record = ArchivalRecord {
        address: address.clone(),
        key_file,
        every_s: flags.every,
    };
    put(&flags.client, record).await?;

    let encrypted = if flags.key_file.is_some() {
        "encrypted"
    } else {
        "not encrypted (see --key-file)"
    };
    say(format_args!(
        "expired histories go to {address}, {encrypted}. To enable that for a namespace:\n  \
         temporal operator namespace update -n NAME --history-archival-state enabled"
    ));
    Ok(())
}

/// `archival status`: prints where expired histories go, and the problems that the nodes report with that.
async fn show_status(client: &ClientFlags, is_json: bool) -> Result<(), ArchivalError> {
    let status = status::of(&Target::new(&client.connect, None)?).await?;
    let problems: Vec<String> = status.nodes.iter().filter_map(problem_of).collect();

    if is_json {
        let address = status.archival.as_ref().map(|record| &record.address);
        say(serde_json::json!({"address": address, "problems": problems}));
        return Ok(());
    }

    match &status.archival {
        Some(record) => say(format_args!(
            "expired histories go to {}, every {} s",
            record.address, record.every_s
        )),
        None => say("archival is off; to start it: mainstay archival start DIRECTORY|URL"),
    }
    for problem in problems {
        say(format_args!("problem: {problem}"));
    }
    Ok(())
}

/// The problem with archival that a node reports, if any. It begins with the node's name, which a single node lacks.
fn problem_of(node: &NodeStatus) -> Option<String> {
    if node.archival_problem.is_empty() {
        return None;
    }

    let prefix = match &node.member {
        Some(member) if !member.name.is_empty() => format!("node {}: ", member.name),
        _ => String::new(),
    };
    Some(format!("{prefix}{}", printable(&node.archival_problem)))
}
