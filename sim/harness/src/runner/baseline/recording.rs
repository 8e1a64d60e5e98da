//! What all recorded runs of a case had in common, its text, and how another run deviates from it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};

use crate::conventions::seed_of;
use crate::observations::{DIGEST_DIGITS, Observations};

const KEY_DIGITS: usize = 6;
/// Amounts are kept as so many steps for each doubling, which makes a step 9 %.
const STEPS_PER_DOUBLING: f64 = 8.0;
/// Any change of the code draws other latencies, and so makes other batches. An amount that was the same in all runs gets one step.
const MARGIN_STEPS: u8 = 2;

/// The lowest and the highest step of an amount.
type Band = (u8, u8);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recording {
    /// By the key of their name. The others were 0.
    bands: BTreeMap<u32, Band>,
    digests: BTreeSet<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Deviation {
    Less(u32),
    More(u32),
    Missing(u32),
}

pub fn key_of(name: &str) -> u32 {
    (seed_of(name) % (1 << (4 * KEY_DIGITS))) as u32
}

fn steps(seen: &Observations) -> BTreeMap<u32, u8> {
    let step = |amount: u64| (STEPS_PER_DOUBLING * (1.0 + amount as f64).log2()).round() as u8;
    seen.amounts
        .iter()
        .map(|(name, amount)| (key_of(name), step(*amount)))
        .collect()
}

impl Recording {
    pub fn of(runs: &[Observations]) -> Self {
        let all = Vec::from_iter(runs.iter().map(steps));
        let band = |key: &u32| {
            let of_runs = all.iter().map(|run| run.get(key).copied().unwrap_or(0));
            (
                *key,
                (
                    of_runs.clone().min().unwrap_or(0),
                    of_runs.max().unwrap_or(0),
                ),
            )
        };
        let digests = runs
            .iter()
            .map(|run| run.digests.clone())
            .reduce(|common, run| &common & &run);
        Self {
            bands: all.iter().flat_map(BTreeMap::keys).map(band).collect(),
            digests: digests.unwrap_or_default(),
        }
    }

    pub fn keys(&self) -> impl Iterator<Item = u32> {
        self.bands.keys().copied()
    }

    /// A new text is none: most of those that were not recorded differ from run to run.
    pub fn deviations(&self, seen: &Observations) -> BTreeSet<Deviation> {
        let steps = steps(seen);
        let outside = self.keys().chain(steps.keys().copied()).filter_map(|key| {
            let ((low, high), step) = (self.band(key), steps.get(&key).copied().unwrap_or(0));
            let margin = if low == high {
                1
            } else {
                MARGIN_STEPS.max((high - low) / 2)
            };
            let less = (step < low.saturating_sub(margin)).then_some(Deviation::Less(key));
            less.or((step > high.saturating_add(margin)).then_some(Deviation::More(key)))
        });
        outside
            .chain(
                self.digests
                    .difference(&seen.digests)
                    .copied()
                    .map(Deviation::Missing),
            )
            .collect()
    }

    fn band(&self, key: u32) -> Band {
        self.bands.get(&key).copied().unwrap_or_default()
    }

    pub fn explain(
        &self,
        deviation: Deviation,
        seen: &Observations,
        names: &BTreeMap<u32, String>,
    ) -> String {
        match deviation {
            Deviation::Missing(digest) => format!("the text {digest:0DIGEST_DIGITS$x} is missing"),
            Deviation::Less(key) | Deviation::More(key) => {
                let own = seen.amounts.iter().find(|(name, _)| key_of(name) == key);
                let name = own
                    .map(|(name, _)| name)
                    .or(names.get(&key))
                    .map_or("an amount without a name", String::as_str);
                let [low, high] = <[u8; 2]>::from(self.band(key))
                    .map(|it| (f64::from(it) / STEPS_PER_DOUBLING).exp2() - 1.0);
                format!(
                    "`{name}`: expected about {low:.0} to {high:.0}, got {}",
                    own.map_or(0, |(_, amount)| *amount)
                )
            }
        }
    }

    /// Reads what [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Option<Self> {
        let numbers = |digits: &str, each: usize| -> Option<Vec<u64>> {
            let starts = (0..digits.len()).step_by(each);
            starts
                .map(|at| u64::from_str_radix(digits.get(at..at + each)?, 16).ok())
                .collect()
        };
        let (bands, digests) = text.split_once('/')?;
        let bands = numbers(bands, KEY_DIGITS + 4)?
            .into_iter()
            .map(|it| ((it >> 16) as u32, ((it >> 8) as u8, it as u8)));
        let bands: BTreeMap<u32, Band> = bands.collect();
        let digests = numbers(digests, DIGEST_DIGITS)?
            .into_iter()
            .map(|it| it as u32)
            .collect();
        bands
            .values()
            .all(|(low, high)| low <= high)
            .then_some(Self { bands, digests })
    }
}

impl fmt::Display for Recording {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bands.iter().try_for_each(|(key, (low, high))| {
            write!(out, "{key:0KEY_DIGITS$x}{low:02x}{high:02x}")
        })?;
        out.write_char('/')?;
        self.digests
            .iter()
            .try_for_each(|digest| write!(out, "{digest:0DIGEST_DIGITS$x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(amounts: &[(&str, u64)], digests: &[u32]) -> Observations {
        let amounts = amounts
            .iter()
            .map(|(name, amount)| ((*name).into(), *amount))
            .collect();
        Observations {
            amounts,
            digests: digests.iter().copied().collect(),
        }
    }

    #[test]
    fn deviations_are_amounts_beyond_the_margin_and_texts_that_all_runs_had() {
        let recording = Recording::of(&[
            seen(&[("a", 100), ("rare", 1)], &[1, 2]),
            seen(&[("a", 110)], &[1, 3]),
        ]);
        let found = |run| Vec::from_iter(recording.deviations(&run));
        assert_eq!(found(seen(&[("a", 125)], &[1, 4])), []);
        assert_eq!(
            found(seen(&[("a", 150)], &[2, 3])),
            [Deviation::More(key_of("a")), Deviation::Missing(1)]
        );
        assert_eq!(
            found(seen(&[("new", 1)], &[1])),
            [Deviation::Less(key_of("a")), Deviation::More(key_of("new"))]
        );
    }

    #[test]
    fn text_reads_back_and_is_refused_when_it_is_cut() {
        let recording = Recording::of(&[seen(&[("a", u64::MAX), ("b", 1)], &[0, 0xfffff])]);
        let text = recording.to_string();
        assert_eq!(
            [&text[..], &text[1..]].map(Recording::parse),
            [Some(recording), None]
        );
    }
}
