//! Plays seeds with a mutant until one fails that is clean without it, or the budget is used.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::simulator::{Ending, OVER_TIME};
use crate::Failure;

/// A run that takes this much CPU time counts as one that never ends: most take a few seconds.
const RUN_MAX: Duration = Duration::from_secs(60);
const NEVER_ENDS: &str = "never-ends";

/// Plays a seed, with a mutant or without, for at most so much CPU time.
pub type Play<'a> = dyn Fn(Option<&str>, u64, Duration) -> Result<(Ending, Duration), Failure> + Sync + 'a;

/// What came of the search for one mutant.
#[derive(Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The seed and what it violated; none if the mutant survived.
    pub found: Option<(u64, String)>,
    /// Of the runs with the mutant. Those that only confirm a failure are not charged.
    pub cpu: Duration,
}

/// The searches of one binary, which share what is known of seeds without a mutant.
pub struct Search<'a> {
    play: &'a Play<'a>,
    first_seed: u64,
    budget: Duration,
    clean: Mutex<BTreeMap<u64, bool>>,
}

impl<'a> Search<'a> {
    pub fn new(play: &'a Play<'a>, first_seed: u64, budget: Duration) -> Self {
        Self { play, first_seed, budget, clean: Mutex::default() }
    }

    pub fn decide(&self, mutant: &str) -> Result<Verdict, Failure> {
        let mut cpu = Duration::ZERO;
        for seed in (self.first_seed..u64::MAX).filter(|seed| self.known(*seed) != Some(false)) {
            if cpu >= self.budget {
                break;
            }
            let limit = RUN_MAX.min(self.budget - cpu);
            let (ending, took) = (self.play)(Some(mutant), seed, limit)?;
            cpu += took;
            let invariant = match ending {
                Ending::Clean => continue,
                // The end of the budget says nothing of the run.
                Ending::Killed if limit < RUN_MAX => break,
                Ending::Killed => NEVER_ENDS.to_owned(),
                Ending::Failed(invariant) => invariant,
            };
            // A busy machine may have held it up.
            if invariant == OVER_TIME && (self.play)(Some(mutant), seed, RUN_MAX)?.0 == Ending::Clean {
                continue;
            }
            if self.is_clean(seed)? {
                return Ok(Verdict { found: Some((seed, invariant)), cpu });
            }
        }
        Ok(Verdict { found: None, cpu })
    }

    fn known(&self, seed: u64) -> Option<bool> {
        self.clean.lock().unwrap_or_else(PoisonError::into_inner).get(&seed).copied()
    }

    fn is_clean(&self, seed: u64) -> Result<bool, Failure> {
        if let Some(is_clean) = self.known(seed) {
            return Ok(is_clean);
        }
        // With half the limit, a seed that is merely slow cannot pass for one that the mutant keeps from ending.
        let is_clean = (self.play)(None, seed, RUN_MAX / 2)?.0 == Ending::Clean;
        self.clean.lock().unwrap_or_else(PoisonError::into_inner).insert(seed, is_clean);
        Ok(is_clean)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUN: Duration = Duration::from_secs(2);

    #[test]
    fn a_seed_counts_only_if_it_is_clean_without_the_mutant() {
        let controls = Mutex::new(Vec::new());
        let play = |mutant: Option<&str>, seed: u64, _: Duration| {
            controls.lock().expect("locked").extend(mutant.is_none().then_some(seed));
            let fails = seed == 2 || (seed == 4 && mutant == Some("bug"));
            Ok((if fails { Ending::Failed("lost".into()) } else { Ending::Clean }, RUN))
        };
        let search = Search::new(&play, 1, 10 * RUN);
        assert_eq!(search.decide("bug"), Ok(Verdict { found: Some((4, "lost".into())), cpu: 4 * RUN }));
        assert_eq!(search.decide("bug"), Ok(Verdict { found: Some((4, "lost".into())), cpu: 3 * RUN }));
        assert_eq!(search.decide("harmless"), Ok(Verdict { found: None, cpu: 10 * RUN }));
        assert_eq!(*controls.lock().expect("locked"), [2, 4], "only failing seeds, and each once");
    }

    #[test]
    fn a_run_that_never_ends_counts_and_one_that_the_budget_ends_does_not() {
        let play = |mutant: Option<&str>, _: u64, limit: Duration| {
            Ok(if mutant.is_some() { (Ending::Killed, limit) } else { (Ending::Clean, RUN) })
        };
        let found = |budget| Search::new(&play, 1, budget).decide("spins").expect("decided").found;
        assert_eq!(found(2 * RUN_MAX), Some((1, NEVER_ENDS.into())));
        assert_eq!(found(RUN_MAX / 2), None);
    }
}
