//! The arguments of `cargo xtask sim production-mutants`.

use std::ops::Range;
use std::path::PathBuf;
use std::thread;

use super::catalog::Mutant;
use crate::Failure;

const USAGE: &str = "usage: cargo xtask sim [--release] production-mutants [WHICH] [NAME…] [FLAG…]
which mutants (without one of these, the regression list):
  --aimed                   each must be found by its own invariant
  --mechanism NAME|all      all of a mechanism's files that are still open; results go to sim/mutants/mechanisms
      --again               the labelled survivors instead, if they had fewer seconds
      --reach               only list those that no seed can tell from their original
  --sample FILE             those of a random sample that have no result yet
      --draw TEXT [--count 100]   draw the sample first, from this seed
flags:
  --cpu-seconds N           for each mutant: 20 for those of a mechanism, else 120
  --first-seed N, --seeds N, --jobs N
  --score                   only count the stored results of a mechanism or a sample
  --check, --build          only see that the mutants compile, or only build the simulator with them
  --simulator PATH          play with the programs of an earlier --build";

/// Which mutants are played.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum Subject {
    #[default]
    RegressionList,
    Aimed,
    Mechanism(String),
    Sample(PathBuf),
}

/// The step after which the command ends.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum Goal {
    Score,
    Check,
    Build,
    #[default]
    Play,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Options {
    pub subject: Subject,
    pub goal: Goal,
    /// Empty for all.
    pub names: Vec<String>,
    pub cpu_seconds: Option<u64>,
    pub jobs: u64,
    pub first_seed: Option<u64>,
    pub seeds: Option<u64>,
    pub simulator: Option<PathBuf>,

    /// For a mechanism.
    pub plays_again: bool,
    pub shows_reach: bool,

    /// The seed from which a sample is drawn, and its size.
    pub draw: Option<String>,
    pub count: u64,
}

impl Options {
    pub fn parse(words: &[String]) -> Result<Self, Failure> {
        let mut options = Self {
            jobs: thread::available_parallelism().map_or(1, |cores| cores.get() as u64),
            count: 100,
            ..Self::default()
        };

        let mut words = words.iter();
        while let Some(word) = words.next() {
            let mut text = || {
                let value = words.next().cloned();
                value.ok_or_else(|| format!("{word} takes a value\n{USAGE}"))
            };
            let number = |text: String| {
                let positive = text.parse().ok().filter(|number| *number > 0);
                positive.ok_or_else(|| format!("{word} takes a positive number\n{USAGE}"))
            };

            match word.as_str() {
                "--aimed" => options.choose(Subject::Aimed)?,
                "--mechanism" => options.choose(Subject::Mechanism(text()?))?,
                "--sample" => options.choose(Subject::Sample(text()?.into()))?,
                "--score" => options.goal = Goal::Score,
                "--check" => options.goal = Goal::Check,
                "--build" => options.goal = Goal::Build,
                "--again" => options.plays_again = true,
                "--reach" => options.shows_reach = true,
                "--draw" => options.draw = Some(text()?),
                "--count" => options.count = number(text()?)?,
                "--cpu-seconds" => options.cpu_seconds = Some(number(text()?)?),
                "--jobs" => options.jobs = number(text()?)?,
                "--first-seed" => options.first_seed = Some(number(text()?)?),
                "--seeds" => options.seeds = Some(number(text()?)?),
                "--simulator" => options.simulator = Some(text()?.into()),
                flag if flag.starts_with('-') => return Err(USAGE.into()),
                name => options.names.push(name.to_owned()),
            }
        }

        match options.contradiction() {
            Some(contradiction) => Err(format!("{contradiction}\n{USAGE}")),
            None => Ok(options),
        }
    }

    fn choose(&mut self, subject: Subject) -> Result<(), Failure> {
        if self.subject != Subject::RegressionList {
            return Err(format!(
                "give only one of --aimed, --mechanism and --sample\n{USAGE}"
            ));
        }
        self.subject = subject;
        Ok(())
    }

    fn contradiction(&self) -> Option<&'static str> {
        let is_sample = matches!(self.subject, Subject::Sample(_));
        let is_mechanism = matches!(self.subject, Subject::Mechanism(_));
        let has_seeds = self.first_seed.is_some() || self.seeds.is_some();

        if self.draw.is_some() && !is_sample {
            Some("--draw needs --sample")
        } else if (self.plays_again || self.shows_reach) && !is_mechanism {
            Some("--again and --reach need --mechanism")
        } else if self.goal == Goal::Score && !is_sample && !is_mechanism {
            Some("--score needs --sample or --mechanism")
        } else if has_seeds && self.subject == Subject::Aimed {
            Some("an aimed mutant names its own seeds")
        } else if self.simulator.is_some() && (self.goal != Goal::Play || self.draw.is_some()) {
            Some("--simulator only plays")
        } else {
            None
        }
    }

    pub fn seed_range(&self, default_count: u64) -> Range<u64> {
        let first = self.first_seed.unwrap_or(1);
        first..first.saturating_add(self.seeds.unwrap_or(default_count))
    }

    /// Keeps the mutants that are named, or all if none is.
    pub fn keep_named(&self, mut mutants: Vec<Mutant>) -> Result<Vec<Mutant>, Failure> {
        let is_known = |name: &&String| mutants.iter().any(|mutant| mutant.name == **name);
        if let Some(unknown) = self.names.iter().find(|name| !is_known(name)) {
            return Err(format!("there is no such mutant as {unknown}"));
        }

        mutants.retain(|mutant| self.names.is_empty() || self.names.contains(&mutant.name));
        Ok(mutants)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, Failure> {
        Options::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn names_and_flags_come_in_any_order() {
        let expected = Options {
            names: vec!["a".to_owned(), "b".to_owned()],
            cpu_seconds: Some(5),
            jobs: 3,
            first_seed: Some(7),
            goal: Goal::Check,
            count: 100,
            ..Options::default()
        };

        assert_eq!(
            parse("a --jobs 3 b --check --first-seed 7 --cpu-seconds 5"),
            Ok(expected)
        );
    }

    #[test]
    fn a_flag_that_would_be_ignored_is_refused() {
        for wrong in [
            "--jobs",
            "--jobs 0",
            "--cpu-seconds many",
            "--seed 3",
            "--draw a",
            "--reach",
            "--score",
            "--aimed --mechanism splits",
            "--aimed --seeds 3",
            "--simulator a --build",
        ] {
            assert!(
                parse(wrong).is_err_and(|problem| problem.contains("usage")),
                "{wrong}"
            );
        }
    }
}
