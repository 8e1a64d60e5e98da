//! `mainstay ui login`: creates a link that logs a browser in with the identity of the command's caller.

use std::net::SocketAddr;

use clap::{Args, Subcommand};
use mainstay_api::admin::CreateLoginLinkRequest;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use serde_json::json;

use super::{AuthCommandError, say};
use crate::client::{ClientFlags, Target};
use crate::global_flags::Global;
use crate::output::{tell, wants_json};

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

/// Runs `ui login`.
pub fn run(global: &Global, command: &UiCommand) -> Result<(), AuthCommandError> {
    let UiCommand::Login(flags) = command;
    let is_json = wants_json(global)?;

    TokioRuntime::new(1).block_on(async {
        let target = Target::new(&flags.client.connect, None)?;
        let response = target
            .admin()
            .await?
            .create_login_link(CreateLoginLinkRequest {})
            .await;
        let login = response
            .map_err(|status| target.call_error(&status))?
            .into_inner();

        let grpc_address = target.address().map(|(address, _)| address);
        let address = flags
            .ui
            .clone()
            .unwrap_or_else(|| reachable(&login.address, grpc_address.as_deref()));
        let address = address.trim_end_matches('/');
        // The secret is empty if the web interface requires no login.
        let link = match login.secret.as_str() {
            "" => format!("{address}/"),
            secret => format!("{address}/login/link?secret={secret}"),
        };

        if is_json {
            say(json!({ "url": link, "ttl_s": login.ttl_s }).to_string());
            return Ok(());
        }

        say(&link);
        // This goes to stderr, so that stdout has only the link, for another program.
        match login.ttl_s {
            0 => tell("No login is required there."),
            seconds => tell(format_args!(
                "Valid for one login within {} minutes.",
                seconds / 60
            )),
        }
        Ok(())
    })
}

/// Makes the URL that the server reports usable for a browser. If it has a wildcard address such as 0.0.0.0, that is
/// replaced by the host at which this command has reached the server.
fn reachable(reported_url: &str, grpc_address: Option<&str>) -> String {
    let Some((scheme, rest)) = reported_url.split_once("://") else {
        return reported_url.to_owned();
    };
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));

    match authority.parse::<SocketAddr>() {
        Ok(listen_address) if listen_address.ip().is_unspecified() => {
            let host = grpc_address
                .and_then(|address| address.rsplit_once(':'))
                .map_or("localhost", |(host, _)| host);
            format!("{scheme}://{host}:{}/{path}", listen_address.port())
        }
        _ => reported_url.to_owned(),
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
