//! The simulator as people and pipelines use it: exit codes, sentences, reports, the page, a failure made smaller.

use std::path::PathBuf;
use std::process::{Command, Output};

fn sim(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_mainstay-sim"))
        .args(arguments)
        .output()
        .expect("the simulator runs")
}

fn said(output: &Output) -> String {
    [
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    ]
    .concat()
}

fn code(output: &Output) -> i32 {
    output.status.code().expect("it ends by itself")
}

/// A directory of this test's own, empty.
fn directory(name: &str) -> PathBuf {
    let directory =
        std::env::temp_dir().join(format!("mainstay-sim-{}-{name}", std::process::id()));
    std::fs::create_dir_all(&directory).expect("a directory");
    directory
}

#[test]
fn costs_are_as_recorded() {
    let ran = sim(&["costs"]);
    assert_eq!(code(&ran), 0, "{}", said(&ran));
}

#[test]
fn baseline_cases_pass() {
    let ran = sim(&["baseline", "--in", "baseline", "--jobs", "2"]);

    let text = said(&ran);
    let failures = Vec::from_iter(text.lines().filter(|line| !line.contains(": passed in ")));
    assert_eq!(code(&ran), 0, "{}", failures.join("\n"));
}

#[test]
fn baseline_judges_a_script_by_its_expectations() {
    let folder = directory("baseline");
    std::fs::create_dir_all(folder.join("scripts")).expect("a directory");
    let play = |script: &str| {
        std::fs::write(folder.join("scripts/own.txt"), script).expect("written");
        sim(&[
            "baseline",
            "script-own",
            "--in",
            folder.to_str().expect("text"),
        ])
    };

    let right = play("DescribeNamespace namespace: none => NotFound\n");
    let wrong = play("DescribeNamespace => NotFound\n");
    std::fs::remove_dir_all(&folder).expect("removed");

    assert_eq!(code(&right), 0, "{}", said(&right));
    assert_eq!(code(&wrong), 1, "{}", said(&wrong));
    assert!(
        said(&wrong).contains("expected NotFound"),
        "{}",
        said(&wrong)
    );
}

#[test]
fn baseline_writes_the_logs_of_a_case() {
    let folder = directory("logs");
    let case = "script-close-notices-single";
    let logs = folder.to_str().expect("text");

    let ran = sim(&["baseline", case, "--in", "baseline", "--logs", logs]);
    let log = std::fs::read(folder.join(format!("{case}-1.log")));
    std::fs::remove_dir_all(&folder).expect("removed");

    assert_eq!(code(&ran), 0, "{}", said(&ran));
    assert!(log.is_ok_and(|log| !log.is_empty()));
}

#[test]
fn baseline_says_that_there_is_nothing_to_record() {
    let ran = sim(&["baseline", "--record"]);

    assert_eq!(code(&ran), 2, "{}", said(&ran));
    assert!(said(&ran).contains("nothing to record"), "{}", said(&ran));
}

#[test]
fn invalid_fields_are_refused() {
    let ran = sim(&["run", "--seeds", "3", "--scenario", "invalid-fields"]);
    assert_eq!(code(&ran), 0, "{}", said(&ran));
}

#[test]
fn a_clean_batch_says_its_sum() {
    let ran = sim(&[
        "run",
        "--seeds",
        "2",
        "--scenario",
        "smallest",
        "--twice",
        "--coverage",
    ]);
    assert_eq!(code(&ran), 0, "{}", said(&ran));
    assert!(
        said(&ran).contains("smallest: 2 seeds, 0 failed"),
        "{}",
        said(&ran)
    );
    assert!(
        said(&ran).contains("runs a minute and core") && said(&ran).contains("capability"),
        "{}",
        said(&ran)
    );
}

#[test]
fn a_series_outlasts_its_child_processes_and_hides_simulated_crashes() {
    let ran = sim(&["run", "--seeds", "30", "--scenario", "smallest"]);
    assert!(
        said(&ran).contains("smallest: 30 seeds, 0 failed") && ran.stderr.is_empty(),
        "{}",
        said(&ran)
    );
}

#[cfg(target_os = "linux")]
#[test]
fn a_run_that_aborts_its_process_fails_only_its_seed() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mainstay-sim"));
    command
        .args(["run", "--seeds", "3", "--scenario", "calm"])
        .stdout(std::process::Stdio::piped());
    let series = command.spawn().expect("the simulator runs");
    let child = || {
        let threads = std::fs::read_dir(format!("/proc/{}/task", series.id()))
            .expect("it runs")
            .flatten();
        let children = threads
            .filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok());
        children
            .map(|ids| ids.trim().to_owned())
            .find(|id| !id.is_empty())
    };
    let id = std::iter::repeat_with(child)
        .take(1_000_000)
        .flatten()
        .next()
        .expect("a child process");
    assert!(
        Command::new("sh")
            .args(["-c", &format!("kill -KILL {id}")])
            .status()
            .expect("a shell")
            .success()
    );
    let ran = series.wait_with_output().expect("it ends");
    assert_eq!(code(&ran), 1, "{}", said(&ran));
    assert!(
        said(&ran).contains("[aborted]") && said(&ran).contains("3 seeds, 1 failed"),
        "{}",
        said(&ran)
    );
}

#[test]
fn a_violation_says_which_and_how_to_see_it_again() {
    let ran = sim(&[
        "run",
        "--seeds",
        "6",
        "--scenario",
        "crashes",
        "--mutant",
        "skip-log-sync",
    ]);
    assert_eq!(code(&ran), 1, "{}", said(&ran));
    assert!(
        said(&ran).contains("FAILED at") && said(&ran).contains("cargo xtask sim replay"),
        "{}",
        said(&ran)
    );
}

#[test]
fn a_reader_that_leaves_early_changes_no_exit_code() {
    for task in [&["run", "--seeds", "1", "--marks"][..], &["replay", "1"]] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let mut command = Command::new(env!("CARGO_BIN_EXE_mainstay-sim"));
        let ran = command
            .args(task)
            .args(["--scenario", "smallest"])
            .stdout(writer)
            .output()
            .expect("it runs");
        assert_eq!(code(&ran), 0, "{}", said(&ran));
    }
}

#[test]
fn wrong_usage_is_a_sentence_and_code_two() {
    for wrong in [
        &["run", "--scenario", "none"][..],
        &["replay"],
        &["replay", "seven"],
        &["dance"],
        &["mutants", "--only", "x"],
    ] {
        let ran = sim(wrong);
        assert_eq!(code(&ran), 2, "{wrong:?}: {}", said(&ran));
        assert!(
            said(&ran).starts_with("error:"),
            "{wrong:?}: {}",
            said(&ran)
        );
    }
    let ran = sim(&["report", "--seeds", "1", "--to", "/dev/null/nowhere"]);
    assert_eq!(code(&ran), 2);
    assert!(said(&ran).contains("cannot be written"), "{}", said(&ran));
    let ran = sim(&[
        "replay",
        "1",
        "--scenario",
        "smallest",
        "--quiet",
        "--page",
        "/dev/null/nowhere",
    ]);
    assert_eq!(code(&ran), 2);
}

#[test]
fn a_report_is_json_and_junit() {
    let to = directory("report");
    let ran = sim(&[
        "report",
        "--seeds",
        "2",
        "--scenario",
        "smallest",
        "--to",
        &to.to_string_lossy(),
    ]);
    assert_eq!(code(&ran), 0, "{}", said(&ran));
    let json = std::fs::read_to_string(to.join("report.json")).expect("a report");
    let junit = std::fs::read_to_string(to.join("junit.xml")).expect("a report");
    assert!(
        json.contains("\"seed\": 2") && json.contains("\"failure\": null"),
        "{json}"
    );
    assert!(
        junit.contains("tests=\"2\" failures=\"0\"") && junit.contains("name=\"seed 1\""),
        "{junit}"
    );
    std::fs::remove_dir_all(to).expect("removes");
}

#[test]
fn a_time_budget_ends_a_series_that_writes_junit_and_counts_marks() {
    let to = directory("budget");
    let junit = to.join("junit.xml");
    let mut series = vec![
        "run",
        "--scenario",
        "smallest",
        "--minutes",
        "0.01",
        "--seed-from",
        "abc",
        "--marks",
    ];
    series.extend(["--junit", junit.to_str().expect("plain text")]);
    let ran = sim(&series);
    assert_eq!(code(&ran), 0, "{}", said(&ran));
    assert!(
        said(&ran).contains("coverage marks reached") && said(&ran).contains("log: synced"),
        "{}",
        said(&ran)
    );
    let first = format!("name=\"seed {}\"", mainstay_sim::runner::seed_of("abc"));
    assert!(
        std::fs::read_to_string(&junit)
            .expect("a report")
            .contains(&first)
    );
    assert_eq!(code(&sim(&["run", "--minutes", "0"])), 2);
    std::fs::remove_dir_all(to).expect("removes");
}

#[test]
fn a_page_shows_what_happened() {
    let to = directory("page");
    let file = to.join("page.html");
    let ran = sim(&[
        "replay",
        "1",
        "--scenario",
        "smallest",
        "--quiet",
        "--page",
        &file.to_string_lossy(),
    ]);
    assert_eq!(code(&ran), 0, "{}", said(&ran));
    let page = std::fs::read_to_string(&file).expect("a page");
    assert!(
        page.contains("\"lanes\":[\"node1\"") && page.contains("fault: "),
        "no lanes or no faults"
    );
    assert!(
        !page.contains("src=") && !page.contains("href="),
        "it needs nothing from elsewhere"
    );
    std::fs::remove_dir_all(to).expect("removes");
}

#[test]
fn a_failure_gets_smaller_and_stays_the_same() {
    let ran = sim(&["minimize", "1", "--scenario", "smallest"]);
    assert_eq!(code(&ran), 0, "{}", said(&ran));
    assert!(
        said(&ran).contains("seed 1 does not fail"),
        "{}",
        said(&ran)
    );

    check_minimized("crashes", "skip-log-sync");
}

#[test]
#[ignore = "takes half a minute: cargo xtask test --long"]
fn failure_that_needs_a_certain_operation_gets_smaller() {
    check_minimized("calm", "drop-timer-row");
}

/// Any change of timing changes the seeds in which a mutant shows, so this takes the first one that fails.
fn check_minimized(scenario: &str, mutant: &str) {
    let minimize = |seed: u64| {
        (
            seed,
            sim(&[
                "minimize",
                &seed.to_string(),
                "--scenario",
                scenario,
                "--mutant",
                mutant,
            ]),
        )
    };
    let (seed, ran) = (2..=10)
        .map(minimize)
        .find(|(_, ran)| code(ran) != 0)
        .expect("a seed fails");
    let text = said(&ran);
    assert_eq!(code(&ran), 1, "{text}");
    let operations = |line: &str| {
        line.split(", ")
            .nth(1)?
            .strip_suffix(" operations")?
            .parse::<u32>()
            .ok()
    };
    let counts: Vec<u32> = text.lines().filter_map(operations).collect();
    assert!(
        counts.len() > 1 && counts.last() < counts.first(),
        "{counts:?}"
    );
    assert!(
        text.contains(&format!("what is left of seed {seed}")),
        "{text}"
    );
}

#[test]
fn search_resumes_its_corpus_and_stores_failures() {
    let to = directory("search");
    let search =
        |more: &[&str]| sim(&[&["search", to.to_str().expect("plain text")], more].concat());
    assert_eq!(
        code(&search(&["--scenario", "smallest", "--seeds", "6"])),
        0
    );
    let kept = std::fs::read_dir(&to).expect("the corpus").count() - 1;
    assert!(
        kept > 1
            && said(&search(&["--seeds", "0"])).starts_with(&format!("{kept} runs; {kept} shapes"))
    );
    std::fs::remove_dir_all(&to).expect("removes");
    let ran = search(&[
        "--scenario",
        "crashes",
        "--mutant",
        "skip-log-sync",
        "--seeds",
        "4",
    ]);
    let text = said(&ran);
    let replay = text
        .lines()
        .find(|line| line.contains("replay --shape"))
        .expect("a failure");
    assert_eq!(
        [
            code(&ran),
            code(&sim(&replay.split_whitespace().collect::<Vec<_>>()))
        ],
        [1, 1]
    );
    std::fs::remove_dir_all(to).expect("removes");
}
