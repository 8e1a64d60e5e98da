//! The stand-in for `temporal`: its commands, flags and words.

use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use super::calls::{NamespaceSettings, Server, StandInError, print_attributes, print_namespace};
use crate::client::ConnectFlags;
use crate::durations;
use crate::output::say;

/// The commands that it answers. The image's script passes `server start-dev` to `mainstay`.
pub const ANSWERED: &str = "  temporal operator cluster health
  temporal operator namespace create | describe | list | update
  temporal operator search-attribute create | list
  temporal workflow list
  temporal server start-dev";

const NAMESPACE_LABELS: [&str; 7] = [
    "  NamespaceInfo.Name                    ",
    "  NamespaceInfo.Id                      ",
    "  NamespaceInfo.Description             ",
    "  NamespaceInfo.OwnerEmail              ",
    "  NamespaceInfo.State                   ",
    "  NamespaceInfo.Data                    ",
    "  Config.WorkflowExecutionRetentionTtl  ",
];

/// Mainstay's stand-in for the health checks and set-up commands of Temporal's CLI.
#[derive(Debug, Parser)]
#[command(name = "temporal", version, mut_args(|flag| flag.global(true)))]
pub struct Cli {
    /// The namespace. Also TEMPORAL_NAMESPACE. Default: default.
    #[arg(long, short = 'n')]
    namespace: Option<String>,
    #[command(flatten)]
    connect: ConnectFlags,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Checks the server, and sets up namespaces and search attributes.
    #[command(subcommand)]
    Operator(OperatorCommand),
    /// Lists workflows.
    #[command(subcommand)]
    Workflow(WorkflowCommand),
}

#[derive(Debug, Subcommand)]
enum OperatorCommand {
    /// Checks the server.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Creates, shows and changes namespaces.
    #[command(subcommand)]
    Namespace(NamespaceCommand),
    /// Creates and lists search attributes.
    #[command(subcommand)]
    SearchAttribute(AttributeCommand),
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Prints SERVING, or fails.
    Health,
}

#[derive(Debug, Subcommand)]
enum NamespaceCommand {
    /// Registers a namespace. Fails if it exists.
    Create(NamespaceFlags),
    /// Shows a namespace. Fails if it does not exist.
    Describe {
        /// The namespace, in place of --namespace.
        name: Option<String>,
    },
    /// Shows all namespaces.
    List,
    /// Changes a namespace.
    Update(NamespaceFlags),
}

#[derive(Debug, Args)]
struct NamespaceFlags {
    /// The namespace, in place of --namespace.
    name: Option<String>,
    /// How long closed workflows are kept. Default for a new namespace: 72h.
    #[arg(long, value_parser = durations::parse)]
    retention: Option<Duration>,
    /// What the namespace is for.
    #[arg(long)]
    description: Option<String>,
    /// The address of its owner.
    #[arg(long)]
    email: Option<String>,
    /// An entry of its data. Repeatable.
    #[arg(long, value_name = "KEY=VALUE")]
    data: Vec<String>,
}

#[derive(Debug, Subcommand)]
enum AttributeCommand {
    /// Adds search attributes. Fails if one exists with another type.
    Create {
        /// The name of an attribute. Repeatable.
        #[arg(long = "name", required = true)]
        names: Vec<String>,
        /// Its type: Text, Keyword, Int, Double, Bool, Datetime or KeywordList. Repeatable.
        #[arg(long = "type", required = true)]
        types: Vec<String>,
    },
    /// Lists the search attributes.
    List,
}

#[derive(Debug, Subcommand)]
enum WorkflowCommand {
    /// Lists the latest workflows.
    List {
        /// A list filter.
        #[arg(long, short = 'q')]
        query: Option<String>,
        /// How many to show at most.
        #[arg(long, value_parser = clap::value_parser!(i32).range(1..=1000))]
        limit: Option<i32>,
    },
}

impl Cli {
    /// The namespace of the flag or of the command's argument.
    fn namespace(&self) -> Result<Option<&str>, StandInError> {
        let argument = match &self.command {
            Command::Operator(OperatorCommand::Namespace(
                NamespaceCommand::Create(NamespaceFlags { name, .. })
                | NamespaceCommand::Update(NamespaceFlags { name, .. })
                | NamespaceCommand::Describe { name },
            )) => name.as_deref(),
            _ => None,
        };

        match (argument, self.namespace.as_deref()) {
            (Some(_), Some(_)) => Err(StandInError::NamespaceGivenTwice),
            (argument, flag) => Ok(argument.or(flag)),
        }
    }
}

impl From<NamespaceFlags> for NamespaceSettings {
    fn from(flags: NamespaceFlags) -> Self {
        Self {
            retention: flags.retention,
            description: flags.description.unwrap_or_default(),
            owner_email: flags.email.unwrap_or_default(),
            data: flags.data,
        }
    }
}

pub async fn run(cli: Cli) -> Result<(), StandInError> {
    let server = Server::connect(&cli.connect, cli.namespace()?).await?;

    match cli.command {
        Command::Operator(OperatorCommand::Cluster(ClusterCommand::Health)) => {
            server.check_health().await?;
            say("SERVING");
        }
        Command::Operator(OperatorCommand::Namespace(command)) => {
            run_namespace(&server, command).await?;
        }
        Command::Operator(OperatorCommand::SearchAttribute(AttributeCommand::List)) => {
            let attributes = server.attributes().await?;
            print_attributes(attributes.system.iter().chain(&attributes.custom));
        }
        Command::Operator(OperatorCommand::SearchAttribute(AttributeCommand::Create {
            names,
            types,
        })) => {
            server.add_attributes(&names, &types).await?;
            say("Search attributes have been added");
        }
        Command::Workflow(WorkflowCommand::List { query, limit }) => {
            server
                .print_workflows(query.unwrap_or_default(), limit)
                .await?;
        }
    }
    Ok(())
}

async fn run_namespace(server: &Server, command: NamespaceCommand) -> Result<(), StandInError> {
    match command {
        NamespaceCommand::Create(flags) => server.register_namespace(flags.into()).await?,
        NamespaceCommand::Update(flags) => {
            server.update_namespace(flags.into()).await?;
            let name = server.namespace();
            say(format_args!("Namespace {name} update succeeded."));
        }
        NamespaceCommand::Describe { .. } => {
            print_namespace(server.describe_namespace().await?, NAMESPACE_LABELS);
        }
        NamespaceCommand::List => {
            for namespace in server.list_namespaces().await? {
                print_namespace(namespace, NAMESPACE_LABELS);
                say("");
            }
        }
    }
    Ok(())
}
