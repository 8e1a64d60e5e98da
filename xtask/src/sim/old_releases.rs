//! `cargo xtask sim old-releases`: the logs of simulated runs at released levels must give the same rows in the latest release.
//!
//! An old node of the simulator is today's code, so it shares any change that lacks its level gate.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::cargo::{Profile, build_directory, without_rocksdb};
use crate::report::Missing;
use crate::{Failure, released, run};

/// So many play each conformance scenario once.
pub const ROUND: u64 = 200;
pub const SEEDS: u64 = 2 * ROUND;
const LATEST_LEVEL: u32 = 3;

/// The logs of one run, and what the latest release makes of them.
pub struct Recording {
    pub logs: Vec<PathBuf>,
    digests: String,
}

impl Recording {
    /// Every second seed stands for one of `conformance`.
    pub fn make(simulator: &Path, seed: u64, folder: &Path) -> Result<Self, Failure> {
        let old = released::log_digests(&released::LATEST).map_err(|Missing(reason)| reason)??;
        let failed = |error| format!("{}: {error}", folder.display());
        let _absent = fs::remove_dir_all(folder);
        fs::create_dir_all(folder).map_err(failed)?;
        let scenario =
            if seed.is_multiple_of(2) { format!("conformance --level {LATEST_LEVEL}") } else { "old-level".into() };
        let arguments = format!("replay {} --scenario {scenario} --quiet --logs", seed.div_ceil(2));
        output(Command::new(simulator).args(arguments.split(' ')).arg(folder))?;
        let logs: Vec<PathBuf> = fs::read_dir(folder).map_err(failed)?.flatten().map(|file| file.path()).collect();
        Ok(Self { digests: output(Command::new(old).args(&logs))?, logs })
    }

    /// The first of the release's digests that another state machine has not printed.
    pub fn difference(&self, printed: &str) -> Option<&str> {
        let mut printed = printed.lines();
        self.digests.lines().find(|digest| !printed.any(|line| line == *digest))
    }
}

pub fn compare(seeds: u64) -> Result<(), Failure> {
    run(&mut without_rocksdb(&["build", "--workspace", "--example", released::LOG_DIGESTS]))?;
    let (new, simulator) = (Profile::Dev.directory().join("examples").join(released::LOG_DIGESTS), super::build()?);
    let (mut compared, mut differences) = (0, Vec::new());
    for seed in 1..=seeds {
        let folder = build_directory().join("old-level-logs").join(seed.to_string());
        let recording = Recording::make(&simulator, seed, &folder)?;
        compared += recording.digests.lines().count();
        match recording.difference(&output(Command::new(&new).args(&recording.logs))?) {
            Some(line) => differences.push(format!("the latest release makes other rows of {line}")),
            None => fs::remove_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?,
        }
    }
    if !differences.is_empty() {
        return Err(differences.join("\n"));
    }
    println!("{seeds} seeds: the latest release has the same rows at all {compared} points");
    Ok(())
}

fn output(command: &mut Command) -> Result<String, Failure> {
    let output =
        command.stderr(Stdio::inherit()).output().ok().filter(|it| it.status.success() && !it.stdout.is_empty());
    output.map(|it| String::from_utf8_lossy(&it.stdout).into_owned()).ok_or(format!("{command:?} has failed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn difference_is_the_first_digest_that_is_wrong_or_missing() {
        let recording = Recording { logs: Vec::new(), digests: "1: a\n2: b\n".into() };
        let found = ["1: a\nother\n2: b", "1: c\n2: b", "1: a"].map(|printed| recording.difference(printed));
        assert_eq!(found, [None, Some("1: a"), Some("2: b")]);
    }
}
