//! Settings from a file, variables and flags, and `mainstay config …`, which shows and checks them.
//!
//! Read first: `definitions.rs` for what can be set, then `completed.rs`.

mod check;
mod completed;
pub mod definitions;
mod error;
mod file;
mod layers;
mod mistakes;
mod named_files;
mod preflight;
mod sources;
mod text;
pub mod variables;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{Args, Command, Subcommand};

use crate::output::{print, tell};
use crate::processes::Variables;
use crate::serve::settings::Settings;
use definitions::Which;
pub use error::ConfigError;
pub use sources::{CommandLineError, Sources};
pub use variables::of_process;

#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Validates a configuration file and reports each error with its line. Exits with 1 if there is one. It also reads
    /// the files that it names, and says which values of a dynamic configuration file are obeyed.
    Check {
        /// The configuration file (TOML), or a dynamic configuration file (YAML).
        file: PathBuf,
    },
    /// Exits with 2 if `server start` would fail until somebody corrects its settings, the files that they name, or the
    /// data directory. It is for service managers, and passes whatever a retry may cure, such as a port in use.
    Preflight {
        /// The flags of `server start`, such as --config FILE.
        #[arg(
            value_name = "FLAGS",
            trailing_var_arg = true,
            allow_hyphen_values = true
        )]
        flags: Vec<OsString>,
    },
    /// Shows each setting that a server would start with, and where it comes from.
    Show(ShowFlags),
    /// Prints a configuration file with all settings and their defaults, for `server start --config FILE`.
    Example {
        /// Uses the settings of `server start-dev` instead of `server start`.
        #[arg(long)]
        dev: bool,
    },
}

/// Flags of `config show`.
#[derive(Debug, Args)]
pub struct ShowFlags {
    /// Uses the settings of `server start-dev` instead of `server start`.
    #[arg(long)]
    pub dev: bool,
    /// The flags of the start command, such as --config FILE.
    #[arg(
        value_name = "FLAGS",
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    pub flags: Vec<OsString>,
}

/// Names what is wrong with single values of a file.
pub fn check_content(cli: &Command, content: &[u8]) -> Result<(), String> {
    let said = |mistakes: Vec<file::Mistake>| {
        mistakes
            .into_iter()
            .map(|mistake| mistake.what)
            .collect::<Vec<_>>()
            .join("; ")
    };
    if check::is_dynamic(Path::new(""), content) {
        return Ok(());
    }
    check::layers(cli, content).map(drop).map_err(said)
}

/// What `config show -o json` prints for a single setting.
#[cfg(test)]
pub fn json_example(cli: &Command) -> String {
    let typed = ["mainstay", "server", "start-dev", "--port", "1"].map(OsString::from);
    let completed = completed::complete(cli, &typed, &Variables::new()).expect("is fine");
    text::json(&completed.effective()[..1], None)
}

/// A start command that was looked at and not carried out.
pub struct Inspection {
    /// What the server works with, or why it would not start.
    pub settings: Result<Settings, ConfigError>,
    pub file: Option<PathBuf>,
    /// Each setting and where it comes from, without secrets.
    pub lines: String,
    /// What is odd, and no reason not to start.
    pub warnings: Vec<String>,
}

/// Looks at a start command.
pub fn look(
    cli: &Command,
    typed: &[OsString],
    variables: &Variables,
) -> Result<Inspection, ConfigError> {
    let completed = completed::complete(cli, typed, variables)?;
    let lines = text::lines(&completed.effective(), completed.file.as_deref());
    let settings = match completed.parse() {
        Ok(matches) => completed::settings(&matches).unwrap_or(Err(ConfigError::NotAStartCommand)),
        Err(error) => Err(ConfigError::Usage {
            error,
            places: String::new(),
        }),
    };
    let settings = settings.map_err(|wrong| completed.located(wrong));
    Ok(Inspection {
        settings,
        file: completed.file,
        lines,
        warnings: [completed.insecure, completed.warnings].concat(),
    })
}

/// Does what one of the commands says; `typed` is the whole command line.
pub fn run(cli: &Command, command: &ConfigCommand, typed: &[OsString]) -> Result<(), ConfigError> {
    let text = match command {
        ConfigCommand::Check { file } => check::run(cli, file, &of_process())? + "\n",
        ConfigCommand::Example { dev } => {
            text::example(cli, if *dev { Which::Dev } else { Which::Start })
        }
        ConfigCommand::Preflight { flags } => return preflight::run(cli, flags),
        ConfigCommand::Show(_) => return show(cli, typed),
    };
    print(&text);
    Ok(())
}

fn show(cli: &Command, typed: &[OsString]) -> Result<(), ConfigError> {
    let completed = completed::complete(cli, &as_start(typed), &of_process())?;
    let problem = completed.parse().err();
    if let Some(error) = problem
        .as_ref()
        .filter(|error| error.kind() != ErrorKind::MissingRequiredArgument)
    {
        error.exit();
    }
    let (settings, file) = (completed.effective(), completed.file.as_deref());
    print(&if completed.wants_json() {
        text::json(&settings, file) + "\n"
    } else {
        text::lines(&settings, file)
    });
    completed
        .insecure
        .iter()
        .chain(&completed.warnings)
        .for_each(|warning| tell(format_args!("mainstay: {warning}")));
    // What is missing may be on the command line of the real start.
    let missing = problem.map(|error| {
        completed.located(ConfigError::Usage {
            error,
            places: String::new(),
        })
    });
    missing
        .iter()
        .for_each(|missing| tell(format_args!("mainstay: {missing}")));
    Ok(())
}

/// `config show FLAGS` as the start command that it asks about.
fn as_start(typed: &[OsString]) -> Vec<OsString> {
    let is_dev = typed.iter().any(|argument| argument == "--dev");
    let which = if is_dev { Which::Dev } else { Which::Start };
    let at = typed
        .windows(2)
        .position(|pair| pair[0] == "config" && pair[1] == "show");
    let words = ["server", which.word()].map(OsString::from);
    let replaced = |(index, argument): (usize, &OsString)| match at {
        Some(at) if index == at || index == at + 1 => words[index - at].clone(),
        _ => argument.clone(),
    };
    typed
        .iter()
        .enumerate()
        .map(replaced)
        .filter(|argument| argument != "--dev")
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn show_asks_as_a_start() {
        let start = |line: &str| {
            let typed: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            as_start(&typed)
                .join(std::ffi::OsStr::new(" "))
                .into_string()
                .expect("is UTF-8")
        };
        assert_eq!(
            start("mainstay -o json config show --config f"),
            "mainstay -o json server start --config f"
        );
        assert_eq!(
            start("m config show --port 1 --dev"),
            "m server start-dev --port 1"
        );
    }
}
