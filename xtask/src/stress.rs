//! The stress test on real threads. Its driver is a Go program, and `tests/go/stress/README.md` describes it.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::bounded::run_and_read;
use crate::cargo::{Profile, build, build_directory};
use crate::counts::Counts;
use crate::report::Outcome;
use crate::suites::needs;
use crate::{Failure, released};

/// The driver bounds each of its waits, and reports what hung. These timeouts are for a driver that hangs itself.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1_800);
const LONG_TIMEOUT: Duration = Duration::from_secs(3 * 3_600);

/// About a minute: one short round on one node, and one on three.
pub fn sample(server: &Path, counts: &mut Counts) -> Outcome {
    play(server, &["-sample"], SAMPLE_TIMEOUT, counts)
}

/// An hour, or longer if the machine needs that for 100 splits under a deep outbox on one node and 100 on three.
pub fn hour(server: &Path, counts: &mut Counts) -> Outcome {
    let mut flags = vec!["-duration", "1h", "-deep-splits", "100"];

    // Smaller floods and longer rounds than the default let two cores get through those splits in the hour.
    flags.extend(["-flood", "7500", "-splits", "12"]);

    play(server, &flags, LONG_TIMEOUT, counts)
}

/// Rounds in which three nodes go from the latest release to this server, back, and there again.
pub fn upgrade(server: &Path, counts: &mut Counts) -> Outcome {
    let previous = match released::server(&released::LATEST)? {
        Ok(previous) => previous.to_string_lossy().into_owned(),
        Err(failure) => return Ok(Err(failure)),
    };
    let mut flags = vec![
        "-previous",
        previous.as_str(),
        "-nodes",
        "3",
        "-duration",
        "15m",
    ];

    // The release is built without optimisation, and each restart has a flood of its own.
    flags.extend(["-flood", "3600", "-backlog", "1000", "-splits", "3"]);

    play(server, &flags, LONG_TIMEOUT, counts)
}

fn play(server: &Path, flags: &[&str], timeout: Duration, counts: &mut Counts) -> Outcome {
    needs("go", "Go 1.27 or newer")?;

    Ok(driver(server)
        .and_then(|mut driver| run_and_read(driver.args(flags), timeout, |line| counts.read(line))))
}

fn driver(server: &Path) -> Result<Command, Failure> {
    let judge = build("mainstay-sim", Profile::Dev)?;

    let mut command = Command::new("go");
    command
        .current_dir("tests/go")
        .args(["run", "./stress", "-binary"])
        .arg(server)
        .arg("-judge")
        .arg(judge)
        .arg("-evidence")
        .arg(build_directory().join("stress"));
    Ok(command)
}
