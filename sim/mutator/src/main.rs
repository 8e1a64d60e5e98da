//! Prints machine-made mutants in the format of `sim/mutants`: all of some files, or a random sample of some crates.
//! `cargo xtask sim production-mutants` runs it. It is no part of `xtask`, which has no dependencies.

mod operators;

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use operators::Mutation;
use xxhash_rust::xxh3::xxh3_64;

const USAGE: &str = "usage: mainstay-mutator list FILE…
       mainstay-mutator sample COUNT SEED crates/NAME/src/lib.rs…";

struct Source {
    path: PathBuf,
    text: String,
}

struct Mutant {
    /// It stays the same when other code of the file changes.
    name: String,
    source: Rc<Source>,
    mutation: Mutation,
}

impl Mutant {
    fn print(&self, out: &mut impl Write) -> io::Result<()> {
        let Self {
            name,
            source,
            mutation,
        } = self;
        let file = source.path.display();
        let original = &source.text[mutation.range.clone()];

        let before = 0..mutation.range.start;
        let line = 1 + source.text[before.clone()].matches('\n').count();
        let begins_original =
            |at: &usize| source.text.as_bytes()[*at..].starts_with(original.as_bytes());
        let occurrence = 1 + before.filter(begins_original).count();

        writeln!(out, "[{name}]")?;
        writeln!(out, "description = '{file}:{line} {}'", mutation.function)?;
        writeln!(out, "file = '{file}'")?;
        writeln!(out, "original = {}", toml::Value::from(original))?;
        let replacement = toml::Value::from(mutation.replacement.as_str());
        writeln!(out, "replacement = {replacement}")?;
        writeln!(out, "occurrence = {occurrence}\n")
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let mut mutants = Vec::new();

    match &words[..] {
        [command, files @ ..] if command == "list" => {
            for file in files {
                collect_file(Path::new(file), &mut mutants)?;
            }
        }
        [command, count, seed, roots @ ..] if command == "sample" => {
            for root in roots {
                collect_modules(Path::new(root), &mut mutants)?;
            }
            eprintln!("{} crates have {} mutants", roots.len(), mutants.len());
            mutants = sample(mutants, count.parse()?, seed);
        }
        _ => return Err(USAGE.into()),
    }

    let mut out = io::BufWriter::new(io::stdout());
    for mutant in mutants {
        mutant.print(&mut out)?;
    }
    Ok(out.flush()?)
}

/// Adds the mutants of one file. Returns the modules that it declares in other files.
fn collect_file(path: &Path, all: &mut Vec<Mutant>) -> Result<Vec<String>, String> {
    let text = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let found = operators::find(&text).map_err(|error| format!("{}: {error}", path.display()))?;
    let source = Rc::new(Source {
        path: path.into(),
        text,
    });

    // A function may have the same mutant several times.
    let mut repetitions: BTreeMap<String, u32> = BTreeMap::new();
    for mutation in found.mutations {
        let original = &source.text[mutation.range.clone()];
        let identity = format!(
            "{} {} {original} → {}",
            path.display(),
            mutation.function,
            mutation.replacement
        );
        let identity: String = identity.split_whitespace().collect();
        let repetition = repetitions.entry(identity.clone()).or_default();
        *repetition += 1;

        let hash = xxh3_64(format!("{identity} {repetition}").as_bytes()) >> 24;
        all.push(Mutant {
            name: format!("{}-{hash:010x}", mutation.operator),
            source: Rc::clone(&source),
            mutation,
        });
    }

    Ok(found.modules)
}

/// Follows `mod` declarations, so that files of tests are left out.
fn collect_modules(path: &Path, all: &mut Vec<Mutant>) -> Result<(), String> {
    let is_root = path.ends_with("lib.rs") || path.ends_with("mod.rs");
    let folder = if is_root {
        path.with_file_name("")
    } else {
        path.with_extension("")
    };

    for module in collect_file(path, all)? {
        let mut file = folder.join(format!("{module}.rs"));
        if !file.exists() {
            file = folder.join(module).join("mod.rs");
        }
        collect_modules(&file, all)?;
    }
    Ok(())
}

/// A smaller sample of the same seed is a prefix.
fn sample(mut all: Vec<Mutant>, count: usize, seed: &str) -> Vec<Mutant> {
    all.sort_by_cached_key(|mutant| xxh3_64(format!("{seed} {}", mutant.name).as_bytes()));
    all.truncate(count);
    all
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn mutants_of_a_crate() -> Vec<Mutant> {
        let mut all = Vec::new();
        collect_modules(Path::new("../../crates/matching/src/lib.rs"), &mut all)
            .expect("it parses");
        all
    }

    #[test]
    fn sample_follows_from_its_seed() {
        let draw = |count, seed| {
            sample(mutants_of_a_crate(), count, seed)
                .into_iter()
                .map(|mutant| mutant.name)
                .collect::<Vec<_>>()
        };
        assert_eq!(draw(20, "a")[..10], draw(10, "a"));
        assert_ne!(draw(10, "b"), draw(10, "a"));
    }

    #[test]
    fn no_two_mutants_share_a_name() {
        let all = mutants_of_a_crate();
        let names: BTreeSet<&str> = all.iter().map(|mutant| mutant.name.as_str()).collect();

        assert_eq!(names.len(), all.len());
    }
}
