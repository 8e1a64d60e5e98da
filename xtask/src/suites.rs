//! The suites of `cargo xtask test`. Suites against a built server start their own, and each is
//! bounded in time.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::bounded::{run, run_and_read};
use crate::cargo::{Profile, build_server, command as cargo, without_rocksdb};
use crate::counts::Counts;
use crate::report::{Missing, Outcome, Report, quoted};
use crate::rust_tests::{self, Packages};
use crate::scheduler::Priority;
use crate::{Failure, code_size, demo, fuzz, lint, released, setup, sim, stress};

/// Twice what the longest one takes on a slow machine whose compilers are at work.
const WITHIN: Duration = Duration::from_secs(2_400);
/// On a slow machine; on a fast one it takes three minutes.
const CONFORMANCE_WITHIN: Duration = Duration::from_secs(1_800);
/// Most of it is the compiler, on a machine that has built nothing yet.
const RUST_WITHIN: Duration = Duration::from_secs(3_600);
/// For what yields the CPU to all other suites.
const LOW_PRIORITY_WITHIN: Duration = Duration::from_secs(7_200);

/// The variable by which suites choose their samples, so that each case has its turn in some commits.
const SAMPLE_COMMIT: &str = "MAINSTAY_SAMPLE_COMMIT";

/// `cargo xtask test --all` runs the first two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// The README's command. It needs only what the README names: no root, system packages, browser or git history.
    Quick,
    /// Its server is optimised: without that, the suites with clusters and load take several times as long.
    Rest,
    /// The steps of `cargo xtask test --long`, which [`crate::long`] lists.
    Long,
}

/// What must be there before a suite starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// It compiles in a directory of its own, so it starts while the server is being built.
    Nothing,
    /// The workspace's build directory, which cargo locks: the server is built first.
    BuildDirectory,
    /// A built server, and nothing else of this checkout's Rust.
    Server,
}

/// Runs tests against a server, with these arguments for their runner.
type Runner = fn(&Path, &[&str], &mut Counts) -> Outcome;

#[derive(Clone, Copy)]
enum Work {
    Alone(fn(&mut Counts) -> Outcome),
    Against(fn(&Path, &mut Counts) -> Outcome),
    WithArguments(Runner, &'static [&'static str]),
}

pub struct Suite {
    pub name: &'static str,
    /// What `cargo xtask test --long --list` says of a step. It is empty in the other tiers.
    pub summary: &'static str,
    pub tier: Tier,
    pub priority: Priority,
    pub needs: Needs,
    /// Suites that end before this one starts, if they run at all.
    pub after: &'static [&'static str],
    /// If it only compiles ahead: the suites that it does so for.
    pub prepares: &'static [&'static str],
    work: Work,
}

impl Suite {
    pub const fn of_server(name: &'static str, work: fn(&Path, &mut Counts) -> Outcome) -> Self {
        Self {
            name,
            summary: "",
            tier: Tier::Rest,
            priority: Priority::Normal,
            needs: Needs::Server,
            after: &[],
            prepares: &[],
            work: Work::Against(work),
        }
    }

    pub const fn of_workspace(name: &'static str, work: fn(&mut Counts) -> Outcome) -> Self {
        let needs = Needs::BuildDirectory;
        Self {
            name,
            summary: "",
            tier: Tier::Rest,
            priority: Priority::Normal,
            needs,
            after: &[],
            prepares: &[],
            work: Work::Alone(work),
        }
    }

    pub const fn of_runner(
        name: &'static str,
        runner: Runner,
        arguments: &'static [&'static str],
    ) -> Self {
        Self {
            name,
            summary: "",
            tier: Tier::Rest,
            priority: Priority::Normal,
            needs: Needs::Server,
            after: &[],
            prepares: &[],
            work: Work::WithArguments(runner, arguments),
        }
    }

    pub const fn long(self, summary: &'static str) -> Self {
        Self {
            summary,
            tier: Tier::Long,
            ..self
        }
    }

    const fn quick(self) -> Self {
        Self {
            tier: Tier::Quick,
            ..self
        }
    }

    const fn needs_nothing(self) -> Self {
        Self {
            needs: Needs::Nothing,
            ..self
        }
    }

    const fn low_priority(self) -> Self {
        Self {
            priority: Priority::Low,
            ..self
        }
    }

    /// Whether the command line can name it.
    pub fn is_named(&self) -> bool {
        self.prepares.is_empty() && self.priority != Priority::Optional
    }

    /// Whether a server must be built for it.
    pub fn takes_server(&self) -> bool {
        !matches!(self.work, Work::Alone(_))
    }

    /// What its runner is given, if it has one.
    #[cfg(test)]
    pub fn arguments(&self) -> &'static [&'static str] {
        match self.work {
            Work::WithArguments(_, arguments) => arguments,
            Work::Alone(_) | Work::Against(_) => &[],
        }
    }

    const fn after(self, after: &'static [&'static str]) -> Self {
        Self { after, ..self }
    }

    const fn prepares(self, prepares: &'static [&'static str]) -> Self {
        Self {
            prepares,
            priority: Priority::Low,
            ..self
        }
    }

    pub fn run(&self, server: Option<&Path>, counts: &mut Counts) -> Outcome {
        match (self.work, server) {
            (Work::Alone(work), _) => work(counts),
            (Work::Against(work), Some(server)) => work(server, counts),
            (Work::WithArguments(runner, arguments), Some(server)) => {
                runner(server, arguments, counts)
            }
            (_, None) => Ok(Err("it needs a built server".into())),
        }
    }
}

/// In the order in which they start when there is room: the longest first, counting those that wait for it.
///
/// Those of the workspace follow each other. Cargo does one thing at a time in a build directory, and a compiler of low
/// priority that held its lock would make a suite wait in the place of one that could run.
pub const SUITES: [Suite; 30] = [
    Suite::of_workspace("simulator", simulator).low_priority(),
    Suite::of_workspace("compile rust", |_| Ok(compile(&rust_tests::BUILD)))
        .prepares(&["rust", "simulator sample"])
        .quick(),
    Suite::of_workspace("compile tools", |_| {
        let tools = [
            "--bin=mainstay-benches",
            "--bin=mainstay-fuzz",
            "--bin=mainstay-sim",
        ];
        Ok(compile(&[&["build", "--workspace"][..], &tools].concat()))
    })
    .prepares(&["fuzz", "bench", "stress"]),
    Suite::of_workspace("compile released", compile_released)
        .prepares(&["rolling upgrade"])
        .needs_nothing(),
    Suite::of_workspace("compile go", compile_go)
        .prepares(&["stress", "cluster"])
        .needs_nothing(),
    Suite::of_workspace("rust", |counts| {
        Ok(rust_tests::run(Packages::Product, counts))
    })
    .after(&["compile rust"])
    .quick(),
    Suite::of_workspace("simulator sample", |counts| {
        Ok(rust_tests::run(Packages::Simulator, counts))
    })
    .after(&["compile rust"])
    .quick(),
    // It tests the server, but its oracles are the simulator's, which must be compiled.
    Suite {
        needs: Needs::BuildDirectory,
        ..Suite::of_server("stress", stress::sample).after(&["compile tools"])
    },
    Suite::of_workspace("code size", |_| Ok(code_size::check())).after(&["compile tools"]),
    Suite::of_workspace("doctests", doctests).after(&["compile tools"]),
    Suite::of_workspace("fuzz", |_| {
        Ok(fuzz(Profile::Dev, &["--seconds".into(), "1".into()]))
    })
    .after(&["compile tools"]),
    Suite::of_workspace("bench", |_| Ok(demo::bench_smoke())).after(&["compile tools", "fuzz"]),
    // For `cargo xtask lint`, if that follows: clippy does not look again at what it has seen.
    Suite {
        priority: Priority::Optional,
        ..Suite::of_workspace("clippy", |_| Ok(lint::clippy())).after(&["bench"])
    },
    Suite::of_server("conformance sample", |server, counts| {
        conformance(server, &[], &["--sample"], counts)
    })
    .quick(),
    Suite::of_server("kill", |server, counts| {
        pytest(server, &["tests/python/kill"], counts)
    })
    .quick(),
    Suite::of_server("cluster", |server, counts| {
        with_apt_lock(setup::prepare_network_namespaces);
        pytest(server, &["tests/python/cluster", "-n", &workers()], counts)
    }),
    Suite::of_server("python", python),
    Suite::of_server("conformance", |server, counts| {
        conformance(server, &[], &["--rest"], counts)
    }),
    Suite::of_server("migration", |server, counts| {
        // Its tests mostly wait, for lists and for timeouts.
        let tests = ["tests/migration", "-n", "3", "--dist", "loadfile"];
        pytest(server, &tests, counts)
    }),
    Suite::of_server("testing", |server, counts| {
        pytest(server, &["tests/testing"], counts)
    }),
    Suite::of_server("browser", browser),
    Suite::of_server("typescript", typescript_sample),
    // These two use the SDK that `typescript` installs, and the first compiles into the same folder.
    Suite::of_server("security", |server, counts| {
        pytest(server, &["tests/security"], counts)
    })
    .after(&["typescript"]),
    Suite::of_server("packages", |server, counts| {
        with_apt_lock(setup::prepare_other_systems);
        pytest(server, &["tests/packages"], counts)
    })
    .after(&["typescript"]),
    Suite::of_server("rolling upgrade", rolling_upgrade).after(&["compile released"]),
    Suite::of_server("released", stored_by_releases),
    Suite::of_server("counterparts", |server, counts| {
        pytest(server, &["tests/counterparts"], counts)
    }),
    Suite::of_server("go", go),
    Suite::of_server("conformance of a cluster", |server, counts| {
        conformance(
            server,
            &["--cluster"],
            &["signal", "query", "close", "update", "reset", "nexus"],
            counts,
        )
    }),
    // It types the lines of the examples' README; `-k` chooses languages.
    Suite::of_server("examples", |server, counts| {
        pytest(server, &["tests/examples", "-k", "python or every"], counts)
    }),
];

pub const PYTEST: [&str; 7] = [
    "python",
    "-m",
    "pytest",
    "-q",
    "-rfEs",
    "-p",
    "support.cpu_times",
];
pub const WITH_RELEASED_SERVER: [&str; 6] = [
    "tests/released/test_rules_before_upgrade.py",
    "tests/released/test_newer_api_fields.py",
    "tests/released/test_released_archival.py",
    "tests/released/test_there_and_back.py",
    "tests/released/test_deep_entries.py",
    "tests/released/test_large_values.py",
];

/// Fixed seeds of each scenario.
fn simulator(counts: &mut Counts) -> Outcome {
    let mut tests = without_rocksdb(&sim::SERIES_TESTS);
    let commit = sim::commit();
    let ended = run_and_read(
        tests.env(SAMPLE_COMMIT, &commit),
        LOW_PRIORITY_WITHIN,
        |line| counts.read(line),
    );
    let cargo = sim::SERIES_TESTS.join(" ");
    counts.repeat_with(|test| {
        format!("{SAMPLE_COMMIT}={commit} cargo xtask cargo {cargo} -- --exact {test}")
    });
    Ok(ended)
}

fn compile(arguments: &[&str]) -> Result<(), Failure> {
    run(&mut cargo(arguments)?, LOW_PRIORITY_WITHIN)
}

/// If the release's commit is missing, the suite that needs it says so.
fn compile_released(_: &mut Counts) -> Outcome {
    Ok(released::server(&released::LATEST).map_or(Ok(()), |built| built.map(drop)))
}

/// Go does not lock its cache, so suites that start with an empty one would each compile the SDK.
fn compile_go(_: &mut Counts) -> Outcome {
    // The suites that need Go say that it is missing.
    if needs("go", "Go").is_err() {
        return Ok(Ok(()));
    }

    let mut command = Command::new("go");
    command.args(["build", "./..."]).current_dir("tests/go");
    Ok(run(&mut command, LOW_PRIORITY_WITHIN))
}

fn doctests(counts: &mut Counts) -> Outcome {
    let tests = cargo(&["test", "--workspace", "--doc", "--no-fail-fast"]);
    Ok(tests.and_then(|mut tests| run_and_read(&mut tests, RUST_WITHIN, |line| counts.read(line))))
}

/// The programs of all SDKs, and the examples in all languages: `test` has those of Python and Go and a sample of TypeScript, here are also
/// those that take longer.
pub fn sdk(report: &mut Report) -> Result<(), Failure> {
    let server = &build_server(Profile::Optimised)?;
    report.run("python", |counts| python(server, counts));
    report.run("go", |counts| go(server, counts));
    report.run("typescript", |counts| typescript(server, counts));
    report.run("java", |counts| java(server, counts));
    report.run("examples", |counts| all_examples(server, counts));
    Ok(())
}

pub fn typescript(server: &Path, counts: &mut Counts) -> Outcome {
    needs("npm", "Node.js 26 or newer")?;
    Ok(npm(server, &["ci", "--no-audit", "--no-fund"], counts)
        .and_then(|()| npm(server, &["test"], counts)))
}

pub fn java(server: &Path, counts: &mut Counts) -> Outcome {
    needs("mvn", "Java 25 or newer, with Maven 3.10")?;
    against(
        server,
        Command::new("mvn")
            .args(["-B", "test"])
            .current_dir("tests/java"),
        WITHIN,
        counts,
    )
}

pub fn all_examples(server: &Path, counts: &mut Counts) -> Outcome {
    // The Rust SDK takes long to compile.
    against(
        server,
        in_venv(&PYTEST).arg("tests/examples"),
        RUST_WITHIN,
        counts,
    )
}

/// Runs a suite that finds the server in `MAINSTAY_BIN`.
fn against(server: &Path, command: &mut Command, within: Duration, counts: &mut Counts) -> Outcome {
    // The gate kills servers a few times; the same suite does it for long when somebody asks for it.
    command
        .env("MAINSTAY_BIN", server)
        .env("MAINSTAY_KILL_SMOKE", "1")
        .env(SAMPLE_COMMIT, sim::commit());
    Ok(run_and_read(command, within, |line| counts.read(line)))
}

pub fn in_venv(words: &[&str]) -> Command {
    let mut command = Command::new("tests/venv");
    command.args(words);
    command
}

fn pytest(server: &Path, words: &[&str], counts: &mut Counts) -> Outcome {
    run_pytest(server, in_venv(&PYTEST).args(words), counts)
}

fn run_pytest(server: &Path, command: &mut Command, counts: &mut Counts) -> Outcome {
    let ended = against(server, command, WITHIN, counts);
    repeat_with_pytest(command, counts);
    ended
}

/// Gives each test that has failed in this command of pytest the command that repeats it alone.
pub fn repeat_with_pytest(command: &Command, counts: &mut Counts) {
    // The reason follows the test's id.
    let id = |test: &str| quoted(test.split(" - ").next().unwrap_or(test));
    counts.repeat_with(|test| {
        format!(
            "{}tests/venv python -m pytest {}",
            variables(command),
            id(test)
        )
    });
}

fn conformance(server: &Path, flags: &[&str], scenarios: &[&str], counts: &mut Counts) -> Outcome {
    let runner = [&["python", "tests/conformance/run.py"], flags].concat();
    let mut command = in_venv(&runner);
    let ended = against(server, command.args(scenarios), CONFORMANCE_WITHIN, counts);
    counts.repeat_with(|name| {
        format!(
            "{}tests/venv {} {}",
            variables(&command),
            runner.join(" "),
            quoted(name)
        )
    });
    ended
}

/// What a command adds to the environment, as it is typed before one.
fn variables(command: &Command) -> String {
    let set = command
        .get_envs()
        .filter_map(|(name, value)| Some((name.to_str()?, value?.to_str()?)));
    set.map(|(name, value)| format!("{name}={} ", quoted(value)))
        .collect()
}

/// How many pytest-xdist workers a suite has whose tests mostly wait. Beyond four, its longest test sets its time.
fn workers() -> String {
    std::thread::available_parallelism()
        .map_or(1, usize::from)
        .min(4)
        .to_string()
}

/// The tests of a file stay with one worker, so that its fixtures are set up once.
fn python(server: &Path, counts: &mut Counts) -> Outcome {
    pytest(
        server,
        &["tests/python", "-n", &workers(), "--dist", "loadfile"],
        counts,
    )
}

fn stored_by_releases(server: &Path, counts: &mut Counts) -> Outcome {
    let tests = [
        "tests/released/test_recordings.py",
        "tests/released/test_damaged.py",
        "tests/released/test_data_tools.py",
        "tests/released/test_declarations_before_upgrade.py",
        "tests/released/test_imported_lists.py",
        "tests/released/test_lost_messages.py",
        "tests/released/test_raised_limits.py",
    ];
    pytest(server, &tests, counts)
}

/// A cluster goes from the latest release to today's server, and back.
fn rolling_upgrade(server: &Path, counts: &mut Counts) -> Outcome {
    match released::server(&released::LATEST)? {
        Ok(old) => {
            let mut turns = in_venv(&PYTEST);
            run_pytest(
                server,
                turns
                    .args(WITH_RELEASED_SERVER)
                    .env("MAINSTAY_RELEASED_BIN", old),
                counts,
            )
        }
        Err(failure) => Ok(Err(failure)),
    }
}

fn go(server: &Path, counts: &mut Counts) -> Outcome {
    needs("go", "Go 1.27 or newer")?;
    let mut command = Command::new("go");
    // `cargo xtask lint` runs all of vet's checks. A subset of them would analyse the SDK once more.
    against(
        server,
        command
            .args(["test", "-vet=off", "-count=1", "-v", "./..."])
            .current_dir("tests/go"),
        WITHIN,
        counts,
    )
}

/// Installs what the programs of the TypeScript suite need, if it is not there.
pub fn prepare_typescript(server: &Path, counts: &mut Counts) -> Result<(), Missing> {
    needs("npm", "Node.js 26 or newer")?;
    if Path::new("tests/typescript/node_modules/.package-lock.json").exists() {
        return Ok(());
    }

    // An unreachable registry is not the server's failure.
    npm(server, &["ci", "--no-audit", "--no-fund"], counts)
        .map_err(|failure| Missing(format!("the SDK could not be installed: {failure}")))
}

/// The programs of the TypeScript suite that show most in a few seconds.
fn typescript_sample(server: &Path, counts: &mut Counts) -> Outcome {
    prepare_typescript(server, counts)?;
    let ended = npm(server, &["run", "sample"], counts);
    counts.explain_skipped("not in the sample; `cargo xtask test --sdk` runs all");
    Ok(ended)
}

fn npm(server: &Path, words: &[&str], counts: &mut Counts) -> Result<(), Failure> {
    let mut command = Command::new("npm");
    // What Node prints is then the same on a terminal and in a log.
    command
        .args(words)
        .current_dir("tests/typescript")
        .env("MAINSTAY_BIN", server);
    run_and_read(&mut command, WITHIN, |line| counts.read(line))
}

fn browser(server: &Path, counts: &mut Counts) -> Outcome {
    with_apt_lock(setup::prepare_browser).map_err(Missing)?;
    pytest(server, &["tests/browser"], counts)
}

/// Lets one suite at a time install packages: a second `apt-get` fails instead of waiting. Without a cache directory
/// for the lock file, the installation is tried all the same.
pub fn with_apt_lock<T>(install: impl FnOnce() -> T) -> T {
    let _held = setup::cache().and_then(|cache| {
        let file = fs::create_dir_all(&cache)
            .and_then(|()| File::create(cache.join("apt.lock")))
            .ok()?;
        file.lock().ok().map(|()| file)
    });
    install()
}

/// Whether a tool can be started; `what` is what to install otherwise.
pub fn needs(tool: &str, what: &str) -> Result<(), Missing> {
    // `go` knows `version` alone.
    let asked = if tool == "go" { "version" } else { "--version" };
    let found = Command::new(tool)
        .arg(asked)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    found
        .map(drop)
        .map_err(|_| Missing(format!("there is no `{tool}` here; install {what}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A cycle would make the scheduler wait for ever, and a misspelt name would be ignored.
    #[test]
    fn a_suite_waits_only_for_those_before_it() {
        for (position, suite) in SUITES.iter().enumerate() {
            let (before, behind) = SUITES.split_at(position);
            let has =
                |suites: &[Suite], name: &&str| suites.iter().any(|other| other.name == *name);
            assert!(
                suite.after.iter().all(|name| has(before, name)),
                "{}",
                suite.name
            );
            assert!(
                suite.prepares.iter().all(|name| has(behind, name)),
                "{}",
                suite.name
            );
        }
    }
}
