//! A command line, completed by what file and variables say: their values stand in front of clap as flags that nobody
//! typed, so all sources are judged by the same rules.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{ArgMatches, Command, FromArgMatches};

use super::ConfigError;
use super::definitions::{DYNAMIC, Definitions, Setting, Which};
use super::file;
use super::layers::{Layers, Origin, Remark, SettingValue, dynamic_slot};
use super::variables;
use crate::global_flags::Global;
use crate::processes::Variables;
use crate::serve::flags::ServerCommand;
use crate::serve::settings::Settings;

/// What a server would be started with.
pub struct EffectiveConfig {
    /// The definition of the command line.
    pub cli: Command,
    pub arguments: Vec<OsString>,
    pub file: Option<PathBuf>,
    /// What the file holds.
    pub content: Vec<u8>,
    /// What file and variables say, without what flags replace; by slot.
    given: BTreeMap<String, SettingValue>,
    /// What was odd and is no reason not to start.
    pub warnings: Vec<String>,
    /// Unknown names that resemble a security setting. A start goes on: a newer release may know them.
    pub insecure: Vec<String>,
    /// What is worth a line for those who wonder.
    pub notes: Vec<String>,
}

/// The value of a setting that a server would start with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effective {
    /// As the file has it.
    pub key: String,
    /// The flag without dashes.
    pub name: String,
    /// None if it has none, and the server does without it or finds its own.
    pub values: Option<Vec<String>>,
    pub origin: Origin,
    pub is_switch: bool,
    pub is_list: bool,
    pub is_secret: bool,
}

/// Completes a command line. Those that start no server stay as they are.
pub fn complete(
    cli: &Command,
    arguments: &[OsString],
    variables: &Variables,
) -> Result<EffectiveConfig, ConfigError> {
    let unchanged = EffectiveConfig {
        cli: cli.clone(),
        arguments: arguments.to_vec(),
        file: None,
        content: Vec::new(),
        given: BTreeMap::new(),
        warnings: Vec::new(),
        insecure: Vec::new(),
        notes: Vec::new(),
    };
    let matches = lenient(cli, arguments);
    let Some((which, flags)) = matches.as_ref().and_then(start) else {
        return Ok(unchanged);
    };
    let variable = variables
        .get(variables::CONFIG)
        .and_then(|value| value.as_ref().ok());
    let file = flags.get_one::<PathBuf>("config").cloned();
    let file = file.or_else(|| {
        variable
            .filter(|name| !name.trim().is_empty())
            .map(PathBuf::from)
    });
    let definitions = Definitions::of(cli, which);
    // It is read once: it may be a pipe.
    let content = file
        .as_deref()
        .map(file::read)
        .transpose()
        .map_err(ConfigError::serve)?
        .unwrap_or_default();
    let layers = layers(&definitions, file.as_deref(), &content, variables)?;
    let mut given = layers.given;
    given.retain(|_, given| {
        definitions
            .find(&given.name)
            .is_some_and(|setting| !is_typed(flags, setting))
    });
    for pair in flags.get_many::<String>(DYNAMIC_ID).into_iter().flatten() {
        given.remove(&dynamic_slot(pair));
    }
    let sentences = |remarks: &[Remark]| {
        remarks
            .iter()
            .map(|remark| remark.sentence(file.as_deref()))
            .collect::<Vec<_>>()
    };
    let (mut warnings, mut notes) = (sentences(&layers.unknown), sentences(&layers.foreign));
    let insecure = sentences(&layers.insecure);
    let mut more = Vec::new();
    for given in given.values() {
        let Some(setting) = definitions.find(&given.name) else {
            continue;
        };
        if setting.which == which {
            more.extend(typed(setting, given));
        } else {
            let called = if let Origin::Variable(name) = &given.origin {
                name
            } else {
                &setting.key
            };
            let what = format!(
                "{called} is a setting of `server {}` and has no effect here",
                setting.which.word()
            );
            let said = Remark {
                origin: given.origin.clone(),
                what,
            }
            .sentence(file.as_deref());
            // Client commands have variables of the same names.
            if matches!(given.origin, Origin::Variable(_)) {
                notes.push(said)
            } else {
                warnings.push(said)
            }
        }
    }
    // What stands behind `--` is no flag.
    let end = arguments
        .iter()
        .position(|argument| argument == "--")
        .unwrap_or(arguments.len());
    let arguments = [&arguments[..end], &more, &arguments[end..]].concat();
    Ok(EffectiveConfig {
        cli: unchanged.cli,
        arguments,
        file,
        content,
        given,
        warnings,
        insecure,
        notes,
    })
}

/// The name that clap has for the flag of the dynamic configuration.
const DYNAMIC_ID: &str = "dynamic_config_value";

/// What can be read of a command line, though flags may be missing or wrong; none if it asks for help.
pub fn lenient(cli: &Command, arguments: &[OsString]) -> Option<ArgMatches> {
    cli.clone()
        .ignore_errors(true)
        .try_get_matches_from(arguments)
        .ok()
}

/// The start command of a command line, and its flags.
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

fn is_typed(flags: &ArgMatches, setting: &Setting) -> bool {
    // Values of the dynamic configuration are replaced one by one.
    setting.name != DYNAMIC && source(flags, setting) == Some(ValueSource::CommandLine)
}

/// None if the command does not have the flag.
fn source(flags: &ArgMatches, setting: &Setting) -> Option<ValueSource> {
    let id = setting.arg.get_id().as_str();
    flags.try_contains_id(id).ok()?;
    flags.value_source(id)
}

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

/// A value as it would be typed.
fn typed(setting: &Setting, given: &SettingValue) -> Vec<OsString> {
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

/// The settings of a parsed command line; none if it starts no server.
pub fn settings(matches: &ArgMatches) -> Option<Result<Settings, ConfigError>> {
    let command = ServerCommand::from_arg_matches(matches.subcommand_matches("server")?);
    let both = command.and_then(|command| Ok((Global::from_arg_matches(matches)?, command)));
    Some(
        both.map_err(ConfigError::Flags)
            .and_then(|(global, command)| {
                Settings::of(&global, command).map_err(ConfigError::serve)
            }),
    )
}

impl EffectiveConfig {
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

    /// Adds to a sentence that names flags where they were set, if nobody typed them.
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

    /// Where the flags that a text names were set, without those that were typed.
    pub fn places(&self, text: &str) -> String {
        let is_part = |c: char| c.is_ascii_alphanumeric() || c == '-';
        let names = |name: &str| {
            let flag = format!("--{name}");
            text.match_indices(&flag)
                .any(|(at, _)| !text[at + flag.len()..].starts_with(is_part))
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
            .filter(|given| names(&given.name))
            .map(place)
            .collect();
        places.join("; ")
    }

    /// Every setting with its value. Hidden ones are left out unless they are given.
    pub fn effective(&self) -> Vec<Effective> {
        let matches = lenient(&self.cli, &self.arguments);
        let Some((which, flags)) = matches.as_ref().and_then(start) else {
            return Vec::new();
        };
        let mut all = Vec::new();
        for setting in Definitions::of(&self.cli, which)
            .iter()
            .filter(|setting| setting.which == which)
        {
            let raw = flags
                .try_get_raw(setting.arg.get_id().as_str())
                .ok()
                .flatten();
            let mut values = raw.map(|raw| {
                raw.map(|value| value.to_string_lossy().into_owned())
                    .collect::<Vec<_>>()
            });
            if setting.name == DYNAMIC {
                all.extend(values.into_iter().flatten().map(|pair| self.dynamic(&pair)));
                continue;
            }
            let mut origin = match source(flags, setting) {
                Some(ValueSource::CommandLine) => Origin::Flag,
                _ => Origin::Default,
            };
            if let Some(given) = self.given.get(&setting.name) {
                (origin, values) = (given.origin.clone(), Some(given.values.clone()));
            }
            if setting.is_hidden() && origin == Origin::Default {
                continue;
            }
            all.push(Effective {
                key: setting.key.clone(),
                name: setting.name.clone(),
                values,
                origin,
                is_switch: setting.is_switch(),
                is_list: setting.is_list(),
                is_secret: setting.is_secret(),
            });
        }
        all
    }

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
