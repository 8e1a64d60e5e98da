//! A server's settings from a file, variables and flags, and the `mainstay config` commands that show and check them.
//!
//! Flags override variables, and variables override the file. Read `definitions.rs` first, for what can be set, then
//! `completed.rs`, for how the three sources are combined.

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

/// Checks each value of a configuration file by itself, and returns the mistakes. A dynamic configuration
/// file always passes.
pub fn check_content(cli: &Command, content: &[u8]) -> Result<(), Vec<file::Mistake>> {
    if check::is_dynamic(Path::new(""), content) {
        return Ok(());
    }
    check::parse_file(cli, content).map(drop)
}

/// What `config show -o json` prints for a single setting.
#[cfg(test)]
pub fn json_example(cli: &Command) -> String {
    let typed = ["mainstay", "server", "start-dev", "--port", "1"].map(OsString::from);
    let completed = completed::complete(cli, &typed, &Variables::new()).expect("is fine");
    text::json(&completed.effective()[..1], None)
}

/// What a start command would do, found out without starting a server.
pub struct Inspection {
    /// The server's settings, or why it would not start.
    pub settings: Result<Settings, ConfigError>,
    /// The configuration file, if there is one.
    pub file: Option<PathBuf>,
    /// A line for each setting, with its origin. Secrets are hidden.
    pub lines: String,
    /// Problems that do not stop the start.
    pub warnings: Vec<String>,
}

/// Inspects the start command `typed`, as it would run with these variables. It fails if the file cannot be read, or if
/// the file or a variable is invalid by itself; other problems are in [`Inspection::settings`].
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
    // `located` adds where the file or a variable has set the flags that the error names.
    let settings = settings.map_err(|error| completed.located(error));

    Ok(Inspection {
        settings,
        file: completed.file,
        lines,
        warnings: [completed.insecure, completed.warnings].concat(),
    })
}

/// Runs a `mainstay config` command. `typed` is the whole command line.
pub fn run(cli: &Command, command: &ConfigCommand, typed: &[OsString]) -> Result<(), ConfigError> {
    match command {
        ConfigCommand::Check { file } => print(check::run(cli, file, &of_process())? + "\n"),
        ConfigCommand::Example { dev } => {
            let which = if *dev { Which::Dev } else { Which::Start };
            print(text::example(cli, which));
        }
        ConfigCommand::Preflight { flags } => preflight::run(cli, flags)?,
        ConfigCommand::Show(_) => show(cli, typed)?,
    }
    Ok(())
}

/// `mainstay config show`: prints the settings on stdout, and warnings on stderr.
fn show(cli: &Command, typed: &[OsString]) -> Result<(), ConfigError> {
    let completed = completed::complete(cli, &as_start(typed), &of_process())?;

    // A missing flag is only a warning, since the real start may have it on its command line.
    let missing_flag = match completed.parse() {
        Ok(_) => None,
        Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => Some(error),
        Err(error) => error.exit(),
    };

    let settings = completed.effective();
    let file = completed.file.as_deref();
    if completed.wants_json() {
        print(text::json(&settings, file) + "\n");
    } else {
        print(text::lines(&settings, file));
    }

    for warning in completed.insecure.iter().chain(&completed.warnings) {
        tell(format_args!("mainstay: {warning}"));
    }
    if let Some(error) = missing_flag {
        let missing = completed.located(ConfigError::Usage {
            error,
            places: String::new(),
        });
        tell(format_args!("mainstay: {missing}"));
    }
    Ok(())
}

/// Rewrites `config show FLAGS` as the start command that it asks about.
fn as_start(typed: &[OsString]) -> Vec<OsString> {
    let is_dev = typed.iter().any(|argument| argument == "--dev");
    let which = if is_dev { Which::Dev } else { Which::Start };

    let mut arguments = typed.to_vec();
    let command_at = typed
        .windows(2)
        .position(|pair| pair[0] == "config" && pair[1] == "show");
    if let Some(at) = command_at {
        arguments[at] = "server".into();
        arguments[at + 1] = which.word().into();
    }

    arguments.retain(|argument| argument != "--dev");
    arguments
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
