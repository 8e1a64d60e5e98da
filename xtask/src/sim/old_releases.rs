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
const ROUND: u64 = 200;
pub const SEEDS: u64 = 2 * ROUND;
const LATEST_LEVEL: u32 = 4;
/// An entry begins with its index and its length.
const INDEX_BYTES: usize = 8;
const ENTRY_HEAD_BYTES: usize = 12;
/// The first entries set the level and the namespaces.
const UNDISTURBED: usize = 8;

/// The logs of one run, and what the latest release makes of them.
struct Recording {
    logs: Vec<PathBuf>,
    digests: String,
}

impl Recording {
    /// Every second seed stands for one of `conformance`.
    fn make(simulator: &Path, seed: u64, folder: &Path) -> Result<Self, Failure> {
        let old = released::log_digests(&released::LATEST).map_err(|Missing(reason)| reason)??;
        let failed = |error| format!("{}: {error}", folder.display());
        let _absent = fs::remove_dir_all(folder);
        fs::create_dir_all(folder).map_err(failed)?;
        let scenario = if seed.is_multiple_of(2) {
            format!("conformance --level {LATEST_LEVEL}")
        } else {
            "old-level".into()
        };
        let arguments = format!(
            "replay {} --scenario {scenario} --quiet --logs",
            seed.div_ceil(2)
        );
        output(
            Command::new(simulator)
                .args(arguments.split(' '))
                .arg(folder),
        )?;
        let mut logs: Vec<PathBuf> = fs::read_dir(folder)
            .map_err(failed)?
            .flatten()
            .map(|file| file.path())
            .collect();
        for log in logs.clone() {
            let variant = folder.join(format!(
                "disturbed-{}",
                log.file_name().unwrap_or_default().display()
            ));
            fs::read(&log)
                .and_then(|bytes| fs::write(&variant, disturbed(&bytes, seed)))
                .map_err(failed)?;
            logs.push(variant);
        }
        Ok(Self {
            digests: output(Command::new(old).args(&logs))?,
            logs,
        })
    }

    /// The first of the release's digests that another state machine has not printed.
    fn difference(&self, printed: &str) -> Option<&str> {
        let mut printed = printed.lines();
        self.digests
            .lines()
            .find(|digest| !printed.any(|line| line == *digest))
    }
}

/// The log as it could have been if some proposals had been lost or late. That reaches guards which otherwise only rare races need.
fn disturbed(mut log: &[u8], seed: u64) -> Vec<u8> {
    let mut entries = Vec::new();
    while let Some((head, _)) = log.split_first_chunk::<ENTRY_HEAD_BYTES>() {
        let length = head[INDEX_BYTES..]
            .iter()
            .fold(0, |length, byte| length << 8 | usize::from(*byte));
        let Some((entry, rest)) = log.split_at_checked(ENTRY_HEAD_BYTES + length) else {
            break;
        };
        entries.push(entry);
        log = rest;
    }
    let place = |(at, entry): (usize, _)| {
        let drawn = (at as u64 + (seed << 32))
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            .rotate_left(32)
            .wrapping_mul(0xbf58_476d_1ce4_e5b9)
            >> 32;
        match drawn % 25 {
            _ if at < UNDISTURBED => Some((at, entry)),
            0 => None,
            1 | 2 => Some((at + 2 + (drawn >> 8) as usize % 30, entry)),
            _ => Some((at, entry)),
        }
    };
    let mut moved: Vec<(usize, &[u8])> = entries
        .iter()
        .copied()
        .enumerate()
        .filter_map(place)
        .collect();
    moved.sort_by_key(|(at, _)| *at);
    entries
        .iter()
        .zip(moved)
        .flat_map(|(own, (_, entry))| [&own[..INDEX_BYTES], &entry[INDEX_BYTES..]].concat())
        .collect()
}

pub fn compare(seeds: u64) -> Result<(), Failure> {
    run(&mut without_rocksdb(&[
        "build",
        "--workspace",
        "--example",
        released::LOG_DIGESTS,
    ]))?;
    let (new, simulator) = (
        Profile::Dev
            .directory()
            .join("examples")
            .join(released::LOG_DIGESTS),
        super::build()?,
    );
    let (mut compared, mut differences) = (0, Vec::new());
    for seed in 1..=seeds {
        let folder = build_directory()
            .join("old-level-logs")
            .join(seed.to_string());
        let recording = Recording::make(&simulator, seed, &folder)?;
        compared += recording.digests.lines().count();
        match recording.difference(&output(Command::new(&new).args(&recording.logs))?) {
            Some(line) => {
                differences.push(format!("the latest release makes other rows of {line}"))
            }
            None => fs::remove_dir_all(&folder)
                .map_err(|error| format!("{}: {error}", folder.display()))?,
        }
    }
    if !differences.is_empty() {
        return Err(differences.join("\n"));
    }
    println!("{seeds} seeds: the latest release has the same rows at all {compared} points");
    Ok(())
}

fn output(command: &mut Command) -> Result<String, Failure> {
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .ok()
        .filter(|it| it.status.success() && !it.stdout.is_empty());
    output
        .map(|it| String::from_utf8_lossy(&it.stdout).into_owned())
        .ok_or(format!("{command:?} has failed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disturbed_log_keeps_the_indexes_in_order_and_most_entries() {
        let log: Vec<u8> = (0..200_u8)
            .flat_map(|it| [0, 0, 0, 0, 0, 0, 0, it, 0, 0, 0, 1, it])
            .collect();
        let changed = disturbed(&log, 1);
        let (indexes, entries): (Vec<u8>, Vec<u8>) = changed
            .chunks(13)
            .map(|entry| (entry[7], entry[12]))
            .unzip();
        assert!(
            (170..200).contains(&entries.len())
                && indexes.iter().copied().eq(0..entries.len() as u8)
        );
        assert!(entries[..UNDISTURBED].is_sorted() && !entries.is_sorted());
    }

    #[test]
    fn difference_is_the_first_digest_that_is_wrong_or_missing() {
        let recording = Recording {
            logs: Vec::new(),
            digests: "1: a\n2: b\n".into(),
        };
        let found = ["1: a\nother\n2: b", "1: c\n2: b", "1: a"]
            .map(|printed| recording.difference(printed));
        assert_eq!(found, [None, Some("1: a"), Some("2: b")]);
    }
}
