//! How the steps of the long tier are run. Each installs what its own tests need, so that any step can run alone.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::bounded::{run, run_and_read};
use crate::cargo::{command as cargo, without_rocksdb};
use crate::counts::Counts;
use crate::released::{self, Release};
use crate::report::{Missing, Outcome};
use crate::scheduler::WARNING;
use crate::suites::{
    PYTEST, WITH_RELEASED_SERVER, in_venv, prepare_typescript, repeat_with_pytest, with_apt_lock,
};
use crate::target::Target;
use crate::{Failure, dist, setup, sim};

/// For each command: twice the hour of the soak, which is the longest.
const TIMEOUT: Duration = Duration::from_secs(2 * 3_600);
/// Asks tests for all of their cases, in their full size.
pub const LONG: &str = "MAINSTAY_CLUSTER_LONG";

/// The files of one call must share a `pytest.ini`.
pub fn pytest(server: &Path, arguments: &[&str], counts: &mut Counts) -> Outcome {
    run_pytest(in_full(&PYTEST, server).args(arguments), counts)
}

pub fn pytest_in_namespaces(server: &Path, arguments: &[&str], counts: &mut Counts) -> Outcome {
    with_apt_lock(setup::prepare_network_namespaces);
    pytest(server, arguments, counts)
}

pub fn pytest_on_other_systems(server: &Path, arguments: &[&str], counts: &mut Counts) -> Outcome {
    with_apt_lock(setup::prepare_other_systems);
    pytest_in_namespaces(server, arguments, counts)
}

pub fn pytest_with_browser(server: &Path, arguments: &[&str], counts: &mut Counts) -> Outcome {
    with_apt_lock(setup::prepare_browser).map_err(Missing)?;
    pytest(server, arguments, counts)
}

/// Without TypeScript's SDK, the cases in the other languages still run.
pub fn pytest_with_typescript(server: &Path, arguments: &[&str], counts: &mut Counts) -> Outcome {
    if let Err(Missing(reason)) = prepare_typescript(server, counts) {
        eprintln!("{WARNING}{reason}");
    }
    pytest(server, arguments, counts)
}

/// For a load that the tier's own server cannot carry. Its assertions read all activities of a run at each change of
/// that run.
pub fn pytest_with_packaged_server(_: &Path, arguments: &[&str], counts: &mut Counts) -> Outcome {
    Target::host()
        .and_then(dist::check_tools)
        .map_err(Missing)?;

    match Target::host().and_then(dist::server) {
        Ok(server) => pytest(&server, arguments, counts),
        Err(failure) => Ok(Err(failure)),
    }
}

/// A program in Python, with its arguments.
pub fn script(server: &Path, arguments: &[&str], counts: &mut Counts) -> Outcome {
    Ok(run_and_count(
        in_full(&["python"], server).args(arguments),
        counts,
    ))
}

/// A cluster goes from a release to this server and back, many times.
pub fn upgrade_from(release: &Release, server: &Path, counts: &mut Counts) -> Outcome {
    let old = match released::server(release)? {
        Ok(old) => old,
        Err(failure) => return Ok(Err(failure)),
    };

    let mut turns = in_full(&PYTEST, server);
    turns
        .arg("-s")
        .args(WITH_RELEASED_SERVER)
        .env("MAINSTAY_RELEASED_BIN", old)
        .env("MAINSTAY_RELEASED_TURNS", "101");
    run_pytest(&mut turns, counts)
}

pub fn round_trips(counts: &mut Counts) -> Outcome {
    let tests = cargo(&["test", "--workspace", "--test", "round_trip"]);
    Ok(tests.and_then(|mut tests| run_and_count(tests.env("PROPTEST_CASES", "20"), counts)))
}

/// All fixed cases of the simulator, also those that the gate ignores.
pub fn fixed_cases(counts: &mut Counts) -> Outcome {
    let mut series = without_rocksdb(&sim::SERIES_TESTS);
    series.args(["--", "--include-ignored"]).env(LONG, "1");
    Ok(run_and_count(&mut series, counts))
}

/// Runs a command of `mainstay-sim`.
pub fn simulator(arguments: &[&str]) -> Outcome {
    Ok(sim::build().and_then(|program| run(Command::new(program).args(arguments), TIMEOUT)))
}

/// A command of the Python environment that runs its tests in full, against this server.
fn in_full(words: &[&str], server: &Path) -> Command {
    let mut command = in_venv(words);
    command.env("MAINSTAY_BIN", server).env(LONG, "1");
    command
}

fn run_pytest(command: &mut Command, counts: &mut Counts) -> Outcome {
    let ended = run_and_count(command, counts);

    // With `-s`, a line that a test prints may look like a count of failures. The exit code decides.
    if ended.is_ok() {
        counts.failed = 0;
    }

    repeat_with_pytest(command, counts);
    Ok(ended)
}

fn run_and_count(command: &mut Command, counts: &mut Counts) -> Result<(), Failure> {
    run_and_read(command, TIMEOUT, |line| counts.read(line))
}
