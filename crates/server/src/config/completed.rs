//! Completes a command line with the values of the configuration file and the variables. They are passed to clap as
//! additional flags, so all three sources are validated by the same rules.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{ArgMatches, Command, FromArgMatches};
use mainstay_api::close_rules;

use super::ConfigError;
use super::definitions::{DYNAMIC, Definitions, Setting, Which};
use super::file;
use super::layers::{Layers, Origin, Remark, SettingValue, dynamic_slot};
use super::variables;
use crate::global_flags::Global;
use crate::processes::Variables;
use crate::serve::flags::ServerCommand;
use crate::serve::settings::Settings;

/// The id that clap has for `--dynamic-config-value`.
const DYNAMIC_ID: &str = "dynamic_config_value";

/// A completed command line: everything that a server would start with.
pub struct EffectiveConfig {
    /// The definition of the command line.
    pub cli: Command,
    /// The typed arguments, and the flags that stand for the file and the variables.
    pub arguments: Vec<OsString>,
    /// The configuration file, if there is one.
    pub file: Option<PathBuf>,
    /// The file's bytes.
    pub content: Vec<u8>,
    /// The values of the file and the variables that no typed flag overrides, by [`SettingValue::slot`].
    given: BTreeMap<String, SettingValue>,
    /// Problems that do not stop the start.
    pub warnings: Vec<String>,
    /// Unknown names that resemble a security setting. They do not stop the start, since a newer release may know them.
    pub insecure: Vec<String>,
    /// Messages for the info log, about variables that have no effect.
    pub notes: Vec<String>,
}

/// The value of a setting that a server would start with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effective {
    /// The setting's name in the file, such as `http.port`.
    pub key: String,
    /// The flag's name without the leading dashes.
    pub name: String,
    /// `None` if the setting is not set and has no default.
    pub values: Option<Vec<String>>,
    pub origin: Origin,
    pub is_switch: bool,
    pub is_list: bool,
    pub is_secret: bool,
}

/// Completes a command line with the file that it or `MAINSTAY_CONFIG` names, and with the variables. The command line
/// of a command that starts no server stays as it is.
pub fn complete(
    cli: &Command,
    arguments: &[OsString],
    variables: &Variables,
) -> Result<EffectiveConfig, ConfigError> {
    let mut config = EffectiveConfig {
        cli: cli.clone(),
        arguments: arguments.to_vec(),
        file: None,
        content: Vec::new(),
        given: BTreeMap::new(),
        warnings: Vec::new(),
        insecure: Vec::new(),
        notes: Vec::new(),
    };
    // This first parse ignores errors, since required flags may still come from the file or the variables.
    let matches = lenient(cli, arguments);
    let Some((which, flags)) = matches.as_ref().and_then(start) else {
        return Ok(config);
    };

    // The file is read only once, since it may be a pipe.
    config.file = config_file(flags, variables);
    if let Some(path) = &config.file {
        config.content = file::read(path)?;
    }

    let file = config.file.as_deref();
    let definitions = Definitions::of(cli, which);
    let layers = layers(&definitions, file, &config.content, variables)?;

    // None of these stops a start. `unknown` has the names that are no setting, `insecure` those that resemble a
    // security setting, and `foreign` the variables that resemble none and may belong to other tools.
    let sentences = |remarks: &[Remark]| -> Vec<String> {
        remarks.iter().map(|remark| remark.sentence(file)).collect()
    };
    config.warnings = sentences(&layers.unknown);
    config.notes = sentences(&layers.foreign);
    config.insecure = sentences(&layers.insecure);

    config.given = without_overridden(layers.given, &definitions, flags);
    config.append_given(&definitions, which);
    Ok(config)
}

/// The configuration file that `--config` names, or else `MAINSTAY_CONFIG`.
fn config_file(flags: &ArgMatches, variables: &Variables) -> Option<PathBuf> {
    if let Some(path) = flags.get_one::<PathBuf>("config") {
        return Some(path.clone());
    }

    match variables.get(variables::CONFIG) {
        Some(Ok(path)) if !path.trim().is_empty() => Some(PathBuf::from(path)),
        _ => None,
    }
}

/// Removes the values of the file and the variables that typed flags override.
fn without_overridden(
    mut given: BTreeMap<String, SettingValue>,
    definitions: &Definitions,
    flags: &ArgMatches,
) -> BTreeMap<String, SettingValue> {
    given.retain(|_, value| {
        definitions
            .find(&value.name)
            .is_some_and(|setting| !is_overridden(flags, setting))
    });

    for pair in flags.get_many::<String>(DYNAMIC_ID).into_iter().flatten() {
        given.remove(&dynamic_slot(pair));
    }
    given
}

/// The remark on a value that only the other start command takes.
fn without_effect(setting: &Setting, origin: &Origin) -> Remark {
    let called = match origin {
        Origin::Variable(name) => name,
        _ => &setting.key,
    };

    Remark {
        origin: origin.clone(),
        what: format!(
            "{called} is a setting of `server {}` and has no effect here",
            setting.which.word()
        ),
    }
}

/// Parses as much of a command line as is valid. Returns `None` if it asks for the help or the version.
pub fn lenient(cli: &Command, arguments: &[OsString]) -> Option<ArgMatches> {
    cli.clone()
        .ignore_errors(true)
        .try_get_matches_from(arguments)
        .ok()
}

/// The start command of a parsed command line, and its flags. Returns `None` for any other command.
pub fn start(matches: &ArgMatches) -> Option<(Which, &ArgMatches)> {
    let ("server", server) = matches.subcommand()? else {
        return None;
    };
    let (word, flags) = server.subcommand()?;
    let which = [Which::Start, Which::Dev]
        .into_iter()
        .find(|which| which.word() == word)?;
    Some((which, flags))
}

/// Whether a typed flag replaces the setting as a whole. Values of the dynamic configuration are replaced key by key.
fn is_overridden(flags: &ArgMatches, setting: &Setting) -> bool {
    setting.name != DYNAMIC && source(flags, setting) == Some(ValueSource::CommandLine)
}

/// Where clap has got a flag's value from. Returns `None` if the flag has no value, or the command has no such flag.
fn source(flags: &ArgMatches, setting: &Setting) -> Option<ValueSource> {
    let id = setting.arg.get_id().as_str();
    flags.try_contains_id(id).ok()?;
    flags.value_source(id)
}

/// Reads the file's values and then the variables, which override them. It fails at the first invalid value.
fn layers(
    definitions: &Definitions,
    file: Option<&Path>,
    content: &[u8],
    variables: &Variables,
) -> Result<Layers, ConfigError> {
    let home = std::env::var("HOME")
        .ok()
        .filter(|home| home.starts_with('/'));

    let mut layers = Layers::default();
    if let Some(path) = file {
        let entries = file::entries(content).map_err(|mistakes| ConfigError::Syntax {
            path: path.into(),
            first: mistakes.into_iter().next(),
        })?;
        layers.add_file(definitions, entries, home.as_deref());
    }
    layers.add_variables(definitions, variables, home.as_deref());

    match layers.wrong.first() {
        Some(remark) => Err(ConfigError::InvalidValue {
            remark: remark.clone(),
            file: file.map(Path::to_path_buf),
        }),
        None => Ok(layers),
    }
}

/// The command-line arguments that give a setting this value.
fn as_arguments(setting: &Setting, given: &SettingValue) -> Vec<OsString> {
    // Logging reads `MAINSTAY_LOG_FILTER` itself, and only warns if it is invalid. As a flag it would stop the start.
    let is_read_elsewhere =
        matches!(&given.origin, Origin::Variable(name) if name == variables::LOG_FILTER);
    if is_read_elsewhere {
        return Vec::new();
    }

    let name = format!("--{}", setting.name);
    if setting.is_switch() {
        return given
            .values
            .iter()
            .filter(|value| *value == "true")
            .map(|_| OsString::from(&name))
            .collect();
    }

    given
        .values
        .iter()
        .map(|value| OsString::from(format!("{name}={value}")))
        .collect()
}

/// Builds a server's settings from a parsed command line. Returns `None` if it is no `server` command.
pub fn settings(matches: &ArgMatches) -> Option<Result<Settings, ConfigError>> {
    let server_matches = matches.subcommand_matches("server")?;
    let build = || {
        let command = ServerCommand::from_arg_matches(server_matches)?;
        let global = Global::from_arg_matches(matches)?;
        Settings::of(&global, command).map_err(ConfigError::from)
    };
    Some(build())
}

impl EffectiveConfig {
    /// Adds the values of the file and the variables to the arguments, as flags. A value that the command `which` does
    /// not take is reported instead.
    fn append_given(&mut self, definitions: &Definitions, which: Which) {
        let mut flags = Vec::new();
        for given in self.given.values() {
            let Some(setting) = definitions.find(&given.name) else {
                continue;
            };
            if setting.which == which {
                flags.extend(as_arguments(setting, given));
                continue;
            }

            // A variable gets only a note, since client commands have variables of the same names.
            let sentence = without_effect(setting, &given.origin).sentence(self.file.as_deref());
            if matches!(given.origin, Origin::Variable(_)) {
                self.notes.push(sentence);
            } else {
                self.warnings.push(sentence);
            }
        }

        // Arguments after `--` are not flags, so the new ones go before it.
        let end = self
            .arguments
            .iter()
            .position(|argument| argument == "--")
            .unwrap_or(self.arguments.len());
        self.arguments.splice(end..end, flags);
    }

    /// Parses the completed command line.
    pub fn parse(&self) -> Result<ArgMatches, clap::Error> {
        self.cli.clone().try_get_matches_from(&self.arguments)
    }

    /// Whether `-o json` was typed.
    pub fn wants_json(&self) -> bool {
        let output = lenient(&self.cli, &self.arguments)
            .and_then(|matches| matches.get_one::<String>("output").cloned());
        output.as_deref() == Some("json")
    }

    /// Adds to an error where the file or a variable has set the flags that it names. Errors speak of flags, which the
    /// operator may never have typed.
    pub fn located(&self, error: ConfigError) -> ConfigError {
        let places = self.places(&error.to_string());
        if places.is_empty() {
            error
        } else {
            ConfigError::Located {
                source: Box::new(error),
                places,
            }
        }
    }

    /// Says where the file or a variable has set each flag that `text` names. It is empty if all of them were typed.
    pub fn places(&self, text: &str) -> String {
        let is_in_flag_name = |c: char| c.is_ascii_alphanumeric() || c == '-';
        // A match must end where the flag does: `--ui` is not named by `--ui-port`.
        let is_named = |name: &str| {
            let flag = format!("--{name}");
            text.match_indices(&flag)
                .any(|(at, _)| !text[at + flag.len()..].starts_with(is_in_flag_name))
        };

        let place = |given: &SettingValue| {
            format!(
                "--{} is set in {}",
                given.name,
                given.origin.place(self.file.as_deref())
            )
        };

        let places: Vec<_> = self
            .given
            .values()
            .filter(|given| is_named(&given.name))
            .map(place)
            .collect();
        places.join("; ")
    }

    /// Every setting of the start command with its value and origin. Hidden settings are left out unless they are set.
    pub fn effective(&self) -> Vec<Effective> {
        let matches = lenient(&self.cli, &self.arguments);
        let Some((which, flags)) = matches.as_ref().and_then(start) else {
            return Vec::new();
        };

        let mut settings = Vec::new();
        for setting in Definitions::of(&self.cli, which)
            .iter()
            .filter(|setting| setting.which == which)
        {
            let raw_values = flags
                .try_get_raw(setting.arg.get_id().as_str())
                .ok()
                .flatten();
            let mut values = raw_values.map(|raw_values| {
                raw_values
                    .map(|value| value.to_string_lossy().into_owned())
                    .collect::<Vec<_>>()
            });
            // This flag is repeated for each KEY=JSON pair of the dynamic configuration, and each pair is listed by
            // itself.
            if setting.name == DYNAMIC {
                settings.extend(values.into_iter().flatten().map(|pair| self.dynamic(&pair)));
                continue;
            }

            // clap reports the appended flags as typed, so `given` has the true origin.
            let mut origin = match source(flags, setting) {
                Some(ValueSource::CommandLine) => Origin::Flag,
                _ => Origin::Default,
            };
            if let Some(given) = self.given.get(&setting.name) {
                origin = given.origin.clone();
                values = Some(given.values.clone());
            }

            if setting.is_hidden() && origin == Origin::Default {
                continue;
            }

            // The declared data of a namespace may have the secret of its close notices, or a URL that is one.
            let has_notice_secret = values.iter().flatten().any(|value| {
                value.contains(close_rules::SECRET) || value.contains(close_rules::URL)
            });
            settings.push(Effective {
                key: setting.key.clone(),
                name: setting.name.clone(),
                values,
                origin,
                is_switch: setting.is_switch(),
                is_list: setting.is_list(),
                is_secret: setting.is_secret() || has_notice_secret,
            });
        }
        settings
    }

    /// The effective setting for one `KEY=VALUE` of the dynamic configuration.
    fn dynamic(&self, pair: &str) -> Effective {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        let given = self.given.get(&dynamic_slot(pair));

        Effective {
            key: format!("dynamic.{key}"),
            name: DYNAMIC.into(),
            values: Some(vec![value.to_owned()]),
            origin: given.map_or(Origin::Flag, |given| given.origin.clone()),
            is_switch: false,
            is_list: false,
            is_secret: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    fn completed(line: &str, variables: &[(&str, &str)]) -> Result<EffectiveConfig, String> {
        let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let variables = variables
            .iter()
            .map(|(name, value)| ((*name).to_owned(), Ok((*value).to_owned())))
            .collect();
        complete(&Cli::command(), &arguments, &variables).map_err(|error| error.to_string())
    }

    fn line(completed: &EffectiveConfig) -> String {
        completed
            .arguments
            .iter()
            .map(|argument| argument.to_string_lossy())
            .collect::<Vec<_>>()
            .join(" ")
    }

    fn saved(text: &str) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().expect("there is room");
        std::fs::write(file.path(), text).expect("can be written");
        file
    }

    #[test]
    fn nothing_is_added_to_what_nobody_set() {
        for typed in [
            "mainstay server start-dev --port 1",
            "mainstay cluster status",
            "mainstay server start --help",
            "mainstay",
        ] {
            assert_eq!(line(&completed(typed, &[]).expect("is fine")), typed);
        }
        let status = completed("mainstay cluster status", &[("MAINSTAY_LOG_LEVEL", "x")])
            .expect("starts no server");
        assert_eq!(line(&status), "mainstay cluster status");
    }

    #[test]
    fn flags_come_last() {
        let file = saved(
            "data-dir = 'd'\nlisten = '127.0.0.1:1'\ninsecure = true\n[log]\nlevel = 'debug'\n[http]\nport = 5",
        );
        let typed = format!(
            "mainstay --log-level warn server start --config {} --listen 127.0.0.1:3",
            file.path().display()
        );
        let completed = completed(&typed, &[("MAINSTAY_HTTP_PORT", "6")]).expect("is fine");
        assert_eq!(
            line(&completed),
            format!("{typed} --data-dir=d --http-port=6 --insecure")
        );
        let effective = completed.effective();
        let of = |key: &str| {
            let found = effective
                .iter()
                .find(|setting| setting.key == key)
                .expect("is there");
            (
                found.values.clone().unwrap_or_default().join(" "),
                found.origin.clone(),
            )
        };
        assert_eq!(of("listen"), ("127.0.0.1:3".into(), Origin::Flag));
        assert_eq!(of("log.level"), ("warn".into(), Origin::Flag));
        assert_eq!(of("data-dir"), ("d".into(), Origin::File(1)));
        assert_eq!(
            of("http.port"),
            ("6".into(), Origin::Variable("MAINSTAY_HTTP_PORT".into()))
        );
        assert_eq!(of("replicas"), ("3".into(), Origin::Default));
    }

    #[test]
    fn values_of_the_dynamic_configuration_are_replaced_one_by_one() {
        let file =
            saved("[dynamic]\nlimit.blobSize.error = 7\nfrontend.WorkflowPauseEnabled = true");
        let typed = format!(
            "mainstay server start-dev --config {} --dynamic-config-value LIMIT.blobSize.error=9",
            file.path().display()
        );
        let completed = completed(&typed, &[]).expect("is fine");
        assert_eq!(
            line(&completed),
            format!("{typed} --dynamic-config-value=frontend.WorkflowPauseEnabled=true")
        );
    }

    #[test]
    fn sentences_about_flags_say_where_they_were_set() {
        let completed =
            completed("mainstay server start", &[("MAINSTAY_REPLICAS", "4")]).expect("is a number");
        let located = |what: &str| {
            let remark = Remark {
                origin: Origin::Flag,
                what: what.into(),
            };
            completed
                .located(ConfigError::InvalidValue { remark, file: None })
                .to_string()
        };
        assert_eq!(
            located("--replicas 4 is odd"),
            "--replicas 4 is odd (--replicas is set in MAINSTAY_REPLICAS)"
        );
        assert_eq!(located("--replicas-x, --shards"), "--replicas-x, --shards");
    }

    #[test]
    fn settings_of_the_other_command_have_no_effect() {
        let completed =
            completed("mainstay server start-dev", &[("MAINSTAY_DATA_DIR", "d")]).expect("is fine");
        assert_eq!(line(&completed), "mainstay server start-dev");
        assert_eq!(
            completed.notes,
            ["MAINSTAY_DATA_DIR is a setting of `server start` and has no effect here"]
        );
    }
}
