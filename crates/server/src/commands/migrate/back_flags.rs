//! The flags of `migrate --to`.

use std::num::NonZeroU32;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args};

use super::flags::MigrateFlags;
use crate::client::{ConnectFlags, FlagValue};

/// The environment variable with the API key of the Temporal that `--to` names.
pub(super) const KEY_VARIABLE: &str = "TEMPORAL_TO_API_KEY";

/// On the way back the connection flags are those of Mainstay, the source.
#[derive(Debug, Args)]
#[command(next_help_heading = "The way back")]
#[command(group = ArgGroup::new("way_back").args(["to", "to_profile"]).multiple(true))]
#[group(requires = "way_back", conflicts_with_all = ["SourceFlags", "skip", "moved"])]
pub struct BackFlags {
    /// Moves the namespace from Mainstay to the self-hosted Temporal with this gRPC address.
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = NonEmptyStringValueParser::new())]
    pub to: Option<String>,
    /// A profile of the configuration file with its address and credentials.
    #[arg(long, value_name = "NAME")]
    pub to_profile: Option<String>,
    /// The name of the namespace there, if it differs. Repeat it in every step.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub to_namespace: Option<String>,
    /// Deletes the outdated runs and schedules there that --dry-run lists as in the way.
    #[arg(long, conflicts_with_all = ["abort", "finish"])]
    pub replace: bool,
    /// The most calls that it gets in a second.
    #[arg(long, value_name = "CALLS", default_value = "500")]
    pub to_rate: NonZeroU32,
    /// Its API key or JWT. Enables TLS unless --to-tls=false is given. Also TEMPORAL_TO_API_KEY.
    #[arg(long, value_name = "KEY")]
    pub to_api_key: Option<String>,
    /// Enables TLS; --to-tls=false disables it.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub to_tls: Option<bool>,
    /// The CA that signed its certificate. Default: the system's CAs.
    #[arg(long, value_name = "FILE")]
    pub to_tls_ca_path: Option<String>,
    /// The client certificate for mTLS.
    #[arg(long, value_name = "FILE")]
    pub to_tls_cert_path: Option<String>,
    /// The private key of the client certificate.
    #[arg(long, value_name = "FILE")]
    pub to_tls_key_path: Option<String>,
    /// The name expected in its certificate, if it differs from the address.
    #[arg(long, value_name = "NAME")]
    pub to_tls_server_name: Option<String>,
    /// Skips verification of its certificate (insecure).
    #[arg(long)]
    pub to_tls_disable_host_verification: bool,
}

impl MigrateFlags {
    pub(super) fn is_way_back(&self) -> bool {
        self.back.to.is_some() || self.back.to_profile.is_some()
    }

    /// Returns the `--to…` flags in the form of the usual connection flags.
    pub(super) fn of_destination(&self) -> ConnectFlags {
        let back = &self.back;
        let config_file = self.client.connect.config_file.clone();
        ConnectFlags {
            address: back.to.as_deref().map(FlagValue::of),
            data_dir: None,
            api_key: back
                .to_api_key
                .clone()
                .or_else(|| std::env::var(KEY_VARIABLE).ok()),
            tls: back.to_tls,
            tls_ca_path: back.to_tls_ca_path.clone(),
            tls_cert_path: back.to_tls_cert_path.clone(),
            tls_key_path: back.to_tls_key_path.clone(),
            tls_server_name: back.to_tls_server_name.clone(),
            tls_disable_host_verification: back.to_tls_disable_host_verification,
            profile: back.to_profile.clone(),
            config_file: config_file.filter(|_| back.to_profile.is_some()),
        }
    }
}
