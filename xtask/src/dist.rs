//! `cargo xtask dist`: the packages of a release. `packages/build` makes them out of one built server.

use std::path::PathBuf;
use std::process::Command;

use crate::cargo::build_directory;
use crate::target::{self, Target};
use crate::{Failure, guided, host_paths, run, setup};

/// Builds a server and the simulator, unless a server is given, and packs them.
pub fn dist(arguments: &[String]) -> Result<(), Failure> {
    let mut packer = packer_command();
    let needs_no_build =
        |word: &String| word == "--help" || word == "-h" || word.starts_with("--binary");
    if !arguments.iter().any(needs_no_build) {
        // A mistyped flag would otherwise be found only after the builds.
        run(packer_command()
            .args(["--check-flags", "--binary", "not-built-yet"])
            .args(arguments))?;

        setup::prepare()?;
        let target = Target::of(arguments)?;
        packer
            .arg("--binary")
            .arg(server(target)?)
            .arg("--simulator")
            .arg(build(target, "mainstay-sim", "series")?);
    }
    // The last of two equal flags counts.
    run(packer.args(arguments))
}

/// Builds the server that goes into the packages, and returns its path.
pub fn server(target: Target) -> Result<PathBuf, Failure> {
    if is_guided(target)? {
        guided::build()
    } else {
        build(target, "mainstay", "release")
    }
}

/// Checks for the tools that [`server`] needs beyond those of any build.
pub fn check_tools(target: Target) -> Result<(), Failure> {
    if is_guided(target)? {
        guided::check_tools()?;
    }
    Ok(())
}

/// The training runs the server, and measures it as on Linux.
fn is_guided(target: Target) -> Result<bool, Failure> {
    Ok(target == Target::host()? && !target.is_macos)
}

fn packer_command() -> Command {
    let mut packer = Command::new("python3");
    packer
        .arg("packages/build")
        .arg("--output")
        .arg(build_directory().join("dist"));
    packer
}

fn build(target: Target, program: &str, profile: &str) -> Result<PathBuf, Failure> {
    let directory = target::directory("packaged");
    let words = [
        "build",
        &format!("--profile={profile}"),
        "--package",
        program,
        "--bin",
        program,
    ];
    run(&mut target.cargo(&words, &directory, &[])?)?;
    let built = directory
        .join(target.to_string())
        .join(profile)
        .join(program);
    host_paths::check(&built, &directory).map(|()| built)
}
