//! `cargo xtask demo` and `cargo xtask bench`: a fresh server, something to see on it, and its end.

use std::process::Command;
use std::time::Duration;

use crate::bounded::run;
use crate::cargo::{Profile, build, build_server};
use crate::server::Server;
use crate::{Failure, restart};

const DEMO_WITHIN: Duration = Duration::from_secs(300);
const BENCH_WITHIN: Duration = Duration::from_secs(1800);

/// One workflow by the public Python SDK, and its history.
pub fn demo() -> Result<(), Failure> {
    // The SDK is installed while the server is built. If that fails, it is tried again below, where it can be said.
    let mut install = Command::new("tests/venv")
        .arg("true")
        .spawn()
        .map_err(|error| format!("tests/venv: {error}"))?;
    let binary = build_server(Profile::Dev);
    let _ = install.wait();
    let binary = binary?;
    let server = Server::start(&binary)?;
    println!(
        "the server listens on {} and keeps its data in {}\n",
        server.address,
        server.data.display()
    );
    run(
        Command::new("tests/venv").args([
            "python",
            "tests/demo/demo.py",
            "--address",
            &server.address,
        ]),
        DEMO_WITHIN,
    )?;
    server.stop()?;
    println!(
        "\nThe server has stopped. It is {0}\nTo start it yourself: {0} server start-dev",
        binary.display()
    );
    Ok(())
}

/// The measurements of `benches/` that take part.
const LAYERS: [&str; 3] = ["transitions", "apply", "lists"];

/// What single layers do alone, on one core.
fn layers(profile: Profile, smoke: bool) -> Result<(), Failure> {
    let benches = build("mainstay-benches", profile)?;
    for layer in LAYERS {
        run(
            Command::new(&benches)
                .arg(layer)
                .args(smoke.then_some("--smoke")),
            BENCH_WITHIN,
        )?;
    }
    Ok(())
}

/// The layers alone, and then the load generator on a fresh server. `--smoke` is short and takes the development build;
/// `--restart` measures a start on much data instead; whatever follows goes to `mainstay bench`.
pub fn bench() -> Result<(), Failure> {
    let mut arguments: Vec<String> = std::env::args().skip(2).collect();
    if arguments
        .first()
        .is_some_and(|argument| argument == "--restart")
    {
        return restart::bench(&arguments[1..]);
    }
    let smoke = arguments.iter().any(|argument| argument == "--smoke");
    arguments.retain(|argument| argument != "--smoke");
    run_all(smoke, arguments)
}

/// What `cargo xtask test` runs of it.
pub fn bench_smoke() -> Result<(), Failure> {
    run_all(true, Vec::new())
}

fn run_all(smoke: bool, mut arguments: Vec<String>) -> Result<(), Failure> {
    let profile = if smoke {
        Profile::Dev
    } else {
        Profile::Release
    };
    let binary = build_server(profile)?;
    layers(profile, smoke)?;
    if smoke {
        arguments.splice(
            0..0,
            ["--duration", "3", "--warmup", "1"].map(str::to_owned),
        );
    }
    let server = Server::start(&binary)?;
    let mut command = Command::new(binary);
    command
        .args([
            "bench",
            "--address",
            &server.address,
            "--pid",
            &server.pid().to_string(),
        ])
        .args(arguments);
    run(&mut command, BENCH_WITHIN)?;
    server.stop()
}
