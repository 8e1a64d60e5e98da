//! The settings of a server: every flag of the two start commands, as clap defines it. A new flag therefore becomes a
//! setting of the file and of the environment without further code.
//!
//! A setting is named after its flag. In the file, a table may stand for the name's first word: `port` in the table
//! `[http]` is the same as `http-port` at the top.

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
    /// The name of the subcommand of `server`.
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

/// The flag that takes values of Temporal's dynamic configuration.
pub const DYNAMIC: &str = "dynamic-config-value";
/// The file's table for the values of the dynamic configuration.
pub const DYNAMIC_TABLE: &str = "dynamic";
/// Security settings besides the flags of TLS, authentication and single sign-on.
const OTHER_SECURITY_SETTINGS: [&str; 4] = [
    "insecure",
    "http-allowed-hosts",
    "nexus-ca",
    "ui-allowed-host",
];
/// What [`Setting::refusal`] says if a numeric flag gets a value that is no number.
pub const NUMBER: &str = "it must be a whole number";
/// Flags of the start commands that cannot be set in the file or the environment.
const NOT_SETTINGS: [&str; 3] = ["config", "help", "version"];
/// The Jaro similarity from which a setting is suggested for an unknown name.
const SIMILARITY_MIN: f64 = 0.8;

/// A flag of a start command, which the file and the environment can set too.
pub struct Setting {
    /// The flag's name without dashes.
    pub name: String,
    /// The setting's name in the file, such as `http.port`.
    pub key: String,
    /// The command that has the flag. If both have it, this is the one that [`Definitions::of`] was given.
    pub which: Which,
    pub arg: Arg,
    /// The definition of the whole command line, with which [`Self::refusal`] validates values.
    cli: Rc<Command>,
}

impl Setting {
    /// Whether the flag takes no value.
    pub fn is_switch(&self) -> bool {
        matches!(self.arg.get_action(), ArgAction::SetTrue)
    }

    /// Whether the flag can be repeated.
    pub fn is_list(&self) -> bool {
        matches!(self.arg.get_action(), ArgAction::Append)
    }

    pub fn is_path(&self) -> bool {
        self.arg.get_value_hint() == ValueHint::AnyPath
    }

    pub fn is_hidden(&self) -> bool {
        self.arg.is_hide_set()
    }

    /// Whether the setting decides who may connect, or who may do what.
    pub fn is_of_security(&self) -> bool {
        let flags = WebLoginFlags::augment_args(AuthFlags::augment_args(TlsFlags::augment_args(
            Command::new("flags"),
        )));

        let name = self.name.as_str();
        OTHER_SECURITY_SETTINGS.contains(&name)
            || flags
                .get_arguments()
                .any(|arg| arg.get_long() == Some(name))
    }

    /// Whether the value must not appear in a log or on a screen. The path of a file with a secret is no secret.
    pub fn is_secret(&self) -> bool {
        let has = |word| self.name.split('-').any(|part| part == word);
        let has_secret_name = ["secret", "password", "passphrase", "token"]
            .into_iter()
            .any(has)
            || self.name.ends_with("-key");
        has_secret_name && !self.is_path()
    }

    /// Why the flag rejects this value, or `None` if it accepts it.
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
                let choices: Vec<_> = self
                    .arg
                    .get_possible_values()
                    .iter()
                    .map(|known| known.get_name().to_owned())
                    .collect();
                Some(format!("it must be one of {}", choices.join(", ")))
            }
            ErrorKind::ValueValidation => Some(reword(
                &error.source().map(ToString::to_string).unwrap_or_default(),
            )),
            // Other errors, such as missing flags, are not about this value.
            _ => None,
        }
    }
}

/// Rewords the message of a library's value parser for operators, who know the setting but not its Rust type.
fn reword(message: &str) -> String {
    if message.contains("invalid digit") {
        return NUMBER.into();
    }
    if message.contains("byte size") {
        return "it must be a size, as 500MiB or 20GB".into();
    }
    match message
        .split_once(" is not in ")
        .and_then(|(_, range)| range.split_once("..="))
    {
        Some((min, max)) => format!("it must be {min} to {max}"),
        None => message.to_owned(),
    }
}

/// All settings, from the point of view of one start command.
pub struct Definitions(Vec<Setting>);

impl Definitions {
    /// The settings of the command `which`, followed by those that only the other start command has.
    pub fn of(cli: &Command, which: Which) -> Self {
        let own_flags = flags(cli, which);
        let mut other_flags = flags(cli, which.other());
        other_flags.retain(|(name, _)| own_flags.iter().all(|(own_name, _)| own_name != name));

        // Hidden flags do not decide which settings are grouped in tables.
        let visible_names: Vec<String> = own_flags
            .iter()
            .chain(&other_flags)
            .filter(|(_, arg)| !arg.is_hide_set())
            .map(|(name, _)| name.clone())
            .collect();

        let cli = Rc::new(cli.clone());
        let mut settings = Vec::new();
        for (which, flags) in [(which, own_flags), (which.other(), other_flags)] {
            settings.extend(flags.into_iter().map(|(name, arg)| Setting {
                key: key(&name, &visible_names),
                name,
                which,
                arg,
                cli: Rc::clone(&cli),
            }));
        }
        Self(settings)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Setting> {
        self.0.iter()
    }

    /// Finds a setting by its flag's name.
    pub fn find(&self, name: &str) -> Option<&Setting> {
        self.iter().find(|setting| setting.name == name)
    }

    /// The setting that an unknown name was probably meant to be.
    pub fn nearest(&self, name: &str) -> Option<&Setting> {
        let visible = || self.iter().filter(|setting| !setting.is_hidden());
        let begins_like = |setting: &Setting, table| {
            setting
                .name
                .split('-')
                .next()
                .is_some_and(|first| strsim::jaro(first, table) >= SIMILARITY_MIN)
        };

        // The name may be a valid one inside an invented table, such as `[server]`.
        if let Some((table, rest)) = name.split_once('-')
            && !visible().any(|setting| begins_like(setting, table))
            && let Some(setting) = visible().find(|setting| setting.name == rest)
        {
            return Some(setting);
        }

        visible()
            .map(|setting| (strsim::jaro(name, &setting.name), setting))
            .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
            .max_by(|(a, _), (b, _)| a.total_cmp(b))
            .map(|(_, setting)| setting)
    }
}

/// The flags of a start command that are settings, each with its name.
fn flags(cli: &Command, which: Which) -> Vec<(String, Arg)> {
    let command = cli
        .find_subcommand("server")
        .and_then(|server| server.find_subcommand(which.word()));
    let own_flags = command.into_iter().flat_map(Command::get_arguments);
    // Hidden global flags exist for compatibility with `temporal`, and do not configure a server.
    let global_flags = cli
        .get_arguments()
        .filter(|arg| arg.is_global_set() && !arg.is_hide_set());

    own_flags
        .chain(global_flags)
        .filter_map(|arg| Some((arg.get_long()?.to_owned(), arg.clone())))
        .filter(|(name, _)| !NOT_SETTINGS.contains(&name.as_str()))
        .collect()
}

/// A setting's name in the file. Settings that share their first word are grouped in a table of that name, unless the
/// word is a setting itself.
fn key(name: &str, all_names: &[String]) -> String {
    let Some((table, rest)) = name.split_once('-') else {
        return name.to_owned();
    };
    if table == DYNAMIC_TABLE {
        return name.to_owned();
    }

    let shares_first_word = |other: &&String| {
        other
            .split_once('-')
            .is_some_and(|(first, _)| first == table)
    };
    let is_table = all_names.iter().filter(shares_first_word).count() > 1
        && !all_names.iter().any(|other| other == table);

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
