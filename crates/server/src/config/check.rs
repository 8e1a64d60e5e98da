//! `mainstay config check`: reports every mistake in a configuration file before a server starts with it.

use std::ffi::OsString;
use std::path::Path;

use clap::Command;
use clap::error::ErrorKind;

use super::ConfigError;
use super::completed::{Effective, EffectiveConfig, complete, settings};
use super::definitions::{Definitions, Which};
use super::file::{self, Mistake};
use super::layers::{Layers, Origin, SettingValue};
use super::named_files;
use crate::processes::Variables;
use crate::serve::addresses;
use crate::serve::dynamic_config::file::DynamicFile;

/// Checks a configuration file or a dynamic configuration file, and returns the report for a valid one.
///
/// Of `variables` only the names are checked, since the server may get other values.
pub fn run(cli: &Command, path: &Path, variables: &Variables) -> Result<String, ConfigError> {
    let name = path.display();
    let content = file::read(path)?;
    let findings = |mistakes, insecure| ConfigError::Findings {
        path: path.into(),
        mistakes,
        insecure,
    };

    if is_dynamic(path, &content) {
        let file =
            DynamicFile::parse(&content).map_err(|mistakes| findings(mistakes, Vec::new()))?;
        return Ok(format!(
            "{name} is a valid dynamic configuration file{}",
            file.report(&[]).text()
        ));
    }

    // A variable that looks like a misspelled security setting fails the check, as such a line of the file does.
    let mut variable_layers = Layers::default();
    variable_layers.add_variables(&Definitions::of(cli, Which::Start), variables, None);
    let insecure = variable_layers.insecure;

    match parse_file(cli, &content) {
        Ok(layers) if insecure.is_empty() => {
            let more = check_as_whole(cli, path, &layers)?;
            Ok(format!(
                "{name} is fine; settings in it: {}{more}",
                layers.given.len()
            ))
        }
        Ok(_) => Err(findings(Vec::new(), insecure)),
        Err(mistakes) => Err(findings(mistakes, insecure)),
    }
}

/// Whether a file is meant as Temporal's dynamic configuration.
pub fn is_dynamic(path: &Path, content: &[u8]) -> bool {
    let has_yaml_name = path.extension().is_some_and(|extension| {
        extension.eq_ignore_ascii_case("yaml") || extension.eq_ignore_ascii_case("yml")
    });

    // Valid TOML is a configuration file, unless it is empty and has the name of a YAML file.
    match file::entries(content) {
        Ok(entries) => has_yaml_name && entries.is_empty(),
        Err(_) => has_yaml_name || DynamicFile::parse(content).is_ok_and(|file| !file.is_empty()),
    }
}

/// Parses a configuration file and checks each value by itself. Unlike a start, it also rejects unknown names.
pub fn parse_file(cli: &Command, content: &[u8]) -> Result<Layers, Vec<Mistake>> {
    let mut layers = Layers::default();
    let home = std::env::var("HOME").ok();
    layers.add_file(
        &Definitions::of(cli, Which::Start),
        file::entries(content)?,
        home.as_deref(),
    );

    let mistakes = mistakes(&layers);
    if mistakes.is_empty() {
        Ok(layers)
    } else {
        Err(mistakes)
    }
}

/// The invalid values and the unknown names of a file, in the order of its lines.
fn mistakes(layers: &Layers) -> Vec<Mistake> {
    let remarks = layers
        .wrong
        .iter()
        .chain(&layers.unknown)
        .chain(&layers.insecure);
    let mut mistakes: Vec<_> = remarks
        .map(|remark| Mistake {
            line: match remark.origin {
                Origin::File(line) => line,
                _ => 0,
            },
            what: remark.what.clone(),
        })
        .collect();

    mistakes.sort_by_key(|mistake| mistake.line);
    mistakes
}

/// Checks that the file's settings fit together, and that the files which they name are valid.
///
/// Returns further lines of the report, each preceded by a newline: the flags that a start needs besides, and notes on
/// the named files.
fn check_as_whole(cli: &Command, path: &Path, layers: &Layers) -> Result<String, ConfigError> {
    let which = intended_command(cli, layers);
    let mut arguments: Vec<OsString> = ["mainstay", "server", which.word(), "--config"]
        .map(OsString::from)
        .into();
    arguments.push(path.into());
    let completed = complete(cli, &arguments, &Variables::new())?;

    let mut report = check_settings(cli, which, &completed)?;

    // `join` is checked separately: a file that all nodes share lacks each node's own flags, so the check above stops
    // early.
    let join_lists = layers
        .given
        .get("join")
        .into_iter()
        .flat_map(|given| &given.values);
    let peers = join_lists.flat_map(|list| list.split(','));
    if let Some(error) = addresses::unreachable_of(peers).into_iter().next() {
        return Err(completed.located(ConfigError::MalformedJoinAddress { reason: error }));
    }

    report += &named_files::check(&completed).map_err(|error| completed.located(error))?;
    Ok(report)
}

/// The command that a file is meant for: `start-dev` if it has a setting that only that command takes.
fn intended_command(cli: &Command, layers: &Layers) -> Which {
    let definitions = Definitions::of(cli, Which::Start);
    let is_dev_only = |given: &SettingValue| {
        definitions
            .find(&given.name)
            .is_some_and(|setting| setting.which == Which::Dev)
    };

    if layers.given.values().any(is_dev_only) {
        Which::Dev
    } else {
        Which::Start
    }
}

/// Builds the server's settings as a start does. If that needs further flags, returns a line that names them.
fn check_settings(
    cli: &Command,
    which: Which,
    completed: &EffectiveConfig,
) -> Result<String, ConfigError> {
    let placeholders = placeholders(cli, which, &completed.effective());
    let arguments = completed.arguments.iter().cloned().chain(placeholders);

    match cli.clone().try_get_matches_from(arguments) {
        Ok(matches) => match settings(&matches) {
            Some(Err(error)) => Err(completed.located(error)),
            Some(Ok(settings)) => {
                let mut report = String::new();
                for warning in &settings.declared.warnings {
                    report.push_str("\nwarning: ");
                    report.push_str(warning);
                }
                Ok(report)
            }
            None => Ok(String::new()),
        },
        Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => {
            let places = completed.places(&error.to_string());
            Ok(format!("\n{}", ConfigError::Usage { error, places }))
        }
        Err(error) => Err(completed.located(error.into())),
    }
}

/// Dummy values for the flags that every start requires and the file does not set, so that the rest can be checked.
fn placeholders(cli: &Command, which: Which, settings: &[Effective]) -> Vec<OsString> {
    let command = cli
        .find_subcommand("server")
        .and_then(|server| server.find_subcommand(which.word()));
    let is_unset = |name: &&str| {
        settings
            .iter()
            .any(|setting| setting.name == *name && setting.values.is_none())
    };

    command
        .into_iter()
        .flat_map(Command::get_arguments)
        .filter(|arg| arg.is_required_set())
        .filter_map(clap::Arg::get_long)
        .filter(is_unset)
        .map(|name| OsString::from(format!("--{name}=…")))
        .collect()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    fn check(text: &str) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().expect("there is room");
        std::fs::write(file.path(), text).expect("can be written");
        let named = |said: String| said.replace(&file.path().display().to_string(), "F");
        run(&Cli::command(), file.path(), &Variables::new())
            .map(named)
            .map_err(|error| named(error.to_string()))
    }

    #[test]
    fn dynamic_values_that_a_start_would_not_obey_are_named() {
        let text = "[dynamic]\nlimit.memoSize.error = ''\nhistory.maxInFlightUpdates = 1000000\nlimit.maxIDLength = 255\n";
        let report = check(text).expect("a server starts with it");
        let notes: Vec<_> = report.lines().skip(1).collect();

        assert_eq!(notes.len(), 2, "{report}");
        assert!(notes[0].contains("ignored: limit.memoSize.error must be"));
        assert!(notes[1].contains("history.maxInFlightUpdates: this limit can be at most"));
    }

    #[test]
    fn all_mistakes_are_named() {
        assert_eq!(check(""), Ok("F is fine; settings in it: 0".into()));
        assert_eq!(
            check("[http]\nport = 7243\n"),
            Ok("F is fine; settings in it: 1".into())
        );
        assert_eq!(
            check("port = 7233\nnamespace = ['a']\n"),
            Ok("F is fine; settings in it: 2".into())
        );
        let wanted = "F is fine; settings in it: 1\n\
                      a start also needs --peer-listen <ADDRESS:PORT> (--node-name is set in F, line 1)";
        assert_eq!(check("node-name = 'a'\n"), Ok(wanted.into()));
        let wanted = "F, line 1: data-directory is not a setting; did you mean data-dir?\n\
                      mainstay: F, line 3: http.port cannot be \"x\": it must be a whole number";
        assert_eq!(
            check("data-directory = 'd'\n[http]\nport = 'x'\n"),
            Err(wanted.into())
        );
        let wanted = "--replicas 4 is not 3 or 5: three survive the loss of one node, five of two (--replicas is set in F, line 1)";
        assert_eq!(check("replicas = 4\n"), Err(wanted.into()));
    }
}
