//! Automation: `cargo xtask demo | build | test | lint | ci | fix | tidy | bench | compare | guided | dist | platforms | sanitize | released | sim | fuzz | cargo`.

mod artifacts;
mod bounded;
mod cargo;
mod checkout;
mod code_size;
mod compare;
mod counts;
mod cpp_runtime;
mod demo;
mod dist;
mod gate;
mod guided;
mod host_paths;
mod libfuzzer;
mod lint;
mod long;
mod metadata;
mod mutants;
mod platforms;
mod processes;
mod progress;
mod released;
mod report;
mod restart;
mod rocksdb;
mod rust_tests;
mod sanitizer;
mod scheduler;
mod server;
mod setup;
mod sim;
mod stress;
mod suites;
mod target;
mod tidy;

use std::process::{Command, ExitCode};
use std::time::Instant;

use cargo::{Profile, cargo};
use report::{Missing, Report};

/// Anything that stops a task, as the sentence to print.
type Failure = String;

const USAGE: &str = "usage: cargo xtask demo | build | test | lint | ci | fix | tidy | bench | compare | guided | dist | platforms | sanitize | released | sim | fuzz | cargo
  demo   build a server, run one workflow on it, show its history
  build  build the development server, and print where it is
  test   the quick tier: Rust tests, simulated clusters, a sample of conformance, SDK workers against a server that is killed.
         --all installs what is missing and runs every suite; --rest [--skip NAME] those that the quick tier lacks; or name suites.
         XTASK_JOBS says how many run at once.
         --binary FILE runs only those that test a built server, against that one; --sdk runs instead the programs of all SDKs:
         Python, Go, TypeScript, Java, and the examples.
         --long [NAME…] runs what takes hours, one step after the other, or only the named steps; --long --list lists them
  lint   format and linters: Rust as a whole, other languages' new files
  ci     the read-only gate: lint, documentation, tests, 300 fresh seeds of swarm; --long fuzzes a minute for each target
  fix    format the code and apply clippy's suggestions
  tidy   check the structure: who may use whom, names in documents, sites of mutants
  bench  the layers alone, then load on a fresh server; --smoke is short, --restart measures a start on much data; the rest goes to `mainstay bench`
  compare  the same load on this server, Temporal's development server and Restate, in turn: cargo xtask compare --clients 1 64 --rounds 5
  guided  build the server of a release, optimised by what it does under load, and print where it is
  dist   make the packages of a release: tarball, deb, wheel, npm package, image; --binary FILE packs a built server,
         --target aarch64-unknown-linux-gnu cross-builds one
  platforms  cross-build the server for ARM Linux and test it in an emulator, and type-check it for macOS; or name `arm` or `macos`
  sanitize  run the tests of the unsafe code under the address sanitizer
  released  build the server of the latest release, which some tests play against today's
  sim    build and run the simulator: cargo xtask sim run --seeds 20
         production-mutants plays one-line mistakes in production code until each is found: the regression list,
         --aimed, --mechanism NAME or --sample FILE; --help explains them
         regions run … reports the region coverage of a series; old-releases applies its logs in the latest release
  fuzz   fuzz every parser of bytes from outside: cargo xtask fuzz [TARGET…] [--seconds N]; --libfuzzer [SECONDS] is coverage-guided
  cargo  any command of cargo's with this project's build cache: cargo xtask cargo test --workspace --test all golden";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (task, rest) = arguments
        .split_first()
        .map_or(("", &[][..]), |(task, rest)| (task.as_str(), rest));
    let done = match task {
        "demo" => setup::prepare().and_then(|()| demo::demo()),
        "build" => setup::prepare()
            .and_then(|()| cargo::build_server(Profile::Dev))
            .map(|server| println!("{}", server.display())),
        "bench" => setup::prepare().and_then(|()| demo::bench()),
        "compare" => setup::prepare().and_then(|()| compare::compare(rest)),
        "test" => setup::prepare().and_then(|()| test(rest)),
        gate::CHILD_TASK => gate::run_as_child(rest),
        "lint" => setup::prepare().and_then(|()| lint()),
        "ci" => setup::prepare().and_then(|()| ci(rest)),
        "fix" => fix(),
        "guided" => setup::prepare()
            .and_then(|()| guided::build())
            .map(|server| println!("{}", server.display())),
        "dist" => dist::dist(rest),
        "platforms" => setup::prepare().and_then(|()| platforms::command(rest)),
        "sanitize" => setup::prepare().and_then(|()| sanitizer::run_all()),
        "released" => setup::prepare().and_then(|()| {
            released::server(&released::LATEST)
                .unwrap_or_else(|Missing(reason)| Err(reason))
                .map(drop)
        }),
        "sim" => sim::command(),
        "fuzz" if rest.first().is_some_and(|word| word == "--libfuzzer") => {
            libfuzzer::command(&rest[1..])
        }
        "fuzz" => fuzz(Profile::Optimised, rest),
        "tidy" => tidy::check(),
        "cargo" => setup::prepare().and_then(|()| cargo::pass_on(rest)),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(sentence) => {
            eprintln!("xtask: {sentence}");
            ExitCode::FAILURE
        }
    }
}

fn test(words: &[String]) -> Result<(), Failure> {
    let mut report = Report::begin();
    match words.first().map(String::as_str) {
        Some(long::FLAG) => return long::command(&words[1..]),
        Some("--sdk") => suites::sdk(&mut report)?,
        _ => gate::test(words, &mut report)?,
    }
    report.close()
}

fn lint() -> Result<(), Failure> {
    let mut report = Report::begin();
    lint::check(&mut report);
    report.close()
}

fn fuzz(profile: Profile, arguments: &[String]) -> Result<(), Failure> {
    run(Command::new(cargo::build("mainstay-fuzz", profile)?).args(arguments))
}

fn ci(words: &[String]) -> Result<(), Failure> {
    let mut report = Report::begin();
    lint::check(&mut report);
    report.run("documentation", |_| Ok(docs()));
    gate::test(&["--all".into()], &mut report)?;
    if words.iter().any(|word| word == "--long") {
        report.run("fuzz, a minute a target", |_| {
            Ok(fuzz(Profile::Optimised, &["--seconds".into(), "60".into()]))
        });
    }
    report.run("300 seeds of swarm", |_| Ok(sim::gate()));
    report.close()
}

/// The documentation of our own crates, private items included; what is generated has Temporal's comments and is left out.
fn docs() -> Result<(), Failure> {
    let arguments = [
        "doc",
        "--workspace",
        "--exclude=mainstay-api",
        "--exclude=mainstay-sim*",
        "--no-deps",
        "--document-private-items",
    ];
    run(cargo::command(&arguments)?.env("RUSTDOCFLAGS", "-D warnings"))
}

fn fix() -> Result<(), Failure> {
    cargo(&["fmt", "--all"])?;
    cargo(&[
        "clippy",
        "--workspace",
        "--fix",
        "--allow-dirty",
        "--allow-staged",
    ])
}

/// Runs a command to its end; anything but success is a failure that names it.
fn run(command: &mut Command) -> Result<(), Failure> {
    let name = command.get_program().to_string_lossy().into_owned();
    let began = Instant::now();
    let status = command
        .status()
        .map_err(|e| format!("{name} did not start: {e}"))?;
    if !status.success() {
        return Err(format!("{name} failed ({status})"));
    }
    eprintln!("xtask: that took {:.0} s", began.elapsed().as_secs_f64());
    Ok(())
}
