//! `mainstay nexus …`: what `temporal operator nexus endpoint` has no word for.

use clap::{Args, Subcommand};
use mainstay_api::admin::{GetNexusCallersRequest, SetNexusCallersRequest};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use crate::Failure;
use crate::client::{ClientFlags, Target};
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

/// Does what one of the commands says.
pub fn run(NexusCommand::Callers(flags): &NexusCommand) -> Result<(), Failure> {
    let target = Target::new(&flags.client.connect, None)?;
    let explain = |refusal| printable(&target.explain(&refusal)).into_owned();
    let callers = TokioRuntime::new(1).block_on(async {
        let (mut admin, endpoint) = (target.admin().await?, flags.endpoint.clone());
        if flags.all || flags.none || !flags.only.is_empty() {
            let request = SetNexusCallersRequest {
                endpoint: endpoint.clone(),
                all: flags.all,
                namespaces: flags.only.clone(),
            };
            admin.set_nexus_callers(request).await.map_err(explain)?;
        }
        Ok::<_, Failure>(
            admin
                .get_nexus_callers(GetNexusCallersRequest { endpoint })
                .await
                .map_err(explain)?
                .into_inner(),
        )
    })?;
    let who = match callers.namespaces.as_slice() {
        _ if callers.all => "all namespaces".into(),
        [] => "no namespace".into(),
        some => format!("only: {}", some.join(", ")),
    };
    say(format_args!(
        "endpoint {} may be called by {}",
        flags.endpoint,
        printable(&who)
    ));
    Ok(())
}
