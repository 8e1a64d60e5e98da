//! `mainstay archival …`: where histories go at the end of their retention, and how they are read without a server.

mod read;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use mainstay_api::admin::PutArchivalRequest;
use mainstay_api::record::ArchivalRecord;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use crate::client::{ClientFlags, Target};
use crate::commands::backup::archive::{absolute, whole_address};
use crate::commands::cluster::status;
use crate::global_flags::Global;
use crate::output::{printable, say, wants_json};
use crate::{Failure, durations};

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

/// Does what one of the commands says.
pub fn run(global: &Global, command: &ArchivalCommand) -> Result<(), Failure> {
    TokioRuntime::new(1).block_on(async {
        match command {
            ArchivalCommand::Start(flags) => start(flags).await,
            ArchivalCommand::Status(client) => show_status(client, wants_json(global)?).await,
            ArchivalCommand::Stop(client) => put(client, ArchivalRecord::default()).await.map(|()| {
                say("archival has stopped; namespaces that have it enabled keep their expired workflows until it starts again");
            }),
            ArchivalCommand::List(flags) => read::list(flags, wants_json(global)?).await,
            ArchivalCommand::Show(flags) => read::show(flags).await,
        }
    })
}

async fn put(client: &ClientFlags, record: ArchivalRecord) -> Result<(), Failure> {
    let target = Target::new(&client.connect, None)?;
    let answer = target
        .admin()
        .await?
        .put_archival(PutArchivalRequest {
            archival: Some(record),
        })
        .await;
    answer.map(drop).map_err(|refusal| target.explain(&refusal))
}

async fn start(flags: &Start) -> Result<(), Failure> {
    let address = whole_address(&flags.place)?;
    let key_file = flags
        .key_file
        .as_deref()
        .map(absolute)
        .transpose()?
        .unwrap_or_default();
    put(
        &flags.client,
        ArchivalRecord {
            address: address.clone(),
            key_file,
            every_s: flags.every,
        },
    )
    .await?;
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

async fn show_status(client: &ClientFlags, is_json: bool) -> Result<(), Failure> {
    let status = status::of(&Target::new(&client.connect, None)?).await?;
    let problems = status
        .nodes
        .iter()
        .filter(|node| !node.archival_problem.is_empty())
        .map(|node| {
            let name = node
                .member
                .as_ref()
                .filter(|it| !it.name.is_empty())
                .map(|it| format!("node {}: ", it.name));
            format!(
                "{}{}",
                name.unwrap_or_default(),
                printable(&node.archival_problem)
            )
        });
    if is_json {
        say(
            serde_json::json!({"address": status.archival.as_ref().map(|it| &it.address), "problems": Vec::from_iter(problems)}),
        );
        return Ok(());
    }
    match &status.archival {
        Some(record) => say(format_args!(
            "expired histories go to {}, every {} s",
            record.address, record.every_s
        )),
        None => say("archival is off; to start it: mainstay archival start DIRECTORY|URL"),
    }
    problems.for_each(|problem| say(format_args!("problem: {problem}")));
    Ok(())
}
