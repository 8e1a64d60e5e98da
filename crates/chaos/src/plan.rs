//! Which faults strike. A decision is a hash of seed, kind, workflow and place: one stream of random numbers would give other faults
//! whenever two workflows change their order.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::fault::{Fault, Kind};
use crate::names::Mask;

/// This seed is `forget` at every task, which finds most non-determinism.
const FIRST_SEED: u64 = 1;

/// Where decisions come from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Faults {
    /// Each decision is a hash of this seed and the fault.
    Seed(u64),
    /// These strike, and no others.
    List(BTreeSet<Fault>),
}

/// Which faults a test server injects, and where it must not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The decisions.
    pub faults: Faults,
    /// The kinds that a seed may draw.
    pub kinds: BTreeSet<Kind>,
    /// Types of workflows and activities that get no faults.
    pub spared: BTreeSet<String>,
    /// Types of workflows whose tasks fail on purpose.
    pub may_fail: BTreeSet<String>,
    /// What the runs without faults have shown. Empty before those runs.
    pub profile: Profile,
}

/// What earlier runs of the tests have shown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// Makes the names of workflows.
    pub mask: Mask,
    /// Names of workflows that got no signal, so that `early` would only cost time.
    pub unsignalled: BTreeSet<String>,
    /// Types of activities that needed more than one attempt.
    pub retried: BTreeSet<String>,
    /// Types of activities that are not run twice, since the tests replace them with mocks.
    pub mocks: BTreeSet<String>,
    /// The files that `restart` replays, by the name of their workflow.
    pub histories: BTreeMap<String, PathBuf>,
}

impl Plan {
    /// All gentle faults, by a seed.
    #[must_use]
    pub fn of_seed(seed: u64) -> Self {
        Self {
            faults: Faults::Seed(seed),
            kinds: Kind::GENTLE.into(),
            spared: BTreeSet::new(),
            may_fail: BTreeSet::new(),
            profile: Profile::default(),
        }
    }

    /// Whether any fault may strike. False only for an empty list.
    pub(crate) fn has_faults(&self) -> bool {
        !matches!(&self.faults, Faults::List(faults) if faults.is_empty())
    }

    /// The planned fault of this kind at a place, which names an activity, call or task of the workflow. It comes from
    /// an explicit list, or from a hash with the seed, so it does not depend on the order of calls.
    pub(crate) fn fault(&self, kind: Kind, workflow: &str, place: &str) -> Option<Fault> {
        let fault = Fault {
            workflow: workflow.into(),
            kind,
            place: place.into(),
            delay_ms: 0,
        };

        match &self.faults {
            Faults::List(faults) => {
                // The delay sorts last, so this finds a listed fault with any delay.
                let is_same = |listed: &&Fault| {
                    listed.kind == kind && listed.workflow == workflow && listed.place == place
                };
                faults.range(&fault..).next().filter(is_same).cloned()
            }
            Faults::Seed(seed) => {
                let drawn = xxh3_64_with_seed(fault.to_string().as_bytes(), *seed);
                if drawn % 100 >= self.percent(*seed, kind) {
                    return None;
                }
                Some(Fault {
                    delay_ms: pick(delays_ms(kind), drawn / 100),
                    ..fault
                })
            }
        }
    }

    /// The probability of a kind of fault under a seed, in percent. Each seed uses only some kinds, since one
    /// fault often hides what another would show (swarm testing).
    fn percent(&self, seed: u64, kind: Kind) -> u64 {
        let choices: &[u64] = match kind {
            _ if !self.kinds.contains(&kind) => &[0],
            _ if seed == FIRST_SEED && self.kinds.contains(&Kind::Forget) => {
                &[if kind == Kind::Forget { 100 } else { 0 }]
            }
            _ if self.kinds.len() == 1 => &[20, 50, 100],
            Kind::Late => &[0, 0, 15, 30, 50],
            // A family gets one, which at 100 % would always be its first activity.
            Kind::Fail => &[0, 15, 30, 50],
            Kind::Timeout => &[0, 2, 5, 10],
            _ => &[0, 0, 15, 50, 100],
        };
        pick(choices, xxh3_64_with_seed(kind.name().as_bytes(), seed))
    }
}

/// The delays from which a fault of this kind draws one. A repeated value is more likely.
fn delays_ms(kind: Kind) -> &'static [u64] {
    match kind {
        Kind::Late | Kind::Overlap => &[30, 300, 300],
        Kind::Race => &[300],
        _ => &[0],
    }
}

fn pick(choices: &[u64], drawn: u64) -> u64 {
    choices[(drawn % choices.len() as u64) as usize]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn struck(plan: &Plan) -> BTreeSet<Fault> {
        let places = (0..50).flat_map(|place| Kind::GENTLE.map(|kind| (kind, place.to_string())));
        places
            .filter_map(|(kind, place)| plan.fault(kind, "w", &place))
            .collect()
    }

    #[test]
    fn the_first_seed_forgets_everywhere_and_twenty_seeds_use_every_kind() {
        let first = struck(&Plan::of_seed(1));
        assert!(first.len() == 50 && first.iter().all(|fault| fault.kind == Kind::Forget));
        let kinds: BTreeSet<Kind> = (2..=20)
            .flat_map(|seed| struck(&Plan::of_seed(seed)))
            .map(|fault| fault.kind)
            .collect();
        assert_eq!(kinds, Kind::GENTLE.into());
    }

    #[test]
    fn a_list_repeats_the_faults_of_its_seed() {
        for seed in 1..20 {
            let drawn = struck(&Plan::of_seed(seed));
            assert_eq!(
                struck(&Plan {
                    faults: Faults::List(drawn.clone()),
                    ..Plan::of_seed(0)
                }),
                drawn
            );
        }
    }

    #[test]
    fn a_kind_that_is_left_out_never_strikes() {
        for seed in 1..20 {
            let only = struck(&Plan {
                kinds: [Kind::Again].into(),
                ..Plan::of_seed(seed)
            });
            assert!(
                !only.is_empty() && only.iter().all(|fault| fault.kind == Kind::Again),
                "{seed}"
            );
        }
    }
}
