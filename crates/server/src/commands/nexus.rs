//! `mainstay nexus …`: settings of Nexus endpoints that `temporal operator nexus endpoint` does not have.

use clap::{Args, Subcommand};
use mainstay_api::admin::{GetNexusCallersRequest, SetNexusCallersRequest};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use crate::client::{ClientError, ClientFlags, Target};
use crate::output::{printable, say};

#[derive(Debug, Subcommand)]
pub enum NexusCommand {
    /// Shows or sets which namespaces may call an endpoint. A new endpoint may be called by all.
    Callers(CallersFlags),
}

/// Flags of `nexus callers`.
#[derive(Debug, Args)]
pub struct CallersFlags {
    /// The name of the endpoint.
    #[arg(value_name = "ENDPOINT")]
    pub endpoint: String,
    /// Allows only these namespaces, separated by commas. They replace those that were allowed.
    #[arg(
        long,
        value_name = "NAMESPACE",
        value_delimiter = ',',
        group = "change"
    )]
    pub only: Vec<String>,
    /// Allows all namespaces.
    #[arg(long, group = "change")]
    pub all: bool,
    /// Allows no namespace.
    #[arg(long, group = "change")]
    pub none: bool,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Why a `nexus` command has failed.
#[derive(Debug, thiserror::Error)]
pub enum NexusError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{}", printable(&.0.to_string()))]
    Refused(#[source] ClientError),
}

/// Sets the allowed callers of an endpoint if the flags name any, and prints them.
pub fn run(NexusCommand::Callers(flags): &NexusCommand) -> Result<(), NexusError> {
    let target = Target::new(&flags.client.connect, None)?;
    let refused = |status| NexusError::Refused(target.call_error(&status));

    let response = TokioRuntime::new(1).block_on(async {
        let mut admin = target.admin().await?;

        let is_change = flags.all || flags.none || !flags.only.is_empty();
        if is_change {
            let request = SetNexusCallersRequest {
                endpoint: flags.endpoint.clone(),
                all: flags.all,
                namespaces: flags.only.clone(),
            };
            admin.set_nexus_callers(request).await.map_err(refused)?;
        }

        let request = GetNexusCallersRequest {
            endpoint: flags.endpoint.clone(),
        };
        admin.get_nexus_callers(request).await.map_err(refused)
    })?;

    let callers = response.into_inner();
    let allowed = match callers.namespaces.as_slice() {
        _ if callers.all => "all namespaces".into(),
        [] => "no namespace".into(),
        names => format!("only: {}", names.join(", ")),
    };
    say(format_args!(
        "endpoint {} may be called by {}",
        flags.endpoint,
        printable(&allowed)
    ));
    Ok(())
}
