//! The mutants as data: each file in `sim/mutants` has a table for each.
//!
//! ```toml
//! [one-attempt-too-many]
//! description = 'What a user or an operator would suffer.'
//! file = 'crates/engine/src/tasks/retry.rs'
//! original = 'attempt >= maximum'
//! replacement = 'attempt > maximum'
//! ```
//!
//! Those in `sim/mutants/aimed` also have the keys of an [`Aim`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use toml::Spanned;

use crate::Failure;

const FOLDERS: [&str; 2] = ["sim/mutants", "sim/mutants/aimed"];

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
    pub aim: Option<Aim>,
}

/// The invariant that must find a mutant, and the runs in which it does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Aim {
    pub invariant: String,
    /// The simulator's arguments, in which `{seed}` stands for each seed in turn.
    pub play: String,
    /// The first seed.
    pub seed: u64,
    /// The distance between two seeds.
    pub step: u64,
}

impl fmt::Display for Mutant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "[{}]", self.name)?;
        if let Some(occurrence) = self.occurrence {
            writeln!(f, "occurrence = {occurrence}")?;
        }

        for (key, text) in [
            ("description", &self.description),
            ("file", &self.file),
            ("original", &self.original),
            ("replacement", &self.replacement),
            ("result", &self.result),
        ] {
            writeln!(f, "{key} = {}", toml::Value::from(text.as_str()))?;
        }
        Ok(())
    }
}

/// All hand-made mutants of a checkout, in the order of their files' names.
pub fn read(top: &Path) -> Result<Vec<Mutant>, Failure> {
    let mut mutants = Vec::new();
    for folder in FOLDERS {
        for path in files_in(&top.join(folder), "toml")? {
            mutants.extend(read_file(&path)?);
        }
    }

    let mut names = BTreeSet::new();
    match mutants.iter().find(|mutant| !names.insert(&mutant.name)) {
        Some(twice) => Err(format!("two mutants are named {}", twice.name)),
        None => Ok(mutants),
    }
}

pub fn read_file(path: &Path) -> Result<Vec<Mutant>, Failure> {
    let text = fs::read_to_string(path).map_err(|error| error.to_string());
    text.and_then(|text| parse(&text))
        .map_err(|problem| format!("{}: {problem}", path.display()))
}

/// The files of a folder that have this extension, by name.
pub fn files_in(folder: &Path, extension: &str) -> Result<BTreeSet<PathBuf>, Failure> {
    let failed = |error| format!("{}: {error}", folder.display());

    let mut files = BTreeSet::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.extension().is_some_and(|own| own == extension) {
            files.insert(path);
        }
    }
    Ok(files)
}

/// Reads the tables of one file, in the order in which they are written.
pub fn parse(text: &str) -> Result<Vec<Mutant>, Failure> {
    let tables: BTreeMap<Spanned<String>, Table> =
        toml::from_str(text).map_err(|error| error.to_string())?;

    let mut tables = Vec::from_iter(tables);
    tables.sort_by_key(|(name, _)| name.span().start);
    tables
        .into_iter()
        .map(|(name, table)| table.into_mutant(name.into_inner()))
        .collect()
}

/// The keys of one mutant, as they are written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    description: String,
    file: String,
    original: String,
    replacement: String,
    occurrence: Option<usize>,
    #[serde(default)]
    result: String,
    invariant: Option<String>,
    play: Option<String>,
    seed: Option<u64>,
    step: Option<u64>,
}

impl Table {
    fn into_mutant(self, name: String) -> Result<Mutant, Failure> {
        let has_seeds = self.seed.is_some() || self.step.is_some();
        let aim = match (self.invariant, self.play) {
            (Some(invariant), Some(play)) => Some(Aim {
                invariant,
                play,
                seed: self.seed.unwrap_or(1),
                step: self.step.unwrap_or(1),
            }),
            (None, None) if !has_seeds => None,
            _ => return Err(format!("{name}: an aim needs both `invariant` and `play`")),
        };

        Ok(Mutant {
            name,
            description: self.description,
            file: self.file,
            original: self.original,
            replacement: self.replacement,
            occurrence: self.occurrence,
            result: self.result,
            aim,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "# Why.\n[a]\ndescription = 'Lost.'\nfile = 'a.rs'\noriginal = 'x = \"y\";'\nreplacement = ''\n\n";

    #[test]
    fn tables_are_read_literally_and_in_their_order() {
        let mutants = parse(&[TABLE, &TABLE.replace("[a]", "[B]")].concat()).expect("parsed");
        let [first, second] = &mutants[..] else {
            panic!("{mutants:?}")
        };
        assert_eq!(
            [&first.name, &first.description, &first.file],
            ["a", "Lost.", "a.rs"]
        );
        assert_eq!(
            [&second.name, &second.original, &second.replacement],
            ["B", "x = \"y\";", ""]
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
    fn an_aim_begins_with_the_first_seed_unless_it_names_one() {
        let aimed = format!("{TABLE}invariant = 'never-early'\nplay = 'replay {{seed}}'\n");
        let aim = |text: &str| parse(text).expect("parsed").remove(0).aim.expect("aimed");

        assert_eq!(aim(&aimed).invariant, "never-early");
        assert_eq!(aim(&aimed).seed, 1);
        assert_eq!(aim(&format!("{aimed}seed = 7")).seed, 7);
    }

    #[test]
    fn a_missing_name_or_key_is_refused() {
        for (text, expected) in [
            (format!("{TABLE}sead = 7"), "unknown field `sead`"),
            (format!("{TABLE}seed = 7"), "a: an aim needs both"),
            (TABLE.replace("[a]\n", ""), "invalid type: string"),
            (TABLE.replace("file = 'a.rs'", ""), "missing field `file`"),
        ] {
            let problem = parse(&text).expect_err("refused");
            assert!(problem.contains(expected), "{problem}");
        }
    }
}
