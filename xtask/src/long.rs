//! `cargo xtask test --long`: what takes too long for every change, against an optimised server.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::bounded::run;
use crate::cargo::{Profile, build_server, command, without_rocksdb};
use crate::report::Missing;
use crate::suites::{PYTEST, WITH_RELEASED_SERVER, in_venv, with_apt_lock};
use crate::{Failure, libfuzzer, mutants, platforms, released, sanitizer, setup, sim, stress};

/// For each step.
const WITHIN: Duration = Duration::from_secs(3_600);
/// Asks tests for all of their cases, in their full size.
const LONG: &str = "MAINSTAY_CLUSTER_LONG";

/// The arguments of pytest for each step. The files of one step share a `pytest.ini`.
const PYTEST_STEPS: &[&[&str]] = &[
    &[
        "-s",
        "tests/python/cluster/test_cluster.py",
        "tests/python/cluster/test_nexus.py",
        "tests/python/cluster/test_growth.py",
    ],
    &["-s", "tests/python/cluster/partial_failures"],
    &[
        "tests/packages/test_full_disk.py",
        "tests/packages/test_kubernetes.py",
        "tests/packages/test_manual.py",
        "tests/packages/test_three_machines.py",
    ],
    &["tests/counterparts"],
    &[
        "tests/python/test_archival.py",
        "tests/python/test_archive_stores.py",
        "tests/python/test_close_rules.py",
        "tests/python/test_close_rules_cases.py",
        "tests/python/test_close_rules_survive.py",
        "tests/python/test_nexus.py",
        "tests/python/test_pages.py",
        "tests/python/test_pages_operations.py",
        "tests/python/test_standby.py",
        "tests/python/cluster/test_disaster.py",
        "tests/python/cluster/test_disk_space.py",
        "tests/python/cluster/test_large_payloads.py",
        "tests/python/cluster/test_standby.py",
    ],
    &[
        "tests/python/test_archive_buckets.py",
        "tests/python/test_cli_mistakes.py",
        "tests/python/test_filters.py",
        "tests/python/test_resource_bounds.py",
        "tests/python/test_schedule_times.py",
        "tests/python/test_worst_case.py",
        "tests/python/cluster/test_damaged_table.py",
        "tests/python/cluster/test_full_disk.py",
        "tests/python/cluster/test_jobs.py",
        "tests/python/cluster/test_members.py",
        "tests/python/cluster/test_moves.py",
        "tests/python/cluster/test_queue_limits.py",
        "tests/python/cluster/test_small_failures.py",
        "tests/python/cluster/test_split.py",
        "tests/python/cluster/test_streams.py",
    ],
    &[
        "tests/security/test_renewal.py",
        "tests/security/test_sdks.py",
    ],
    &["tests/browser"],
    &["-s", "tests/testing/test_chaos.py", "-k", "planted_bug"],
    &["-s", "tests/testing/test_chaos.py", "-k", "not planted_bug"],
    &["-s", "tests/testing/test_mistakes.py"],
    &["-s", "tests/testing/test_projects.py"],
    &[
        "-s",
        "tests/testing/test_messages.py",
        "tests/testing/test_other_servers.py",
        "tests/testing/test_verdict.py",
    ],
    &[
        "-s",
        "tests/testing/test_fencing_page.py",
        "tests/testing/test_fork.py",
        "tests/testing/test_page.py",
        "tests/testing/test_replay.py",
    ],
    &["-s", EXAMPLES, "-k", "an_example and python"],
    &["-s", EXAMPLES, "-k", "an_example and go"],
    &["-s", EXAMPLES, "-k", "an_example and typescript"],
    &["-s", EXAMPLES, "-k", "an_example and java"],
    &["-s", EXAMPLES, "-k", "an_example and rust"],
];
const EXAMPLES: &str = "tests/testing/test_examples_under_faults.py";

/// The same for steps that may take twice as long.
const SLOW_PYTEST_STEPS: &[&[&str]] = &[
    &["-s", "tests/migration"],
    &[
        "-s",
        "tests/python/cluster/test_resource_soak.py",
        "tests/python/cluster/test_backlog.py",
    ],
];

pub fn run_all() -> Result<(), Failure> {
    let server = &build_server(Profile::Optimised)?;
    with_apt_lock(setup::prepare_network_namespaces);
    with_apt_lock(setup::prepare_other_systems);
    with_apt_lock(setup::prepare_browser)?;

    for arguments in PYTEST_STEPS {
        run(in_full(&PYTEST, server).args(*arguments), WITHIN)?;
    }
    for arguments in SLOW_PYTEST_STEPS {
        run(in_full(&PYTEST, server).args(*arguments), 2 * WITHIN)?;
    }
    stress::hour(server)?;

    let scripts: [&[&str]; 3] = [
        &["tests/conformance/run.py"],
        &["tests/conformance/run.py", "--cluster"],
        &["tests/python/cluster/failover.py", "100"],
    ];
    for script in scripts {
        run(in_full(&["python"], server).args(script), WITHIN)?;
    }

    for release in &released::ALL {
        let old = released::server(release).map_err(|Missing(reason)| reason)??;
        let mut turns = in_full(&PYTEST, server);
        turns
            .arg("-s")
            .args(WITH_RELEASED_SERVER)
            .env("MAINSTAY_RELEASED_BIN", old)
            .env("MAINSTAY_RELEASED_TURNS", "101");
        run(&mut turns, WITHIN)?;
    }

    run(
        command(&["test", "--workspace", "--test", "round_trip"])?.env("PROPTEST_CASES", "20"),
        WITHIN,
    )?;
    let mut series = without_rocksdb(&sim::SERIES_TESTS);
    run(
        series.args(["--", "--include-ignored"]).env(LONG, "1"),
        WITHIN,
    )?;
    sim::old_releases::compare(sim::old_releases::SEEDS)?;
    sanitizer::run_all()?;
    mutants::play_aimed()?;
    platforms::command(&[])?;
    libfuzzer::command(&[])
}

/// A command of the Python environment that runs its tests in full, against this server.
fn in_full(words: &[&str], server: &Path) -> Command {
    let mut command = in_venv(words);
    command.env("MAINSTAY_BIN", server).env(LONG, "1");
    command
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use super::*;

    /// The files and folders that some step gives to pytest, relative to this crate.
    fn paths_of_steps() -> Vec<PathBuf> {
        let steps = PYTEST_STEPS.iter().chain(SLOW_PYTEST_STEPS);
        steps
            .flat_map(|arguments| arguments.iter())
            .chain(&WITH_RELEASED_SERVER)
            .filter(|argument| argument.starts_with("tests/"))
            .map(|path| Path::new("..").join(path))
            .collect()
    }

    fn python_tests(folder: &Path) -> Vec<PathBuf> {
        let mut tests = Vec::new();
        for entry in fs::read_dir(folder).expect("a folder") {
            let entry = entry.expect("an entry");
            let name = entry.file_name().to_string_lossy().into_owned();

            if entry.file_type().expect("a type").is_dir() && name != "node_modules" {
                tests.extend(python_tests(&entry.path()));
            } else if name.starts_with("test_") && name.ends_with(".py") {
                tests.push(entry.path());
            }
        }
        tests
    }

    #[test]
    fn every_file_that_the_gate_shortens_is_in_a_step() {
        let is_shortened = |file: &PathBuf| {
            let text = fs::read_to_string(file).expect("a file");
            text.contains("support.long_suite") || text.contains(LONG)
        };
        let mut shortened = python_tests(Path::new("../tests"));
        shortened.retain(is_shortened);
        assert!(!shortened.is_empty());

        let paths = paths_of_steps();
        shortened.retain(|file| !paths.iter().any(|path| file.starts_with(path)));
        assert!(shortened.is_empty(), "no step runs {shortened:?}");
    }

    #[test]
    fn every_path_of_a_step_exists() {
        let mut paths = paths_of_steps();
        paths.retain(|path| !path.exists());
        assert!(paths.is_empty(), "{paths:?}");
    }
}
