//! The flags of `migrate`.

use std::num::NonZeroU32;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args};

use super::back_flags::BackFlags;
use crate::client::{ClientFlags, ConnectFlags, FlagValue};
use crate::durations;

/// The environment variable with the source's API key.
pub(super) const KEY_VARIABLE: &str = "TEMPORAL_FROM_API_KEY";

/// Flags of `migrate`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("other_side").args(["from", "from_profile", "to", "to_profile"]).multiple(true).required(true))]
#[command(group = ArgGroup::new("may_repeat").args(["abort", "to", "to_profile"]).multiple(true))]
pub struct MigrateFlags {
    /// The namespace to move. Repeat it for namespaces that call each other.
    #[arg(long, short = 'n', value_name = "NAMESPACE", required = true, value_parser = NonEmptyStringValueParser::new())]
    pub namespace: Vec<String>,
    /// Shows what would move, what blocks it, and how long the pause will be. Changes nothing.
    #[arg(long, group = "step")]
    pub dry_run: bool,
    /// Copies ahead while the source works.
    #[arg(long, group = "step")]
    pub prepare: bool,
    /// Makes the cutover without asking: the source's workers and clients are stopped.
    #[arg(long, short = 'y', group = "step")]
    pub yes: bool,
    /// Lifts the source's fence, and deletes the target's namespace unless it was opened. With --to it deletes only the open copies.
    #[arg(long, group = "step")]
    pub abort: bool,
    /// Terminates the source's runs, and passes on what forgotten clients have sent there. With --to it only checks the target once more. No abort is possible afterwards.
    #[arg(long, group = "step")]
    pub finish: bool,
    /// Aborts although the target was opened: the source repeats what was done there, and lacks what was accepted there.
    /// In a cutover with --to: started attempts of activities run again at the target, and are not awaited.
    #[arg(long, requires = "may_repeat", conflicts_with_all = ["dry_run", "prepare", "finish"])]
    pub accept_repeats: bool,
    /// Ends --finish or --abort although something stays undone or cannot be checked at the source. That is listed as warnings.
    #[arg(long, requires = "step", conflicts_with_all = ["dry_run", "prepare", "yes"])]
    pub accept_leftovers: bool,
    /// Has --finish move a workflow that the target lacks, although it may have run there. It can be repeated.
    #[arg(long = "move", value_name = "ID", requires = "finish", value_parser = NonEmptyStringValueParser::new())]
    #[arg(conflicts_with_all = ["dry_run", "prepare", "yes", "abort"])]
    pub moved: Vec<String>,
    /// Leaves a workflow at the source, with its parents and children. It can be repeated, and is remembered.
    #[arg(long, value_name = "ID", conflicts_with_all = ["abort", "finish"], value_parser = NonEmptyStringValueParser::new())]
    pub skip: Vec<String>,
    /// Leaves out runs that closed before this time, such as "7d ago". It is remembered. Default: all are copied.
    #[arg(long, value_name = "TIME", conflicts_with_all = ["abort", "finish"])]
    pub closed_since: Option<String>,
    /// How long to look for forgotten workers after the cutover.
    #[arg(long, value_name = "DURATION", default_value = "70s", value_parser = durations::seconds)]
    #[arg(conflicts_with_all = ["dry_run", "prepare", "abort", "finish"])]
    pub watch: u64,
    #[command(flatten)]
    pub source: SourceFlags,
    #[command(flatten)]
    pub back: BackFlags,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// As the connection flags, which are the target's.
#[derive(Debug, Args)]
#[command(next_help_heading = "Source")]
pub struct SourceFlags {
    /// The gRPC address of the source.
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = NonEmptyStringValueParser::new())]
    pub from: Option<String>,
    /// A profile of the configuration file with its address and credentials.
    #[arg(long, value_name = "NAME")]
    pub from_profile: Option<String>,
    /// The most calls that it gets in a second.
    #[arg(long, value_name = "CALLS", default_value = "500")]
    pub from_rate: NonZeroU32,
    /// Its API key or JWT. Enables TLS unless --from-tls=false is given. Also TEMPORAL_FROM_API_KEY.
    #[arg(long, value_name = "KEY")]
    pub from_api_key: Option<String>,
    /// Enables TLS; --from-tls=false disables it.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub from_tls: Option<bool>,
    /// The CA that signed its certificate. Default: the system's CAs.
    #[arg(long, value_name = "FILE")]
    pub from_tls_ca_path: Option<String>,
    /// The client certificate for mTLS.
    #[arg(long, value_name = "FILE")]
    pub from_tls_cert_path: Option<String>,
    /// The private key of the client certificate.
    #[arg(long, value_name = "FILE")]
    pub from_tls_key_path: Option<String>,
    /// The name expected in its certificate, if it differs from the address.
    #[arg(long, value_name = "NAME")]
    pub from_tls_server_name: Option<String>,
    /// Skips verification of its certificate (insecure).
    #[arg(long)]
    pub from_tls_disable_host_verification: bool,
}

impl MigrateFlags {
    /// Returns the `--from…` flags in the form of the usual connection flags.
    pub(super) fn of_source(&self) -> ConnectFlags {
        let source = &self.source;
        ConnectFlags {
            address: source.from.as_deref().map(FlagValue::of),
            data_dir: None,
            api_key: source
                .from_api_key
                .clone()
                .or_else(|| std::env::var(KEY_VARIABLE).ok()),
            tls: source.from_tls,
            tls_ca_path: source.from_tls_ca_path.clone(),
            tls_cert_path: source.from_tls_cert_path.clone(),
            tls_key_path: source.from_tls_key_path.clone(),
            tls_server_name: source.from_tls_server_name.clone(),
            tls_disable_host_verification: source.from_tls_disable_host_verification,
            profile: source.from_profile.clone(),
            config_file: self
                .client
                .connect
                .config_file
                .clone()
                .filter(|_| source.from_profile.is_some()),
        }
    }
}
