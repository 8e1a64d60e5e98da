//! `mainstay config check`: all that is wrong in a file, before a server meets it.

use std::ffi::OsString;
use std::path::Path;

use clap::Command;
use clap::error::ErrorKind;

use super::completed::{complete, settings};
use super::definitions::{Definitions, Which};
use super::file::{self, Mistake};
use super::layers::{Given, Layers, Origin};
use super::sources::Refused;
use crate::Failure;
use crate::processes::Variables;

/// Says what is wrong, and how many values are fine if nothing is.
pub fn run(cli: &Command, path: &Path) -> Result<String, Failure> {
    let name = path.display();
    match layers(cli, &file::read(path)?) {
        Ok(layers) => {
            let missing = together(cli, path, &layers)?.map(|missing| format!("\n{missing}")).unwrap_or_default();
            Ok(format!("{name} is fine; settings in it: {}{missing}", layers.given.len()))
        }
        Err(mistakes) => {
            let line = |mistake: &Mistake| format!("{name}, line {}: {}", mistake.line, mistake.what);
            Err(mistakes.iter().map(line).collect::<Vec<_>>().join("\nmainstay: "))
        }
    }
}

/// The values of a file, or all that is wrong with single ones.
pub fn layers(cli: &Command, content: &[u8]) -> Result<Layers, Vec<Mistake>> {
    let mut layers = Layers::default();
    let home = std::env::var("HOME").ok();
    layers.add_file(&Definitions::of(cli, Which::Start), file::entries(content)?, home.as_deref());
    let mistakes = mistakes(&layers);
    if mistakes.is_empty() { Ok(layers) } else { Err(mistakes) }
}

fn mistakes(layers: &Layers) -> Vec<Mistake> {
    let line = |origin: &Origin| if let Origin::File(line) = origin { *line } else { 0 };
    let all = layers.wrong.iter().chain(&layers.unknown);
    let mut all: Vec<_> = all.map(|remark| Mistake { line: line(&remark.origin), what: remark.what.clone() }).collect();
    all.sort_by_key(|mistake| mistake.line);
    all
}

/// Whether a server would start with the file. Returns what it needs besides, which may come from flags or variables.
fn together(cli: &Command, path: &Path, layers: &Layers) -> Result<Option<String>, Failure> {
    let definitions = Definitions::of(cli, Which::Start);
    let which = |given: &Given| definitions.find(&given.name).map(|setting| setting.which);
    let is_for_dev = layers.given.values().any(|given| which(given) == Some(Which::Dev));
    let which = if is_for_dev { Which::Dev } else { Which::Start };
    let mut arguments: Vec<OsString> = ["mainstay", "server", which.word(), "--config"].map(OsString::from).into();
    arguments.push(path.into());
    let completed = complete(cli, &arguments, &Variables::new())?;
    let given = completed.effective();
    let command = cli.find_subcommand("server").and_then(|server| server.find_subcommand(which.word()));
    let needed = command.into_iter().flat_map(Command::get_arguments).filter(|arg| arg.is_required_set());
    let needed = needed.filter_map(clap::Arg::get_long);
    let missing = needed.filter(|name| given.iter().any(|setting| setting.name == *name && setting.values.is_none()));
    let missing = missing.map(|name| OsString::from(format!("--{name}=…")));
    let arguments: Vec<_> = completed.arguments.iter().cloned().chain(missing).collect();
    match cli.clone().try_get_matches_from(arguments) {
        Ok(matches) => settings(&matches).transpose().map(|_| None).map_err(|wrong| completed.located(wrong)),
        Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => {
            let places = completed.places(&error.to_string());
            Ok(Some(Refused::Usage(error, places).into_sentence()))
        }
        Err(error) => Err(completed.located(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    fn check(text: &str) -> Result<String, Failure> {
        let file = tempfile::NamedTempFile::new().expect("there is room");
        std::fs::write(file.path(), text).expect("can be written");
        let named = |said: String| said.replace(&file.path().display().to_string(), "F");
        run(&Cli::command(), file.path()).map(named).map_err(named)
    }

    #[test]
    fn all_mistakes_are_named() {
        assert_eq!(check(""), Ok("F is fine; settings in it: 0".into()));
        assert_eq!(check("[http]\nport = 7243\n"), Ok("F is fine; settings in it: 1".into()));
        assert_eq!(check("port = 7233\nnamespace = ['a']\n"), Ok("F is fine; settings in it: 2".into()));
        let wanted = "F is fine; settings in it: 1\n\
                      a start also needs --peer-listen <ADDRESS:PORT> (--node-name is set in F, line 1)";
        assert_eq!(check("node-name = 'a'\n"), Ok(wanted.into()));
        let wanted = "F, line 1: data-directory is not a setting; did you mean data-dir?\n\
                      mainstay: F, line 3: http.port cannot be \"x\": it must be a whole number";
        assert_eq!(check("data-directory = 'd'\n[http]\nport = 'x'\n"), Err(wanted.into()));
        let wanted = "--replicas 4 is not 3 or 5: three survive the loss of one node, five of two (--replicas is set in F, line 1)";
        assert_eq!(check("replicas = 4\n"), Err(wanted.into()));
    }
}
