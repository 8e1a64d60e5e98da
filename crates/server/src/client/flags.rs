//! The flags of every command that talks to a server.

use std::ffi::OsStr;
use std::path::PathBuf;

use clap::builder::{StringValueParser, TypedValueParser, ValueParserFactory};
use clap::parser::ValueSource;
use clap::{Arg, Args, Command};

/// Where a server is, and how it is spoken to. What is not typed is looked up in the environment, then in a profile.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Connection")]
pub struct ConnectFlags {
    /// The gRPC address of any node. Also TEMPORAL_ADDRESS.
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub address: Option<FlagValue>,
    /// Connects through the admin socket in this data directory, where the server's user and root need no API key. Also
    /// MAINSTAY_DATA_DIR.
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["address", "api_key"])]
    pub data_dir: Option<PathBuf>,
    /// An API key, or a JWT from your identity provider. Enables TLS unless --tls=false is given. Also
    /// TEMPORAL_API_KEY, which other users of this machine cannot see.
    #[arg(long, value_name = "KEY")]
    pub api_key: Option<String>,
    /// Enables TLS; --tls=false disables it. Also TEMPORAL_TLS.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub tls: Option<bool>,
    /// The CA that signed the server's certificate. Default: the system's CAs. Also TEMPORAL_TLS_SERVER_CA_CERT_PATH.
    #[arg(long, value_name = "FILE")]
    pub tls_ca_path: Option<String>,
    /// The client certificate for mTLS. Also TEMPORAL_TLS_CLIENT_CERT_PATH.
    #[arg(long, value_name = "FILE")]
    pub tls_cert_path: Option<String>,
    /// The private key of the client certificate. Also TEMPORAL_TLS_CLIENT_KEY_PATH.
    #[arg(long, value_name = "FILE")]
    pub tls_key_path: Option<String>,
    /// The name expected in the server's certificate, if it differs from the address. Also TEMPORAL_TLS_SERVER_NAME.
    #[arg(long, value_name = "NAME")]
    pub tls_server_name: Option<String>,
    /// Skips verification of the server's certificate (insecure). Also TEMPORAL_TLS_DISABLE_HOST_VERIFICATION.
    #[arg(long)]
    pub tls_disable_host_verification: bool,
    /// A profile of the configuration file. Also TEMPORAL_PROFILE.
    #[arg(long, value_name = "NAME")]
    pub profile: Option<String>,
    /// The configuration file that `temporal config` writes. Also TEMPORAL_CONFIG_FILE.
    #[arg(long, value_name = "FILE")]
    pub config_file: Option<PathBuf>,
}

/// The same flags, for commands whose help names the address that they ask by default.
#[derive(Clone, Debug, Default, Args)]
#[command(mut_arg("address", |address| address.default_value(super::LOCAL)))]
pub struct ClientFlags {
    #[command(flatten)]
    pub connect: ConnectFlags,
}

/// A flag's value, and whether the user typed it. A default that exists only for `--help` must rank below the
/// environment and the profile.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FlagValue {
    text: String,
    is_typed: bool,
}

impl FlagValue {
    /// A value that counts as typed, for a flag that stands in for this one.
    pub fn of(text: &str) -> Self {
        Self {
            text: text.into(),
            is_typed: true,
        }
    }

    /// The text, if it was typed.
    pub fn typed(&self) -> Option<&str> {
        self.is_typed.then_some(&self.text)
    }
}

impl ValueParserFactory for FlagValue {
    type Parser = FlagValueParser;

    fn value_parser() -> FlagValueParser {
        FlagValueParser
    }
}

/// clap's parser of a [`FlagValue`].
#[derive(Clone)]
pub struct FlagValueParser;

impl TypedValueParser for FlagValueParser {
    type Value = FlagValue;

    fn parse_ref(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
    ) -> Result<FlagValue, clap::Error> {
        self.parse_ref_(command, argument, value, ValueSource::CommandLine)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> Result<FlagValue, clap::Error> {
        let text = StringValueParser::new().parse_ref(command, argument, value)?;
        Ok(FlagValue {
            text,
            is_typed: source == ValueSource::CommandLine,
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct One {
        #[command(flatten)]
        asked: ClientFlags,
    }

    fn read(arguments: &[&str]) -> Result<ConnectFlags, clap::Error> {
        One::try_parse_from(["one"].iter().chain(arguments)).map(|one| one.asked.connect)
    }

    #[test]
    fn a_default_is_not_taken_for_something_typed() {
        let address = |arguments: &[&str]| {
            read(arguments)
                .expect("parses")
                .address
                .expect("has a default")
        };
        assert_eq!(address(&[]).typed(), None);
        assert_eq!(
            address(&["--address", crate::client::LOCAL]).typed(),
            Some(crate::client::LOCAL)
        );
    }

    #[test]
    fn tls_is_a_switch_with_an_optional_value() {
        let tls = |arguments: &[&str]| read(arguments).expect("parses").tls;
        assert_eq!(
            [tls(&[]), tls(&["--tls"]), tls(&["--tls=false"])],
            [None, Some(true), Some(false)]
        );
        assert!(read(&["--data-dir", "d", "--address", "a:1"]).is_err());
        assert!(
            read(&["--data-dir", "d"]).is_ok(),
            "the default is no contradiction"
        );
    }
}
