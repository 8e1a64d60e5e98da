//! The stand-in for `tctl`, the predecessor of `temporal`: its commands, flags and words.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use super::calls::{
    NamespaceSettings, Server, StandInError, WORKFLOW_SERVICE, print_attributes, print_namespace,
};
use crate::client::{ConnectFlags, FlagValue, LOCAL_NAMESPACE};
use crate::durations;
use crate::output::{printable_json, say, tell};

/// The commands that it answers.
pub const ANSWERED: &str = "  tctl cluster health
  tctl namespace register | describe | list | update
  tctl admin cluster add-search-attributes | get-search-attributes
  tctl workflow list";

const NAMESPACE_LABELS: [&str; 7] = [
    "Name: ",
    "Id: ",
    "Description: ",
    "OwnerEmail: ",
    "State: ",
    "NamespaceData: ",
    "Retention: ",
];

/// Mainstay's stand-in for the health checks and set-up commands of tctl.
#[derive(Debug, Parser)]
#[command(name = "tctl", version)]
pub struct Cli {
    /// The server, as HOST:PORT. Also TEMPORAL_CLI_ADDRESS.
    #[arg(long, alias = "ad")]
    address: Option<String>,
    /// The namespace. Also TEMPORAL_CLI_NAMESPACE. Default: default.
    #[arg(long, alias = "ns")]
    namespace: Option<String>,
    /// No command here asks for a confirmation.
    #[arg(long = "auto_confirm")]
    _auto_confirm: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Checks the server, and lists search attributes.
    #[command(subcommand, alias = "cl")]
    Cluster(ClusterCommand),
    /// Creates, shows and changes namespaces.
    #[command(subcommand, alias = "n")]
    Namespace(NamespaceCommand),
    /// Adds and lists search attributes.
    #[command(subcommand, alias = "adm")]
    Admin(AdminCommand),
    /// Lists workflows.
    #[command(subcommand, alias = "wf")]
    Workflow(WorkflowCommand),
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Prints that the server is SERVING, or fails.
    #[command(alias = "h")]
    Health,
    /// Lists the search attributes.
    #[command(alias = "gsa")]
    GetSearchAttributes(ListAttributesFlags),
}

#[derive(Debug, Subcommand)]
enum NamespaceCommand {
    /// Registers the namespace. Fails if it exists.
    #[command(alias = "re")]
    Register(NamespaceFlags),
    /// Shows the namespace. Fails if it does not exist.
    #[command(alias = "desc")]
    Describe,
    /// Shows all namespaces.
    #[command(alias = "l")]
    List,
    /// Changes the namespace.
    #[command(alias = "up", alias = "u")]
    Update(NamespaceFlags),
}

#[derive(Debug, Args)]
struct NamespaceFlags {
    /// How long closed workflows are kept. A bare number means days. Default for a new namespace: 3.
    #[arg(long, alias = "rd", value_parser = days_or_duration)]
    retention: Option<Duration>,
    /// What the namespace is for.
    #[arg(long, alias = "desc")]
    description: Option<String>,
    /// The address of its owner.
    #[arg(long = "owner_email", alias = "oe")]
    owner_email: Option<String>,
    /// Scripts write the name here, where tctl does not read it.
    #[arg(hide = true)]
    unread: Option<String>,
}

#[derive(Debug, Subcommand)]
enum AdminCommand {
    /// Adds and lists search attributes.
    #[command(subcommand, alias = "cl")]
    Cluster(AdminClusterCommand),
}

#[derive(Debug, Subcommand)]
enum AdminClusterCommand {
    /// Adds search attributes. Fails if one exists with another type.
    #[command(alias = "asa")]
    AddSearchAttributes {
        /// The name of an attribute. Repeatable.
        #[arg(long = "name", short = 'n', required = true)]
        names: Vec<String>,
        /// Its type: Text, Keyword, Int, Double, Bool, Datetime or KeywordList. Repeatable.
        #[arg(long = "type", short = 't', required = true)]
        types: Vec<String>,
    },
    /// Lists the search attributes.
    #[command(alias = "gsa")]
    GetSearchAttributes(ListAttributesFlags),
}

#[derive(Debug, Args)]
struct ListAttributesFlags {
    /// Prints JSON.
    #[arg(long = "print_json", alias = "pjson", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    print_json: Option<bool>,
}

#[derive(Debug, Subcommand)]
enum WorkflowCommand {
    /// Lists the latest closed workflows.
    #[command(alias = "l")]
    List {
        /// Lists the open ones instead.
        #[arg(long, alias = "op", conflicts_with = "query")]
        open: bool,
        /// Lists those that match this filter instead.
        #[arg(long, short = 'q')]
        query: Option<String>,
    },
}

/// Gives a long flag its second dash. Scripts write `-rd 3` for tctl, which clap would read as the flags `-r` and `-d`.
pub fn with_two_dashes(word: &OsString) -> OsString {
    let name = word.to_str().and_then(|text| text.strip_prefix('-'));
    let is_long = |name: &&str| name.bytes().take_while(u8::is_ascii_lowercase).count() > 1;

    match name.filter(is_long) {
        Some(name) => format!("--{name}").into(),
        None => word.clone(),
    }
}

fn days_or_duration(text: &str) -> Result<Duration, String> {
    durations::parse_or_number(text, durations::DAY)
}

/// The value of an environment variable, unless it is empty.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Connects as tctl's flags and variables say.
async fn connect(cli: &Cli) -> Result<Server, StandInError> {
    let address = cli.address.clone().or(variable("TEMPORAL_CLI_ADDRESS"));
    let flags = ConnectFlags {
        address: address.as_deref().map(FlagValue::of),
        tls_ca_path: variable("TEMPORAL_CLI_TLS_CA"),
        tls_cert_path: variable("TEMPORAL_CLI_TLS_CERT"),
        tls_key_path: variable("TEMPORAL_CLI_TLS_KEY"),
        tls_server_name: variable("TEMPORAL_CLI_TLS_SERVER_NAME"),
        ..ConnectFlags::default()
    };

    let namespace = cli.namespace.clone().or(variable("TEMPORAL_CLI_NAMESPACE"));
    let namespace = namespace.as_deref().unwrap_or(LOCAL_NAMESPACE);
    Server::connect(&flags, Some(namespace)).await
}

pub async fn run(cli: Cli) -> Result<(), StandInError> {
    let server = connect(&cli).await?;

    match cli.command {
        Command::Cluster(ClusterCommand::Health) => {
            server.check_health().await?;
            say(format_args!("{WORKFLOW_SERVICE}: SERVING"));
        }
        Command::Namespace(command) => run_namespace(&server, command).await?,
        Command::Admin(AdminCommand::Cluster(AdminClusterCommand::AddSearchAttributes {
            names,
            types,
        })) => match server.add_attributes(&names, &types).await? {
            0 => say("Search attributes already exist."),
            _ => say("Search attributes have been added successfully."),
        },
        Command::Cluster(ClusterCommand::GetSearchAttributes(flags))
        | Command::Admin(AdminCommand::Cluster(AdminClusterCommand::GetSearchAttributes(flags))) => {
            list_attributes(&server, &flags).await?;
        }
        Command::Workflow(WorkflowCommand::List { open, query }) => {
            let comparison = if open { "=" } else { "!=" };
            let query = query.unwrap_or(format!("ExecutionStatus {comparison} 'Running'"));
            server.print_workflows(query, None).await?;
        }
    }
    Ok(())
}

async fn run_namespace(server: &Server, command: NamespaceCommand) -> Result<(), StandInError> {
    let name = server.namespace();

    match command {
        NamespaceCommand::Register(flags) => {
            server.register_namespace(settings(flags, &name)).await?;
        }
        NamespaceCommand::Update(flags) => {
            server.update_namespace(settings(flags, &name)).await?;
            say(format_args!("Namespace {name} successfully updated."));
        }
        NamespaceCommand::Describe => {
            print_namespace(server.describe_namespace().await?, NAMESPACE_LABELS);
        }
        NamespaceCommand::List => {
            for namespace in server.list_namespaces().await? {
                print_namespace(namespace, NAMESPACE_LABELS);
            }
        }
    }
    Ok(())
}

/// What the flags set of the namespace `name`. Warns of an argument that names another.
fn settings(flags: NamespaceFlags, name: &str) -> NamespaceSettings {
    if let Some(unread) = flags.unread.filter(|unread| unread != name) {
        tell(format_args!(
            "Warning: the argument {unread} has no effect, as with tctl. The namespace is {name}; --namespace names another."
        ));
    }

    NamespaceSettings {
        retention: flags.retention,
        description: flags.description.unwrap_or_default(),
        owner_email: flags.owner_email.unwrap_or_default(),
        data: Vec::new(),
    }
}

async fn list_attributes(server: &Server, flags: &ListAttributesFlags) -> Result<(), StandInError> {
    let attributes = server.attributes().await?;

    if flags.print_json == Some(true) {
        let json = serde_json::json!({
            "customSearchAttributes": attributes.custom,
            "systemSearchAttributes": attributes.system,
        });
        say(printable_json(&format!("{json:#}")));
        return Ok(());
    }

    say("Custom search attributes:");
    print_attributes(attributes.custom.iter());
    say("System search attributes:");
    print_attributes(attributes.system.iter());
    Ok(())
}
