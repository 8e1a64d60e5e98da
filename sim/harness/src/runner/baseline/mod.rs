//! `baseline`: fixed cases must behave as they did when they were recorded.
//!
//! Every change of the code makes tasks interleave differently. So a recording has only what several seeds had in common, and a deviation
//! counts only if it is the same with many seeds.

mod files;
mod recording;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Instant;

use mainstay_base::sync::lock;

use super::batch::Code;
use super::report::Line;
use super::subprocess::Player;
use crate::observations::Observations;
use crate::play::play;
use crate::say;
use crate::scenario::baseline::{self, Case};
use crate::shape::Shape;
use crate::violation::Invariant;
pub use files::Error;
use files::Files;
use recording::{Deviation, Recording, key_of};

/// With these two, an observation that has two outcomes by chance raises a false alarm once in 200,000 checks at worst.
const RECORDED_SEEDS: u64 = 6;
const CONFIRMING_SEEDS: u64 = 14;
const DEVIATIONS_SHOWN: usize = 12;

/// Which cases, and what is done with them.
#[derive(clap::Args)]
pub struct Options {
    /// Names of cases, or their beginnings [default: all]
    cases: Vec<String>,
    /// Record the cases that deviate or are new. Say in the commit why they do.
    #[arg(long)]
    record: bool,
    /// Only name the cases.
    #[arg(long, conflicts_with = "record")]
    list: bool,
    /// Show the trace of one run, with each text and amount that is observed.
    #[arg(long, conflicts_with_all = ["record", "list"])]
    show: bool,
    /// The first seed. Another one stands for a change of the code that must not matter.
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

/// The runs of one case, each played once.
struct Runs<'a> {
    case: &'a Case,
    first_seed: u64,
    /// Without it they are played in this process, where the search for a mutant measures them.
    player: Option<Player>,
    seen: Vec<Observations>,
}

/// # Errors
/// If the files cannot be read or written, or a case is unknown.
pub fn run(options: &Options) -> Result<Code, Error> {
    let files = Files::read(&options.directory)?;
    let mut all = baseline::cases();
    for (name, script) in files.scripts()? {
        all.extend(baseline::of_script(&name, &script).map_err(|error| Error::Shape(name, error))?);
    }
    let (chosen, names) = (
        choose(&all, &options.cases)?,
        Vec::from_iter(all.iter().map(|case| case.name.as_str())),
    );
    if options.list || options.show {
        chosen.iter().for_each(|case| {
            if options.list {
                say!("{}", case.name)
            } else {
                show(case, options.seed)
            }
        });
        return Ok(Code::Clean);
    }
    let (waiting, files, failed) = (Mutex::new(chosen.iter()), Mutex::new(files), Mutex::new(0));
    let work = || {
        for case in std::iter::from_fn(|| lock(&waiting).next()) {
            let player = (chosen.len() > 1).then(|| Player::new(false));
            let (mut runs, began) = (
                Runs {
                    case,
                    first_seed: options.seed,
                    player,
                    seen: Vec::new(),
                },
                Instant::now(),
            );
            match runs.judge(&files, options.record.then_some(&names[..]))? {
                Ok(verdict) => say!(
                    "{}: {verdict}, {} runs in {:.1?}",
                    case.name,
                    runs.seen.len(),
                    began.elapsed()
                ),
                Err(reason) => {
                    say!("{} FAILED at 0 s: {reason}", case.name);
                    *lock(&failed) += 1;
                }
            }
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let jobs = Vec::from_iter((0..options.jobs.max(1)).map(|_| scope.spawn(work)));
        jobs.into_iter()
            .try_for_each(|job| job.join().expect("a run's panic ends only its own thread"))
    })?;
    let failed = *lock(&failed);
    say!("baseline: {} cases, {failed} failed", chosen.len());
    Ok(if failed == 0 {
        Code::Clean
    } else {
        Code::Violation
    })
}

fn choose<'a>(all: &'a [Case], names: &[String]) -> Result<Vec<&'a Case>, Error> {
    let is_meant = |name: &String, case: &Case| {
        case.name == *name
            || (case.name.starts_with(name) && all.iter().all(|other| other.name != *name))
    };
    match names
        .iter()
        .find(|name| !all.iter().any(|case| is_meant(name, case)))
    {
        Some(unknown) => Err(Error::NoCase(unknown.clone())),
        None => Ok(all
            .iter()
            .filter(|case| names.is_empty() || names.iter().any(|it| is_meant(it, case)))
            .collect()),
    }
}

fn show(case: &Case, seed: u64) {
    match play(
        &Shape {
            seed,
            ..case.shape.clone()
        },
        true,
    )
    .result
    {
        Ok(report) => report
            .observations
            .amounts
            .iter()
            .for_each(|(name, amount)| say!("{amount:>14} {name}")),
        Err(reason) => say!("{} FAILED: {reason}", case.name),
    }
}

impl Runs<'_> {
    /// The inner error is the reason of a failure. `all`: the names of all cases, if this one is to be recorded.
    fn judge(
        &mut self,
        files: &Mutex<Files>,
        all: Option<&[&str]>,
    ) -> Result<Result<&'static str, String>, Error> {
        let (name, invariant) = (&self.case.name, Invariant::BehaviourIsAsRecorded);
        let recording = lock(files).recording(name)?;
        let changes = match recording.as_ref().map(|it| (it, self.deviations(it))) {
            None => "it is not recorded".to_owned(),
            Some((_, Err(violation))) => return Ok(Err(violation)),
            Some((_, Ok(found))) if found.is_empty() => return Ok(Ok("as recorded")),
            Some((recording, Ok(found))) => {
                let shown = found.iter().take(DEVIATIONS_SHOWN);
                let shown =
                    shown.map(|it| recording.explain(*it, &self.seen[0], &lock(files).names));
                format!(
                    "{} deviations:\n  {}",
                    found.len(),
                    Vec::from_iter(shown).join("\n  ")
                )
            }
        };
        let Some(all) = all else {
            let remedy = format!(
                "compare `baseline --show {name}` with the last commit's; if it is meant, `baseline --record`"
            );
            return Ok(Err(format!("[{invariant}] {changes}\n  {remedy}")));
        };
        say!("{name}: {changes}");
        if let Err(violation) = self.get(RECORDED_SEEDS - 1) {
            return Ok(Err(violation));
        }
        let mut files = lock(files);
        files.names.extend(
            self.seen
                .iter()
                .flat_map(|it| it.amounts.keys())
                .map(|name| (key_of(name), name.clone())),
        );
        files.store(name, &Recording::of(&self.seen), all)?;
        Ok(Ok("recorded"))
    }

    /// Those that every run has.
    fn deviations(&mut self, recording: &Recording) -> Result<BTreeSet<Deviation>, String> {
        let mut common = recording.deviations(self.get(0)?);
        for number in 1..CONFIRMING_SEEDS {
            if !common.is_empty() {
                common = &common & &recording.deviations(self.get(number)?);
            }
        }
        Ok(common)
    }

    /// Also plays the runs before it. The error is a violation of another invariant.
    fn get(&mut self, number: u64) -> Result<&Observations, String> {
        for seed in
            (self.seen.len() as u64..=number).map(|number| self.first_seed.wrapping_add(number))
        {
            let (shape, began) = (
                Shape {
                    seed,
                    ..self.case.shape.clone()
                },
                Instant::now(),
            );
            let line = match &mut self.player {
                Some(player) => player.play(&shape),
                None => Line::of(seed, &play(&shape, false), began.elapsed()),
            };
            if self.player.is_none() && self.seen.is_empty() {
                say!("trace {:032x}", line.hash);
            }
            if let Some((_, reason)) = line.failure {
                return Err(format!(
                    "{reason}\n  `baseline --show {} --seed {seed}` has the trace",
                    self.case.name
                ));
            }
            let mut seen = line.report.observations;
            let marks = line
                .marks
                .into_iter()
                .filter(|(name, _)| !name.starts_with("excuse"));
            seen.amounts
                .extend(marks.map(|(name, times)| (format!("mark: {name}"), times)));
            self.seen.push(seen);
        }
        Ok(&self.seen[number as usize])
    }
}
