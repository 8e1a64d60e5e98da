//! `mainstay config check`: all that is wrong in a file, before a server meets it.

use std::ffi::OsString;
use std::path::Path;

use clap::Command;
use clap::error::ErrorKind;

use super::ConfigError;
use super::completed::{complete, settings};
use super::definitions::{Definitions, Which};
use super::file::{self, Mistake};
use super::layers::{Layers, Origin, SettingValue};
use super::named_files;
use crate::processes::Variables;
use crate::serve::addresses;
use crate::serve::dynamic_config::file::DynamicFile;

/// Says what is wrong, and how many values are fine if nothing is. Of `variables` only the names count: the server may
/// get other values.
pub fn run(cli: &Command, path: &Path, variables: &Variables) -> Result<String, ConfigError> {
    let name = path.display();
    let content = file::read(path).map_err(ConfigError::serve)?;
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
    let mut of_variables = Layers::default();
    of_variables.add_variables(&Definitions::of(cli, Which::Start), variables, None);
    let insecure = of_variables.insecure;
    match layers(cli, &content) {
        Ok(layers) if insecure.is_empty() => {
            let more = together(cli, path, &layers)?;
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
    let is_named_so = path
        .extension()
        .is_some_and(|it| it.eq_ignore_ascii_case("yaml") || it.eq_ignore_ascii_case("yml"));
    match file::entries(content) {
        Ok(entries) => is_named_so && entries.is_empty(),
        Err(_) => is_named_so || DynamicFile::parse(content).is_ok_and(|file| !file.is_empty()),
    }
}

/// The values of a file, or all that is wrong with single ones.
pub fn layers(cli: &Command, content: &[u8]) -> Result<Layers, Vec<Mistake>> {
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

fn mistakes(layers: &Layers) -> Vec<Mistake> {
    let line = |origin: &Origin| {
        if let Origin::File(line) = origin {
            *line
        } else {
            0
        }
    };
    let all = layers
        .wrong
        .iter()
        .chain(&layers.unknown)
        .chain(&layers.insecure);
    let mut all: Vec<_> = all
        .map(|remark| Mistake {
            line: line(&remark.origin),
            what: remark.what.clone(),
        })
        .collect();
    all.sort_by_key(|mistake| mistake.line);
    all
}

/// Whether a server would start with the file. Returns further lines, each beginning with a new line: what it needs
/// besides, which may come from flags or variables, and what there is to say about the files that it names.
fn together(cli: &Command, path: &Path, layers: &Layers) -> Result<String, ConfigError> {
    let definitions = Definitions::of(cli, Which::Start);
    let which = |given: &SettingValue| definitions.find(&given.name).map(|setting| setting.which);
    let is_for_dev = layers
        .given
        .values()
        .any(|given| which(given) == Some(Which::Dev));
    let which = if is_for_dev { Which::Dev } else { Which::Start };
    let mut arguments: Vec<OsString> = ["mainstay", "server", which.word(), "--config"]
        .map(OsString::from)
        .into();
    arguments.push(path.into());
    let completed = complete(cli, &arguments, &Variables::new())?;
    let given = completed.effective();
    let command = cli
        .find_subcommand("server")
        .and_then(|server| server.find_subcommand(which.word()));
    let needed = command
        .into_iter()
        .flat_map(Command::get_arguments)
        .filter(|arg| arg.is_required_set());
    let needed = needed.filter_map(clap::Arg::get_long);
    let missing = needed.filter(|name| {
        given
            .iter()
            .any(|setting| setting.name == *name && setting.values.is_none())
    });
    let missing = missing.map(|name| OsString::from(format!("--{name}=…")));
    let arguments: Vec<_> = completed.arguments.iter().cloned().chain(missing).collect();
    let needs = match cli.clone().try_get_matches_from(arguments) {
        Ok(matches) => settings(&matches)
            .transpose()
            .map(|_| String::new())
            .map_err(|wrong| completed.located(wrong))?,
        Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => {
            let places = completed.places(&error.to_string());
            format!("\n{}", ConfigError::Usage { error, places })
        }
        Err(error) => return Err(completed.located(error.into())),
    };
    // These are checked also in a file that the nodes of a cluster share, which lacks what is each node's own.
    let join = layers
        .given
        .get("join")
        .into_iter()
        .flat_map(|given| &given.values);
    if let Some(wrong) = addresses::unreachable_of(join.flat_map(|list| list.split(',')))
        .into_iter()
        .next()
    {
        return Err(completed.located(ConfigError::serve(wrong)));
    }
    Ok(needs + &named_files::check(&completed).map_err(|wrong| completed.located(wrong))?)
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
