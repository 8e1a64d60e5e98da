//! `cargo xtask test --long`: what takes too long for every change, against an optimised server.

use std::process::Command;
use std::time::Duration;

use crate::bounded::run;
use crate::cargo::{Profile, build_server, command, without_rocksdb};
use crate::report::Missing;
use crate::suites::{PYTEST, WITH_RELEASED_SERVER, in_venv, with_apt_lock};
use crate::{Failure, libfuzzer, mutants, platforms, released, sanitizer, setup, sim, stress};

/// For each step.
const WITHIN: Duration = Duration::from_secs(3_600);
/// Files with tests that cost too much CPU time for the gate, by the folder of their `pytest.ini`.
const SHORTENED_IN_THE_GATE: [&[&str]; 3] = [
    &[
        "tests/python/test_archive_buckets.py",
        "tests/python/test_schedule_times.py",
        "tests/python/test_worst_case.py",
        "tests/python/cluster/test_full_disk.py",
        "tests/python/cluster/test_jobs.py",
        "tests/python/cluster/test_moves.py",
        "tests/python/cluster/test_queue_limits.py",
        "tests/python/cluster/test_streams.py",
    ],
    &[
        "tests/testing/test_page.py",
        "tests/testing/test_chaos.py::test_a_spared_activity_gets_no_faults",
    ],
    &["tests/browser/test_accessibility.py"],
];

pub fn run_all() -> Result<(), Failure> {
    let binary = build_server(Profile::Optimised)?;
    let mut cluster = Command::new("tests/venv");
    cluster.args([
        "python",
        "-m",
        "pytest",
        "-q",
        "-s",
        "tests/python/cluster/test_cluster.py",
    ]);
    cluster.args([
        "tests/python/cluster/test_nexus.py",
        "tests/python/cluster/test_growth.py",
    ]);
    run(
        cluster
            .env("MAINSTAY_BIN", &binary)
            .env("MAINSTAY_CLUSTER_LONG", "1"),
        WITHIN,
    )?;
    with_apt_lock(setup::prepare_network_namespaces);
    let mut partial = in_venv(&PYTEST);
    partial.args(["-s", "tests/python/cluster/partial_failures"]);
    run(
        partial
            .env("MAINSTAY_BIN", &binary)
            .env("MAINSTAY_CLUSTER_LONG", "1"),
        WITHIN,
    )?;
    let mut deployed = in_venv(&PYTEST);
    deployed.args([
        "tests/packages/test_kubernetes.py",
        "tests/packages/test_manual.py::test_cluster",
    ]);
    deployed.args([
        "tests/python/cluster/test_disk_space.py",
        "tests/python/cluster/test_disaster.py",
    ]);
    deployed.arg("tests/counterparts");
    deployed.arg("tests/python/test_nexus.py::test_a_java_handler_serves_a_python_caller");
    deployed.args([
        "tests/python/test_standby.py",
        "tests/python/cluster/test_standby.py",
    ]);
    deployed.args([
        "tests/python/test_archival.py",
        "tests/python/test_pages.py",
        "tests/python/test_pages_operations.py",
    ]);
    deployed.args([
        "tests/python/test_archive_stores.py",
        "tests/python/cluster/test_large_payloads.py",
    ]);
    run(
        deployed
            .env("MAINSTAY_BIN", &binary)
            .env("MAINSTAY_CLUSTER_LONG", "1"),
        WITHIN,
    )?;
    with_apt_lock(setup::prepare_browser)?;
    for tests in SHORTENED_IN_THE_GATE {
        run(
            in_venv(&PYTEST)
                .args(tests)
                .env("MAINSTAY_BIN", &binary)
                .env("MAINSTAY_CLUSTER_LONG", "1"),
            WITHIN,
        )?;
    }
    stress::hour(&binary)?;
    let mut migration = in_venv(&PYTEST);
    migration.args(["-s", "tests/migration"]);
    run(
        migration
            .env("MAINSTAY_BIN", &binary)
            .env("MAINSTAY_CLUSTER_LONG", "1"),
        2 * WITHIN,
    )?;
    let mut soak = in_venv(&PYTEST);
    soak.args([
        "-s",
        "tests/python/cluster/test_resource_soak.py",
        "tests/python/cluster/test_backlog.py",
    ]);
    run(
        soak.env("MAINSTAY_BIN", &binary)
            .env("MAINSTAY_CLUSTER_LONG", "1"),
        2 * WITHIN,
    )?;
    let examples = ["python", "go", "typescript", "java", "rust"]
        .map(|language| format!("an_example and {language}"));
    for part in [
        "planted_bug",
        "twins",
        "test_mistakes",
        "test_projects",
        "test_fencing_page",
        "test_replay",
    ]
    .into_iter()
    .chain(examples.iter().map(String::as_str))
    {
        let mut testing = in_venv(&PYTEST);
        testing.args(["-s", "tests/testing", "-k", part]);
        run(
            testing
                .env("MAINSTAY_BIN", &binary)
                .env("MAINSTAY_CLUSTER_LONG", "1"),
            WITHIN,
        )?;
    }
    let mut conformance = Command::new("tests/venv");
    conformance.args(["python", "tests/conformance/run.py", "--cluster"]);
    run(conformance.env("MAINSTAY_BIN", &binary), WITHIN)?;
    let mut failover = Command::new("tests/venv");
    failover.args(["python", "tests/python/cluster/failover.py", "100"]);
    run(failover.env("MAINSTAY_BIN", &binary), WITHIN)?;
    for release in &released::ALL {
        let old = released::server(release).map_err(|Missing(reason)| reason)??;
        let mut turns = Command::new("tests/venv");
        turns
            .args(["python", "-m", "pytest", "-q", "-s"])
            .args(WITH_RELEASED_SERVER);
        turns
            .env("MAINSTAY_BIN", &binary)
            .env("MAINSTAY_RELEASED_BIN", old)
            .env("MAINSTAY_RELEASED_TURNS", "101");
        run(turns.env("MAINSTAY_CLUSTER_LONG", "1"), WITHIN)?;
    }
    run(
        command(&["test", "--workspace", "--test", "round_trip"])?.env("PROPTEST_CASES", "20"),
        WITHIN,
    )?;
    let mut series = without_rocksdb(&sim::SERIES_TESTS);
    run(
        series
            .args(["--", "--include-ignored"])
            .env("MAINSTAY_CLUSTER_LONG", "1"),
        WITHIN,
    )?;
    sim::old_releases::compare(sim::old_releases::SEEDS)?;
    sanitizer::run_all()?;
    mutants::play_aimed()?;
    platforms::command(&[])?;
    libfuzzer::command(&[])
}
