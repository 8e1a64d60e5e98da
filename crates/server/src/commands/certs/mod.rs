//! `mainstay certs …`: creates and inspects the certificates of a cluster and its clients.
//!
//! All files are in one directory under fixed names, see [`files`]. A server finds them there with `--certs-dir`.

mod ca;
mod error;
pub mod files;
pub mod inspect;
pub mod issue;
pub mod make;
pub mod sdk;
mod server;
mod show;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

pub use self::error::CertsError;
use crate::durations::{self, DAY_S};
use crate::global_flags::Global;
use crate::output::say;

/// The default lifetime of a node's or a client's certificate.
pub const YEAR: Duration = Duration::from_secs(365 * DAY_S);

#[derive(Debug, Subcommand)]
pub enum CertsCommand {
    /// Creates two CAs: one for server and client certificates, and one for mTLS between nodes.
    CreateCa(CreateCa),
    /// Creates a node's certificates: a server certificate for clients, and a peer certificate for other nodes.
    CreateNode(CreateNode),
    /// Creates a client certificate for mTLS.
    CreateClient(CreateClient),
    /// Shows the subject, expiry and problems of certificates, and how clients connect with them.
    Show(Show),
}

/// Where certificates are.
#[derive(Clone, Debug, Args)]
pub struct Directory {
    /// The directory of the certificates.
    #[arg(long, value_name = "DIRECTORY", default_value = "certs")]
    pub dir: PathBuf,
}

/// Flags of `certs create-ca`.
#[derive(Debug, Args)]
pub struct CreateCa {
    #[command(flatten)]
    pub directory: Directory,
    /// Starts a CA rotation: creates new CAs. The old ones stay trusted until --retire-old.
    #[arg(long)]
    pub renew: bool,
    /// Ends a CA rotation: only the newest CAs stay trusted.
    #[arg(long, conflicts_with = "renew")]
    pub retire_old: bool,
}

/// Flags of `certs create-node`.
#[derive(Debug, Args)]
pub struct CreateNode {
    /// The node's name, as in --node-name.
    pub name: String,
    /// A host name or address at which clients or other nodes reach the node, besides localhost. Repeatable.
    #[arg(long, value_name = "HOST", num_args = 1.., value_delimiter = ',')]
    pub host: Vec<String>,
    /// Writes all files that the node needs to this directory, to be copied to it. Default: the directory of the CAs.
    #[arg(long, value_name = "DIRECTORY")]
    pub to: Option<PathBuf>,
    #[command(flatten)]
    pub issue: IssueFlags,
}

/// Flags of `certs create-client`.
#[derive(Debug, Args)]
pub struct CreateClient {
    /// The client's name: the certificate's common name, and that of its files.
    pub name: String,
    #[command(flatten)]
    pub issue: IssueFlags,
}

/// The flags that node and client certificates share.
#[derive(Debug, Args)]
pub struct IssueFlags {
    #[command(flatten)]
    pub directory: Directory,
    /// How long the certificate is valid, such as 90d or 12h.
    #[arg(long, value_name = "TIME", default_value = "365d", value_parser = span)]
    pub ttl: Duration,
    /// Replaces an existing certificate. A running server reloads it within 10 seconds.
    #[arg(long)]
    pub renew: bool,
}

/// Flags of `certs show`.
#[derive(Debug, Args)]
pub struct Show {
    /// A directory, a certificate's file, or the HOST:PORT of a server. Default: the directory of --dir.
    #[arg(value_name = "WHAT")]
    pub what: Option<String>,
    /// The namespace in the connection code. Also TEMPORAL_NAMESPACE.
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    #[command(flatten)]
    pub directory: Directory,
}

/// Runs a `certs` command.
pub fn run(global: &Global, command: &CertsCommand) -> Result<(), CertsError> {
    let is_json = match global.ignored.output.as_deref() {
        None | Some("text" | "table") => false,
        Some("json") => true,
        Some(other) => {
            return Err(CertsError::UnknownOutputFormat {
                format: other.to_owned(),
            });
        }
    };

    let outcome = match command {
        CertsCommand::CreateCa(flags) => ca::run(flags)?,
        CertsCommand::CreateNode(flags) => make::node(flags)?,
        CertsCommand::CreateClient(flags) => make::client(flags)?,
        CertsCommand::Show(flags) => return show::run(flags, is_json),
    };

    if is_json {
        say(serde_json::json!({ "files": outcome.files }));
    } else {
        say(outcome.message);
    }
    Ok(())
}

/// The result of a command that creates certificates.
#[derive(Debug)]
pub struct Outcome {
    /// The files that were written, for `-o json`.
    pub files: Vec<PathBuf>,
    /// The text output: what was created, and what to do next.
    pub message: String,
}

/// Parses a certificate's lifetime, for `--ttl`.
fn span(text: &str) -> Result<Duration, String> {
    let seconds = durations::seconds(text)?;
    if !(1..=3_650 * DAY_S).contains(&seconds) {
        return Err(format!("{text} is not between 1s and 3650d"));
    }
    Ok(Duration::from_secs(seconds))
}

#[cfg(test)]
mod tests;
