//! `cargo xtask guided`: the server of a release, optimised by what it does under load.
//!
//! It is built twice. The first server counts which ways its code takes under the loads of `benches/train.py`. With those counts the compiler
//! lays out the second one. A call passes through so much code that it mostly waits for instructions, and this puts them together.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use crate::target::{self, Target, rustc_says};
use crate::{Failure, bounded, host_paths, run};

const TRAINS_WITHIN: Duration = Duration::from_secs(1800);

/// For a program that counts, rustc tells the linker to keep unused functions. But those of RocksDB's C API refer to files
/// that its library omits. A function that is discarded never runs, so no count is lost with it.
const DISCARD_UNUSED_FUNCTIONS: &str = "-Clink-arg=-Wl,--gc-sections";

/// Builds the server, and answers where it is. What has not changed since the last time is not done again.
pub fn build() -> Result<PathBuf, Failure> {
    let directory = target::directory("guided");
    let profile = directory.join("server.profdata");

    // The training needs them only after the first build, which is too late to learn that one is missing.
    let merger = check_tools()?;

    // Each build has a directory of its own. Cargo gives builds whose flags remap paths the same file names, whatever their
    // other flags are, so in one directory each would replace the other, and the next call would do everything again.
    eprintln!("xtask: building a server that counts");
    let counting = compile(&directory.join("counting"), "-Cprofile-generate")?;
    let changed = |file: &Path| fs::metadata(file).and_then(|file| file.modified()).ok();
    if changed(&profile) < changed(&counting) {
        train(&counting, &merger, &profile)?;
    }

    eprintln!("xtask: building the server by those counts");
    let use_profile = format!("-Cprofile-use={}", profile.display());
    let server = compile(&directory.join("trained"), &use_profile)?;
    host_paths::check(&server, &directory).map(|()| server)
}

/// Checks that Go and `llvm-profdata` start, and returns the path of the latter.
pub fn check_tools() -> Result<PathBuf, Failure> {
    let merger = llvm_tool("llvm-profdata")?;
    run(Command::new(&merger).args(["merge", "--version"]))?;

    run(Command::new("go").arg("version"))
        .map_err(|why| format!("{why}; the training needs Go 1.27 or newer"))?;

    Ok(merger)
}

fn compile(directory: &Path, flag: &str) -> Result<PathBuf, Failure> {
    let host = Target::host()?;
    let mut cargo = host.cargo(
        &[
            "rustc",
            "--release",
            "--package",
            "mainstay",
            "--bin",
            "mainstay",
        ],
        directory,
        &[flag],
    )?;
    run(cargo.args(["--", DISCARD_UNUSED_FUNCTIONS]))?;

    Ok(directory.join(host.to_string()).join("release/mainstay"))
}

fn train(counting: &Path, merger: &Path, profile: &Path) -> Result<(), Failure> {
    let counts = profile.with_file_name("counts");
    let _none = fs::remove_dir_all(&counts);
    let mut loads = Command::new("tests/venv");
    loads
        .args(["python", "benches/train.py", "--server"])
        .arg(counting);
    // With `%m` all processes add to one file.
    bounded::run(
        loads.env("LLVM_PROFILE_FILE", counts.join("%m.profraw")),
        TRAINS_WITHIN,
    )?;
    let whole = counts.with_extension("profdata");
    run(Command::new(merger)
        .arg("merge")
        .arg(&counts)
        .arg("--output")
        .arg(&whole))?;
    fs::rename(&whole, profile).map_err(|error| format!("{}: {error}", profile.display()))
}

/// The program that makes a profile of counts. It must be of the compiler's own LLVM.
pub fn llvm_tool(name: &str) -> Result<PathBuf, Failure> {
    let variable = name.to_uppercase().replace('-', "_");
    if let Some(named) = env::var_os(&variable) {
        return Ok(named.into());
    }
    let own = Path::new(&rustc_says(&["target-libdir"])?)
        .with_file_name("bin")
        .join(name);
    if !own.exists() {
        run(Command::new("rustup").args(["component", "add", "llvm-tools"])).map_err(|why| {
            format!("{name} is missing, and {why}; name one of the LLVM that `rustc -vV` shows in {variable}")
        })?;
    }
    Ok(own)
}
