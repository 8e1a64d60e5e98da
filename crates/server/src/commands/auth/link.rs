//! `mainstay ui login`: a link that logs a browser in as whoever runs the command.

use std::net::SocketAddr;

use clap::{Args, Subcommand};
use mainstay_api::admin::CreateLoginLinkRequest;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use serde_json::json;

use super::say;
use crate::Failure;
use crate::client::{ClientFlags, Target};
use crate::global_flags::Global;
use crate::output::tell;
use crate::output::wants_json;

#[derive(Debug, Subcommand)]
pub enum UiCommand {
    /// Prints a link that logs a browser in as you. It is valid for one login within five minutes.
    Login(LoginFlags),
}

/// Flags of `ui login`.
#[derive(Debug, Args)]
pub struct LoginFlags {
    /// The URL of the web interface, if it differs from the one that the server reports.
    #[arg(long, value_name = "URL")]
    pub ui: Option<String>,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Does what the command says.
pub fn run(global: &Global, command: &UiCommand) -> Result<(), Failure> {
    let UiCommand::Login(flags) = command;
    let json_wanted = wants_json(global)?;
    TokioRuntime::new(1).block_on(async {
        let target = Target::new(&flags.client.connect, None)?;
        let made = target
            .admin()
            .await?
            .create_login_link(CreateLoginLinkRequest {})
            .await;
        let made = made
            .map_err(|refusal| target.explain(&refusal))?
            .into_inner();
        let asked = target.address().map(|(address, _)| address);
        let address = flags
            .ui
            .clone()
            .unwrap_or_else(|| reachable(&made.address, asked.as_deref()));
        let address = address.trim_end_matches('/');
        let link = match made.secret.as_str() {
            "" => format!("{address}/"),
            secret => format!("{address}/login/link?secret={secret}"),
        };
        if json_wanted {
            say(json!({ "url": link, "ttl_s": made.ttl_s }).to_string());
            return Ok(());
        }
        say(&link);
        // Not on stdout, so that the link alone can be given to another program.
        match made.ttl_s {
            0 => tell("No login is required there."),
            seconds => tell(format_args!(
                "Valid for one login within {} minutes.",
                seconds / 60
            )),
        }
        Ok(())
    })
}

/// A server that listens on all addresses is found where it was asked.
fn reachable(told: &str, asked: Option<&str>) -> String {
    let Some((scheme, rest)) = told.split_once("://") else {
        return told.to_owned();
    };
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    match authority.parse::<SocketAddr>() {
        Ok(listens) if listens.ip().is_unspecified() => {
            let host = asked
                .and_then(|asked| asked.rsplit_once(':'))
                .map_or("localhost", |(host, _)| host);
            format!("{scheme}://{host}:{}/{path}", listens.port())
        }
        _ => told.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_link_leads_to_where_the_server_was_asked() {
        let asked = Some("flow.example:7233");
        assert_eq!(
            reachable("http://127.0.0.1:8233/ui/", asked),
            "http://127.0.0.1:8233/ui/"
        );
        assert_eq!(
            reachable("https://0.0.0.0:8233/ui/", asked),
            "https://flow.example:8233/ui/"
        );
        assert_eq!(
            reachable("https://[::]:8233/", Some("[::1]:7233")),
            "https://[::1]:8233/"
        );
        assert_eq!(
            reachable("http://0.0.0.0:8233/", None),
            "http://localhost:8233/"
        );
    }
}
