//! Lists all mutants of some crates, and prints a random sample in the format of `sim/mutants`.
//! `cargo xtask sim production-mutants --sample` runs it. It is no part of `xtask`, which has no dependencies.

mod operators;

use std::error::Error;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use operators::Mutation;
use xxhash_rust::xxh3::xxh3_64;

const USAGE: &str = "usage: mainstay-mutator COUNT SEED crates/NAME/src/lib.rs…";

struct Source {
    path: PathBuf,
    text: String,
}

type Mutant = (Rc<Source>, Mutation);

fn main() -> Result<(), Box<dyn Error>> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [count, seed, roots @ ..] = &words[..] else {
        return Err(USAGE.into());
    };
    let mut all = Vec::new();
    roots
        .iter()
        .try_for_each(|root| collect(Path::new(root), &mut all))?;
    eprintln!("{} crates have {} mutants", roots.len(), all.len());
    for (
        source,
        Mutation {
            range,
            replacement,
            operator,
        },
    ) in sample(all, count.parse()?, seed)
    {
        let (file, original) = (source.path.display(), &source.text[range.clone()]);
        let line = 1 + source.text[..range.start].matches('\n').count();
        let occurrence = 1
            + (0..range.start)
                .filter(|at| source.text.as_bytes()[*at..].starts_with(original.as_bytes()))
                .count();
        let name =
            xxh3_64(format!("{file} {original} {occurrence} {replacement}").as_bytes()) >> 24;
        writeln!(
            io::stdout(),
            "[{operator}-{name:010x}]\ndescription = '{file}:{line}'\nfile = '{file}'\noriginal = {original:?}\n\
             replacement = {replacement:?}\noccurrence = '{occurrence}'\n"
        )?;
    }
    Ok(())
}

/// Follows `mod` declarations, so that files of tests are left out.
fn collect(path: &Path, all: &mut Vec<Mutant>) -> Result<(), String> {
    let text = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let found = operators::find(&text).map_err(|error| format!("{}: {error}", path.display()))?;
    let is_root = path.ends_with("lib.rs") || path.ends_with("mod.rs");
    let folder = if is_root {
        path.with_file_name("")
    } else {
        path.with_extension("")
    };
    let source = Rc::new(Source {
        path: path.into(),
        text,
    });
    all.extend(
        found
            .mutations
            .into_iter()
            .map(|mutation| (Rc::clone(&source), mutation)),
    );
    found.modules.iter().try_for_each(|module| {
        let file = folder.join(format!("{module}.rs"));
        collect(
            &if file.exists() {
                file
            } else {
                folder.join(module).join("mod.rs")
            },
            all,
        )
    })
}

/// No two of them overlap. A smaller sample of the same seed is a prefix.
fn sample(mut all: Vec<Mutant>, count: usize, seed: &str) -> Vec<Mutant> {
    all.sort_by_cached_key(|(source, mutation)| {
        xxh3_64(format!("{seed} {:?} {mutation:?}", source.path).as_bytes())
    });
    let mut drawn: Vec<Mutant> = Vec::new();
    for (source, next) in all {
        let overlaps = |(of, other): &Mutant| {
            of.path == source.path
                && other.range.start < next.range.end
                && next.range.start < other.range.end
        };
        if drawn.len() < count && !drawn.iter().any(overlaps) {
            drawn.push((source, next));
        }
    }
    drawn
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_follows_from_its_seed() {
        let draw = |count, seed| {
            let mut all = Vec::new();
            collect(Path::new("../../crates/matching/src/lib.rs"), &mut all).expect("it parses");
            sample(all, count, seed)
                .into_iter()
                .map(|(_, mutation)| mutation.range)
                .collect::<Vec<_>>()
        };
        assert_eq!(draw(20, "a")[..10], draw(10, "a"));
        assert_ne!(draw(10, "b"), draw(10, "a"));
    }
}
