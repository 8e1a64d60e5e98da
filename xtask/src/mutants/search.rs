//! Plays the runs that reach a mutant until one fails that is clean without it, or the budget is used.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use super::simulator::{Ending, OVER_TIME, Trace};
use crate::Failure;

/// A run that takes this much CPU time counts as one that never ends: most take a few seconds.
pub const RUN_MAX: Duration = Duration::from_secs(60);
/// So does one that takes this many times as long as without the mutant.
const SLOWDOWN_MAX: u32 = 30;
/// Unless it was given less than this.
const HANG_MIN: Duration = Duration::from_secs(10);
const NEVER_ENDS: &str = "never-ends";

/// Where a condition always has the value of its mutant, only a side effect of the condition can be missed. If so many
/// such runs keep their trace, it has none, and no more of them are played.
const RUNS_FOR_SIDE_EFFECTS: usize = 2;

/// How a run ended, and its CPU time.
type Played = Result<(Ending, Duration), Failure>;

/// Plays the run of these arguments, with a mutant or without, for at most so much CPU time.
pub type Play<'a> = dyn Fn(Option<&str>, &str, Duration) -> Played + Sync + 'a;

/// A run that fails only with a mutant.
#[derive(Debug, PartialEq, Eq)]
pub struct Find {
    pub arguments: String,
    pub invariant: String,
}

/// What came of the search for one mutant.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// None if the mutant survived.
    pub find: Option<Find>,
    /// Of the runs with the mutant. Those without it serve all mutants, and are not charged.
    pub cpu: Duration,
    /// The clean runs with it, and those of them whose trace it has changed.
    pub clean: usize,
    pub changed: usize,
}

/// How far the runs without a mutant come towards it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// Its code is not executed.
    None,
    /// Its original always has the value of the mutant.
    SameValue,
    Differs,
}

impl Reach {
    fn of(trace: &Trace, mutant: &str) -> Self {
        if trace.differing.contains_key(mutant) {
            Self::Differs
        } else if trace.reached.contains_key(mutant) {
            Self::SameValue
        } else {
            Self::None
        }
    }
}

/// A run, and how it ends without a mutant once that was played.
struct Run {
    arguments: String,
    control: OnceLock<Played>,
}

impl Run {
    fn clean_control(&self) -> Option<(&Trace, Duration)> {
        match self.control.get() {
            Some(Ok((Ending::Clean(trace), cpu))) => Some((trace, *cpu)),
            _ => None,
        }
    }

    /// The CPU time after which it counts as a run that never ends.
    fn time_of_hang(&self) -> Duration {
        self.clean_control().map_or(RUN_MAX, |(_, cpu)| {
            (cpu * SLOWDOWN_MAX).clamp(HANG_MIN, RUN_MAX)
        })
    }
}

/// The searches of one binary, which share what is known of its runs without a mutant.
pub struct Search<'a> {
    play: &'a Play<'a>,
    runs: Vec<Run>,
    /// The mutants and the indexes of the runs that were clean with them.
    played: Mutex<BTreeSet<(String, usize)>>,
}

impl<'a> Search<'a> {
    pub fn new(play: &'a Play<'a>, runs: impl IntoIterator<Item = String>) -> Self {
        let unplayed = |arguments| Run {
            arguments,
            control: OnceLock::new(),
        };
        Self {
            play,
            runs: runs.into_iter().map(unplayed).collect(),
            played: Mutex::default(),
        }
    }

    /// Plays all runs without a mutant now, so that each search can begin with the most promising ones.
    pub fn play_controls(&self, jobs: u64) -> Result<(), Failure> {
        println!(
            "playing {} runs without a mutant, to see which reach each",
            self.runs.len()
        );
        super::in_parallel(jobs, self.runs.iter(), |run| self.control(run).map(drop))
    }

    /// The furthest reach among the runs that were played without a mutant.
    pub fn reach(&self, mutant: &str) -> Reach {
        let controls = self.runs.iter().filter_map(Run::clean_control);
        let reaches = controls.map(|(trace, _)| Reach::of(trace, mutant));
        reaches.max().unwrap_or(Reach::None)
    }

    /// Goes on from an earlier verdict, until all its searches have used so much CPU time.
    pub fn decide(
        &self,
        mutant: &str,
        mut verdict: Verdict,
        budget: Duration,
    ) -> Result<Verdict, Failure> {
        let played = || self.played.lock().unwrap_or_else(PoisonError::into_inner);
        let mut runs_without_side_effect = 0;

        for index in self.order(mutant) {
            if verdict.cpu >= budget {
                break;
            }
            let run = &self.runs[index];
            let Ending::Clean(control) = self.control(run)? else {
                continue;
            };
            let reach = Reach::of(control, mutant);
            let may_change = match reach {
                Reach::None => false,
                Reach::SameValue => runs_without_side_effect < RUNS_FOR_SIDE_EFFECTS,
                Reach::Differs => true,
            };
            if !may_change || played().contains(&(mutant.into(), index)) {
                continue;
            }

            let limit = RUN_MAX.min(budget - verdict.cpu);
            let (ending, took) = (self.play)(Some(mutant), &run.arguments, limit)?;
            verdict.cpu += took;

            let invariant = match ending {
                Ending::Clean(trace) => {
                    let has_changed = trace.hash != control.hash;
                    played().insert((mutant.into(), index));
                    verdict.clean += 1;
                    verdict.changed += usize::from(has_changed);
                    if reach == Reach::SameValue && !has_changed {
                        runs_without_side_effect += 1;
                    }
                    continue;
                }
                // The end of the budget says nothing of the run.
                Ending::Killed if limit < run.time_of_hang() => break,
                Ending::Killed => NEVER_ENDS.to_owned(),
                Ending::Failed(invariant) => invariant,
            };

            // A busy machine may have held it up.
            if invariant == OVER_TIME {
                let (again, _) = (self.play)(Some(mutant), &run.arguments, RUN_MAX)?;
                if matches!(again, Ending::Clean(_)) {
                    continue;
                }
            }

            verdict.find = Some(Find {
                arguments: run.arguments.clone(),
                invariant,
            });
            break;
        }

        Ok(verdict)
    }

    /// Most runs reach a guard, and few need it. Those that are known to come first. Among equals, every other run is the one that
    /// executes the mutant most often for its cost; the others keep their order, which mixes the scenarios.
    fn order(&self, mutant: &str) -> Vec<usize> {
        let control = |index: &usize| self.runs[*index].clean_control();
        let reach = |index: &usize| {
            control(index).map_or(Reach::None, |(trace, _)| Reach::of(trace, mutant))
        };
        let rate = |index: &usize| {
            let (trace, cpu) = control(index)?;
            let powers_of_four = trace.differing.get(mutant).or(trace.reached.get(mutant))?;
            Some((1_000_000 << (2 * powers_of_four)) / (1 + cpu.as_millis()))
        };

        let mut order = Vec::new();
        for class in [Reach::Differs, Reach::SameValue, Reach::None] {
            let in_turn = (0..self.runs.len()).filter(|index| reach(index) == class);
            let mut by_rate: Vec<usize> = in_turn.clone().collect();
            by_rate.sort_by_cached_key(|index| Reverse(rate(index)));

            for index in by_rate
                .into_iter()
                .zip(in_turn)
                .flat_map(<[usize; 2]>::from)
            {
                if !order.contains(&index) {
                    order.push(index);
                }
            }
        }
        order
    }

    /// How a run ends without a mutant.
    fn control<'r>(&self, run: &'r Run) -> Result<&'r Ending, Failure> {
        let play = || {
            // With half the limit, a run that is merely slow cannot pass for one that the mutant keeps from ending.
            let (ending, cpu) = (self.play)(None, &run.arguments, RUN_MAX / 2)?;
            if let Ending::Failed(invariant) = &ending {
                println!("`{}` FAILS without a mutant: {invariant}", run.arguments);
            }
            Ok((ending, cpu))
        };

        match run.control.get_or_init(play) {
            Ok((ending, _)) => Ok(ending),
            Err(failure) => Err(failure.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const RUN: Duration = Duration::from_secs(2);

    fn seeds(last: u64) -> impl Iterator<Item = String> {
        (1..=last).map(|seed| seed.to_string())
    }

    fn counts(mutants: &[&str], powers_of_four: u32) -> BTreeMap<String, u32> {
        let count = |name: &&str| ((*name).to_owned(), powers_of_four);
        mutants.iter().map(count).collect()
    }

    fn reaching(mutants: &[&str]) -> Ending {
        Ending::Clean(Trace {
            reached: counts(mutants, 1),
            differing: counts(mutants, 1),
            ..Trace::default()
        })
    }

    fn find(seed: &str, invariant: &str) -> Option<Find> {
        Some(Find {
            arguments: seed.into(),
            invariant: invariant.into(),
        })
    }

    #[test]
    fn a_seed_counts_only_if_it_is_clean_without_the_mutant_and_reaches_it() {
        let controls = Mutex::new(Vec::new());
        let play = |mutant: Option<&str>, seed: &str, _: Duration| {
            if mutant.is_none() {
                controls.lock().expect("locked").push(seed.to_owned());
            }
            let ending = match (seed, mutant) {
                ("2", _) | ("4", Some("bug")) => Ending::Failed("lost".into()),
                ("3", None) => reaching(&["harmless"]),
                ("3", _) => Ending::Clean(Trace {
                    hash: "another".into(),
                    ..Trace::default()
                }),
                _ => reaching(&["bug", "harmless"]),
            };
            Ok((ending, RUN))
        };
        let search = Search::new(&play, seeds(19));
        let decide = |mutant| search.decide(mutant, Verdict::default(), 10 * RUN);
        assert_eq!(
            decide("bug"),
            Ok(Verdict {
                find: find("4", "lost"),
                cpu: 2 * RUN,
                clean: 1,
                changed: 0
            })
        );
        assert_eq!(
            decide("harmless"),
            Ok(Verdict {
                find: None,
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
            Vec::from_iter(seeds(19)),
            "each once"
        );
    }

    #[test]
    fn order_of_seeds_begins_where_a_condition_differs_or_is_frequent() {
        let play = |_: Option<&str>, seed: &str, _: Duration| {
            let trace = Trace {
                reached: counts(&["bug"], if seed == "4" { 2 } else { 1 }),
                differing: counts(if seed == "3" { &["bug"] } else { &[] }, 1),
                ..Trace::default()
            };
            Ok((Ending::Clean(trace), RUN))
        };
        let search = Search::new(&play, seeds(4));
        search.play_controls(1).expect("played");

        assert_eq!(search.order("bug"), [2, 3, 0, 1]);
        assert_eq!(search.order("other"), [0, 1, 2, 3]);
        assert_eq!(search.reach("bug"), Reach::Differs);
        assert_eq!(search.reach("other"), Reach::None);
    }

    #[test]
    fn a_condition_that_never_differs_is_played_on_only_if_it_has_a_side_effect() {
        let play = |mutant: Option<&str>, _: &str, _: Duration| {
            let trace = Trace {
                hash: (mutant == Some("with effect")).to_string(),
                reached: counts(&["pure", "with effect"], 1),
                ..Trace::default()
            };
            Ok((Ending::Clean(trace), RUN))
        };
        let search = Search::new(&play, seeds(9));
        let runs = |mutant| {
            let verdict = search.decide(mutant, Verdict::default(), 100 * RUN);
            verdict.expect("decided").clean
        };

        assert_eq!(runs("pure"), RUNS_FOR_SIDE_EFFECTS);
        assert_eq!(runs("with effect"), 9);
    }

    /// Searches for a mutant that spins in runs which take so long without it.
    fn find_spinning(run: Duration, budget: Duration) -> Option<Find> {
        let play = |mutant: Option<&str>, _: &str, limit: Duration| {
            Ok(if mutant.is_some() {
                (Ending::Killed, limit)
            } else {
                (reaching(&["spins"]), run)
            })
        };
        let verdict = Search::new(&play, seeds(19)).decide("spins", Verdict::default(), budget);
        verdict.expect("decided").find
    }

    #[test]
    fn a_run_that_never_ends_counts_and_one_that_the_budget_ends_does_not() {
        assert_eq!(find_spinning(RUN, 2 * RUN_MAX), find("1", NEVER_ENDS));
        assert_eq!(find_spinning(RUN, RUN_MAX / 2), None);
    }

    #[test]
    fn a_short_run_that_never_ends_counts_in_a_small_budget() {
        assert_eq!(find_spinning(RUN / 100, HANG_MIN), find("1", NEVER_ENDS));
        assert_eq!(find_spinning(RUN / 100, HANG_MIN / 2), None);
    }
}
