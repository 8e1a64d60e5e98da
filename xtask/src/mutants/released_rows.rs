//! The comparison of `cargo xtask sim old-releases` as a search: the mutated state machine applies the logs of runs without a mutant.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use super::simulator::{self, Ending};
use crate::sim::old_releases::{self, Recording};
use crate::{Failure, released};

pub const SEEDS: Range<u64> = 1..old_releases::ROUND + 1;
const INVARIANT: &str = "rows-as-released";

pub struct Recordings {
    simulator: PathBuf,
    by_seed: BTreeMap<u64, OnceLock<Result<Recording, Failure>>>,
}

impl Recordings {
    pub fn new(simulator: &Path) -> Self {
        Self {
            simulator: simulator.into(),
            by_seed: SEEDS.map(|seed| (seed, OnceLock::new())).collect(),
        }
    }

    pub fn play(
        &self,
        mutant: Option<&str>,
        seed: u64,
        limit: Duration,
    ) -> Result<(Ending, Duration), Failure> {
        let folder = self
            .simulator
            .with_file_name("old-level-logs")
            .join(seed.to_string());
        let recording = match self.by_seed[&seed]
            .get_or_init(|| Recording::make(&self.simulator, seed, &folder))
        {
            Ok(recording) => recording,
            Err(failure) => return Ok((Ending::Failed(failure.clone()), Duration::ZERO)),
        };
        let mut apply = Command::new(
            self.simulator
                .with_file_name("examples")
                .join(released::LOG_DIGESTS),
        );
        simulator::run(
            apply.args(&recording.logs),
            mutant,
            limit,
            |code, printed| match recording.difference(printed) {
                Some(_) => Ok(Ending::Failed(INVARIANT.into())),
                None => simulator::ending(code, printed),
            },
        )
    }
}
