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
//!
//! Those in `sim/mutants/aimed` also have the keys of an [`Aim`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use crate::Failure;

const FOLDERS: [&str; 2] = ["sim/mutants", "sim/mutants/aimed"];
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

/// Of `'literal'` or `"escaped"`.
fn unquote(quoted: &str) -> Option<String> {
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

        let mut table = Table::default();
        while let Some(line) = lines.next_if(|line| !line.starts_with('[')) {
            let entry = line
                .split_once(" = ")
                .and_then(|(key, quoted)| Some((key, unquote(quoted)?)));
            let (key, value) =
                entry.ok_or_else(|| format!("{name}: expected KEY = '…', found {line}"))?;
            table.0.insert(key, value);
        }

        let mutant = table.into_mutant(name);
        mutants.push(mutant.map_err(|problem| format!("{name}: {problem}"))?);
    }
    Ok(mutants)
}

/// The keys of one mutant that have not been read yet.
#[derive(Default)]
struct Table<'a>(BTreeMap<&'a str, String>);

impl Table<'_> {
    fn into_mutant(mut self, name: &str) -> Result<Mutant, Failure> {
        let aim = match self.0.remove("invariant") {
            Some(invariant) => Some(Aim {
                invariant,
                play: self.required("play")?,
                seed: self.number("seed")?.unwrap_or(1),
                step: self.number("step")?.unwrap_or(1),
            }),
            None => None,
        };
        let mutant = Mutant {
            name: name.to_owned(),
            description: self.required("description")?,
            file: self.required("file")?,
            original: self.required("original")?,
            replacement: self.required("replacement")?,
            occurrence: self.number("occurrence")?,
            result: self.0.remove("result").unwrap_or_default(),
            aim,
        };

        match self.0.keys().next() {
            Some(key) => Err(format!("unknown key {key}")),
            None => Ok(mutant),
        }
    }

    fn required(&mut self, key: &str) -> Result<String, Failure> {
        let value = self.0.remove(key);
        value.ok_or_else(|| format!("expected {key} = '…'"))
    }

    fn number<T: std::str::FromStr>(&mut self, key: &str) -> Result<Option<T>, Failure> {
        let parsed = self.0.remove(key).map(|text| text.parse()).transpose();
        parsed.map_err(|_| format!("{key} must be a number"))
    }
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
    fn an_aim_begins_with_the_first_seed_unless_it_names_one() {
        let aimed = format!("{TABLE}invariant = 'never-early'\nplay = 'replay {{seed}}'\n");
        let aim = |text: &str| parse(text).expect("parsed").remove(0).aim.expect("aimed");

        assert_eq!(aim(&aimed).invariant, "never-early");
        assert_eq!(aim(&aimed).seed, 1);
        assert_eq!(aim(&format!("{aimed}seed = '7'")).seed, 7);
    }

    #[test]
    fn a_missing_name_or_key_is_refused() {
        assert_eq!(
            parse(&format!("{TABLE}sead = '7'")),
            Err("a: unknown key sead".into())
        );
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
