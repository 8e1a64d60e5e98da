//! Where a running server's settings came from, to look there again. What can change while it runs does; the rest is
//! named in the log.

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

/// Settings that a running server takes over.
const LIVE: [&str; 5] = [
    "log-level",
    "log-format",
    "log-filter",
    "log-slow-ms",
    DYNAMIC,
];

/// File, variables and flags of a server.
pub struct Sources {
    typed: Vec<OsString>,
    variables: Variables,
    completed: EffectiveConfig,
    /// What the file held when it was last looked at, or why that could not be read.
    seen: Result<Vec<u8>, String>,
    /// What the server works with.
    in_use: Vec<Effective>,
}

/// A command line that cannot be obeyed.
pub enum CommandLineError {
    /// As clap says it, or a text that was asked for as by `--help`; and where flags were set that nobody typed.
    Usage(clap::Error, String),
    Config(ConfigError),
}

impl Sources {
    /// Reads a command line with the file that it names and with variables.
    pub fn read(
        cli: &Command,
        typed: Vec<OsString>,
        variables: Variables,
    ) -> Result<(ArgMatches, Self), CommandLineError> {
        let completed = complete(cli, &typed, &variables).map_err(CommandLineError::Config)?;
        let matches = completed.parse().map_err(|error| {
            let places = if error.use_stderr() {
                completed.places(&error.to_string())
            } else {
                String::new()
            };
            CommandLineError::Usage(error, places)
        })?;
        let seen = Ok(completed.content.clone());
        let in_use = completed.effective();
        Ok((
            matches,
            Self {
                typed,
                variables,
                completed,
                seen,
                in_use,
            },
        ))
    }

    /// Adds to a sentence that names flags where they were set, if nobody typed them.
    pub fn located(&self, error: ConfigError) -> ConfigError {
        self.completed.located(error)
    }
}

impl SettingsSource for Sources {
    fn log(&self) {
        self.completed
            .insecure
            .iter()
            .for_each(|error| tracing::error!(component = "settings", "{error}"));
        self.completed
            .warnings
            .iter()
            .for_each(|warning| tracing::warn!(component = "settings", "{warning}"));
        self.completed
            .notes
            .iter()
            .for_each(|note| tracing::info!(component = "settings", "{note}"));
    }

    fn log_all(&self) {
        // One line, since the log drops lines that repeat.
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

    fn again(&mut self, asked: bool, take_over: &dyn Fn(&Settings)) -> Result<bool, String> {
        // A pipe can be read once.
        let Some(path) = self
            .completed
            .file
            .as_ref()
            .filter(|path| !path.exists() || path.is_file())
        else {
            return Ok(false);
        };
        let now = file::read(path);
        let is_new = now != self.seen;
        if !is_new && !asked {
            return Ok(false);
        }
        self.seen = now.clone();
        now?;
        let read = Self::read(
            &self.completed.cli,
            self.typed.clone(),
            self.variables.clone(),
        );
        let (matches, new) = read.map_err(|error| ConfigError::from(error).to_string())?;
        let Some(settings) = settings(&matches) else {
            return Ok(false);
        };
        let settings = settings.map_err(|wrong| new.located(wrong).to_string())?;
        take_over(&settings);
        new.log();
        let changes = changes(&self.in_use, &new.in_use);
        changes.iter().for_each(Change::log);
        self.in_use.retain(|old| !LIVE.contains(&old.name.as_str()));
        self.in_use.extend(
            new.in_use
                .into_iter()
                .filter(|new| LIVE.contains(&new.name.as_str())),
        );
        self.completed = new.completed;
        Ok(is_new || !changes.is_empty())
    }
}

impl CommandLineError {
    /// Prints it; answers how the command ends.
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
                {
                    tip(cli, word)
                        .iter()
                        .for_each(|tip| tell(format_args!("\n{tip}")));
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

/// A setting whose value is another than that in use.
#[derive(Debug, PartialEq, Eq)]
struct Change {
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

fn changes(old: &[Effective], new: &[Effective]) -> Vec<Change> {
    let value = |all: &[Effective], key: &str| {
        all.iter()
            .find(|setting| setting.key == key)
            .and_then(|s| s.values.clone())
    };
    let gone = old
        .iter()
        .filter(|old| new.iter().all(|new| new.key != old.key));
    let mut changes = Vec::new();
    for setting in new.iter().chain(gone) {
        let (before, now) = (value(old, &setting.key), value(new, &setting.key));
        if before == now {
            continue;
        }
        let is_live = LIVE.contains(&setting.name.as_str());
        // Lines of the log would have a backslash before each double quote.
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
        let again = |sources: &mut Sources, asked| sources.again(asked, &|_| {});
        assert_eq!(
            (again(&mut sources, false), again(&mut sources, true)),
            (Ok(false), Ok(false))
        );
        save("[log]\nlevel = 'debug'\nformat = 'xml'\n");
        let wrong = again(&mut sources, false).expect_err("xml is no format");
        assert!(
            wrong.ends_with(
                "line 3: log.format cannot be \"xml\": it must be one of text, json, pretty"
            ),
            "{wrong}"
        );
        assert_eq!(again(&mut sources, false), Ok(false), "it is said once");
        assert_eq!(again(&mut sources, true), Err(wrong), "and to whoever asks");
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
