//! The mutants as data: each file in `sim/mutants` has a table for each, in a subset of TOML with strings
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
use std::fmt;
use std::fs;
use std::path::Path;

use crate::Failure;

const FOLDER: &str = "sim/mutants";
const KEYS: [&str; 4] = ["description", "file", "original", "replacement"];

/// A deliberate mistake in production code.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mutant {
    pub name: String,
    pub description: String,
    /// From the top of the repository.
    pub file: String,
    /// A whole expression, or a statement with its `;` that binds no name.
    pub original: String,
    /// Empty for a statement that is forgotten.
    pub replacement: String,
    /// Which occurrence of the original is meant, from 1. Without it there must be one.
    pub occurrence: Option<usize>,
    /// In a sample that was played: its class, perhaps with a colon and a reason.
    pub result: String,
}

impl fmt::Display for Mutant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "[{}]", self.name)?;
        for (key, value) in KEYS.iter().zip([
            &self.description,
            &self.file,
            &self.original,
            &self.replacement,
        ]) {
            writeln!(f, "{key} = {value:?}")?;
        }
        self.occurrence
            .iter()
            .try_for_each(|occurrence| writeln!(f, "occurrence = \"{occurrence}\""))?;
        writeln!(f, "result = {:?}", self.result)
    }
}

/// All mutants of a checkout, in the order of their files' names.
pub fn read(top: &Path) -> Result<Vec<Mutant>, Failure> {
    let failed = |error| format!("{FOLDER}: {error}");
    let entries = fs::read_dir(top.join(FOLDER)).map_err(failed)?;
    let paths = entries
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<BTreeSet<_>, _>>();
    let mut mutants = Vec::new();
    for path in paths
        .map_err(failed)?
        .iter()
        .filter(|path| path.extension().is_some_and(|it| it == "toml"))
    {
        let text = fs::read_to_string(path).map_err(failed)?;
        mutants.extend(parse(&text).map_err(|problem| format!("{}: {problem}", path.display()))?);
    }
    let mut names = BTreeSet::new();
    match mutants
        .iter()
        .find(|mutant| !names.insert(mutant.name.clone()))
    {
        Some(twice) => Err(format!("{FOLDER}: two mutants are named {}", twice.name)),
        None => Ok(mutants),
    }
}

/// Of `key = 'literal'` or `key = "escaped"`.
fn value(line: &str, key: &str) -> Option<String> {
    let quoted = line.strip_prefix(key)?.strip_prefix(" = ")?;
    let inside = |quote| quoted.strip_prefix(quote)?.strip_suffix(quote);
    let unescape = |text: &str| {
        let parts = text
            .split("\\\\")
            .map(|part| part.replace("\\n", "\n").replace("\\\"", "\""));
        parts.collect::<Vec<_>>().join("\\")
    };
    inside('\'')
        .map(str::to_owned)
        .or_else(|| inside('"').map(unescape))
}

pub fn parse(text: &str) -> Result<Vec<Mutant>, Failure> {
    let mut lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .peekable();
    let mut mutants = Vec::new();
    while let Some(line) = lines.next() {
        let name = line
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        let name = name
            .filter(|name| !name.is_empty())
            .ok_or_else(|| format!("expected [NAME], found {line}"))?;
        let [description, file, original, replacement] = KEYS.map(|key| {
            lines
                .next()
                .and_then(|line| value(line, key))
                .ok_or_else(|| format!("{name}: expected {key} = '…', alone on its line"))
        });
        let [occurrence, result] = ["occurrence", "result"].map(|key| {
            lines
                .next_if(|line| value(line, key).is_some())
                .and_then(|line| value(line, key))
        });
        let occurrence = occurrence.map(|text| {
            text.parse()
                .map_err(|_| format!("{name}: occurrence must be a number"))
        });
        mutants.push(Mutant {
            name: name.to_owned(),
            description: description?,
            file: file?,
            original: original?,
            replacement: replacement?,
            occurrence: occurrence.transpose()?,
            result: result.unwrap_or_default(),
        });
    }
    Ok(mutants)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "# Why.\n[a]\ndescription = 'Lost.'\nfile = 'a.rs'\noriginal = 'x = \"y\";'\nreplacement = ''\n\n";

    #[test]
    fn tables_are_read_literally() {
        let mutants = parse(&[TABLE, &TABLE.replace("[a]", "[b]")].concat()).expect("parsed");
        let [first, second] = &mutants[..] else {
            panic!("{mutants:?}")
        };
        assert_eq!(
            [&first.name, &first.description, &first.file],
            ["a", "Lost.", "a.rs"]
        );
        assert_eq!(
            [&second.name, &second.original, &second.replacement],
            ["b", "x = \"y\";", ""]
        );
    }

    #[test]
    fn tables_are_read_as_they_were_written() {
        let original = "f('\\n',\n  \"\\\\\")".into();
        let mutant = Mutant {
            name: "a".into(),
            original,
            occurrence: Some(2),
            result: "found".into(),
            ..Mutant::default()
        };
        assert_eq!(parse(&mutant.to_string()), Ok(vec![mutant]));
    }

    #[test]
    fn a_missing_name_or_key_is_refused() {
        assert!(
            parse(&TABLE.replace("[a]\n", ""))
                .is_err_and(|problem| problem.contains("expected [NAME]"))
        );
        assert!(
            parse(&TABLE.replace("file", "path"))
                .is_err_and(|problem| problem.contains("a: expected file"))
        );
    }
}
