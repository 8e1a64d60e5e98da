//! Plays the seeds that reach a mutant until one fails that is clean without it, or the budget is used.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use super::schemata::DIFFERS;
use super::simulator::{Ending, OVER_TIME};
use crate::Failure;

/// A run that takes this much CPU time counts as one that never ends: most take a few seconds.
const RUN_MAX: Duration = Duration::from_secs(60);
/// So does one that takes this many times as long as without the mutant.
const SLOWDOWN_MAX: u32 = 30;
/// Unless it was given less than this.
const HANG_MIN: Duration = Duration::from_secs(10);
const NEVER_ENDS: &str = "never-ends";

/// How a run ended, and its CPU time.
type Played = Result<(Ending, Duration), Failure>;

/// Plays a seed, with a mutant or without, for at most so much CPU time.
pub type Play<'a> = dyn Fn(Option<&str>, u64, Duration) -> Played + Sync + 'a;

/// What came of the search for one mutant.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The seed and what it violated; none if the mutant survived.
    pub found: Option<(u64, String)>,
    /// Of the runs with the mutant. Those without it serve all mutants, and are not charged.
    pub cpu: Duration,
    /// The clean runs with it, and those of them whose trace it has changed.
    pub clean: usize,
    pub changed: usize,
}

/// The searches of one binary, which share what is known of seeds without a mutant.
pub struct Search<'a> {
    play: &'a Play<'a>,
    controls: BTreeMap<u64, OnceLock<Played>>,
    /// The mutants and seeds that were clean.
    played: Mutex<BTreeSet<(String, u64)>>,
}

impl<'a> Search<'a> {
    pub fn new(play: &'a Play<'a>, seeds: Range<u64>) -> Self {
        Self {
            play,
            controls: seeds.map(|seed| (seed, OnceLock::new())).collect(),
            played: Mutex::default(),
        }
    }

    pub fn seeds(&self) -> impl Iterator<Item = u64> + Send {
        self.controls.keys().copied()
    }

    /// Goes on from an earlier verdict, until all its searches have used so much CPU time.
    pub fn decide(
        &self,
        mutant: &str,
        mut verdict: Verdict,
        budget: Duration,
    ) -> Result<Verdict, Failure> {
        let played = || self.played.lock().unwrap_or_else(PoisonError::into_inner);
        for seed in self.order(mutant) {
            if verdict.cpu >= budget {
                break;
            }
            let Ending::Clean(control) = self.control(seed)? else {
                continue;
            };
            if !control.reached.iter().any(|reached| reached == mutant)
                || played().contains(&(mutant.into(), seed))
            {
                continue;
            }
            let limit = RUN_MAX.min(budget - verdict.cpu);
            let (ending, took) = (self.play)(Some(mutant), seed, limit)?;
            verdict.cpu += took;
            let invariant = match ending {
                Ending::Clean(trace) => {
                    played().insert((mutant.into(), seed));
                    verdict.clean += 1;
                    verdict.changed += usize::from(trace.hash != control.hash);
                    continue;
                }
                // The end of the budget says nothing of the run.
                Ending::Killed if limit < self.time_of_hang(seed) => break,
                Ending::Killed => NEVER_ENDS.to_owned(),
                Ending::Failed(invariant) => invariant,
            };
            // A busy machine may have held it up.
            if invariant != OVER_TIME
                || !matches!(
                    (self.play)(Some(mutant), seed, RUN_MAX)?.0,
                    Ending::Clean(_)
                )
            {
                return Ok(Verdict {
                    found: Some((seed, invariant)),
                    ..verdict
                });
            }
        }
        Ok(verdict)
    }

    /// The CPU time after which a run of this seed counts as one that never ends.
    fn time_of_hang(&self, seed: u64) -> Duration {
        let control = self.controls[&seed]
            .get()
            .and_then(|played| played.as_ref().ok());
        control.map_or(RUN_MAX, |(_, cpu)| {
            (*cpu * SLOWDOWN_MAX).clamp(HANG_MIN, RUN_MAX)
        })
    }

    /// Most seeds reach a guard, and few need it. Those that are known to come first. Among equals, every other seed is the one that
    /// executes the mutant most often for its cost; the others keep their order, which mixes the scenarios.
    fn order(&self, mutant: &str) -> Vec<u64> {
        let rate = |seed: &u64, line: &str| match self.controls[seed].get() {
            Some(Ok((Ending::Clean(trace), cpu))) => {
                match trace.reached.iter().filter(|it| *it == line).count() {
                    0 => 0,
                    times => 1 + (1_000_000 << (2 * times)) / (1 + cpu.as_millis()),
                }
            }
            _ => 0,
        };
        let differs = format!("{mutant}{DIFFERS}");
        let (first, rest): (Vec<u64>, Vec<u64>) =
            self.seeds().partition(|seed| rate(seed, &differs) > 0);
        let (second, third): (Vec<u64>, Vec<u64>) =
            rest.into_iter().partition(|seed| rate(seed, mutant) > 0);
        let mut order = Vec::new();
        for (seeds, line) in [(first, differs.as_str()), (second, mutant), (third, mutant)] {
            let mut by_rate = seeds.clone();
            by_rate.sort_by_cached_key(|seed| Reverse(rate(seed, line)));
            for seed in by_rate.into_iter().zip(seeds).flat_map(<[u64; 2]>::from) {
                order.extend((!order.contains(&seed)).then_some(seed));
            }
        }
        order
    }

    /// How one of the seeds ends without a mutant.
    pub fn control(&self, seed: u64) -> Result<&Ending, Failure> {
        let play = || {
            // With half the limit, a seed that is merely slow cannot pass for one that the mutant keeps from ending.
            let (ending, cpu) = (self.play)(None, seed, RUN_MAX / 2)?;
            if let Ending::Failed(invariant) = &ending {
                println!("seed {seed} fails without a mutant: {invariant}");
            }
            Ok((ending, cpu))
        };
        self.controls[&seed]
            .get_or_init(play)
            .as_ref()
            .map(|(ending, _)| ending)
            .map_err(Clone::clone)
    }
}

#[cfg(test)]
mod tests {
    use super::super::simulator::Trace;
    use super::*;

    const RUN: Duration = Duration::from_secs(2);

    fn reaching(mutants: &[&str]) -> Ending {
        Ending::Clean(Trace {
            reached: mutants.iter().map(|name| (*name).into()).collect(),
            ..Trace::default()
        })
    }

    #[test]
    fn a_seed_counts_only_if_it_is_clean_without_the_mutant_and_reaches_it() {
        let controls = Mutex::new(Vec::new());
        let play = |mutant: Option<&str>, seed: u64, _: Duration| {
            controls
                .lock()
                .expect("locked")
                .extend(mutant.is_none().then_some(seed));
            let ending = match (seed, mutant) {
                (2, _) | (4, Some("bug")) => Ending::Failed("lost".into()),
                (3, None) => reaching(&["harmless"]),
                (3, _) => Ending::Clean(Trace {
                    hash: "another".into(),
                    ..Trace::default()
                }),
                _ => reaching(&["bug", "harmless"]),
            };
            Ok((ending, RUN))
        };
        let search = Search::new(&play, 1..20);
        let decide = |mutant| search.decide(mutant, Verdict::default(), 10 * RUN);
        assert_eq!(
            decide("bug"),
            Ok(Verdict {
                found: Some((4, "lost".into())),
                cpu: 2 * RUN,
                clean: 1,
                changed: 0
            })
        );
        assert_eq!(
            decide("harmless"),
            Ok(Verdict {
                found: None,
                cpu: 10 * RUN,
                clean: 10,
                changed: 1
            })
        );
        assert_eq!(
            decide("harmless").map(|verdict| verdict.clean),
            Ok(8),
            "the others"
        );
        assert_eq!(decide("unreached"), Ok(Verdict::default()));
        assert_eq!(
            *controls.lock().expect("locked"),
            Vec::from_iter(1..20),
            "each once"
        );
    }

    #[test]
    fn order_of_seeds_begins_where_a_condition_differs_or_is_frequent() {
        let play = |_: Option<&str>, seed: u64, _: Duration| {
            let lines: [&[&str]; 4] =
                [&["bug"], &["bug"], &["bug", "bug differs"], &["bug", "bug"]];
            Ok((reaching(lines[seed as usize - 1]), RUN))
        };
        let search = Search::new(&play, 1..5);
        (1..5).for_each(|seed| _ = search.control(seed));
        assert_eq!(
            [search.order("bug"), search.order("other")],
            [[3, 4, 1, 2], [1, 2, 3, 4]]
        );
    }

    #[test]
    fn a_run_that_never_ends_counts_and_one_that_the_budget_ends_does_not() {
        let play = |mutant: Option<&str>, _: u64, limit: Duration| {
            Ok(if mutant.is_some() {
                (Ending::Killed, limit)
            } else {
                (reaching(&["spins"]), RUN)
            })
        };
        let found = |budget| {
            Search::new(&play, 1..20)
                .decide("spins", Verdict::default(), budget)
                .expect("decided")
                .found
        };
        assert_eq!(found(2 * RUN_MAX), Some((1, NEVER_ENDS.into())));
        assert_eq!(found(RUN_MAX / 2), None);
    }

    #[test]
    fn a_short_run_that_never_ends_counts_in_a_small_budget() {
        let play = |mutant: Option<&str>, _: u64, limit: Duration| {
            Ok(if mutant.is_some() {
                (Ending::Killed, limit)
            } else {
                (reaching(&["spins"]), RUN / 100)
            })
        };
        let found = |budget| {
            Search::new(&play, 1..20)
                .decide("spins", Verdict::default(), budget)
                .expect("decided")
                .found
        };
        assert_eq!(found(HANG_MIN), Some((1, NEVER_ENDS.into())));
        assert_eq!(found(HANG_MIN / 2), None);
    }
}
