//! What can be set: every flag of the two start commands, as clap knows them. So a new flag is a setting without a
//! further line of code.
//!
//! A setting has the flag's name. In the file a table may hold the beginning of it: `http-port` at the top is `port` in
//! the table `[http]`.

use std::error::Error;
use std::rc::Rc;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Args, Command, ValueHint};

use crate::serve::auth::AuthFlags;
use crate::serve::tls::TlsFlags;
use crate::serve::web_login::WebLoginFlags;

/// The two commands that start a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Which {
    Start,
    Dev,
}

impl Which {
    /// The word behind `server`.
    pub fn word(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Dev => "start-dev",
        }
    }

    fn other(self) -> Self {
        match self {
            Self::Start => Self::Dev,
            Self::Dev => Self::Start,
        }
    }
}

/// The flag that takes values of Temporal's dynamic configuration; in the file they have a table of their own.
pub const DYNAMIC: &str = "dynamic-config-value";
/// The table of the file with these values.
pub const DYNAMIC_TABLE: &str = "dynamic";
/// Security settings besides the flags of TLS, authentication and single sign-on.
const MORE_OF_SECURITY: [&str; 4] = [
    "insecure",
    "http-allowed-hosts",
    "nexus-ca",
    "ui-allowed-host",
];
/// Why a flag that takes numbers refuses a text.
pub const NUMBER: &str = "it must be a whole number";
/// Flags that say where settings are, and so are none.
const NO_SETTINGS: [&str; 3] = ["config", "help", "version"];
/// Names are suggested from this likeness on, as clap does it for flags.
const ALIKE: f64 = 0.8;

/// Something that can be set.
pub struct Setting {
    /// The flag's name without dashes.
    pub name: String,
    /// How the file has it, as `http.port`.
    pub key: String,
    /// The command that has it; the one that was asked for, if it does.
    pub which: Which,
    pub arg: Arg,
    /// The whole command line, which validates values.
    cli: Rc<Command>,
}

impl Setting {
    pub fn is_switch(&self) -> bool {
        matches!(self.arg.get_action(), ArgAction::SetTrue)
    }

    pub fn is_list(&self) -> bool {
        matches!(self.arg.get_action(), ArgAction::Append)
    }

    pub fn is_path(&self) -> bool {
        self.arg.get_value_hint() == ValueHint::AnyPath
    }

    pub fn is_hidden(&self) -> bool {
        self.arg.is_hide_set()
    }

    /// Whether it decides who may connect, or who may do what.
    pub fn is_of_security(&self) -> bool {
        let flags = WebLoginFlags::augment_args(AuthFlags::augment_args(TlsFlags::augment_args(
            Command::new("flags"),
        )));
        let name = self.name.as_str();
        MORE_OF_SECURITY.contains(&name)
            || flags
                .get_arguments()
                .any(|arg| arg.get_long() == Some(name))
    }

    /// Whether nobody may read the value in a log or on a screen. Files that hold secrets are named openly.
    pub fn is_secret(&self) -> bool {
        let has = |word| self.name.split('-').any(|part| part == word);
        let is_one = ["secret", "password", "passphrase", "token"]
            .into_iter()
            .any(has)
            || self.name.ends_with("-key");
        is_one && !self.is_path()
    }

    /// Why the flag does not take this value; none if it does.
    pub fn refusal(&self, value: &str) -> Option<String> {
        let flag = format!("--{}={value}", self.name);
        let error = Command::clone(&self.cli)
            .try_get_matches_from(["mainstay", "server", self.which.word(), &flag])
            .err()?;
        match error.kind() {
            ErrorKind::InvalidValue | ErrorKind::ValueValidation if value.trim().is_empty() => {
                Some("it is empty".into())
            }
            ErrorKind::InvalidValue => {
                let words: Vec<_> = self
                    .arg
                    .get_possible_values()
                    .iter()
                    .map(|known| known.get_name().to_owned())
                    .collect();
                Some(format!("it must be one of {}", words.join(", ")))
            }
            ErrorKind::ValueValidation => Some(plain(
                &error.source().map(ToString::to_string).unwrap_or_default(),
            )),
            // That other flags are missing does not matter here.
            _ => None,
        }
    }
}

/// What the libraries say of a value, for people who know the setting but no types.
fn plain(said: &str) -> String {
    if said.contains("invalid digit") {
        return NUMBER.into();
    }
    if said.contains("ByteSize") || said.contains("SI unit") {
        return "it must be a size, as 500MiB or 20GB".into();
    }
    match said
        .split_once(" is not in ")
        .and_then(|(_, range)| range.split_once("..="))
    {
        Some((least, most)) => format!("it must be {least} to {most}"),
        None => said.to_owned(),
    }
}

/// All settings, as one of the commands sees them.
pub struct Definitions(Vec<Setting>);

impl Definitions {
    pub fn of(cli: &Command, which: Which) -> Self {
        let (own, other) = (flags(cli, which), flags(cli, which.other()));
        let cli = Rc::new(cli.clone());
        let is_new = |(name, _): &(String, Arg)| own.iter().all(|(known, _)| known != name);
        let more = other
            .into_iter()
            .filter(is_new)
            .map(|(name, arg)| (name, arg, which.other()))
            .collect::<Vec<_>>();
        let all: Vec<_> = own
            .into_iter()
            .map(|(name, arg)| (name, arg, which))
            .chain(more)
            .collect();
        let shown: Vec<_> = all
            .iter()
            .filter(|(_, arg, _)| !arg.is_hide_set())
            .map(|(name, ..)| name.clone())
            .collect();
        let setting = |(name, arg, which): (String, Arg, Which)| Setting {
            key: key(&name, &shown),
            name,
            which,
            arg,
            cli: cli.clone(),
        };
        Self(all.into_iter().map(setting).collect())
    }

    pub fn iter(&self) -> impl Iterator<Item = &Setting> {
        self.0.iter()
    }

    pub fn find(&self, name: &str) -> Option<&Setting> {
        self.iter().find(|setting| setting.name == name)
    }

    /// The setting that somebody may have meant by this name.
    pub fn nearest(&self, name: &str) -> Option<&Setting> {
        let shown = || self.iter().filter(|setting| !setting.is_hidden());
        let is_of = |setting: &Setting, table| {
            setting
                .name
                .split('-')
                .next()
                .is_some_and(|first| strsim::jaro(first, table) >= ALIKE)
        };
        // As in a table `[server]` that somebody expected.
        if let Some((table, rest)) = name.split_once('-')
            && !shown().any(|setting| is_of(setting, table))
            && let Some(setting) = shown().find(|setting| setting.name == rest)
        {
            return Some(setting);
        }
        let alike = shown().map(|setting| (strsim::jaro(name, &setting.name), setting));
        let best = alike
            .filter(|(likeness, _)| *likeness >= ALIKE)
            .max_by(|(a, _), (b, _)| a.total_cmp(b));
        best.map(|(_, setting)| setting)
    }
}

/// The flags that are settings of a start command, by name.
fn flags(cli: &Command, which: Which) -> Vec<(String, Arg)> {
    let command = cli
        .find_subcommand("server")
        .and_then(|server| server.find_subcommand(which.word()));
    let own = command.into_iter().flat_map(Command::get_arguments);
    // Hidden ones that stand everywhere say nothing about a server.
    let everywhere = cli
        .get_arguments()
        .filter(|arg| arg.is_global_set() && !arg.is_hide_set());
    let named = own
        .chain(everywhere)
        .filter_map(|arg| Some((arg.get_long()?.to_owned(), arg.clone())));
    named
        .filter(|(name, _)| !NO_SETTINGS.contains(&name.as_str()))
        .collect()
}

/// Settings that begin with the same word stand in a table of that name, if there are two of them or more.
fn key(name: &str, all: &[String]) -> String {
    let Some((table, rest)) = name.split_once('-') else {
        return name.to_owned();
    };
    if table == DYNAMIC_TABLE {
        return name.to_owned();
    }
    let is_beside = |other: &&String| {
        other
            .split_once('-')
            .is_some_and(|(first, _)| first == table)
    };
    let is_table =
        all.iter().filter(is_beside).count() > 1 && !all.iter().any(|other| other == table);
    if is_table {
        format!("{table}.{rest}")
    } else {
        name.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn names_are_those_of_the_flags() {
        let all = Definitions::of(&Cli::command(), Which::Start);
        let key = |name: &str| all.find(name).map(|setting| setting.key.clone());
        assert_eq!(key("http-port").as_deref(), Some("http.port"));
        assert_eq!(key("data-dir").as_deref(), Some("data-dir"));
        // Of the other command, where a file may serve both.
        assert_eq!(
            all.find("port").map(|setting| setting.which),
            Some(Which::Dev)
        );
        assert_eq!(
            [key("config"), key("help"), key("output")],
            [None, None, None]
        );
    }

    #[test]
    fn what_was_meant_is_found() {
        let all = Definitions::of(&Cli::command(), Which::Start);
        let nearest = |name| all.nearest(name).map(|setting| setting.name.as_str());
        assert_eq!(nearest("data-directory"), Some("data-dir"));
        assert_eq!(nearest("http-prot"), Some("http-port"));
        assert_eq!(nearest("htpt-port"), Some("http-port"));
        assert_eq!(
            [nearest("server-data-dir"), nearest("server-listen")],
            [Some("data-dir"), Some("listen")]
        );
        assert_eq!(nearest("bin"), None);
    }

    #[test]
    fn values_are_judged_as_on_the_command_line() {
        let all = Definitions::of(&Cli::command(), Which::Start);
        let refusal = |name, value| all.find(name).expect("is a setting").refusal(value);
        assert_eq!(refusal("http-port", "7243"), None);
        assert_eq!(
            refusal("http-port", "70000").as_deref(),
            Some("it must be 0 to 65535")
        );
        assert_eq!(
            refusal("http-port", "seven").as_deref(),
            Some("it must be a whole number")
        );
        assert_eq!(refusal("data-dir", "").as_deref(), Some("it is empty"));
        assert_eq!(
            refusal("log-level", "loud").as_deref(),
            Some("it must be one of debug, info, warn, error, never")
        );
        assert_eq!(refusal("disk-budget", "500MiB"), None);
        assert_eq!(
            refusal("disk-budget", "much").as_deref(),
            Some("it must be a size, as 500MiB or 20GB")
        );
        // What it needs beside it is judged when everything is together.
        assert_eq!(refusal("node-name", "a"), None);
    }
}
