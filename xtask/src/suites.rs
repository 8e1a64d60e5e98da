//! What `cargo xtask test` runs, one after the other, and what takes longer. Suites against a built server start their own, and
//! each is bounded in time.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::bounded::{Beside, run, run_and_read};
use crate::cargo::{build_server, command as cargo};
use crate::report::{Counts, Missing, Outcome, Report};
use crate::{Failure, demo, fuzz, libfuzzer, lint, released, setup, sim, tidy};

/// Twice what the longest one takes on a slow machine whose compilers are at work.
const WITHIN: Duration = Duration::from_secs(1_200);
/// On a slow machine; on a fast one it takes three minutes.
const CONFORMANCE_WITHIN: Duration = Duration::from_secs(1_800);
/// Most of it is the compiler, on a machine that has built nothing yet.
const RUST_WITHIN: Duration = Duration::from_secs(3_600);
const LONG_WITHIN: Duration = Duration::from_secs(3_600);

/// Its name, and what runs it.
type Suite = (&'static str, fn(&mut Counts) -> Outcome);

/// Types the lines of the examples' README; `-k` chooses languages.
const EXAMPLES: [&str; 6] = ["python", "-m", "pytest", "-q", "-rfEs", "tests/examples"];

/// In the order in which they run: those that wait for something most of the time come first, and leave the processors to the compilers of the others.
const SUITES: [Suite; 18] = [
    ("tidy", |_| Ok(tidy::check())),
    ("server", |_| Ok(build_server(false).map(drop))),
    (FIRST_THAT_WAITS, |counts| in_venv(&["python", "-m", "pytest", "-q", "-rfEs", "tests/python"], WITHIN, counts)),
    ("conformance", |counts| in_venv(&["python", "tests/conformance/run.py"], CONFORMANCE_WITHIN, counts)),
    ("conformance of a cluster", |counts| {
        let areas = ["signal", "query", "close", "update", "reset"];
        in_venv(&[&["python", "tests/conformance/run.py", "--cluster"], &areas[..]].concat(), WITHIN, counts)
    }),
    ("go", go),
    ("typescript", typescript_sample),
    ("examples", |counts| in_venv(&[&EXAMPLES[..], &["-k", "python or every"]].concat(), WITHIN, counts)),
    ("security", |counts| in_venv(&["python", "-m", "pytest", "-q", "-rfEs", "tests/security"], WITHIN, counts)),
    ("kill", |counts| in_venv(&["python", "-m", "pytest", "-q", "-rfEs", "tests/python/kill"], WITHIN, counts)),
    ("cluster", |counts| in_venv(&["python", "-m", "pytest", "-q", "-rfEs", "tests/python/cluster"], WITHIN, counts)),
    ("packages", |counts| {
        setup::prepare_other_systems();
        in_venv(&["python", "-m", "pytest", "-q", "-rfEs", "tests/packages"], WITHIN, counts)
    }),
    ("browser", browser),
    (RELEASED, with_releases),
    (RUST, |counts| {
        Ok(run_and_read(&mut cargo(&["test", "--workspace", "--no-fail-fast"]), RUST_WITHIN, |line| counts.read(line)))
    }),
    ("fuzz", |_| Ok(fuzz(&["--seconds".into(), "3".into()]))),
    ("bench", |_| Ok(demo::bench_smoke())),
    (SIMULATOR, |counts| Ok(run_and_read(&mut simulator(), RUST_WITHIN, |line| counts.read(line)))),
];

const WITH_RELEASED_SERVER: [&str; 2] =
    ["tests/released/test_there_and_back.py", "tests/released/test_deep_entries.py"];

const FIRST_THAT_WAITS: &str = "python";
/// Also the task that builds what the suite needs.
const RELEASED: &str = "released";
const RUST: &str = "rust";
const SIMULATOR: &str = "simulator";

/// Runs the suites of these names, or all, and notes them.
pub fn test(chosen: &[String], report: &mut Report) -> Result<(), Failure> {
    let names: Vec<&str> = SUITES.iter().map(|(name, _)| *name).collect();
    if let Some(unknown) = chosen.iter().find(|name| !names.contains(&name.as_str())) {
        return Err(format!("there is no suite `{unknown}`; there are: {}", names.join(", ")));
    }
    let is_chosen = |name: &str| chosen.is_empty() || chosen.iter().any(|chosen| chosen == name);
    let (mut beside, mut for_later) = (None, Vec::new());
    for (name, work) in SUITES.iter().filter(|(name, _)| is_chosen(name)) {
        if *name == FIRST_THAT_WAITS {
            for_later = compile_for_later(is_chosen);
            // It does nothing but compute. Its seconds in the table are those that were left when all others had ended.
            beside = is_chosen(SIMULATOR).then(|| Beside::start(&mut simulator()));
        }
        match beside.take_if(|_| *name == SIMULATOR) {
            Some(begun) => report
                .run(name, |counts| Ok(begun.and_then(|begun| begun.finish(RUST_WITHIN, |line| counts.read(line))))),
            None => report.run(name, work),
        }
    }
    // What is not done by now is left to those who need it.
    drop(for_later);
    Ok(())
}

/// Has compilers work while suites wait, which is half of the time that a new machine needs. What they have done is in the build cache when its turn
/// comes. What fails is done again then, and says why.
fn compile_for_later(is_chosen: impl Fn(&str) -> bool) -> Vec<Beside> {
    // The suites need the server at once, and cargo does one thing at a time.
    if build_server(false).is_err() {
        return Vec::new();
    }
    let tests = is_chosen(RUST).then(|| cargo(&["test", "--workspace", "--no-run"]));
    let lint = Report::goes_on().then(lint::clippy);
    let release = is_chosen(RELEASED).then(|| std::env::current_exe().ok()).flatten().map(|xtask| {
        let mut command = Command::new(xtask);
        command.arg(RELEASED);
        command
    });
    [tests, lint, release].into_iter().flatten().filter_map(|mut command| Beside::start(&mut command).ok()).collect()
}

/// Fixed seeds of each scenario.
fn simulator() -> Command {
    sim::cargo(&["test", "--no-fail-fast"])
}

/// Runs what takes too long for every change.
pub fn long() -> Result<(), Failure> {
    let binary = build_server(false)?;
    let mut cluster = Command::new("tests/venv");
    cluster.args(["python", "-m", "pytest", "-q", "-s", "tests/python/cluster/test_cluster.py"]);
    run(cluster.env("MAINSTAY_BIN", &binary).env("MAINSTAY_CLUSTER_LONG", "1"), LONG_WITHIN)?;
    let mut conformance = Command::new("tests/venv");
    conformance.args(["python", "tests/conformance/run.py", "--cluster"]);
    run(conformance.env("MAINSTAY_BIN", &binary), LONG_WITHIN)?;
    let mut failover = Command::new("tests/venv");
    failover.args(["python", "tests/python/cluster/failover.py", "100"]);
    run(failover.env("MAINSTAY_BIN", &binary), LONG_WITHIN)?;
    for release in [&released::FIRST, &released::LATEST] {
        let old = released::server(release).map_err(|Missing(reason)| reason)??;
        let mut turns = Command::new("tests/venv");
        turns.args(["python", "-m", "pytest", "-q", "-s"]).args(WITH_RELEASED_SERVER);
        turns.env("MAINSTAY_BIN", &binary).env("MAINSTAY_RELEASED_BIN", old).env("MAINSTAY_RELEASED_TURNS", "101");
        run(&mut turns, LONG_WITHIN)?;
    }
    run(cargo(&["test", "--workspace", "--test", "round_trip"]).env("PROPTEST_CASES", "20"), LONG_WITHIN)?;
    libfuzzer::command(&[])
}

/// The programs of all SDKs, and the examples in all languages: `test` has those of Python and Go and a sample of TypeScript, here are also
/// those that take longer.
pub fn sdk(report: &mut Report) {
    report.run("python", |counts| in_venv(&["python", "-m", "pytest", "-q", "-rfEs", "tests/python"], WITHIN, counts));
    report.run("go", go);
    report.run("typescript", |counts| {
        needs("npm", "Node.js 20 or newer")?;
        Ok(npm(&["ci", "--no-audit", "--no-fund"], counts).and_then(|()| npm(&["test"], counts)))
    });
    report.run("java", |counts| {
        needs("mvn", "Java 17 or newer, with Maven")?;
        against_server(Command::new("mvn").args(["-B", "test"]).current_dir("tests/java"), WITHIN, counts)
    });
    // The Rust SDK takes long to compile.
    report.run("examples", |counts| in_venv(&EXAMPLES, RUST_WITHIN, counts));
}

/// Runs a suite that finds the server in `MAINSTAY_BIN`.
fn against_server(command: &mut Command, within: Duration, counts: &mut Counts) -> Outcome {
    let binary: Result<PathBuf, Failure> = build_server(false);
    Ok(binary.and_then(|binary| {
        // The gate kills servers a few times; the same suite does it for long when somebody asks for it.
        command.env("MAINSTAY_BIN", binary).env("MAINSTAY_KILL_SMOKE", "1");
        run_and_read(command, within, |line| counts.read(line))
    }))
}

fn in_venv(words: &[&str], within: Duration, counts: &mut Counts) -> Outcome {
    against_server(Command::new("tests/venv").args(words), within, counts)
}

/// What earlier releases stored, and a cluster that goes from the latest one to today's server and back. Only the second needs its server.
fn with_releases(counts: &mut Counts) -> Outcome {
    let pytest = ["python", "-m", "pytest", "-q", "-rfEs"];
    let stored = ["tests/released/test_recordings.py", "tests/released/test_damaged.py"];
    if let Err(failure) = in_venv(&[&pytest[..], &stored[..]].concat(), WITHIN, counts)? {
        return Ok(Err(failure));
    }
    let old = match released::server(&released::LATEST)? {
        Ok(old) => old,
        Err(failure) => return Ok(Err(failure)),
    };
    let mut turns = Command::new("tests/venv");
    turns.args(pytest).args(WITH_RELEASED_SERVER).env("MAINSTAY_RELEASED_BIN", old);
    against_server(&mut turns, WITHIN, counts)
}

fn go(counts: &mut Counts) -> Outcome {
    needs("go", "Go 1.26 or newer")?;
    against_server(Command::new("go").args(["test", "-count=1", "-v", "./..."]).current_dir("tests/go"), WITHIN, counts)
}

/// The programs of the TypeScript suite that show most in a few seconds. What they need is installed if it is not there.
fn typescript_sample(counts: &mut Counts) -> Outcome {
    needs("npm", "Node.js 20 or newer")?;
    if !Path::new("tests/typescript/node_modules/.package-lock.json").exists() {
        // An unreachable registry is not the server's failure.
        let installed = npm(&["ci", "--no-audit", "--no-fund"], counts);
        installed.map_err(|failure| Missing(format!("the SDK could not be installed: {failure}")))?;
    }
    let ended = npm(&["run", "sample"], counts);
    counts.explain_skipped("not in the sample; `cargo xtask test --sdk` runs all");
    Ok(ended)
}

fn npm(words: &[&str], counts: &mut Counts) -> Result<(), Failure> {
    let mut command = Command::new("npm");
    // What Node prints is then the same on a terminal and in a log.
    command.args(words).current_dir("tests/typescript").env("MAINSTAY_BIN", build_server(false)?);
    run_and_read(&mut command, WITHIN, |line| counts.read(line))
}

fn browser(counts: &mut Counts) -> Outcome {
    setup::prepare_browser().map_err(Missing)?;
    in_venv(&["python", "-m", "pytest", "-q", "-rfEs", "tests/browser"], WITHIN, counts)
}

/// Whether a tool can be started; `what` is what to install otherwise.
fn needs(tool: &str, what: &str) -> Result<(), Missing> {
    // `go` knows `version` alone.
    let asked = if tool == "go" { "version" } else { "--version" };
    let found = Command::new(tool).arg(asked).stdout(Stdio::null()).stderr(Stdio::null()).status();
    found.map(drop).map_err(|_| Missing(format!("there is no `{tool}` here; install {what}")))
}
