//! Random samples of machine-made mutants: how one is drawn, stored and scored.

use std::fs;
use std::path::Path;

use super::catalog::{self, Mutant};
use super::mutated_build::Programs;
use super::options::Options;
use super::results::{self, FOUND, NO_EFFECT, NOT_PLAYED, NOT_SIMULATED, Tally, UNCOMPILABLE};
use super::{general_search, schemata};
use crate::Failure;
use crate::tidy::layers::{PURE, SIMULATED};

/// Draws so many mutants from all simulated crates into a new file.
pub fn draw(programs: &Programs, file: &Path, count: u64, seed: &str) -> Result<(), Failure> {
    if file.exists() {
        return Err(format!(
            "{} exists: a sample is scored once",
            file.display()
        ));
    }

    let mut arguments = vec!["sample".into(), count.to_string(), seed.into()];
    let crates = PURE.iter().chain(SIMULATED);
    arguments.extend(crates.map(|name| format!("crates/{name}/src/lib.rs")));

    let mut mutants = programs.generate(&arguments)?;
    for mutant in &mut mutants {
        mutant.result = NOT_PLAYED.into();
    }
    write(file, &mutants)
}

fn write(file: &Path, mutants: &[Mutant]) -> Result<(), Failure> {
    let tables: Vec<String> = mutants.iter().map(Mutant::to_string).collect();
    fs::write(file, tables.join("\n")).map_err(|error| format!("{}: {error}", file.display()))
}

/// The mutants of a sample that still fit the code. A stored sample is not adapted when the code changes.
pub fn read_fitting(file: &Path) -> Result<Vec<Mutant>, Failure> {
    let mut mutants = catalog::read_file(file)?;
    mutants.retain(|mutant| {
        let source = fs::read_to_string(&mutant.file);
        let fits = source.is_ok_and(|source| schemata::locate(&source, mutant).is_ok());
        if !fits {
            eprintln!(
                "xtask: {} is left out: {} has changed",
                mutant.name, mutant.file
            );
        }
        fits
    });
    Ok(mutants)
}

/// Plays those that are named, or else those without a result. The first result of a mutant is its score, and is never replaced.
pub fn play(programs: &Programs, file: &Path, options: &Options) -> Result<(), Failure> {
    let mut stored = catalog::read_file(file)?;
    let mut store = |name: &str, result: &str| {
        for mutant in &mut stored {
            if mutant.name == name && mutant.result == NOT_PLAYED {
                mutant.result = result.into();
            }
        }
        write(file, &stored)
    };

    let uncompilable = programs.uncompilable();
    let mut chosen = Vec::new();
    for mutant in options.keep_named(read_fitting(file)?)? {
        if uncompilable.contains(&mutant.name) {
            store(&mutant.name, UNCOMPILABLE)?;
        } else if mutant.result == NOT_PLAYED || !options.names.is_empty() {
            chosen.push(mutant);
        }
    }

    general_search::play(&programs.simulator, &chosen, options, store)?;
    show_score(file)
}

pub fn show_score(file: &Path) -> Result<(), Failure> {
    println!("{}", score(&catalog::read_file(file)?)?);
    Ok(())
}

/// A survivor counts against the score, unless it has no effect or is in code that the simulator does not run.
fn score(mutants: &[Mutant]) -> Result<String, Failure> {
    let mut tally = Tally::default();
    for mutant in mutants {
        tally.add(&mutant.name, &mutant.result)?;
    }

    let is_left_out = |mutant: &&Mutant| {
        [NO_EFFECT, NOT_SIMULATED, UNCOMPILABLE, NOT_PLAYED]
            .contains(&results::class(&mutant.result))
    };
    let counted = mutants.len() - mutants.iter().filter(is_left_out).count();
    let found = tally.count(FOUND);

    Ok(format!(
        "{tally}\nscore: {found} of {counted}, {} %",
        100 * found / counted.max(1)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_score_leaves_out_only_what_no_oracle_could_find() {
        let with = |result: &str| {
            let mutants = [FOUND, result].map(|result| Mutant {
                result: result.into(),
                ..Mutant::default()
            });
            score(&mutants).expect("scored")
        };

        assert!(with("no effect: checked twice").ends_with("1 of 1, 100 %"));
        assert!(with("not simulated: it reads a file").ends_with("1 of 1, 100 %"));
        for survivor in [
            "20 s, survived",
            "not reached",
            "only cost: a copy",
            "harmless: a text",
            "gap: a loss",
        ] {
            assert!(with(survivor).ends_with("1 of 2, 50 %"), "{survivor}");
        }
    }
}
