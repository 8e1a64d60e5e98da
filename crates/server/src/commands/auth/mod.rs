//! `mainstay auth …`: API keys, roles and sessions. All commands except `auth hash` and `auth try` call a running
//! server.

pub mod can;
mod enforce;
mod error;
mod hash;
pub mod keys;
pub mod link;
mod programs;
pub mod scopes;
mod try_rules;
pub mod whoami;

use clap::{Args, Subcommand};
use mainstay_api::admin::EndSessionsRequest;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use serde_json::json;

pub use self::error::AuthCommandError;
use crate::client::{ClientFlags, Target};
use crate::global_flags::Global;
use crate::output::{say, wants_json};

#[derive(Debug, Subcommand)]
pub enum AuthCommand {
    /// Creates, lists, rotates and revokes API keys.
    Key {
        #[command(subcommand)]
        command: keys::KeyCommand,
    },
    /// Shows the identity that the server authenticates you as, and your roles.
    Whoami(ClientFlags),
    /// Checks whether you are authorized to call a method. Exits with 1 if not.
    Can(can::Can),
    /// Requires authentication on every port, including loopback.
    Enforce(enforce::Enforce),
    /// Prints the hash of an API key that is read from stdin, for `server start --admin-key-hash`.
    Hash(hash::Hash),
    /// Tests access rules offline: shows which rules match a JWT or a certificate, and the roles they grant.
    Try(try_rules::TryRules),
    /// Manages the sessions of the web interface.
    Sessions {
        #[command(subcommand)]
        command: SessionsCommand,
    },
}

#[derive(Debug, Subcommand)]
pub enum SessionsCommand {
    /// Logs a user out everywhere. The user can log in again.
    End(EndSessions),
}

/// Flags of `auth sessions end`.
#[derive(Debug, Args)]
pub struct EndSessions {
    /// The user's name, as `auth whoami` and the audit log show it.
    pub name: String,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Runs an `auth` command.
pub fn run(global: &Global, command: &AuthCommand) -> Result<(), AuthCommandError> {
    let is_json = wants_json(global)?;

    // These two call no server, and so need no runtime.
    match command {
        AuthCommand::Hash(flags) => return hash::run(flags, is_json),
        AuthCommand::Try(flags) => return try_rules::run(flags),
        _ => {}
    }

    TokioRuntime::new(1).block_on(async {
        match command {
            AuthCommand::Key { command } => keys::run(command, is_json).await,
            AuthCommand::Whoami(flags) => whoami::run(flags, is_json).await,
            AuthCommand::Can(flags) => can::run(flags, is_json).await,
            AuthCommand::Enforce(flags) => enforce::run(flags, is_json).await,
            AuthCommand::Sessions {
                command: SessionsCommand::End(flags),
            } => end_sessions(flags, is_json).await,
            // These have returned above.
            AuthCommand::Hash(_) | AuthCommand::Try(_) => Ok(()),
        }
    })
}

async fn end_sessions(flags: &EndSessions, is_json: bool) -> Result<(), AuthCommandError> {
    let target = Target::new(&flags.client.connect, None)?;
    let request = EndSessionsRequest {
        name: flags.name.clone(),
    };
    let response = target.admin().await?.end_sessions(request).await;
    response.map_err(|status| target.call_error(&status))?;

    if is_json {
        say(json!({ "ended": flags.name }).to_string());
    } else {
        say(format_args!("{} is logged out everywhere", flags.name));
    }
    Ok(())
}
