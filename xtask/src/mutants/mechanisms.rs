//! All mutants of one of our own mechanisms, played in its scenario.
//!
//! Each file in `sim/mutants/mechanisms` says what is played and what is mutated, and then has a line for each mutant.
//!
//! ```text
//! scenario commit-floor
//! file crates/consensus/src/group/commit_floor.rs
//! file crates/consensus/src/group/peer_calls.rs only_this_function and_this_one
//!
//! swap-0123456789 | found: commit-floor-holds, by … | commit_floor.rs raise: a.max(b) → a.min(b)
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::catalog::{self, Mutant};
use super::mutated_build::Programs;
use super::options::Options;
use super::results::{self, FOUND, GAP, NOT_PLAYED, NOT_REACHED, SURVIVED, Tally, UNCOMPILABLE};
use super::search::{Reach, Search, Verdict};
use super::{in_parallel, simulator};
use crate::Failure;

const FOLDER: &str = "sim/mutants/mechanisms";
/// In place of a mechanism's name.
const ALL: &str = "all";
const SEPARATOR: &str = " | ";

const CPU_SECONDS: u64 = 20;
/// Of each scenario.
const SEEDS: u64 = 100;
/// A longer original or replacement is shown only in part.
const CODE_CHARACTERS_MAX: usize = 70;

pub struct Mechanism {
    path: PathBuf,
    scenarios: Vec<String>,
    /// Each with the functions that are mutated, or with none if all are.
    files: Vec<(String, Vec<String>)>,
}

/// The line of one mutant.
struct Line {
    name: String,
    result: String,
    code: String,
}

/// The text of a mechanism's file.
struct Contents {
    header: Vec<String>,
    lines: Vec<Line>,
}

impl Contents {
    fn read(path: &Path) -> Result<Self, Failure> {
        let text =
            fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Self::parse(&text))
    }

    fn parse(text: &str) -> Self {
        let mut header = Vec::new();
        let mut lines = Vec::new();

        for line in text.lines().filter(|line| !line.trim().is_empty()) {
            match Vec::from_iter(line.splitn(3, SEPARATOR))[..] {
                [name, result, code] if !line.starts_with('#') => lines.push(Line {
                    name: name.into(),
                    result: result.into(),
                    code: code.into(),
                }),
                _ => header.push(line.to_owned()),
            }
        }

        Self { header, lines }
    }

    fn write(&self, path: &Path) -> Result<(), Failure> {
        let mut text = self.header.join("\n") + "\n\n";
        for Line { name, result, code } in &self.lines {
            text += &[name.as_str(), result, code].join(SEPARATOR);
            text.push('\n');
        }
        fs::write(path, text).map_err(|error| format!("{}: {error}", path.display()))
    }

    fn tally(&self) -> Result<Tally, Failure> {
        let mut tally = Tally::default();
        for line in &self.lines {
            tally.add(&line.name, &line.result)?;
        }
        Ok(tally)
    }
}

/// The mechanism of this name, or all of them.
pub fn select(top: &Path, name: &str) -> Result<Vec<Mechanism>, Failure> {
    let mut mechanisms = read_all(top)?;
    let names: Vec<String> = mechanisms.iter().map(Mechanism::name).collect();

    mechanisms.retain(|mechanism| name == ALL || mechanism.name() == name);
    if mechanisms.is_empty() {
        return Err(format!(
            "--mechanism takes {ALL} or one of {names:?}, got {name}"
        ));
    }
    Ok(mechanisms)
}

pub fn read_all(top: &Path) -> Result<Vec<Mechanism>, Failure> {
    let paths = catalog::files_in(&top.join(FOLDER), "txt")?;
    paths.into_iter().map(Mechanism::read).collect()
}

impl Mechanism {
    fn read(path: PathBuf) -> Result<Self, Failure> {
        let mut scenarios = Vec::new();
        let mut files = Vec::new();

        for line in Contents::read(&path)?.header {
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            match &words[..] {
                [key, scenario] if key == "scenario" => scenarios.push(scenario.clone()),
                [key, file, functions @ ..] if key == "file" => {
                    files.push((file.clone(), functions.to_vec()));
                }
                _ if line.starts_with('#') => {}
                _ => {
                    return Err(format!(
                        "{}: expected `scenario NAME`, `file PATH [FUNCTION…]` or a mutant, found {line}",
                        path.display()
                    ));
                }
            }
        }

        Ok(Self {
            path,
            scenarios,
            files,
        })
    }

    fn name(&self) -> String {
        let stem = self.path.file_stem().unwrap_or_default();
        stem.to_string_lossy().into_owned()
    }

    /// Checks that its files and functions exist, and that its results are well-formed.
    pub fn check(&self, top: &Path) -> Result<(), Failure> {
        let offence = |problem: String| format!("{}: {problem}", self.path.display());

        for (file, functions) in &self.files {
            let source = fs::read_to_string(top.join(file))
                .map_err(|error| offence(format!("{file}: {error}")))?;
            let is_defined = |function: &&String| {
                ['(', '<']
                    .iter()
                    .any(|next| source.contains(&format!("fn {function}{next}")))
            };
            if let Some(function) = functions.iter().find(|function| !is_defined(function)) {
                return Err(offence(format!("{file} has no function {function}")));
            }
        }

        Contents::read(&self.path)?
            .tally()
            .map(drop)
            .map_err(offence)
    }

    /// Its mutants in today's code.
    pub fn mutants(&self, programs: &Programs) -> Result<Vec<Mutant>, Failure> {
        let mut all = Vec::new();
        for (file, functions) in &self.files {
            let mut mutants = programs.generate(&["list".into(), file.clone()])?;
            if !functions.is_empty() {
                mutants.retain(|mutant| functions.iter().any(|name| name == function(mutant)));
            }
            all.append(&mut mutants);
        }
        Ok(all)
    }

    pub fn show_results(&self) -> Result<(), Failure> {
        println!("{}: {}", self.name(), Contents::read(&self.path)?.tally()?);
        Ok(())
    }

    /// Gives the file a line for each mutant in today's code, and no other. Results stay.
    pub fn update_list(&self, programs: &Programs) -> Result<(), Failure> {
        let mut contents = Contents::read(&self.path)?;
        let lines = contents.lines.drain(..);
        let mut stored: BTreeMap<String, String> =
            lines.map(|line| (line.name, line.result)).collect();

        let uncompilable = programs.uncompilable();
        for mutant in self.mutants(programs)? {
            let mut result = stored.remove(&mutant.name).unwrap_or(NOT_PLAYED.into());
            if uncompilable.contains(&mutant.name) {
                result = UNCOMPILABLE.into();
            }
            contents.lines.push(Line {
                code: show_code(&mutant),
                name: mutant.name,
                result,
            });
        }

        if !stored.is_empty() {
            println!(
                "{} mutants are dropped, since their code has changed",
                stored.len()
            );
        }
        contents.write(&self.path)
    }

    /// Plays the mutants that the options choose, and stores each result at once.
    pub fn play(&self, programs: &Programs, options: &Options) -> Result<(), Failure> {
        self.update_list(programs)?;
        let seconds = options.cpu_seconds.unwrap_or(CPU_SECONDS);
        let chosen = choose(Contents::read(&self.path)?.lines, options, seconds);
        if chosen.is_empty() {
            return self.show_results();
        }

        let play = |mutant: Option<&str>, arguments: &str, limit| {
            simulator::play(&programs.simulator, mutant, arguments, limit)
        };
        let runs = options.seed_range(SEEDS).flat_map(|seed| {
            let scenarios = self.scenarios.iter();
            scenarios.map(move |scenario| simulator::replay(seed, scenario))
        });
        let search = Search::new(&play, runs);

        // A few mutants that are found early need few of the runs.
        if options.names.is_empty() || options.shows_reach {
            search.play_controls(options.jobs)?;
        }
        if options.shows_reach {
            show_reach(&search, &chosen);
            return Ok(());
        }

        let storing = Mutex::new(());
        in_parallel(options.jobs, chosen.iter(), |line| {
            let budget = Duration::from_secs(seconds);
            let verdict = search.decide(&line.name, Verdict::default(), budget)?;
            let result = results::describe(&verdict, search.reach(&line.name), seconds);
            println!("{}{SEPARATOR}{result}{SEPARATOR}{}", line.name, line.code);

            let _alone = storing.lock().unwrap_or_else(PoisonError::into_inner);
            self.store(&line.name, &result)
        })?;

        self.show_results()
    }

    /// Reads the file again, since survivors may be labelled while others are played.
    fn store(&self, mutant: &str, result: &str) -> Result<(), Failure> {
        let mut contents = Contents::read(&self.path)?;
        for line in contents.lines.iter_mut().filter(|line| line.name == mutant) {
            line.result = results::merge(&line.result, result);
        }
        contents.write(&self.path)
    }
}

/// The mutants that are named. Without names, those that are open, of which the unplayed ones come first.
fn choose(mut lines: Vec<Line>, options: &Options, seconds: u64) -> Vec<Line> {
    lines.retain(|line| {
        let class = results::class(&line.result);
        let (given_seconds, _) = results::split_budget(&line.result);

        if !options.names.is_empty() {
            options.names.contains(&line.name)
        } else if options.plays_again {
            class != FOUND && class != UNCOMPILABLE && given_seconds < seconds
        } else {
            [NOT_PLAYED, NOT_REACHED, SURVIVED, GAP].contains(&class)
        }
    });

    lines.sort_by_key(|line| line.result != NOT_PLAYED);
    lines
}

fn show_reach(search: &Search, lines: &[Line]) {
    let mut differing = 0;
    for line in lines {
        match search.reach(&line.name) {
            Reach::None => println!(
                "{}{SEPARATOR}{NOT_REACHED}{SEPARATOR}{}",
                line.name, line.code
            ),
            Reach::SameValue => println!(
                "{}{SEPARATOR}never differs{SEPARATOR}{}",
                line.name, line.code
            ),
            Reach::Differs => differing += 1,
        }
    }
    println!(
        "the other {differing} of {} mutants can change a run",
        lines.len()
    );
}

/// `sim/mutator` describes a mutant as `FILE:LINE FUNCTION`.
fn function(mutant: &Mutant) -> &str {
    mutant.description.rsplit(' ').next().unwrap_or_default()
}

/// It has no line number, so that a change elsewhere in the file leaves it alone.
fn show_code(mutant: &Mutant) -> String {
    let mut folders = mutant.file.rsplit('/');
    let mut file = folders.next().unwrap_or_default().to_owned();
    if file == "mod.rs" {
        file = format!("{}/{file}", folders.next().unwrap_or_default());
    }

    let replacement = match mutant.replacement.as_str() {
        "" => "nothing".into(),
        code => shorten(code),
    };
    let original = shorten(&mutant.original);
    format!("{file} {}: {original} → {replacement}", function(mutant))
}

fn shorten(code: &str) -> String {
    let on_one_line = Vec::from_iter(code.split_whitespace())
        .join(" ")
        .replace(" .", ".");
    match on_one_line.char_indices().nth(CODE_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &on_one_line[..end]),
        None => on_one_line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "scenario splits
file a.rs

a | found: panic, by replay 1 | a.rs f: a || b → a | b
b | 3 s, survived: 0 of 9 traces changed | a.rs f: a → b
c | 3 s, only cost: a cache stays empty | a.rs f: a → b
d | 20 s, harmless: the caller checks it too | a.rs f: a → b
e | not played | a.rs f: a → b
";

    fn chosen(options: &Options) -> String {
        let lines = choose(Contents::parse(FILE).lines, options, CPU_SECONDS);
        lines.into_iter().map(|line| line.name).collect()
    }

    #[test]
    fn code_may_contain_the_separator() {
        let contents = Contents::parse(FILE);

        assert_eq!(contents.header, ["scenario splits", "file a.rs"]);
        assert_eq!(contents.lines[0].code, "a.rs f: a || b → a | b");
    }

    #[test]
    fn labelled_survivors_are_played_again_only_on_request_and_with_a_larger_budget() {
        let again = Options {
            plays_again: true,
            ..Options::default()
        };

        assert_eq!(chosen(&Options::default()), "eb");
        assert_eq!(chosen(&again), "ebc");
    }
}
