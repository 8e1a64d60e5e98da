//! The sources of a running server's settings, kept so that the file can be reloaded. A reload applies the settings
//! that can change while the server runs, and logs which others need a restart.

use std::error::Error;
use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue};
use clap::{ArgMatches, Command};

use super::ConfigError;
use super::completed::{Effective, EffectiveConfig, complete, settings};
use super::definitions::DYNAMIC;
use super::file;
use super::text::shown;
use crate::FAILED;
use crate::first_words::tip;
use crate::output::tell;
use crate::processes::Variables;
use crate::serve::reload::SettingsSource;
use crate::serve::settings::Settings;
use crate::serve::settings_file::SettingsFileError;

/// The settings that a reload applies without a restart.
const LIVE: [&str; 5] = [
    "log-level",
    "log-format",
    "log-filter",
    "log-slow-ms",
    DYNAMIC,
];

/// The configuration file, the variables and the flags of a server.
pub struct Sources {
    /// The command line as it was typed.
    typed: Vec<OsString>,
    variables: Variables,
    completed: EffectiveConfig,
    /// The file's content when it was last read, or why that failed. A reload does nothing while this stays the same.
    last_read: Result<Vec<u8>, SettingsFileError>,
    /// The settings in effect: the [`LIVE`] ones of the latest reload, and the others of the start.
    in_use: Vec<Effective>,
}

/// Why a command line does not lead to a command.
pub enum CommandLineError {
    /// clap's error, or the text that `--help` or `--version` has requested. The string says where the file or a
    /// variable has set the flags that the error names.
    Usage(clap::Error, String),
    Config(ConfigError),
}

impl Sources {
    /// Completes a command line with its configuration file and the variables, and parses it.
    pub fn read(
        cli: &Command,
        typed: Vec<OsString>,
        variables: Variables,
    ) -> Result<(ArgMatches, Self), CommandLineError> {
        let completed = complete(cli, &typed, &variables).map_err(CommandLineError::Config)?;
        let matches = completed.parse().map_err(|error| {
            // The help text names every flag, and is no error.
            let places = if error.use_stderr() {
                completed.places(&error.to_string())
            } else {
                String::new()
            };
            CommandLineError::Usage(error, places)
        })?;

        let last_read = Ok(completed.content.clone());
        let in_use = completed.effective();
        Ok((
            matches,
            Self {
                typed,
                variables,
                completed,
                last_read,
                in_use,
            },
        ))
    }

    /// Adds to an error where the file or a variable has set the flags that it names.
    pub fn located(&self, error: ConfigError) -> ConfigError {
        self.completed.located(error)
    }
}

impl SettingsSource for Sources {
    fn log(&self) {
        for error in &self.completed.insecure {
            tracing::error!(component = "settings", "{error}");
        }
        for warning in &self.completed.warnings {
            tracing::warn!(component = "settings", "{warning}");
        }
        for note in &self.completed.notes {
            tracing::info!(component = "settings", "{note}");
        }
    }

    fn log_all(&self) {
        // All settings go into one line, since the log suppresses repeated lines of one call site.
        let line = |setting: &Effective| {
            format!(
                "{} = {}",
                setting.key,
                shown(setting, setting.values.as_deref())
            )
        };
        let all = self.in_use.iter().map(line).collect::<Vec<_>>().join(", ");

        // The log would put a backslash before each double quote.
        tracing::info!(component = "settings", "{}", all.replace('"', "'"));
    }

    /// Reloads the configuration file if it has changed, or if `is_requested` (SIGHUP). Passes the new settings to
    /// `take_over`, and logs each difference. Returns whether the file has changed or differs from the settings in use.
    fn again(
        &mut self,
        is_requested: bool,
        take_over: &dyn Fn(&Settings),
    ) -> Result<bool, Box<dyn Error>> {
        let Some(path) = &self.completed.file else {
            return Ok(false);
        };
        // A pipe cannot be read a second time.
        if path.exists() && !path.is_file() {
            return Ok(false);
        }

        let content = file::read(path);
        let has_changed = content != self.last_read;
        if !has_changed && !is_requested {
            return Ok(false);
        }
        // A failed read is remembered too, so that it is reported once and not at every check.
        self.last_read = content.clone();
        content?;

        let reloaded = Self::read(
            &self.completed.cli,
            self.typed.clone(),
            self.variables.clone(),
        );
        let (matches, new) = reloaded.map_err(ConfigError::from)?;
        let Some(settings) = settings(&matches) else {
            return Ok(false);
        };
        let settings = settings.map_err(|error| new.located(error))?;

        take_over(&settings);
        new.log();
        let changes = changes(&self.in_use, &new.in_use);
        for change in &changes {
            change.log();
        }

        // Only the `LIVE` settings change without a restart. The others keep their old values here, so that every later
        // reload reports the pending restart again.
        self.in_use.retain(|old| !LIVE.contains(&old.name.as_str()));
        self.in_use.extend(
            new.in_use
                .into_iter()
                .filter(|new| LIVE.contains(&new.name.as_str())),
        );
        self.completed = new.completed;
        Ok(has_changed || !changes.is_empty())
    }
}

impl CommandLineError {
    /// Prints the error, and returns the process's exit code.
    pub fn print(self, cli: &Command) -> ExitCode {
        match self {
            Self::Config(error) => {
                tell(format_args!("mainstay: {error}"));
                ExitCode::from(FAILED)
            }
            Self::Usage(error, places) => {
                // If the output is closed, there is nowhere to report it.
                let _ = error.print();

                if !places.is_empty() {
                    tell(format_args!("\n{places}"));
                }
                if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand)
                    && let Some(tip) = tip(cli, word)
                {
                    tell(format_args!("\n{tip}"));
                }

                ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(FAILED))
            }
        }
    }
}

/// For callers that report the error in one line, instead of printing clap's text.
impl From<CommandLineError> for ConfigError {
    fn from(error: CommandLineError) -> Self {
        match error {
            CommandLineError::Config(error) => error,
            CommandLineError::Usage(error, places) => Self::Usage { error, places },
        }
    }
}

/// A setting whose reloaded value differs from the one in effect.
#[derive(Debug, PartialEq, Eq)]
struct Change {
    /// Whether the new value is in effect already.
    is_live: bool,
    sentence: String,
}

impl Change {
    fn log(&self) {
        if self.is_live {
            tracing::info!(component = "settings", "{}", self.sentence);
        } else {
            tracing::warn!(component = "settings", "{}", self.sentence);
        }
    }
}

/// Describes each setting that differs between `old` and `new`, including dynamic values that were added or removed.
fn changes(old: &[Effective], new: &[Effective]) -> Vec<Change> {
    let value = |all: &[Effective], key: &str| {
        all.iter()
            .find(|setting| setting.key == key)
            .and_then(|setting| setting.values.clone())
    };
    let removed = old
        .iter()
        .filter(|old| new.iter().all(|new| new.key != old.key));

    let mut changes = Vec::new();
    for setting in new.iter().chain(removed) {
        let before = value(old, &setting.key);
        let now = value(new, &setting.key);
        if before == now {
            continue;
        }

        let is_live = LIVE.contains(&setting.name.as_str());
        // The log would put a backslash before each double quote.
        let [before, now] =
            [before, now].map(|values| shown(setting, values.as_deref()).replace('"', "'"));
        let key = &setting.key;
        let sentence = match (is_live, setting.is_secret) {
            (true, _) => format!("{key} is {now} now; it was {before}"),
            (false, true) => format!("{key} has changed; that needs a restart"),
            (false, false) => {
                format!("{key} is {before} until the next start, and {now} from then on")
            }
        };
        changes.push(Change { is_live, sentence });
    }

    changes
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::super::layers::Origin;
    use super::*;
    use crate::cli::Cli;

    fn setting(key: &str, value: Option<&str>) -> Effective {
        Effective {
            key: key.into(),
            name: key.replace('.', "-"),
            values: value.map(|value| vec![value.to_owned()]),
            origin: Origin::Default,
            is_switch: false,
            is_list: false,
            is_secret: key.contains("secret"),
        }
    }

    #[test]
    fn a_file_that_became_wrong_is_refused_whole() {
        let file = tempfile::NamedTempFile::new().expect("there is room");
        let save = |text: &str| std::fs::write(file.path(), text).expect("can be written");
        save("[log]\nlevel = 'info'\n");
        let typed = ["mainstay", "server", "start-dev", "--config"].map(OsString::from);
        let typed = typed.into_iter().chain([file.path().into()]).collect();
        let (_, mut sources) = Sources::read(&Cli::command(), typed, Variables::new())
            .ok()
            .expect("is fine");
        let again = |sources: &mut Sources, asked| {
            sources
                .again(asked, &|_| {})
                .map_err(|error| error.to_string())
        };
        assert_eq!(
            (again(&mut sources, false), again(&mut sources, true)),
            (Ok(false), Ok(false))
        );
        save("[log]\nlevel = 'debug'\nformat = 'xml'\n");
        let error = again(&mut sources, false).expect_err("xml is no format");
        assert!(
            error.ends_with(
                "line 3: log.format cannot be \"xml\": it must be one of text, json, pretty"
            ),
            "{error}"
        );
        assert_eq!(again(&mut sources, false), Ok(false), "it is said once");
        assert_eq!(again(&mut sources, true), Err(error), "and to whoever asks");
        save("[log]\nlevel = 'debug'\n[http]\nport = 1\n");
        assert_eq!(again(&mut sources, false), Ok(true));
        assert_eq!(
            again(&mut sources, true),
            Ok(true),
            "the port still waits for a restart"
        );
    }

    #[test]
    fn changes_say_when_they_count() {
        let old = [
            setting("log.level", None),
            setting("http.port", Some("1")),
            setting("a-secret", Some("x")),
            setting("b", None),
        ];
        let new = [
            setting("log.level", Some("debug")),
            setting("a-secret", Some("y")),
            setting("b", None),
        ];
        let said: Vec<_> = changes(&old, &new)
            .into_iter()
            .map(|change| change.sentence)
            .collect();
        assert_eq!(
            said,
            [
                "log.level is 'debug' now; it was not set",
                "a-secret has changed; that needs a restart",
                "http.port is 1 until the next start, and not set from then on",
            ]
        );
    }
}
