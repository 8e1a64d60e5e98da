//! The mutants as data: each file in `sim/mutants` has a table for each, in a subset of TOML with literal strings
//! of one line.
//!
//! ```toml
//! [one-attempt-too-many]
//! description = 'What a user or an operator would suffer.'
//! file = 'crates/engine/src/tasks/retry.rs'
//! original = 'attempt >= maximum'
//! replacement = 'attempt > maximum'
//! ```

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::Failure;

const FOLDER: &str = "sim/mutants";
const KEYS: [&str; 4] = ["description", "file", "original", "replacement"];

/// A deliberate mistake in production code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mutant {
    pub name: String,
    pub description: String,
    /// From the top of the repository.
    pub file: String,
    /// A whole expression, or a statement with its `;` that binds no name. It occurs once in the file.
    pub original: String,
    /// Empty for a statement that is forgotten.
    pub replacement: String,
}

/// All mutants of a checkout, in the order of their files' names.
pub fn read(top: &Path) -> Result<Vec<Mutant>, Failure> {
    let failed = |error| format!("{FOLDER}: {error}");
    let entries = fs::read_dir(top.join(FOLDER)).map_err(failed)?;
    let paths = entries.map(|entry| entry.map(|entry| entry.path())).collect::<Result<BTreeSet<_>, _>>();
    let mut mutants = Vec::new();
    for path in paths.map_err(failed)?.iter().filter(|path| path.extension().is_some_and(|it| it == "toml")) {
        let text = fs::read_to_string(path).map_err(failed)?;
        mutants.extend(parse(&text).map_err(|problem| format!("{}: {problem}", path.display()))?);
    }
    let mut names = BTreeSet::new();
    match mutants.iter().find(|mutant| !names.insert(mutant.name.clone())) {
        Some(twice) => Err(format!("{FOLDER}: two mutants are named {}", twice.name)),
        None => Ok(mutants),
    }
}

fn parse(text: &str) -> Result<Vec<Mutant>, Failure> {
    let mut lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut mutants = Vec::new();
    while let Some(line) = lines.next() {
        let name = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let name = name.filter(|name| !name.is_empty()).ok_or_else(|| format!("expected [NAME], found {line}"))?;
        let [description, file, original, replacement] = KEYS.map(|key| {
            let value = lines.next().and_then(|line| line.strip_prefix(key)?.strip_prefix(" = '")?.strip_suffix('\''));
            value.map(str::to_owned).ok_or_else(|| format!("{name}: expected {key} = '…'"))
        });
        mutants.push(Mutant {
            name: name.to_owned(),
            description: description?,
            file: file?,
            original: original?,
            replacement: replacement?,
        });
    }
    Ok(mutants)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str =
        "# Why.\n[a]\ndescription = 'Lost.'\nfile = 'a.rs'\noriginal = 'x = \"y\";'\nreplacement = ''\n\n";

    #[test]
    fn tables_are_read_literally() {
        let mutants = parse(&[TABLE, &TABLE.replace("[a]", "[b]")].concat()).expect("parsed");
        let [first, second] = &mutants[..] else { panic!("{mutants:?}") };
        assert_eq!([&first.name, &first.description, &first.file], ["a", "Lost.", "a.rs"]);
        assert_eq!([&second.name, &second.original, &second.replacement], ["b", "x = \"y\";", ""]);
    }

    #[test]
    fn a_missing_name_or_key_is_refused() {
        assert!(parse(&TABLE.replace("[a]\n", "")).is_err_and(|problem| problem.contains("expected [NAME]")));
        assert!(parse(&TABLE.replace("file", "path")).is_err_and(|problem| problem.contains("a: expected file")));
    }
}
