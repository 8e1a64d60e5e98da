//! `cargo xtask platforms`: what an x86-64 Linux machine can show of the other systems.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use crate::cargo::{Profile, build_server, without_rocksdb};
use crate::suites::{PYTEST, in_venv};
use crate::target::{self, Target};
use crate::{Failure, bounded, host_paths, rocksdb, run, setup};

/// For each step.
const WITHIN: Duration = Duration::from_secs(3_600);
const EMULATOR: &str = "qemu-aarch64 -L /usr/aarch64-linux-gnu";
/// Zig has a C and C++ compiler with the headers of macOS.
const ZIG: [&str; 2] = ["cargo-zigbuild==0.24.1", "ziglang==0.15.2"];

pub fn command(words: &[String]) -> Result<(), Failure> {
    if Target::host()? != Target::X86_LINUX {
        return Err("`cargo xtask platforms` must run on x86-64 Linux".into());
    }
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => arm().and_then(|()| macos()),
        ["arm"] => arm(),
        ["macos"] => macos(),
        _ => Err("usage: cargo xtask platforms [arm | macos]".into()),
    }
}

/// Cross-builds a development server, and tests it and its packages in an emulator.
fn arm() -> Result<(), Failure> {
    let (target, directory) = (Target::ARM_LINUX, target::directory("cross"));
    // Both commands select the same packages, so that each library is compiled once.
    let digests = [
        "--package",
        "mainstay",
        "--package",
        "mainstay-shard",
        "--test",
        "levels",
    ];
    run(&mut target.cargo(
        &[&["build", "--bin", "mainstay"], &digests[..]].concat(),
        &directory,
        &[],
    )?)?;
    let server = directory.join(target.to_string()).join("debug/mainstay");
    host_paths::check(&server, &directory)?;
    let mut test = target.cargo(&[&["test"], &digests[..]].concat(), &directory, &[])?;
    bounded::run(test.env(target.variable("RUNNER"), EMULATOR), WITHIN)?;

    let (native, emulated) = (build_server(Profile::Dev)?, emulate(&server)?);
    let mut packages = in_venv(&PYTEST);
    packages
        .arg("tests/platforms/test_arm.py")
        .env("MAINSTAY_BIN", &native)
        .env("MAINSTAY_ARM_BIN", &server);
    bounded::run(&mut packages, WITHIN)?;
    // An emulated node without optimisation is too slow for the timeouts of a cluster.
    let mut stored = in_venv(&PYTEST);
    stored
        .args(["tests/released/test_recordings.py", "-k", "one-node"])
        .env("MAINSTAY_BIN", &emulated);
    bounded::run(&mut stored, WITHIN)?;
    bounded::run(
        in_venv(&["python", "tests/conformance/run.py", "--sample"]).env("MAINSTAY_BIN", &emulated),
        WITHIN,
    )
}

/// A script that tests start in place of the server.
fn emulate(server: &Path) -> Result<PathBuf, Failure> {
    let script = server.with_file_name("mainstay-emulated");
    fs::write(
        &script,
        format!("#!/bin/sh\nexec {EMULATOR} \"${{0%-emulated}}\" \"$@\"\n"),
    )
    .and_then(|()| fs::set_permissions(&script, fs::Permissions::from_mode(0o755)))
    .map_err(|error| format!("{}: {error}", script.display()))?;
    Ok(script)
}

/// Type-checks the server and `xtask`, and compiles RocksDB. Linking needs the frameworks of Apple's SDK.
fn macos() -> Result<(), Failure> {
    let (target, programs) = (Target::ARM_MACOS, install_zig()?);
    target.prepare_standard_library()?;
    let others = env::var_os("PATH").unwrap_or_default();
    let path = env::join_paths(
        [programs.clone()]
            .into_iter()
            .chain(env::split_paths(&others)),
    );
    let path = path.map_err(|error| format!("{}: {error}", programs.display()))?;
    let directory = target::directory("cross");
    let mut check = Command::new(programs.join("cargo-zigbuild"));
    check.args([
        "clippy",
        "--package",
        "mainstay",
        "--package",
        "xtask",
        "--target",
        &target.to_string(),
    ]);
    // mimalloc's C code includes a header of Apple's SDK. This replaces its build script.
    check.arg("--config").arg(format!(
        "target.{target}.mimalloc.rustc-link-lib=['mimalloc']"
    ));
    check.envs(
        without_rocksdb(&[])
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    // Nothing is linked, so the library need not be there.
    check
        .env("PATH", &path)
        .env("CARGO_TARGET_DIR", &directory)
        .env("ROCKSDB_LIB_DIR", &directory);
    run(check.args(["--", "-D", "warnings"]))?;
    let zig = [
        &programs.join("python").to_string_lossy(),
        "-m",
        "ziglang",
        "c++",
        "-target",
        "aarch64-macos.13.0",
        "-g0",
        "-fno-sanitize=undefined",
    ]
    .map(String::from);
    rocksdb::check(target, &zig, &directory)?;
    bounded::run(
        in_venv(&PYTEST)
            .arg("tests/platforms/test_macos.py")
            .env("MAINSTAY_ZIG_PYTHON", &zig[0]),
        WITHIN,
    )
}

/// Returns the folder of its programs.
fn install_zig() -> Result<PathBuf, Failure> {
    let environment = setup::cache()
        .ok_or("neither XDG_CACHE_HOME nor HOME is set")?
        .join("tools/zig");
    if !environment.join("bin/pip").exists() {
        run(Command::new("python3")
            .args(["-m", "venv"])
            .arg(&environment))?;
    }
    run(Command::new(environment.join("bin/pip"))
        .args(["install", "--quiet", "--disable-pip-version-check"])
        .args(ZIG))?;
    Ok(environment.join("bin"))
}
