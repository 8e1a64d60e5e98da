//! `cargo xtask sim old-releases`: the logs of simulated runs at released levels must give the same rows in the latest release.
//!
//! An old node of the simulator is today's code, so it shares any change that lacks its level gate.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::cargo::{Profile, build_directory, without_rocksdb};
use crate::report::Missing;
use crate::{Failure, released, run};

pub const SEEDS: u64 = 200;

pub fn compare(seeds: u64) -> Result<(), Failure> {
    let old = released::log_digests(&released::LATEST).map_err(|Missing(reason)| reason)??;
    run(&mut without_rocksdb(&["build", "--workspace", "--example", released::LOG_DIGESTS]))?;
    let (new, simulator) = (Profile::Dev.directory().join("examples").join(released::LOG_DIGESTS), super::build()?);
    let mut compared = 0;
    for seed in (1..=seeds).map(|seed| seed.to_string()) {
        let folder = build_directory().join("old-level-logs").join(&seed);
        let failed = |error| format!("{}: {error}", folder.display());
        fs::create_dir_all(&folder).map_err(failed)?;
        let mut replay = Command::new(&simulator);
        replay.args(["replay", &seed, "--scenario=old-level", "--quiet", "--logs"]).arg(&folder);
        output(&mut replay)?;
        let logs: Vec<PathBuf> = fs::read_dir(&folder).map_err(failed)?.flatten().map(|file| file.path()).collect();
        let (then, now) = (output(Command::new(&old).args(&logs))?, output(Command::new(&new).args(&logs))?);
        if let Some((line, _)) = now.lines().zip(then.lines()).find(|(now, then)| now != then) {
            return Err(format!("the latest release makes other rows of {line}"));
        }
        compared += now.lines().count();
        fs::remove_dir_all(&folder).map_err(failed)?;
    }
    println!("{seeds} seeds: the latest release has the same rows at all {compared} points");
    Ok(())
}

fn output(command: &mut Command) -> Result<String, Failure> {
    let output =
        command.stderr(Stdio::inherit()).output().ok().filter(|it| it.status.success() && !it.stdout.is_empty());
    output.map(|it| String::from_utf8_lossy(&it.stdout).into_owned()).ok_or(format!("{command:?} has failed"))
}
