//! `baseline`: plays fixed cases, most of them scripts. The expectations of a script's lines and the oracles judge them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use mainstay_base::sync::lock;

use super::batch::Code;
use super::report::Line;
use super::subprocess::Player;
use crate::play::{Kept, play_with};
use crate::say;
use crate::scenario::baseline::{self, Case};

/// Every script begins with the script of this name.
const PRELUDE: &str = "prelude";

/// Which cases, and what is done with them.
#[derive(clap::Args)]
pub struct Options {
    /// Names of cases, or their beginnings [default: all]
    cases: Vec<String>,
    /// Earlier releases have this flag, so it is refused with an explanation.
    #[arg(long, hide = true)]
    record: bool,
    /// Only name the cases.
    #[arg(long)]
    list: bool,
    /// Show the trace of each case, with its lines, their answers and the log messages.
    #[arg(long, conflicts_with = "list")]
    show: bool,
    /// Write the log of each group to this directory, as the tests of `mainstay-shard` replay them.
    #[arg(long, value_name = "DIRECTORY", conflicts_with = "list")]
    logs: Option<PathBuf>,
    /// The seed. Each case must pass with any seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Cases at a time.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// The directory of the baseline.
    #[arg(
        long = "in",
        value_name = "DIRECTORY",
        default_value = "sim/harness/baseline"
    )]
    directory: PathBuf,
}

/// Why the cases are not played.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}: {}; the baseline is in a checkout, or where --in says", .0.display(), .1)]
    File(PathBuf, std::io::Error),
    #[error("no case begins with {0}; `baseline --list` names them")]
    NoCase(String),
    #[error("the script {0} has an invalid shape: {1}")]
    Shape(String, serde_json::Error),
    #[error(
        "there is nothing to record any more: a script states what it expects, after `=>`; edit the script and leave out --record"
    )]
    NothingToRecord,
    #[error("{} cannot be written: {}", .0.display(), .1)]
    Write(PathBuf, std::io::Error),
}

/// # Errors
/// If the scripts cannot be read, a case is unknown, or a log cannot be written.
pub fn run(options: &Options) -> Result<Code, Error> {
    if options.record {
        return Err(Error::NothingToRecord);
    }

    let mut all = baseline::generated_cases();
    for (name, script) in read_scripts(&options.directory)? {
        all.extend(baseline::of_script(&name, &script).map_err(|error| Error::Shape(name, error))?);
    }
    let chosen = choose(&all, &options.cases)?;

    if options.list {
        for case in chosen {
            say!("{}", case.name);
        }
        return Ok(Code::Clean);
    }

    let failed = match &options.logs {
        Some(directory) => play_for_logs(&chosen, options, directory)?,
        None => play_all(&chosen, options),
    };
    say!("baseline: {} cases, {failed} failed", chosen.len());

    Ok(if failed == 0 {
        Code::Clean
    } else {
        Code::Violation
    })
}

/// The scripts by name, each behind the prelude.
fn read_scripts(directory: &Path) -> Result<BTreeMap<String, String>, Error> {
    let folder = directory.join("scripts");
    let entries = fs::read_dir(&folder).map_err(|error| Error::File(folder, error))?;

    let mut scripts = BTreeMap::new();
    for path in entries.flatten().map(|entry| entry.path()) {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let script = fs::read_to_string(&path).map_err(|error| Error::File(path.clone(), error))?;
        scripts.insert(name.into_owned(), script);
    }

    let prelude = scripts.remove(PRELUDE).unwrap_or_default();
    for script in scripts.values_mut() {
        script.insert_str(0, &prelude);
    }

    Ok(scripts)
}

/// A whole name chooses only its own case, even if other names begin with it.
fn choose<'a>(all: &'a [Case], names: &[String]) -> Result<Vec<&'a Case>, Error> {
    let is_meant = |name: &String, case: &Case| {
        case.name == *name
            || (case.name.starts_with(name) && all.iter().all(|other| other.name != *name))
    };

    let is_unknown = |name: &&String| !all.iter().any(|case| is_meant(name, case));
    if let Some(unknown) = names.iter().find(is_unknown) {
        return Err(Error::NoCase(unknown.clone()));
    }

    Ok(all
        .iter()
        .filter(|case| names.is_empty() || names.iter().any(|name| is_meant(name, case)))
        .collect())
}

/// Prints each verdict when it is known, and returns how many cases have failed.
fn play_all(cases: &[&Case], options: &Options) -> usize {
    // A single case stays in this process, where the search for a mutant measures its CPU time. Only this
    // process can print a trace, and only one at a time.
    let is_in_process = cases.len() == 1 || options.show;
    let jobs = if is_in_process {
        1
    } else {
        options.jobs.max(1)
    };

    let waiting = Mutex::new(cases.iter());
    let failed = AtomicUsize::new(0);
    let work = || {
        let mut player = Player::new(false);

        for case in std::iter::from_fn(|| lock(&waiting).next()) {
            let line = if is_in_process {
                play_in_process(case, options)
            } else {
                player.play(&case.shape_with_seed(options.seed))
            };

            print_verdict(case, &line);
            if line.failure.is_some() {
                failed.fetch_add(1, Ordering::Relaxed);
            }
        }
    };

    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(work);
        }
    });

    failed.into_inner()
}

/// Plays one case after the other, and writes its logs as `CASE-GROUP.log`. Returns how many cases have failed.
fn play_for_logs(cases: &[&Case], options: &Options, directory: &Path) -> Result<usize, Error> {
    fs::create_dir_all(directory).map_err(|error| Error::Write(directory.to_owned(), error))?;

    let mut failed = 0;
    for case in cases {
        let line = play_in_process(case, options);
        print_verdict(case, &line);
        failed += usize::from(line.failure.is_some());

        for (group, log) in &line.report.logs {
            let file = directory.join(format!("{}-{group}.log", case.name));
            fs::write(&file, log).map_err(|error| Error::Write(file.clone(), error))?;
        }
    }
    Ok(failed)
}

fn play_in_process(case: &Case, options: &Options) -> Line {
    let began = Instant::now();
    let kept = Kept {
        messages: false,
        logs: options.logs.is_some(),
    };
    let outcome = play_with(&case.shape_with_seed(options.seed), options.show, kept);

    // The search for a mutant reads this line, to see whether the mutant has changed the run.
    say!("trace {:032x}", outcome.trace.hash);

    Line::of(options.seed, &outcome, began.elapsed())
}

fn print_verdict(case: &Case, line: &Line) {
    let name = &case.name;

    match &line.failure {
        None => say!("{name}: passed in {:.1?}", line.real),
        Some((_, reason)) => say!(
            "{name} FAILED at {:.3} s: {reason}\n  `baseline --show {name} --seed {}` has the trace",
            line.simulated.as_secs_f64(),
            line.seed
        ),
    }
}
