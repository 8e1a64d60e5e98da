//! Coverage-guided search. A shape that reaches a mark as often as none before, in powers of four, joins the corpus.
//! Three runs in four are mutations of a shape that reaches a rare mark; the fourth is a fresh seed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{fs, thread};

use mainstay_base::Prng;
use mainstay_base::sync::lock;

use super::batch::{Code, show_result};
use super::report::Line;
use super::stored::{self, Error};
use super::subprocess::Player;
use super::{Seeds, What, shape};
use crate::fault::{Fault, Kind};
use crate::say;
use crate::shape::Shape;

/// Generations must not add up to a run in which nothing works.
const FAULTS_MAX: usize = 16;

#[derive(Default)]
struct Corpus {
    shapes: Vec<Shape>,
    marks: BTreeMap<String, Reach>,
    runs: usize,
}

#[derive(Default)]
struct Reach {
    /// How often it was reached or chosen. A mark that its mutations never reach again must not take all runs.
    turns: usize,
    magnitudes: BTreeSet<u32>,
    /// Places in the corpus.
    shapes: Vec<usize>,
}

impl Corpus {
    /// Whether the shape is kept.
    fn add(&mut self, shape: &Shape, line: &Line) -> bool {
        self.runs += 1;
        let mut is_new = false;
        for (mark, times) in line
            .marks
            .iter()
            .filter(|(mark, _)| line.failure.is_none() && !mark.starts_with("excuse"))
        {
            let reach = self.marks.entry(mark.clone()).or_default();
            reach.turns += 1;
            if reach.magnitudes.insert(times.ilog(4)) {
                reach.shapes.push(self.shapes.len());
                is_new = true;
            }
        }
        self.shapes.extend(is_new.then(|| shape.clone()));
        is_new
    }

    fn mutation(&mut self, seed: u64) -> Option<Shape> {
        let prng = &mut Prng::new(seed.into());
        let (mark, reach) = self
            .marks
            .iter_mut()
            .min_by_key(|(_, reach)| (reach.turns, prng.next_u64()))?;
        reach.turns += 1;
        let parent = &self.shapes[reach.shapes[prng.below(reach.shapes.len() as u64) as usize]];
        Some(mutate(
            Shape {
                seed,
                ..parent.clone()
            },
            mark,
            prng,
        ))
    }
}

/// Only with what `swarm` may combine with everything.
fn mutate(mut shape: Shape, mark: &str, prng: &mut Prng) -> Shape {
    let span = shape
        .operations
        .iter()
        .map(|operation| operation.at)
        .fold(Duration::from_secs(1), Duration::max);
    let (crash, has_room) = (Fault::crash(prng, span), shape.faults.len() < FAULTS_MAX);
    match prng.below(6) {
        0..3 if has_room => shape.faults.push(Fault {
            at: crash.at / 4,
            kind: Kind::aimed_at_mark(prng, mark),
            ..crash
        }),
        3 if has_room => {
            shape.faults.push(Fault {
                at: crash.at,
                ..Fault::on_the_way(prng, shape.clocks.len() - shape.joiners)
            });
        }
        4 => shape.knobs.0 = prng.next_u64(),
        _ => shape
            .tenants
            .iter_mut()
            .for_each(|tenant| tenant.at = Fault::crash(prng, span).at),
    }
    shape.faults.sort_by_key(|fault| fault.at);
    shape
}

fn read(directory: &Path) -> Result<Vec<Shape>, Error> {
    let entries =
        fs::read_dir(directory).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
    let paths: BTreeSet<PathBuf> = entries.map_err(|error| Error::Read(directory.into(), error))?;
    paths
        .iter()
        .filter(|path| path.extension().is_some_and(|it| it == "json"))
        .map(|path| stored::read(path))
        .collect()
}

/// Plays the stored shapes, since the code may have changed, and then one run for each seed.
///
/// # Errors
/// If the directory cannot be read or written.
pub fn run(what: What, seeds: Seeds, directory: &Path) -> Result<Code, Error> {
    let (began, failed) = (Instant::now(), directory.join("failed"));
    fs::create_dir_all(&failed).map_err(|error| Error::Write(failed.clone(), error))?;
    let (corpus, stored) = (Mutex::new(Corpus::default()), read(directory)?);
    // A seed names its file.
    let taken: BTreeSet<u64> = stored.iter().map(|shape| shape.seed).collect();
    let drawn = seeds
        .range()
        .filter(|seed| !taken.contains(seed))
        .map(|seed| {
            let mutation = if seed.is_multiple_of(4) {
                None
            } else {
                lock(&corpus).mutation(seed)
            };
            mutation.unwrap_or_else(|| shape(what, seed))
        });
    let shapes = Mutex::new(stored.into_iter().chain(drawn));
    let next = || {
        lock(&shapes)
            .next()
            .filter(|_| seeds.minutes.is_none_or(|budget| began.elapsed() < budget))
    };
    let work = || {
        let (mut player, mut code) = (Player::new(seeds.twice), Code::Clean);
        while let Some(shape) = next() {
            let (line, file) = (player.play(&shape), format!("{}.json", shape.seed));
            code = code.max(Code::of(&line));
            if lock(&corpus).add(&shape, &line) && !taken.contains(&shape.seed) {
                stored::write(&directory.join(file), &shape)?;
            } else if line.failure.is_some() {
                stored::write(&failed.join(&file), &shape)?;
                show_result(&line);
                say!("  replay --shape {}", failed.join(file).display());
            }
        }
        Ok(code)
    };
    let code = thread::scope(|scope| {
        let jobs: Vec<_> = (0..seeds.jobs.max(1)).map(|_| scope.spawn(work)).collect();
        jobs.into_iter().try_fold(Code::Clean, |worst, job| {
            Ok(worst.max(job.join().expect("runs fail in their own process")?))
        })
    });
    let Corpus {
        shapes,
        marks,
        runs,
    } = &*lock(&corpus);
    say!(
        "{runs} runs; {} shapes in the corpus reach {} coverage marks",
        shapes.len(),
        marks.len()
    );
    code
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corpus_keeps_new_coverage_and_mutates_the_shape_of_the_rarest_mark() {
        let mut corpus = Corpus::default();
        let kept = [
            (1, "often", 1),
            (2, "often", 3),
            (3, "rare", 1),
            (4, "often", 4),
        ]
        .map(|(shards, mark, times)| {
            let line = Line {
                marks: [(mark.into(), times)].into(),
                ..Line::default()
            };
            corpus.add(
                &Shape {
                    shards,
                    ..Shape::default()
                },
                &line,
            )
        });
        assert_eq!(kept, [true, false, true, true]);
        assert_eq!(
            corpus.mutation(7).map(|shape| (shape.seed, shape.shards)),
            Some((7, 3))
        );
    }
}
