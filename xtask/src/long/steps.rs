//! The steps of `cargo xtask test --long`.

use super::runners::{
    fixed_cases, pytest, pytest_in_namespaces, pytest_on_other_systems, pytest_with_browser,
    pytest_with_packaged_server, pytest_with_typescript, round_trips, script, simulator,
    upgrade_from,
};
use crate::suites::{self, Suite};
use crate::{demo, libfuzzer, mutants, platforms, released, sanitizer, sim, stress};

const EXAMPLES: &str = "tests/testing/test_examples_under_faults.py";

/// In the order in which they run. Keep each below 45 minutes on two cores, unless its length is what it shows.
pub const STEPS: &[Suite] = &[
    // Servers under faults.
    Suite::of_runner("kill", pytest, &["tests/python/kill"])
        .long("a server that is killed 20 times, with 200 workflows in flight"),
    Suite::of_runner(
        "cluster",
        pytest,
        &[
            "-s",
            "tests/python/cluster/test_cluster.py",
            "tests/python/cluster/test_nexus.py",
            "tests/python/cluster/test_growth.py",
        ],
    )
    .long("a cluster under every fault, its growth, Nexus amid kills"),
    Suite::of_runner(
        "cluster-cases",
        pytest,
        &[
            "tests/python/cluster/test_damaged_table.py",
            "tests/python/cluster/test_jobs.py",
            "tests/python/cluster/test_members.py",
            "tests/python/cluster/test_moves.py",
            "tests/python/cluster/test_queue_limits.py",
            "tests/python/cluster/test_small_failures.py",
            "tests/python/cluster/test_split.py",
            "tests/python/cluster/test_streams.py",
        ],
    )
    .long("members, moves, splits, jobs, queues and streams amid kills"),
    Suite::of_runner(
        "partial-failures",
        pytest_in_namespaces,
        &["-s", "tests/python/cluster/partial_failures"],
    )
    .long("faults of links, ports and disks, in network namespaces"),
    Suite::of_runner(
        "failover",
        script,
        &["tests/python/cluster/failover.py", "100"],
    )
    .long("the times of 100 failovers"),
    Suite::of_runner(
        "archives",
        pytest,
        &[
            "tests/python/test_archival.py",
            "tests/python/test_archive_buckets.py",
            "tests/python/test_archive_stores.py",
            "tests/python/test_standby.py",
            "tests/python/cluster/test_disaster.py",
            "tests/python/cluster/test_standby.py",
        ],
    )
    .long("archives, archival and standbys, also on MinIO and SeaweedFS"),
    Suite::of_runner(
        "resources",
        pytest,
        &[
            "tests/python/test_resource_bounds.py",
            "tests/python/test_worst_case.py",
            "tests/python/cluster/test_disk_space.py",
            "tests/python/cluster/test_full_disk.py",
            "tests/python/cluster/test_large_payloads.py",
        ],
    )
    .long("worst-case requests, large payloads, full disks"),
    Suite::of_runner(
        "backlog",
        pytest_with_packaged_server,
        &["-s", "tests/python/cluster/test_backlog.py"],
    )
    .long("a million tasks, drained amid kills, with the server of the packages"),
    Suite::of_runner(
        "soak",
        pytest,
        &["-s", "tests/python/cluster/test_resource_soak.py"],
    )
    .long("an hour of large payloads and kills on small nodes"),
    Suite::of_server("stress", stress::hour)
        .long("an hour of the stress test, with 200 splits under a deep outbox"),
    // Earlier releases.
    Suite::of_server("stress-upgrade", stress::upgrade)
        .long("the latest release is upgraded and taken back under the stress test"),
    Suite::of_server("upgrade-0.1.0", |server, counts| {
        upgrade_from(&released::FIRST, server, counts)
    })
    .long("101 upgrades and rollbacks from release 0.1.0"),
    Suite::of_server("upgrade-0.1.1", |server, counts| {
        upgrade_from(&released::SECOND, server, counts)
    })
    .long("101 upgrades and rollbacks from release 0.1.1"),
    Suite::of_server("upgrade-0.1.2", |server, counts| {
        upgrade_from(&released::THIRD, server, counts)
    })
    .long("101 upgrades and rollbacks from release 0.1.2"),
    Suite::of_server("upgrade-0.2.0", |server, counts| {
        upgrade_from(&released::LATEST, server, counts)
    })
    .long("101 upgrades and rollbacks from release 0.2.0"),
    // What users see.
    Suite::of_workspace("demo", |_| Ok(demo::demo())).long("the README's first command"),
    Suite::of_runner(
        "python",
        pytest,
        &[
            "tests/python/test_cli_mistakes.py",
            "tests/python/test_close_rules.py",
            "tests/python/test_close_rules_cases.py",
            "tests/python/test_close_rules_survive.py",
            "tests/python/test_filters.py",
            "tests/python/test_nexus.py",
            "tests/python/test_schedule_times.py",
        ],
    )
    .long("close rules, Nexus, filters, schedules, mistakes at the CLI"),
    Suite::of_server("typescript", suites::typescript).long("all programs of the TypeScript SDK"),
    Suite::of_server("java", suites::java).long("the programs of the Java SDK"),
    Suite::of_server("examples", suites::all_examples)
        .long("the examples in all languages, as people start them"),
    Suite::of_runner(
        "manual",
        pytest,
        &[
            "tests/python/test_pages.py",
            "tests/python/test_pages_operations.py",
        ],
    )
    .long("the commands of the manual"),
    Suite::of_runner(
        "packages",
        pytest_on_other_systems,
        &[
            "tests/packages/test_full_disk.py",
            "tests/packages/test_kubernetes.py",
            "tests/packages/test_manual.py",
            "tests/packages/test_three_machines.py",
        ],
    )
    .long("the manual on whole systems, and Kubernetes' control plane"),
    Suite::of_runner(
        "security",
        pytest_with_typescript,
        &[
            "tests/security/test_renewal.py",
            "tests/security/test_sdks.py",
        ],
    )
    .long("SDKs with TLS, and certificates that are renewed under load"),
    Suite::of_runner("browser", pytest_with_browser, &["tests/browser"])
        .long("all tests of the web interface"),
    // Temporal as the reference, as the source and as the target.
    Suite::of_runner("conformance", script, &["tests/conformance/run.py"])
        .long("all recorded scenarios on one node"),
    Suite::of_runner(
        "conformance-cluster",
        script,
        &["tests/conformance/run.py", "--cluster"],
    )
    .long("all recorded scenarios on three nodes"),
    Suite::of_runner("counterparts", pytest, &["tests/counterparts"])
        .long("the same programs here and on Temporal's servers"),
    Suite::of_runner(
        "migration-cutover",
        pytest,
        &[
            "-s",
            "tests/migration/test_copies.py",
            "tests/migration/test_cutover.py",
        ],
    )
    .long("2,000 open runs move, with a kill or an abort in each step"),
    Suite::of_runner(
        "migration-ends",
        pytest,
        &[
            "-s",
            "tests/migration/test_denials.py",
            "tests/migration/test_ends.py",
        ],
    )
    .long("denied calls, late lists, and the ends of a migration"),
    Suite::of_runner(
        "migration-back",
        pytest,
        &[
            "-s",
            "tests/migration/test_way_back.py",
            "tests/migration/test_way_back_refusals.py",
        ],
    )
    .long("the way back to Temporal, and what blocks it"),
    Suite::of_runner(
        "migration-round-trip",
        pytest,
        &["-s", "tests/migration/test_round_trip.py"],
    )
    .long("from Temporal and back"),
    Suite::of_runner(
        "migration",
        pytest,
        &[
            "-s",
            "tests/migration",
            "--ignore=tests/migration/test_copies.py",
            "--ignore=tests/migration/test_cutover.py",
            "--ignore=tests/migration/test_denials.py",
            "--ignore=tests/migration/test_ends.py",
            "--ignore=tests/migration/test_way_back.py",
            "--ignore=tests/migration/test_way_back_refusals.py",
            "--ignore=tests/migration/test_round_trip.py",
        ],
    )
    .long("all other tests of migrations"),
    // What users test their workflows with.
    Suite::of_runner(
        "testing-bugs",
        pytest_with_typescript,
        &["-s", "tests/testing/test_chaos.py", "-k", "planted_bug"],
    )
    .long("`mainstay test` finds twelve planted bugs"),
    Suite::of_runner(
        "testing-fixed",
        pytest_with_typescript,
        &["-s", "tests/testing/test_chaos.py", "-k", "not planted_bug"],
    )
    .long("the fixed versions of those bugs pass 200 seeds"),
    Suite::of_runner(
        "testing-mistakes",
        pytest,
        &["-s", "tests/testing/test_mistakes.py"],
    )
    .long("more mistakes, with random ids"),
    Suite::of_runner(
        "testing-projects",
        pytest_with_typescript,
        &["-s", "tests/testing/test_projects.py"],
    )
    .long("projects that know nothing of `mainstay test`"),
    Suite::of_runner(
        "testing-verdicts",
        pytest,
        &[
            "-s",
            "tests/testing/test_messages.py",
            "tests/testing/test_other_servers.py",
            "tests/testing/test_verdict.py",
        ],
    )
    .long("verdicts, messages, and tests that use another server"),
    Suite::of_runner(
        "testing-replay",
        pytest_with_typescript,
        &[
            "-s",
            "tests/testing/test_fencing_page.py",
            "tests/testing/test_fork.py",
            "tests/testing/test_page.py",
            "tests/testing/test_replay.py",
        ],
    )
    .long("the replay check, forks, and the pages about testing"),
    Suite::of_runner(
        "testing-python",
        pytest,
        &["-s", EXAMPLES, "-k", "an_example and python"],
    )
    .long("the examples in Python pass 200 seeds"),
    Suite::of_runner(
        "testing-go",
        pytest,
        &["-s", EXAMPLES, "-k", "an_example and go"],
    )
    .long("the examples in Go pass 200 seeds"),
    Suite::of_runner(
        "testing-typescript",
        pytest_with_typescript,
        &["-s", EXAMPLES, "-k", "an_example and typescript"],
    )
    .long("the examples in TypeScript pass 200 seeds"),
    Suite::of_runner(
        "testing-java",
        pytest,
        &["-s", EXAMPLES, "-k", "an_example and java"],
    )
    .long("the examples in Java pass 200 seeds"),
    Suite::of_runner(
        "testing-rust",
        pytest,
        &["-s", EXAMPLES, "-k", "an_example and rust"],
    )
    .long("the examples in Rust pass 200 seeds"),
    // The simulator.
    Suite::of_workspace("simulator", fixed_cases)
        .long("all fixed cases, and scale-out to 27 nodes"),
    Suite::of_workspace("sim-long", |_| {
        simulator(&["run", "--scenario", "long", "--seeds", "20"])
    })
    .long("20 seeds of the scenario `long`"),
    Suite::of_workspace("sim-idle", |_| {
        simulator(&["run", "--scenario", "idle", "--seeds", "3"])
    })
    .long("3 seeds of the scenario `idle`"),
    Suite::of_workspace("sim-old-releases", |_| {
        Ok(sim::old_releases::compare(sim::old_releases::SEEDS))
    })
    .long("simulated logs give the same rows in the latest release"),
    Suite::of_workspace("sim-store-mutants", |_| simulator(&["mutants"]))
        .long("each deliberate bug in the stores is found"),
    Suite::of_workspace("sim-aimed-mutants", |_| Ok(mutants::play_aimed()))
        .long("each invariant finds the mutant that is aimed at it"),
    // Generated inputs, and other builds.
    Suite::of_workspace("generated-requests", round_trips)
        .long("requests at each limit survive restarts, snapshots and backups"),
    Suite::of_workspace("libfuzzer", |_| Ok(libfuzzer::command(&[])))
        .long("ten minutes of coverage-guided fuzzing"),
    Suite::of_workspace("sanitizer", |_| Ok(sanitizer::run_all()))
        .long("the unsafe code under the address sanitizer"),
    Suite::of_workspace("arm", |_| Ok(platforms::command(&["arm".into()])))
        .long("a build for ARM Linux, tested in an emulator"),
    Suite::of_workspace("macos", |_| Ok(platforms::command(&["macos".into()])))
        .long("a type check for macOS"),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::{Path, PathBuf};

    use super::super::runners::LONG;
    use super::*;
    use crate::report::quoted;
    use crate::suites::{Tier, WITH_RELEASED_SERVER};

    fn arguments_of_steps() -> Vec<&'static str> {
        let of_runners = STEPS.iter().flat_map(Suite::arguments).copied();
        of_runners.chain(WITH_RELEASED_SERVER).collect()
    }

    /// The files and folders that some step runs, relative to this crate.
    fn paths_of_steps() -> Vec<PathBuf> {
        arguments_of_steps()
            .into_iter()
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

    #[test]
    fn a_file_that_one_step_ignores_is_in_another() {
        let arguments = arguments_of_steps();
        for argument in &arguments {
            if let Some(file) = argument.strip_prefix("--ignore=") {
                assert!(arguments.contains(&file), "no step runs {file}");
            }
        }
    }

    /// A child finds its step by the tier and the name.
    #[test]
    fn each_step_is_of_the_long_tier_and_has_a_plain_name_of_its_own() {
        let mut names = BTreeSet::new();
        for step in STEPS {
            assert_eq!(step.tier, Tier::Long, "{}", step.name);
            assert_eq!(quoted(step.name), step.name);
            assert!(names.insert(step.name), "{} is there twice", step.name);
        }
    }
}
