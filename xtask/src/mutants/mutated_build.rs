//! Builds the simulator from a copy of the sources with mutants in it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::catalog::{self, Mutant};
use super::mirror;
use super::schemata::{self, Placement, Schemata};
use crate::cargo::{self, OPTIMISED, Profile};
use crate::sim::SERIES;
use crate::{Failure, run, setup};

const SIMULATOR: &str = "mainstay-sim";
const MUTATOR: &str = "mainstay-mutator";
/// The names of the machine-made mutants that the compiler has refused, so that no later build tries them again.
const UNCOMPILABLE: &str = "uncompilable-mutants";
/// An error that is more bytes away from every mutant is one of the checkout.
const BLAME_DISTANCE_MAX: usize = 4_000;

/// The programs of a build, which lie in one folder.
pub struct Programs {
    pub simulator: PathBuf,
}

impl Programs {
    /// Runs `sim/mutator` on the checkout.
    pub fn generate(&self, arguments: &[String]) -> Result<Vec<Mutant>, Failure> {
        let mutator = self.simulator.with_file_name(MUTATOR);
        let output = Command::new(&mutator)
            .args(arguments)
            .stderr(Stdio::inherit())
            .output()
            .map_err(|error| format!("{}: {error}", mutator.display()))?;
        if !output.status.success() {
            return Err(format!("{MUTATOR} has failed"));
        }

        catalog::parse(&String::from_utf8_lossy(&output.stdout))
    }

    pub fn uncompilable(&self) -> BTreeSet<String> {
        let names = fs::read_to_string(self.simulator.with_file_name(UNCOMPILABLE));
        names
            .unwrap_or_default()
            .lines()
            .map(str::to_owned)
            .collect()
    }

    fn note_uncompilable(&self, mut names: BTreeSet<String>) -> Result<(), Failure> {
        names.extend(self.uncompilable());
        let text: String = names.into_iter().map(|name| name + "\n").collect();

        let file = self.simulator.with_file_name(UNCOMPILABLE);
        fs::write(&file, text).map_err(|error| format!("{}: {error}", file.display()))
    }
}

/// The build directory of mutants, which this process has for itself.
pub struct Builder {
    target: PathBuf,
    profile: &'static str,
    /// Whether the mutants are only checked by the compiler, and no program is made.
    only_checks: bool,
    pub programs: Programs,
    _lock: File,
}

impl Builder {
    /// Builds the mutator too.
    pub fn new(for_long_series: bool, only_checks: bool) -> Result<Self, Failure> {
        let target = target_directory()?;
        let lock = lock(&target).map_err(|error| format!("{}: {error}", target.display()))?;
        let (profile, folder) = if for_long_series {
            (SERIES, "series")
        } else {
            (OPTIMISED, "optimised")
        };
        let builder = Self {
            programs: Programs {
                simulator: target.join(folder).join(SIMULATOR),
            },
            target,
            profile,
            only_checks,
            _lock: lock,
        };

        let mutator = builder.programs.simulator.with_file_name(MUTATOR);
        run(&mut cargo::without_rocksdb(
            &Profile::Dev.arguments(MUTATOR),
        ))?;
        fs::create_dir_all(builder.target.join(folder))
            .and_then(|()| fs::copy(Profile::Dev.directory().join(MUTATOR), &mutator))
            .map_err(|error| format!("{}: {error}", mutator.display()))?;

        Ok(builder)
    }

    /// Builds with all mutants that fit the code and compile. Returns why each hand-made one is left out, if any is.
    pub fn build(
        &self,
        machine_made: &[Mutant],
        hand_made: &[Mutant],
    ) -> Result<Vec<Failure>, Failure> {
        let uncompilable = self.programs.uncompilable();
        let mut mutants = machine_made.to_vec();
        mutants.retain(|mutant| !uncompilable.contains(&mutant.name));
        mutants.extend_from_slice(hand_made);
        let is_hand_made = |name: &str| hand_made.iter().any(|mutant| mutant.name == name);

        let mut problems = Vec::new();
        loop {
            eprintln!(
                "xtask: compiling the simulator with {} mutants",
                mutants.len()
            );
            let schemata = schemata::write_all(Path::new("."), &mutants)?;
            let Some(messages) = self.compile(&schemata)? else {
                problems.extend(schemata.misfits.into_values());
                return Ok(problems);
            };

            let blamed: BTreeMap<String, &str> = messages
                .lines()
                .filter_map(|message| Some((blame(message, &schemata)?, message)))
                .collect();
            if blamed.is_empty() {
                return Err(format!("the mutated sources do not compile:\n{messages}"));
            }

            for (name, message) in &blamed {
                let problem = format!("{name} does not compile: {message}");
                if is_hand_made(name) {
                    problems.push(problem);
                } else {
                    eprintln!("xtask: {problem}");
                }
            }
            mutants.retain(|mutant| !blamed.contains_key(&mutant.name));
            let machine_made = blamed.into_keys().filter(|name| !is_hand_made(name));
            self.programs.note_uncompilable(machine_made.collect())?;
        }
    }

    /// Returns the compiler's messages if it refuses the sources.
    fn compile(&self, schemata: &Schemata) -> Result<Option<String>, Failure> {
        let sources = self.target.join("mutated-sources");
        let files = schemata.files.iter();
        let texts = files.map(|(path, file)| (path.clone(), file.text.clone()));
        mirror::update(Path::new("."), &sources, &texts.collect())
            .map_err(|error| format!("{}: {error}", sources.display()))?;

        let mut cargo = cargo::plain();
        if self.only_checks {
            cargo.arg("check");
        } else {
            cargo.args(["build", self.profile]);
        }
        cargo
            .args(["--workspace", "--bin", SIMULATOR])
            .args(["--message-format=short", "--keep-going", "--quiet"])
            .current_dir(sources)
            .env("CARGO_TARGET_DIR", &self.target);
        let output = cargo.output().map_err(|error| format!("cargo: {error}"))?;

        let messages = String::from_utf8_lossy(&output.stderr);
        let errors = messages.lines().filter(|line| !line.contains(": warning"));
        Ok((!output.status.success()).then(|| Vec::from_iter(errors).join("\n")))
    }
}

/// Never the simulator's own, even below CARGO_TARGET_DIR: a binary with mutants must not be taken for it.
fn target_directory() -> Result<PathBuf, Failure> {
    const NAME: &str = "sim-mutants-target";
    let named =
        || std::env::var_os("CARGO_TARGET_DIR").map(|directory| Path::new(&directory).join(NAME));
    let directory = setup::target_directory()
        .map(|directory| directory.with_file_name(NAME))
        .or_else(named);
    let directory = directory.unwrap_or_else(|| Path::new("target").join(NAME));
    std::path::absolute(&directory).map_err(|error| format!("{}: {error}", directory.display()))
}

/// Another checkout must not replace the sources or the binary meanwhile.
fn lock(target: &Path) -> std::io::Result<File> {
    fs::create_dir_all(target)?;
    let lock = File::create(target.join("mutants.lock"))?;
    if lock.try_lock().is_err() {
        eprintln!(
            "xtask: waiting for another run of the mutants in {}",
            target.display()
        );
        lock.lock()?;
    }
    Ok(lock)
}

/// Finds the mutant that has caused `FILE:LINE:COLUMN: error…`.
fn blame(message: &str, schemata: &Schemata) -> Option<String> {
    let (place, _) = message.split_once(": error")?;
    let mut parts = place.split(':');
    let file = schemata.files.get(parts.next()?)?;
    let line: usize = parts.next()?.parse().ok()?;
    let column: usize = parts.next()?.parse().ok()?;

    let lines_before = file.text.split_inclusive('\n').take(line.checked_sub(1)?);
    let line_start: usize = lines_before.map(str::len).sum();
    let mut characters = file.text[line_start..].char_indices();
    let at = line_start + characters.nth(column.checked_sub(1)?)?.0;

    let distance = |placement: &&Placement| {
        let switch = &placement.switch;
        switch.start.saturating_sub(at) + at.saturating_sub(switch.end)
    };
    let nearby = || {
        let placements = file.placements.iter();
        placements.filter(|placement| distance(placement) < BLAME_DISTANCE_MAX)
    };

    let in_replacement = nearby().find(|placement| placement.replacement.contains(&at));

    // Without its assignment a variable is uninitialised or stays moved, which is reported where it is used.
    let lacks_value = ["E0381", "E0382"].iter().any(|code| message.contains(code));
    let variable = message.split('`').nth(1);
    let assigns_variable = |placement: &&Placement| {
        let assigned = placement.original.split_once(" = ").map(|(left, _)| left);
        assigned.is_some_and(|left| {
            let is_variable = !left.contains(['.', '*', '[', '{']);
            is_variable && variable.is_none_or(|variable| left.contains(variable))
        })
    };
    let assignment = nearby()
        .filter(|_| lacks_value)
        .filter(assigns_variable)
        .min_by_key(distance);

    // An original may lose a temporary or the inference of a type in its switch.
    let innermost = nearby()
        .filter(|placement| placement.switch.contains(&at))
        .min_by_key(|placement| placement.switch.len());

    let blamed = in_replacement
        .or(assignment)
        .or(innermost)
        .or(nearby().min_by_key(distance))?;
    Some(blamed.name.clone())
}

#[cfg(test)]
mod tests {
    use super::super::schemata::MutatedFile;
    use super::*;

    #[test]
    fn blame_goes_to_the_mutant_at_the_place_of_the_error() {
        let placement = |name: &str, original: &str, replacement, switch| Placement {
            name: name.into(),
            original: original.into(),
            replacement,
            switch,
        };
        let file = MutatedFile {
            text: "é\n".to_owned() + &"x".repeat(100),
            placements: vec![
                placement("first", "b", 5..10, 3..30),
                placement("second", "b", 12..15, 3..30),
                placement("statement", "a = 1;", 40..42, 38..50),
                placement("other", "c = 1;", 55..57, 51..60),
            ],
        };
        let schemata = Schemata {
            files: [("a.rs".into(), file)].into(),
            ..Schemata::default()
        };
        let blamed = |message| blame(message, &schemata);

        assert_eq!(
            blamed("a.rs:2:10: error[E0308]: mismatched types"),
            Some("second".into())
        );
        assert_eq!(
            blamed("a.rs:2:20: error[E0716]: temporary dropped"),
            Some("first".into())
        );
        assert_eq!(
            blamed("a.rs:2:20: error[E0381]: `a` isn't initialized"),
            Some("statement".into())
        );
        assert_eq!(
            blamed("a.rs:2:70: error[E0382]: use of moved value: `a`"),
            Some("statement".into())
        );
        assert_eq!(blamed("a.rs:2:10: warning: unused"), None);
        assert_eq!(blamed("b.rs:2:10: error: elsewhere"), None);
    }
}
