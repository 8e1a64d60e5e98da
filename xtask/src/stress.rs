//! The stress test on real threads. Its driver is a Go program, and `tests/go/stress/README.md` describes it.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::Failure;
use crate::bounded::{run, run_and_read};
use crate::cargo::{Profile, build, build_directory};
use crate::counts::Counts;

/// The driver bounds each of its waits, and reports what hung. These timeouts are for a driver that hangs itself.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1_800);
const HOUR_TIMEOUT: Duration = Duration::from_secs(3 * 3_600);

/// About a minute: one short round on one node, and one on three.
pub fn sample(server: &Path, counts: &mut Counts) -> Result<(), Failure> {
    let mut driver = driver(server)?;
    driver.arg("-sample");

    run_and_read(&mut driver, SAMPLE_TIMEOUT, |line| counts.read(line))
}

/// An hour, or longer if the machine needs that for 100 splits under a deep outbox on one node and 100 on three.
pub fn hour(server: &Path) -> Result<(), Failure> {
    let mut driver = driver(server)?;
    driver.args(["-duration", "1h", "-deep-splits", "100"]);

    // Smaller floods and longer rounds than the default let two cores get through those splits in the hour.
    driver.args(["-flood", "7500", "-splits", "12"]);

    run(&mut driver, HOUR_TIMEOUT)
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
